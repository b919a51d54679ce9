//! Incremental range scans, in a blocking and a memory-only variant.

use super::{Tree, Wanted};
use crate::error::{Error, Result};
use crate::iter::{Bounds, Merge, Scan, ScanLimit, ScanParts, Visibility, Waste};
use crate::objects::first_bytes_of;
use crate::sst::{Access, Reading};
use crate::types::Space;
use crate::view::{Direction, View};
use bytes::BytesMut;
use std::ops::{Bound, RangeBounds};

impl Tree {
    /// Scans the entries that the view sees in a range of keys, within a limit. May wait for the disk, unlike
    /// [`Tree::scan_cached`].
    ///
    /// ```
    /// # use kvorum_engine::{Attributes, Batch, Direction, Durability, Parts, ScanLimit, Scanned, Settings, Store, TreeSettings, View};
    /// # fn main() -> kvorum_engine::Result<()> {
    /// # let dir = tempfile::tempdir().expect("a temporary directory");
    /// # let store = Store::open(dir.path().join("store"), Settings::default(), Parts::real())?;
    /// # let tree = store.tree("t", TreeSettings::default())?;
    /// let mut batch = Batch::new();
    /// (1..=3).for_each(|version| batch.put(&tree, &[version as u8], version, b"v", Attributes::default()));
    /// store.write(&batch, Durability::Buffered)?.wait()?;
    ///
    /// let limit = ScanLimit { entries: 2, bytes: 1 << 20 };
    /// let mut scan = tree.scan_cached(&[2][..].., &View::newest(), Direction::Forward, limit)?;
    /// assert!(matches!(scan.step()?, Scanned::Entry(key, found) if key[..] == [2] && found.version == 2));
    /// assert!(matches!(scan.step()?, Scanned::Entry(key, _) if key[..] == [3]));
    /// assert_eq!(scan.step()?, Scanned::End);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `HistoryGone` below the floor; `Io` and `Damaged` from reading files.
    pub fn scan<'k>(
        &self,
        keys: impl RangeBounds<&'k [u8]>,
        view: &View<'_>,
        direction: Direction,
        limit: ScanLimit,
    ) -> Result<Scan> {
        self.scan_by(owned(&keys), view, direction, Access::Wait, limit)
    }

    /// Like [`Tree::scan`], but reads only from memory. Any step, including the first, returns
    /// [`Scanned::WouldRead`](crate::Scanned::WouldRead) if it would have to wait for the disk or sort many
    /// new memtable entries.
    ///
    /// # Errors
    /// As [`Tree::scan`].
    pub fn scan_cached<'k>(
        &self,
        keys: impl RangeBounds<&'k [u8]>,
        view: &View<'_>,
        direction: Direction,
        limit: ScanLimit,
    ) -> Result<Scan> {
        self.scan_by(owned(&keys), view, direction, Access::Cached, limit)
    }

    /// Sorts all unsorted memtable entries in this key range, however many there are, so that
    /// [`Tree::scan_cached`] does not have to. Does not wait for the disk.
    pub fn bring_into_order<'k>(&self, keys: impl RangeBounds<&'k [u8]>) {
        let bounds = owned(&keys);
        // Both the lock and the cursors are taken for their side effects: the lock writes dirty hot objects back
        // to the memtable, and creating a cursor sorts its range.
        drop(self.shared.lock_written_back(&self.state, &first_bytes_of(&bounds), Access::Wait));

        let Bounds { low, high } = bounds;
        let backward = false;
        for memtable in self.state.sources.load_full().memtables() {
            memtable.stretch((low.clone(), high.clone()), backward, Access::Wait);
        }
    }

    /// Starts a scan of the keys in `bounds` on a fixed state of the tree. If starting would take longer than
    /// `access` allows, this still succeeds, and the scan's first step returns `WouldRead`.
    pub(super) fn scan_by(
        &self,
        bounds: Bounds,
        view: &View<'_>,
        direction: Direction,
        access: Access,
        limit: ScanLimit,
    ) -> Result<Scan> {
        // Pinning first copies the range's deferred writes to the memtable, and fails if that would take longer than
        // `access` allows. The scan then gets incomplete sources, which it never reads.
        let pinned = self.pin_keys(&first_bytes_of(&bounds), view, access);
        let is_complete = pinned.is_some();
        let (pin, upto) = pinned.unwrap_or_else(|| self.pin(&self.shared.lock(&self.state), view));
        self.state.check_readable(view.at)?;

        let wanted = self.wanted_by(&pin, view);
        let backward = direction == Direction::Backward;
        let view = Visibility { at: view.at, upto, hidden: view.hidden.to_vec() };
        let cleared = pin.clears.as_ref().and_then(|clears| clears.seen(&view));

        let reading = if access == Access::Cached { Reading::Memory } else { Reading::Cache };
        let cursors = if is_complete {
            pin.cursors_of(Space::Data, &bounds, backward, wanted, reading)
        } else {
            Err(Error::WouldRead)
        };
        let (cursors, would_read) = match cursors {
            Err(Error::WouldRead) => (Vec::new(), true),
            cursors => (cursors?, false),
        };
        let merge = Merge::new(cursors, Space::Data, backward);

        // The dead entries that a scan skips count towards a flush or compaction. That is not so for a reader of the
        // past, which wants entries that are dead in the present.
        let reads_present = matches!(wanted, Wanted::Present) && self.past_since.is_none();
        let waste = Waste::new(reads_present, self.state.expired_by());

        let parts = ScanParts { merge, view, cleared, backward, access, pin, bounds, wanted, reading, waste };
        let scan = Scan::new(parts, limit);
        Ok(if would_read { scan.that_would_read() } else { scan })
    }
}

/// Copies the bounds into one buffer. Each cursor clones them, which allocates nothing for a buffer that is already shared.
pub(super) fn owned<'k>(keys: &impl RangeBounds<&'k [u8]>) -> Bounds {
    let length = |bound: Bound<&&[u8]>| match bound {
        Bound::Included(key) | Bound::Excluded(key) => key.len(),
        Bound::Unbounded => 0,
    };
    let mut buffer = BytesMut::with_capacity(length(keys.start_bound()) + length(keys.end_bound()));

    let mut copy = |key: &&[u8]| {
        buffer.extend_from_slice(key);
        buffer.split().freeze()
    };
    Bounds { low: keys.start_bound().map(&mut copy), high: keys.end_bound().map(&mut copy) }
}

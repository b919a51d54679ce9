//! Reading a range of keys step by step, where waiting for the disk does no harm and where it does.

use super::Tree;
use crate::error::{Error, Result};
use crate::iter::{Bounds, Merge, Scan, ScanLimit, ScanParts, Visibility};
use crate::sst::{Access, Reading};
use crate::types::Space;
use crate::view::{Direction, View};
use bytes::Bytes;
use std::ops::{Bound, RangeBounds};

impl Tree {
    /// Reads what the view sees of a range of keys, within a limit. May wait for the disk: [`Tree::scan_cached`] does not.
    ///
    /// ```
    /// # use kvorum_engine::{Attributes, Batch, Direction, Durability, Parts, ScanLimit, Scanned, Settings, Store, TreeSettings, View};
    /// # fn main() -> kvorum_engine::Result<()> {
    /// # let dir = tempfile::tempdir().expect("a folder");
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
    /// `HistoryGone` below the floor; `Io` and `Damaged` of the files read.
    pub fn scan<'k>(
        &self,
        keys: impl RangeBounds<&'k [u8]>,
        view: &View<'_>,
        direction: Direction,
        limit: ScanLimit,
    ) -> Result<Scan> {
        self.scan_by(&owned(&keys), view, direction, Access::Wait, limit)
    }

    /// As [`Tree::scan`] from memory only: [`Scanned::WouldRead`](crate::Scanned::WouldRead) where that is not enough, be it the first step.
    /// It neither waits for the disk nor brings many fresh entries into order.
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
        self.scan_by(&owned(&keys), view, direction, Access::Cached, limit)
    }

    /// Brings the fresh entries with these keys into order, however many they are, so that a [`Tree::scan_cached`] finds them so. It does not wait for the
    /// disk.
    pub fn bring_into_order<'k>(&self, keys: impl RangeBounds<&'k [u8]>) {
        let Bounds { low, high } = owned(&keys);
        for memtable in self.state.sources.load_full().memtables() {
            memtable.stretch((low.clone(), high.clone()), false, Access::Wait);
        }
    }

    pub(super) fn scan_by(
        &self,
        bounds: &Bounds,
        view: &View<'_>,
        direction: Direction,
        access: Access,
        limit: ScanLimit,
    ) -> Result<Scan> {
        let (pin, upto) = self.pin(view);
        self.state.check_readable(view.at)?;
        let backward = direction == Direction::Backward;
        let view = Visibility { at: view.at, upto, hidden: view.hidden.to_vec() };
        let cleared = pin.clears.as_ref().and_then(|clears| clears.seen(&view));
        let reading = if access == Access::Cached { Reading::Memory } else { Reading::Cache };
        let (cursors, would_read) = match pin.cursors_above(Space::Data, bounds, backward, None, reading) {
            Err(Error::WouldRead) => (Vec::new(), true),
            cursors => (cursors?, false),
        };
        let merge = Merge::new(cursors, Space::Data, backward);
        let high = bounds.high.clone();
        let parts = ScanParts { merge, view, cleared, backward, access, pin, high, reading, crossed: 0 };
        let scan = Scan::new(parts, limit);
        Ok(if would_read { scan.that_would_read() } else { scan })
    }
}

fn owned<'k>(keys: &impl RangeBounds<&'k [u8]>) -> Bounds {
    let owned = |bound: Bound<&&[u8]>| bound.map(|key| Bytes::copy_from_slice(key));
    Bounds { low: owned(keys.start_bound()), high: owned(keys.end_bound()) }
}

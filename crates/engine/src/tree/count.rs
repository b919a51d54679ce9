//! Counts keys without reading the tables whose properties say how many they have.
//!
//! Most entries of a large tree are in its last level, and are the only entry of their key there. Such a table is counted
//! as a whole. All other sources are scanned, and each of their keys is looked up in the counted tables to correct the sum.

use super::scan::owned;
use super::{Sources, Tree, Wanted};
use crate::error::{Error, Result};
use crate::iter::{Bounds, Merge, Scan, ScanLimit, ScanParts, Scanned, Visibility, Visited, Waste};
use crate::objects::first_bytes_of;
use crate::snapshot::Snapshot;
use crate::sst::{Access, Reading, TableIter};
use crate::types::{Space, Version};
use crate::version::{LEVELS, Levels, TableFile, covering};
use crate::view::{Direction, FoundVersion, View};
use std::ops::{ControlFlow, RangeBounds};
use std::sync::Arc;

/// Looking up a key in a counted table costs about as much as scanning this many entries.
const LOOKUP_COST: u64 = 6;

impl Tree {
    /// Divides the keys that have a value in `snapshot` into those that are passed to `each`, and those whose number is
    /// returned. Keys that have an expiry time or lie in `always_visited` are always passed. In a large tree, this is
    /// much faster than a scan.
    ///
    /// # Errors
    /// As [`Tree::range`].
    pub fn count_or_visit<'k>(
        &self,
        keys: impl RangeBounds<&'k [u8]>,
        always_visited: impl RangeBounds<&'k [u8]>,
        snapshot: &Snapshot,
        each: &mut dyn FnMut(&[u8], FoundVersion),
    ) -> Result<u64> {
        let view = View::newest().of(snapshot);
        // Counting may wait for the disk, so a handle that must not block visits all keys with its limited scan.
        if !self.may_wait() {
            for entry in self.range(keys, &view, Direction::Forward)?.keys_only() {
                let (key, found) = entry?;
                each(&key, found.without_value());
            }
            return Ok(0);
        }

        let bounds = owned(&keys);
        let pinned = self.pin_keys(&first_bytes_of(&bounds), &view, Access::Wait);
        let (sources, upto) = pinned.ok_or(Error::WouldRead)?;
        self.state.check_readable(view.at)?;
        let visibility = Visibility { at: view.at, upto, hidden: Vec::new() };

        // Tables whose metadata gives their number of keys are left out of the scan. `count_beneath` sums those
        // numbers, and subtracts the keys that the other sources overwrite or delete.
        let counted = countable_tables(&sources, &bounds, &owned(&always_visited), &visibility);
        let mut scan = self.scan_without(&counted, &sources, bounds, visibility)?;
        if !counted.is_empty() {
            return count_beneath(scan, &counted, each);
        }

        let visited = scan.visit_versions(u64::MAX, &mut |key, found| {
            each(key, found);
            ControlFlow::Continue(())
        })?;
        assert_eq!(visited, Visited::End, "the scan has no limit, and may wait");
        Ok(0)
    }

    /// Starts a forward scan of the keys in `bounds` as if the tree lacked `tables`. It reads neither blob files
    /// nor the past (tables of old entries that only reads of earlier states need).
    fn scan_without(
        &self,
        tables: &[Arc<TableFile>],
        sources: &Sources,
        bounds: Bounds,
        view: Visibility,
    ) -> Result<Scan> {
        let mut levels = Levels::clone(&sources.levels);
        for table in tables {
            levels.remove(table.id());
        }
        let pin = Arc::new(Sources { levels: Arc::new(levels), ..sources.clone() });

        let backward = false;
        // The dead entries that the scan skips count towards a flush or compaction of their sources.
        let reports_waste = true;
        let parts = ScanParts {
            merge: Merge::new(pin.cursors(Space::Data, &bounds, backward)?, Space::Data, backward),
            cleared: pin.clears.as_ref().and_then(|clears| clears.seen(&view)),
            view,
            backward,
            access: Access::Wait,
            pin,
            bounds,
            wanted: Wanted::Present,
            reading: Reading::Cache,
            waste: Waste::new(reports_waste, self.state.expired_by()),
        };
        Ok(Scan::new(parts, ScanLimit::NONE).keys_only())
    }
}

/// Returns the tables of the last level that can be counted without being read: each of their entries is a distinct,
/// visible key in `bounds` and outside `always_visited`, with a value that never expires. Another source may still
/// have such a key too. Returns none if the tree has retract markers, or if correcting for the other sources would
/// cost more than a scan.
fn countable_tables(
    sources: &Sources,
    bounds: &Bounds,
    always_visited: &Bounds,
    view: &Visibility,
) -> Vec<Arc<TableFile>> {
    let last_level = sources.levels.level(LEVELS - 1);
    let last_entries: u64 = last_level.iter().map(|table| table.meta.properties.entries).sum();
    let table_entries: u64 = sources.levels.tables().map(|table| table.meta.properties.entries).sum();
    let memory_entries: u64 = sources.memtables().map(|memtable| memtable.data_entries()).sum();
    let is_cheaper = (memory_entries + table_entries - last_entries) * LOOKUP_COST <= last_entries;

    // A retract could undo an entry of a counted table, and the scan would not report it.
    let has_retracts = sources.memtables().any(|memtable| memtable.summary().has_retracts)
        || sources.levels.tables().any(|table| table.meta.properties.retracts > 0);
    if has_retracts || !is_cheaper {
        return Vec::new();
    }

    let cleared = sources.clears.as_ref().and_then(|clears| clears.seen(view));
    let is_countable = |table: &&Arc<TableFile>| {
        let properties = &table.meta.properties;
        let is_within = !bounds.lie_above(&properties.smallest_key)
            && !bounds.lie_below(&properties.largest_key)
            && !always_visited.overlaps(&properties.smallest_key, &properties.largest_key);
        // All entries must precede the snapshot, be within the version limit of an ingested (`foreign`) table, and be
        // newer than the last clear of the tree.
        let is_visible = properties.largest_sequence <= view.upto
            && table.foreign.is_none_or(|foreign| properties.largest_version <= foreign.ceiling)
            && cleared.is_none_or(|cleared| cleared.version < properties.smallest_version);
        is_within && is_visible && properties.has_only_lasting_keys()
    };
    last_level.iter().filter(is_countable).cloned().collect()
}

/// Returns how many keys of `tables` no entry of `scan`, which covers all other sources, overwrites or deletes.
/// Passes the values of `scan` to `each`, except those for whose key `tables` have a higher version.
fn count_beneath(
    scan: Scan,
    tables: &[Arc<TableFile>],
    each: &mut dyn FnMut(&[u8], FoundVersion),
) -> Result<u64> {
    let mut count = tables.iter().map(|table| table.meta.properties.entries).sum();
    let mut lookups = AscendingLookups { tables, current: None };

    let mut scan = scan.with_tombstones();
    while let Scanned::Entry(key, found) = scan.step()? {
        match lookups.version_of(&key)? {
            // The table's entry is the newer one, and is already counted.
            Some(version) if version > found.version => continue,
            Some(_) => count -= 1,
            None => {}
        }
        if found.is_value() {
            each(&key, found.without_value());
        }
    }
    Ok(count)
}

/// Looks up ascending keys in disjoint tables, and reads each block at most once.
struct AscendingLookups<'t> {
    tables: &'t [Arc<TableFile>],
    /// The id of the last table that was searched, and its cursor.
    current: Option<(u64, TableIter)>,
}

impl AscendingLookups<'_> {
    /// Returns the highest version of the key in the tables, or `None` if they lack it. The cursor of the previous
    /// lookup is reused if the key is in the same table, so that its current block need not be loaded again.
    fn version_of(&mut self, key: &[u8]) -> Result<Option<Version>> {
        let Some(file) = covering(self.tables, key) else { return Ok(None) };
        let cursor = match self.current.take() {
            Some((id, cursor)) if id == file.id() => cursor,
            _ => TableIter::new(Arc::clone(file.table()?), Space::Data)?,
        };
        let (_, cursor) = self.current.insert((file.id(), cursor));

        cursor.seek(key, Version::MAX)?;
        Ok(cursor.head().filter(|_| cursor.key() == key).map(|head| head.version))
    }
}

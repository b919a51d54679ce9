//! Charges the dead entries that a scan has passed over to the memtable and the tables that may hold them. A source is
//! cleaned once skipping its garbage has cost about as much as the cleaning will.

use super::Sources;
use crate::iter::Bounds;
use crate::sst::Properties;
use std::sync::atomic::Ordering::Relaxed;

impl Sources {
    /// Records that a scan has skipped this many entries within `keys`. Entries that expired by the time `expired_by`
    /// are dead.
    ///
    /// It is unknown which source held them, so the active memtable and each table that overlaps `keys` are charged
    /// with as many as they may hold. Enough such charges cause a flush or a compaction.
    pub(crate) fn record_skipped(&self, keys: &Bounds, entries: u64, expired_by: u64) {
        self.skipped.fetch_add(entries, Relaxed);
        if let Some(active) = &self.active {
            active.record_skipped(entries.min(active.summary().entries));
        }

        for (level, tables) in self.levels.iter().enumerate() {
            // Only the deeper levels are sorted by key, so that a search can narrow down their tables.
            let candidates = if level == 0 { 0..tables.len() } else { keys.within(tables) };
            for table in tables.get(candidates).unwrap_or_default() {
                let properties = &table.meta.properties;
                // A clear (a tombstone for the whole tree) may have deleted any entry.
                let dead = if self.clears.is_some() {
                    properties.entries
                } else {
                    dead_entries_max(properties, expired_by)
                };
                if dead > 0 && keys.overlaps(&properties.smallest_key, &properties.largest_key) {
                    table.skipped.fetch_add(entries.min(dead), Relaxed);
                }
            }
        }
    }
}

/// Returns an upper bound on a table's dead entries, not counting those that other tables shadow. The tombstones that
/// shadow those are charged instead.
fn dead_entries_max(properties: &Properties, expired_by: u64) -> u64 {
    let has_expired = properties.expiry.is_some_and(|(earliest, _)| earliest <= expired_by);
    properties.tombstones + properties.shadowed + if has_expired { properties.expiring } else { 0 }
}

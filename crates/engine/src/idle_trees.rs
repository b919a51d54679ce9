//! Decides when to flush idle trees. Deleted and overwritten data occupies tables, blob files and the log
//! until the memtable that supersedes it is flushed. The memtable of an idle tree never grows large enough to
//! trigger that flush.

use crate::tree::{Sources, TreeState};
use crate::types::{Sequence, TreeId};
use crate::wal::LogUsage;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;

/// A tree counts as idle after this time without writes.
const IDLE_AFTER: Duration = Duration::from_secs(15);
/// The time for which a tree with a trickle of writes may keep a sealed segment of a quiet log.
const PINS_FOR: Duration = Duration::from_secs(60);
/// Reclaiming less space than this does not justify writing a small table.
const WORTH_BYTES_MIN: u64 = 1 << 20;
/// Memtables may have overwritten much if they have this part of the number of entries in the tables.
const OVERWRITTEN_PART: u64 = 8;

/// The observations of each tree that has memtables.
#[derive(Default)]
pub(crate) struct IdleTracker {
    trees: Mutex<HashMap<TreeId, Observed>>,
}

struct Observed {
    /// The last sequence in the memtables, and the time when it was first observed.
    last: Sequence,
    written_at: Duration,
    /// The time since which the memtables have kept a sealed segment from being freed.
    pins_since: Option<Duration>,
}

impl IdleTracker {
    /// Returns whether to flush a tree regardless of its memtable size, because the tree is idle or nearly so, and a
    /// flush would free space in the log or through compaction. On a full disk, every tree counts as idle. `marker` is the
    /// first byte of purge markers (range deletions).
    ///
    /// Each call also updates since when the tree has had no write, and since when it has kept an old log segment.
    pub(crate) fn is_idle_with_garbage(
        &self,
        tree: &TreeState,
        sources: &Sources,
        log: &LogUsage,
        marker: Option<u8>,
        now: Duration,
        is_full: bool,
    ) -> bool {
        let mut trees = self.trees.lock();
        let Some(last) = sources.memtables().map(|memtable| memtable.summary().last_sequence).max() else {
            trees.remove(&tree.id);
            return false;
        };

        let observed = trees.entry(tree.id).or_insert(Observed { last, written_at: now, pins_since: None });
        if observed.last != last {
            observed.last = last;
            observed.written_at = now;
        }

        // Unflushed writes from before the newest log segment keep an older segment from being freed.
        let pins_log = sources.first_unflushed().is_some_and(|first| first < log.newest);
        observed.pins_since = pins_log.then(|| observed.pins_since.unwrap_or(now));

        let is_idle = now.saturating_sub(observed.written_at) >= IDLE_AFTER || is_full;
        let has_pinned_long = observed.pins_since.is_some_and(|since| now.saturating_sub(since) >= PINS_FOR);
        // A tree with a trickle of writes is never idle, and a quiet log never becomes long enough to force its flush.
        is_idle && (pins_log || hides_garbage(sources, marker, is_full)) || has_pinned_long && log.is_quiet
    }
}

/// Returns whether the memtables may shadow a significant amount of data in tables and blob files. `marker` is the
/// first byte of purge markers (range deletions), and `is_full` is whether the disk is full.
fn hides_garbage(sources: &Sources, marker: Option<u8>, is_full: bool) -> bool {
    let blob_bytes: u64 = sources.blobs.iter().map(|blob| blob.meta.file_bytes).sum();
    let table_bytes: u64 = sources.levels.tables().map(|table| table.meta.file_bytes).sum();
    if blob_bytes + table_bytes < WORTH_BYTES_MIN {
        return false;
    }

    let deletes = sources.memtables().any(|memtable| {
        let has_markers = marker.is_some_and(|marker| memtable.entries_with(marker) != Some(0));
        has_markers || memtable.summary().tombstones > 0
    });

    // On a full disk, even one list that has become shorter is worth a flush.
    let stored: u64 = sources.levels.tables().map(|table| table.meta.properties.entries).sum();
    let entries_min = if is_full { 1 } else { stored / OVERWRITTEN_PART };
    let overwrites =
        sources.memtables().map(|memtable| memtable.data_entries()).sum::<u64>() >= entries_min.max(1);

    // Blob files hold large values, so overwriting even one of them may free much.
    deletes || overwrites || sources.clears.is_some() || blob_bytes > 0
}

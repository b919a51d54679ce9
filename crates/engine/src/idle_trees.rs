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
/// Reclaiming less space than this does not justify writing a small table.
const WORTH_BYTES_MIN: u64 = 1 << 20;

/// The last sequence in each tree's memtables, and the time when it was first observed.
#[derive(Default)]
pub(crate) struct IdleTracker {
    writes: Mutex<HashMap<TreeId, (Sequence, Duration)>>,
}

impl IdleTracker {
    fn rests(&self, tree: TreeId, last: Sequence, now: Duration) -> bool {
        let mut writes = self.writes.lock();
        let seen = writes.entry(tree).or_insert((last, now));
        if seen.0 != last {
            *seen = (last, now);
        }
        now.saturating_sub(seen.1) >= IDLE_AFTER
    }

    fn forget(&self, tree: TreeId) {
        self.writes.lock().remove(&tree);
    }

    /// Returns whether to flush a tree regardless of its memtable size, because the tree is idle and a flush
    /// would free space in the log or through compaction. On a full disk, every tree counts as idle.
    pub(crate) fn is_idle_with_garbage(
        &self,
        tree: &TreeState,
        sources: &Sources,
        log: &LogUsage,
        now: Duration,
        is_full: bool,
    ) -> bool {
        let Some(last) = sources.memtables().map(|memtable| memtable.summary().last_sequence).max() else {
            self.forget(tree.id);
            return false;
        };
        let rests = self.rests(tree.id, last, now) || is_full;
        rests && (sources.first_unflushed().is_some_and(|first| first < log.newest) || hides_garbage(sources))
    }
}

/// Returns whether the memtables may shadow a significant amount of data in tables and blob files.
fn hides_garbage(sources: &Sources) -> bool {
    let deletes =
        sources.clears.is_some() || sources.memtables().any(|memtable| memtable.summary().has_tombstones);
    let blobs: u64 = sources.blobs.iter().map(|blob| blob.meta.file_bytes).sum();
    let tables: u64 = sources.levels.tables().map(|table| table.meta.file_bytes).sum();
    (deletes || blobs > 0) && blobs + tables >= WORTH_BYTES_MIN
}

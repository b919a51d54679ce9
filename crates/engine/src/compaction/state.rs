//! The state that persists between compactions, and their statistics.

use super::backlog::Backlog;
use super::garbage::Baseline;
use super::rules::MemorySpan;
use super::strategy::Aim;
use crate::options::Settings;
use crate::types::{Sequence, TreeId};
use crate::version::FloorKind;
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::AcqRel, Ordering::Relaxed};
use std::time::Duration;

/// After this time without writes, compactions that are not urgent are run.
const QUIET_AFTER: Duration = Duration::from_secs(5);

/// The state that all compactions of a store share.
pub(crate) struct Compactions {
    pub(super) rotation: Mutex<Rotation>,
    pub(super) backlog: Backlog,
    /// Running compactions share this lock. One that needs much of the free disk space holds it alone.
    pub(super) disk_space: RwLock<()>,
    /// The rights to move a backlog down. If there are several threads, one is left without.
    pub(super) long_merges: Vec<Mutex<()>>,
    pub(super) counters: Counters,
    pub(super) hurry: WaitingCallers,
}

/// The position of the search through all trees.
#[derive(Default)]
pub(super) struct Rotation {
    /// The tree that was compacted last in this search.
    pub(super) last_tree: TreeId,
    /// The number of compactions that were chosen for their urgency since this search last had its turn.
    pub(super) urgent_turns: u32,
    /// The last observed sequence.
    last_sequence: Sequence,
    /// The time when `last_sequence` was first observed.
    last_sequence_since: Duration,
}

impl Rotation {
    /// Returns whether there have been no writes for a while.
    pub(super) fn is_quiet(&mut self, published: Sequence, now: Duration) -> bool {
        if self.last_sequence != published {
            self.last_sequence = published;
            self.last_sequence_since = now;
        }
        now.saturating_sub(self.last_sequence_since) >= QUIET_AFTER
    }
}

/// The state that persists between the compactions of one tree.
#[derive(Default)]
pub(crate) struct TreeCompactions {
    /// The estimated number of garbage entries in each table right after it was written, by table id. That
    /// garbage does not justify another rewrite.
    pub(super) baseline: HashMap<u64, Baseline>,
    /// The state of the tree when it last needed no compaction. It is not checked again until that changes.
    pub(super) in_order: Option<Box<ChoiceInputs>>,
}

#[derive(Default)]
pub(super) struct Counters {
    pub(super) jobs: AtomicU64,
    pub(super) moves: AtomicU64,
    pub(super) read_bytes: AtomicU64,
    pub(super) written_bytes: AtomicU64,
    pub(super) dropped_entries: AtomicU64,
}

/// Compaction statistics since the store was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct CompactionStats {
    /// Compactions that rewrote tables.
    pub jobs: u64,
    /// Tables that were moved to another level unchanged, or dropped unread.
    pub moves: u64,
    /// Bytes of the tables read.
    pub read_bytes: u64,
    /// Bytes of the tables written.
    pub written_bytes: u64,
    /// Entries that were dropped.
    pub dropped_entries: u64,
}

impl Compactions {
    pub(crate) fn new(settings: &Settings) -> Compactions {
        Compactions {
            rotation: Mutex::default(),
            backlog: Backlog::new(settings),
            disk_space: RwLock::default(),
            // One permit fewer than there are threads, but at least one, so that a thread stays free for short merges.
            long_merges: (1..settings.jobs().max(2)).map(|_| Mutex::default()).collect(),
            counters: Counters::default(),
            hurry: WaitingCallers::default(),
        }
    }

    pub(crate) fn stats(&self) -> CompactionStats {
        let Counters { jobs, moves, read_bytes, written_bytes, dropped_entries } = &self.counters;
        CompactionStats {
            jobs: jobs.load(Relaxed),
            moves: moves.load(Relaxed),
            read_bytes: read_bytes.load(Relaxed),
            written_bytes: written_bytes.load(Relaxed),
            dropped_entries: dropped_entries.load(Relaxed),
        }
    }
}

/// A summary of the inputs to a tree's compaction choice. While it is unchanged, the choice need not be
/// repeated.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ChoiceInputs {
    pub(super) tables: usize,
    pub(super) newest_table: u64,
    pub(super) level_0: usize,
    pub(super) floors: [u64; FloorKind::ALL.len()],
    pub(super) oldest_view: Option<Sequence>,
    pub(super) memory: MemorySpan,
    pub(super) clears: usize,
    pub(super) runs: usize,
    /// The present floor, and the two limits of expiry.
    pub(super) present: [u64; 3],
    /// A number that rises when scans have skipped many more entries of a table.
    pub(super) skipped: u64,
    pub(super) idle: bool,
    pub(super) aim: Aim,
    pub(super) garbage_min: u64,
}

/// The number of callers that are waiting for a compaction that they requested.
#[derive(Default)]
pub(super) struct WaitingCallers(pub(super) AtomicU64);

/// A guard that counts one waiting caller until it is dropped.
pub(super) struct WaitingCallerGuard<'a>(&'a WaitingCallers);

impl WaitingCallers {
    pub(super) fn register_waiter(&self) -> WaitingCallerGuard<'_> {
        self.0.fetch_add(1, AcqRel);
        WaitingCallerGuard(self)
    }
}

impl Drop for WaitingCallerGuard<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, AcqRel);
    }
}

//! Replays the log into memtables when a store is opened.

use super::Shared;
use crate::error::Result;
use crate::mutations::{Mutation, has_test_mutation};
use crate::options::WalRetention;
use crate::record::Operations;
use crate::recovery::bad_record;
use crate::tree::TreeState;
use crate::types::{Sequence, Space};
use crate::wal::{Recovered, Replay, UnreplayedLog};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

/// The least that is flushed at a time to make space, so that a full disk does not get thousands of tables.
const FLUSHED_BYTES_MIN: u64 = 256 << 10;

/// The progress of a replay.
struct Replayer<'s> {
    shared: &'s Shared,
    operations: u64,
    /// The size of the memtables at which the next flush for lack of memory is tried.
    flush_from: u64,
    /// Whether flushing may free space in the log.
    can_make_space: bool,
}

impl Replay for Replayer<'_> {
    /// Replays one log record into the memtables, and flushes the largest of them if memory runs short.
    fn record(&mut self, first: Sequence, record: &[u8]) -> Result<()> {
        let shared = self.shared;
        let log_dir = || shared.settings.log_dir(&shared.path);

        let (last, count) =
            shared.replay_record(first, record).map_err(|what| bad_record(&log_dir(), first, what))?;
        self.operations += count;
        shared.published.store(last, Release);

        if shared.stall.excess() > 0 && shared.stall.used() >= self.flush_from {
            shared.flush_replayed(&shared.largest_trees())?;
            // If the flush failed because the disk is full, do not retry it for every record.
            self.flush_from = shared.stall.used() + shared.settings.write_budget_bytes() / 4;
        }
        Ok(())
    }

    /// Flushes all memtables once they amount to half of the free disk space. Returns whether it did, so that the
    /// replayed part of the log can be discarded. A log that has filled the disk cannot be flushed as a whole, and is
    /// thus turned into tables piece by piece.
    fn needs_space(&mut self) -> Result<bool> {
        let shared = self.shared;
        let piece_bytes = (shared.disk.free_bytes() / 2).max(FLUSHED_BYTES_MIN);
        if !self.can_make_space || shared.stall.used() < piece_bytes {
            return Ok(false);
        }

        // The previous piece has been discarded since the last measurement.
        if shared.stall.used() < shared.disk.measure() / 2 {
            return Ok(false);
        }
        self.can_make_space = shared.flush_replayed(&shared.tree_states())?;
        Ok(self.can_make_space)
    }
}

impl Shared {
    /// Inserts the log's records into the memtables, skipping those that are already in tables. Also returns
    /// the number of replayed operations.
    ///
    /// A log that was written with larger settings may exceed the write buffers; memtables are then flushed
    /// during the replay.
    pub(crate) fn replay(&self, stored: &UnreplayedLog) -> Result<(Recovered, u64)> {
        // A flush frees space in the log only if its segments are not all retained.
        let can_make_space = self.settings.wal_retention == WalRetention::Freed;
        let mut replayer = Replayer { shared: self, operations: 0, flush_from: 0, can_make_space };

        self.replaying.store(true, Release);
        let recovered = stored.replay(&*self.parts.fs, &mut replayer)?;
        self.published.store(stored.next_sequence() - 1, Release);
        self.replaying.store(false, Release);
        Ok((recovered, replayer.operations))
    }

    /// Applies the operations of a log record, whose first sequence is `first`, that are not in tables yet. Returns
    /// the record's last sequence and the number of those operations. For a malformed record, the error describes
    /// what was expected.
    fn replay_record(&self, first: Sequence, record: &[u8]) -> Result<(Sequence, u64), &'static str> {
        let trees = self.trees.read();
        let mut last = first;
        let mut count = 0;
        for (sequence, operation) in (first..).zip(Operations::new(record)) {
            let operation = operation?;
            last = sequence;
            if has_test_mutation(Mutation::HalfBatchReplayed) && sequence > first {
                continue;
            }
            let Some(state) = trees.by_id.get(&operation.tree) else {
                // The tree was dropped after this record was written, unless the manifest is older than the log.
                if operation.tree >= self.versions.next_tree() {
                    return Err("a tree that the manifest knows (is the data directory older than the log?)");
                }
                continue;
            };
            if sequence > state.flushed.load(Acquire) {
                let hash =
                    if operation.space == Space::Data { self.settings.index_hash(operation.key) } else { 0 };
                // The write goes to the memtable at once, instead of only to the key's cached entry.
                let may_defer = false;
                let mut locked = self.lock(state);
                locked.apply(&operation, hash, first, sequence, may_defer);
                // Charge the memtable's growth to the write buffers.
                locked.account();
                count += 1;
            }
        }
        Ok((last, count))
    }

    /// Returns the trees with the largest memtables, as many as must be flushed to get back within the budget.
    fn largest_trees(&self) -> Vec<Arc<TreeState>> {
        let mut excess = self.stall.excess();
        let mut trees: Vec<_> =
            self.tree_states().into_iter().map(|tree| (tree.memtables_summary().bytes, tree)).collect();
        trees.sort_by_key(|(bytes, tree)| (std::cmp::Reverse(*bytes), tree.id));

        let mut chosen = Vec::new();
        for (bytes, tree) in trees {
            if excess > 0 && bytes > 0 {
                excess = excess.saturating_sub(bytes);
                chosen.push(tree);
            }
        }
        chosen
    }

    /// Flushes trees and returns whether that succeeded. A full disk is not an error: the data stays in memory,
    /// over budget, so that the store can open and space can be freed.
    fn flush_replayed(&self, trees: &[Arc<TreeState>]) -> Result<bool> {
        match self.flush_trees(trees) {
            Err(error) if error.is_full() && !self.versions.has_failed() => {
                tracing::warn!(%error, "the log cannot be flushed because the disk is full, so it stays in memory");
                Ok(false)
            }
            flushed => flushed.map(|()| true),
        }
    }

    /// Returns whether the log may hold records that are not in memory yet.
    pub(crate) fn is_replaying(&self) -> bool {
        self.replaying.load(Relaxed) && !has_test_mutation(Mutation::ReplayForgets)
    }
}

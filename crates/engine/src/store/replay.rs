//! Replays the log into memtables when a store is opened.

use super::Shared;
use super::write::insert_operation;
use crate::checksum::key_hash;
use crate::error::Result;
use crate::mutations::{Mutation, is_mutated};
use crate::record::Operations;
use crate::recovery::{bad_record, log_without_manifest};
use crate::types::{Sequence, Space};
use crate::wal::{Recovered, UnreplayedLog};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

impl Shared {
    /// Inserts the log's records into the memtables, skipping those that are already in tables. Also returns
    /// the number of replayed operations.
    ///
    /// A log that was written with larger settings may exceed the write buffers; memtables are then flushed
    /// during the replay. `fresh` means that there is no manifest, so the log must have no records.
    pub(crate) fn replay(&self, stored: &UnreplayedLog, fresh: bool) -> Result<(Recovered, u64)> {
        let log_dir = self.settings.log_dir(&self.path);
        self.replaying.store(true, Release);
        let (mut flush_from, mut operations) = (0, 0);
        let recovered = stored.replay(&*self.parts.fs, &mut |first, record| {
            if fresh {
                return Err(log_without_manifest(&self.path, &log_dir));
            }
            let (last, added, count) =
                self.replay_record(first, record).map_err(|what| bad_record(&log_dir, first, what))?;
            operations += count;
            self.stall.add(added);
            self.published.store(last, Release);
            if self.stall.used() >= flush_from {
                self.flush_replayed()?;
                // If the flush failed because the disk is full, do not retry it for every record.
                flush_from = self.stall.used() + self.settings.write_budget_bytes() / 4;
            }
            Ok(())
        })?;
        self.published.store(stored.next_sequence() - 1, Release);
        self.replaying.store(false, Release);
        Ok((recovered, operations))
    }

    /// Returns the record's last sequence, the memory used, and the number of operations that were not in
    /// tables yet. For a malformed record, the error describes what was expected.
    fn replay_record(&self, first: Sequence, record: &[u8]) -> Result<(Sequence, u64, u64), &'static str> {
        let trees = self.trees.read();
        let (mut last, mut added, mut count) = (first, 0, 0);
        for (sequence, operation) in (first..).zip(Operations::new(record)) {
            let operation = operation?;
            last = sequence;
            if is_mutated(Mutation::HalfBatchReplayed) && sequence > first {
                continue;
            }
            // A missing tree was dropped after this record was written.
            let Some(state) = trees.by_id.get(&operation.tree) else { continue };
            if sequence > state.flushed.load(Acquire) {
                let hash = if operation.space == Space::Data { key_hash(operation.key) } else { 0 };
                let memtable = state.writable(self.settings.sections);
                added += insert_operation(state, &*memtable, &operation, hash, first, sequence).0;
                count += 1;
            }
        }
        Ok((last, added, count))
    }

    /// Flushes the largest memtables if they use too much memory in total. A full disk is not an error: the
    /// data stays in memory, over budget, so that the store can open and space can be freed.
    fn flush_replayed(&self) -> Result<()> {
        let mut excess = self.stall.excess();
        if excess == 0 {
            return Ok(());
        }
        let mut trees: Vec<_> =
            self.tree_states().into_iter().map(|tree| (tree.memory().bytes, tree)).collect();
        trees.sort_by_key(|(bytes, tree)| (std::cmp::Reverse(*bytes), tree.id));
        let mut chosen = Vec::new();
        for (bytes, tree) in trees {
            if excess > 0 && bytes > 0 {
                excess = excess.saturating_sub(bytes);
                chosen.push(tree);
            }
        }
        match self.flush_trees(&chosen) {
            Err(error) if error.is_full() && !self.versions.has_failed() => {
                tracing::warn!(%error, "the log holds more than the memory setting allows, and cannot be flushed because the disk is full");
                Ok(())
            }
            flushed => flushed,
        }
    }

    /// Returns whether the log may hold records that are not in memory yet.
    pub(crate) fn is_replaying(&self) -> bool {
        self.replaying.load(Relaxed) && !is_mutated(Mutation::ReplayForgets)
    }
}

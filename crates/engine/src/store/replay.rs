//! From the log back into memory, when a store is opened.

use super::Shared;
use super::write::insert_operation;
use crate::checksum::key_hash;
use crate::error::Result;
use crate::mutations::{Mutation, is_mutated};
use crate::record::Operations;
use crate::recovery::{bad_record, log_without_manifest};
use crate::types::{Sequence, Space};
use crate::wal::{Recovered, Stored};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

impl Shared {
    /// Puts the log's records into the memtables, but for what is in tables already. A log may hold more than the write buffers do now: it was
    /// written under larger settings. Then memtables are flushed on the way. `fresh`: there is no manifest, and so there must be no record. Answers how
    /// many operations came back, too.
    pub(crate) fn replay(&self, stored: &Stored, fresh: bool) -> Result<(Recovered, u64)> {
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
                // After a failure, which only a full device explains, not again for every record.
                flush_from = self.stall.used() + self.settings.write_budget_bytes() / 4;
            }
            Ok(())
        })?;
        self.published.store(stored.next_sequence() - 1, Release);
        self.replaying.store(false, Release);
        Ok((recovered, operations))
    }

    /// Answers the record's last sequence, the memory taken and the operations that were not in tables; what was expected in the record otherwise.
    fn replay_record(&self, first: Sequence, record: &[u8]) -> Result<(Sequence, u64, u64), &'static str> {
        let trees = self.trees.read();
        let (mut last, mut added, mut count) = (first, 0, 0);
        for (sequence, operation) in (first..).zip(Operations::new(record)) {
            let operation = operation?;
            last = sequence;
            if is_mutated(Mutation::HalfBatchReplayed) && sequence > first {
                continue;
            }
            // A tree that is not there was dropped later.
            let Some(state) = trees.by_id.get(&operation.tree) else { continue };
            if sequence > state.flushed.load(Acquire) {
                let hash = if operation.space == Space::Data { key_hash(operation.key) } else { 0 };
                let memtable = state.writable(self.settings.sections);
                added += insert_operation(state, &*memtable, &operation, hash, (first, sequence)).0;
                count += 1;
            }
        }
        Ok((last, added, count))
    }

    /// Flushes the largest memtables if all together take too much. Of a full device it is no failure: what does not fit in memory as it
    /// should is kept there all the same, so that the store opens and space can be made.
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
                tracing::warn!(%error, "the log holds more than the memory setting allows, and can't be brought into tables on the full device");
                Ok(())
            }
            flushed => flushed,
        }
    }

    /// Whether the log may hold records that are not in memory yet.
    pub(crate) fn is_replaying(&self) -> bool {
        self.replaying.load(Relaxed) && !is_mutated(Mutation::ReplayForgets)
    }
}

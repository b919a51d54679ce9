//! The write path: checks, sequence assignment and logging, memtable insertion, and publication. These run
//! under the writer lock, so that all steps see batches in the same order.

use super::admission::Admission;
use super::{Shared, Store};
use crate::batch::{Batch, BatchTree};
use crate::error::{Error, Result};
use crate::mutations::{Mutation, has_test_mutation};
use crate::objects::{LockedTree, Superseding};
use crate::panics::Changing;
use crate::record::Operations;
use crate::schedule;
use crate::types::{Durability, Sequence, Space};
use crate::wal::Commit;
use std::borrow::Borrow;
use std::sync::atomic::Ordering::{Relaxed, Release};

/// The maximum size of a batch that may no longer be rejected (see `Store::write_admitted`). Only the file
/// formats limit such a batch.
const ADMITTED_BYTES_MAX: u64 = u32::MAX as u64 - (1 << 20);

impl Store {
    /// Writes a batch atomically, without blocking. Readers see it when this returns, and the commit resolves
    /// when it has the requested durability. A batch that deletes data and adds very little is accepted even
    /// on a full disk, using the reserve.
    ///
    /// # Errors
    /// `Busy` when the write buffers are full, `DiskFull`, `Poisoned`, `BelowFloor` for a version at or below
    /// a tree's floor, `TooLarge`, `Invalid` for a dropped tree, `Closed`. In all cases nothing was written,
    /// and the batch can be retried.
    pub fn write(&self, batch: impl Borrow<Batch>, durability: Durability) -> Result<Commit> {
        self.write_as(batch.borrow(), durability, Admission::Pending)
    }

    /// Like [`Store::write`], but never returns `Busy`. This is for a caller that checked
    /// [`Store::admission`] before it committed to the write, such as a replication log entry that other
    /// replicas may already have. This store's limits on batch and value size do not apply either, because
    /// replicas with more memory may have accepted the batch.
    ///
    /// Such writes can overfill the write buffers, and delay other writes correspondingly. The caller bounds
    /// the excess by checking admission regularly. Blocks on the disk only if the log buffer, which is half
    /// the size of the write buffers, is full.
    ///
    /// # Errors
    /// As [`Store::write`], without `Busy`.
    pub fn write_admitted(&self, batch: impl Borrow<Batch>, durability: Durability) -> Result<Commit> {
        self.write_as(batch.borrow(), durability, Admission::Granted)
    }

    /// Like [`Store::write_admitted`], but also succeeds on a full disk as long as the log has space. This is
    /// for the small writes that a caller needs to make any progress.
    ///
    /// # Errors
    /// As [`Store::write_admitted`]; `DiskFull` only when the reserve is used up.
    pub fn write_reserved(&self, batch: impl Borrow<Batch>, durability: Durability) -> Result<Commit> {
        self.write_as(batch.borrow(), durability, Admission::Reserved)
    }

    /// Checks a batch, appends it to the log, applies it to its trees, and makes it visible to readers. `admission`
    /// decides which limits can still reject it. Returns a commit that resolves when the batch has this durability.
    fn write_as(&self, batch: &Batch, durability: Durability, admission: Admission) -> Result<Commit> {
        let _changing = Changing::begin();
        let shared = &*self.shared;

        match admission {
            Admission::Pending => {
                batch.check(shared.settings.batch_limit_bytes(), shared.settings.value_limit_bytes())?;
            }
            Admission::Granted | Admission::Reserved => {
                batch.check(ADMITTED_BYTES_MAX, ADMITTED_BYTES_MAX)?;
            }
        }
        if batch.is_empty() {
            // There is nothing to log, so the commit waits only for the earlier writes.
            return Ok(self.commit_at(self.visible(), durability));
        }

        shared.prefetch_batch(batch);
        let writer = schedule::lock(&shared.writer);
        shared.check_open()?;

        let bytes = batch.record.len() as u64;
        // Validate the batch's trees and versions before admission control, so that an invalid batch does not
        // delay other writers.
        for tree in &batch.trees {
            check_tree(tree, batch.takes_over)?;
        }
        shared.admit(bytes, batch.frees(), admission)?;

        let first = match admission {
            Admission::Pending => shared.log.push(&batch.record, batch.operations, durability)?,
            Admission::Granted | Admission::Reserved => {
                shared.log.push_admitted(&batch.record, batch.operations, durability)?
            }
        };
        if has_test_mutation(Mutation::PublishedTooEarly) {
            shared.published.store(first + batch.operations - 1, Release);
        }

        shared.insert(batch, first)?;
        let last = first + batch.operations - 1;
        schedule::switch_point();
        shared.published.store(last, Release);
        drop(writer);

        let counters = &shared.counters;
        counters.batches.fetch_add(1, Relaxed);
        counters.record_bytes.fetch_add(bytes, Relaxed);
        Ok(self.commit_at(last, durability))
    }

    /// Like [`Store::write`], but blocks while the store is busy instead of failing, and then for
    /// [`Store::pause_after`]. The longest wait appears in
    /// [`StoreStats::longest_pause`](crate::StoreStats::longest_pause).
    ///
    /// # Errors
    /// As [`Store::write`], without `Busy`.
    pub fn write_waiting(&self, batch: &Batch, durability: Durability) -> Result<Commit> {
        let mut waiting_since = None;
        loop {
            match self.write(batch, durability) {
                Err(Error::Busy { retry_after }) => {
                    waiting_since.get_or_insert_with(|| self.shared.parts.clock.monotonic());
                    // The log buffer may be full because no caller is waiting for its contents to be written.
                    let has_written_log = self.lead();
                    if !has_written_log {
                        self.shared.stall.wait(retry_after);
                    }
                }
                result => {
                    let pause = self.pause_after(batch.record.len() as u64);
                    // Without background threads, nothing would catch up during the pause.
                    if result.is_ok() && !pause.is_zero() && self.shared.settings.background_threads {
                        waiting_since.get_or_insert_with(|| self.shared.parts.clock.monotonic());
                        self.shared.stall.wait(pause);
                    }

                    if let Some(waiting_since) = waiting_since {
                        let waited = self.shared.parts.clock.monotonic().saturating_sub(waiting_since);
                        self.shared.stall.paused(waited);
                    }
                    return result;
                }
            }
        }
    }
}

/// Checks that the tree still exists, and that the batch writes only versions above its floor.
fn check_tree(tree: &BatchTree, takes_over: bool) -> Result<()> {
    tree.state.check_exists()?;

    let floor = tree.state.write_floor();
    // A batch with data copied from another replica (`takes_over`) may write below the floor, but only in a tree
    // without history.
    let enforces_floor = !takes_over || !tree.state.settings.newest_only;
    if enforces_floor && floor > 0 && tree.lowest <= floor {
        return Err(Error::BelowFloor { version: tree.lowest, floor });
    }
    Ok(())
}

impl Shared {
    /// Applies the operations of a logged batch, whose first sequence is `first`, to their trees. The caller holds
    /// the writer lock. Memtables that have become large, or whose garbage slows down scans, are sealed for a flush.
    fn insert(&self, batch: &Batch, first: Sequence) -> Result<()> {
        let superseding = Superseding::new(self, first);
        let mut hashed = batch.hashes.iter().zip(&batch.hashed_trees);
        // The tree of the previous operation, which usually is that of the next one too.
        let mut current: Option<(usize, LockedTree<'_>)> = None;
        let mut trees_to_seal = Vec::new();

        for (sequence, operation) in (first..).zip(Operations::new(&batch.record)) {
            let operation =
                operation.map_err(|expected| Error::Invalid(format!("a batch's record lacks {expected}")))?;
            // The batch has stored a hash and a tree index for each operation that has a key.
            let precomputed = if operation.space == Space::Data { hashed.next() } else { None };
            let (hash, tree_index) = match precomputed {
                Some((hash, tree_index)) => (*hash, *tree_index as usize),
                None => (0, batch.index_of(operation.tree)?),
            };

            // When the tree changes, account for the previous one and unlock it.
            if let Some((previous, locked)) = current.take_if(|(previous, _)| *previous != tree_index)
                && self.finish_run(locked)
            {
                trees_to_seal.push(previous);
            }

            let tree = &batch.trees[tree_index];
            let (_, locked) = current.get_or_insert_with(|| {
                let mut locked = self.lock(&tree.state);
                if tree.supersedes {
                    // The caller needs no history here, so overwritten entries that have not reached the memtable can
                    // go.
                    locked.drop_replaced(&superseding, tree.lowest);
                }
                (tree_index, locked)
            });

            let is_late = locked.apply(&operation, hash, first, sequence, tree.supersedes);
            self.counters.operation(operation.kind, is_late);
        }
        if let Some((tree_index, locked)) = current
            && self.finish_run(locked)
        {
            trees_to_seal.push(tree_index);
        }

        // A tree with dirty entries is sealed by the flush thread, which writes them back piece by piece.
        for &tree_index in &trees_to_seal {
            self.lock(&batch.trees[tree_index].state).try_seal();
        }
        if !trees_to_seal.is_empty() || self.stall.used() >= self.disk.unflushed_bytes_max() {
            self.signals.flush_wanted();
        }
        Ok(())
    }

    /// Ends consecutive operations on a tree: charges their memory to the write buffers, and unlocks it. Returns
    /// whether its memtable should be sealed, because it has become large or its garbage slows down scans.
    #[inline]
    fn finish_run(&self, mut locked: LockedTree<'_>) -> bool {
        locked.account() >= self.settings.memtable_limit_bytes() || locked.wants_garbage_flush()
    }
}

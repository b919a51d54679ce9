//! The write path: checks, sequence assignment and logging, memtable insertion, and publication. These run
//! under the writer lock, so that all steps see batches in the same order.

use super::admission::Admission;
use super::{Shared, Store};
use crate::batch::{Batch, BatchTree};
use crate::cache::RowWriteGuard;
use crate::error::{Error, Result};
use crate::memtable::Memtable;
use crate::mutations::{Mutation, is_mutated};
use crate::panics::Changing;
use crate::record::{CLEAR_BELOW_TAG, Operation, Operations};
use crate::sst::Head;
use crate::tree::{TreeState, clear_payload};
use crate::types::{Durability, Kind, Sequence, Space};
use crate::wal::Commit;
use std::borrow::Borrow;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

/// The maximum size of a batch that may no longer be rejected (see `Store::write_admitted`). Only the file
/// formats limit such a batch.
const ADMITTED_BYTES_MAX: u64 = u32::MAX as u64 - (1 << 20);

/// The maximum number of keys of a batch to prefetch. More would evict each other from the CPU cache.
const PREFETCHED_KEYS_MAX: usize = 4096;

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
        self.write_as(batch.borrow(), durability, Admission::Asked)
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

    fn write_as(&self, batch: &Batch, durability: Durability, admission: Admission) -> Result<Commit> {
        let _changing = Changing::begin();
        let shared = &*self.shared;
        match admission {
            Admission::Asked => {
                batch.check(shared.settings.batch_limit_bytes(), shared.settings.value_limit_bytes())?;
            }
            Admission::Granted | Admission::Reserved => {
                batch.check(ADMITTED_BYTES_MAX, ADMITTED_BYTES_MAX)?;
            }
        }
        if batch.is_empty() {
            return Ok(self.commit_at(self.visible(), durability));
        }
        shared.prefetch(batch);
        let writer = shared.writer.lock();
        shared.check_open()?;
        let bytes = batch.record.len() as u64;
        // Validate the batch's trees and versions before admission control, so that an invalid batch does not
        // delay other writers.
        batch.trees.iter().try_for_each(|tree| check_tree(tree, batch.takes_over))?;
        shared.admit(bytes, batch.frees(), admission)?;
        let first = match admission {
            Admission::Asked => shared.log.push(&batch.record, batch.operations, durability)?,
            Admission::Granted | Admission::Reserved => {
                shared.log.push_admitted(&batch.record, batch.operations, durability)?
            }
        };
        if is_mutated(Mutation::PublishedTooEarly) {
            shared.published.store(first + batch.operations - 1, Release);
        }
        let mut rows = shared.rows.as_ref().map(|rows| rows.write(&batch.hashes));
        let cleared =
            batch.trees.iter().filter(|tree| tree.clears && !is_mutated(Mutation::RowOutlivesClear));
        let voiding: Vec<_> = cleared.map(|tree| tree.state.era.invalidate()).collect();
        if is_mutated(Mutation::RowKeptTooEarly) {
            rows.take().into_iter().for_each(RowWriteGuard::published);
        }
        shared.insert(batch, first)?;
        let last = first + batch.operations - 1;
        shared.published.store(last, Release);
        // Let the batch's keys into the row cache again only now that lookups find the new entries.
        rows.into_iter().for_each(RowWriteGuard::published);
        drop(voiding);
        drop(writer);
        let counters = &shared.counters;
        counters.batches.fetch_add(1, Relaxed);
        counters.record_bytes.fetch_add(bytes, Relaxed);
        Ok(self.commit_at(last, durability))
    }

    /// Like [`Store::write`], but blocks while the store is busy instead of failing. The longest wait appears
    /// in [`StoreStats::longest_pause`](crate::StoreStats::longest_pause).
    ///
    /// # Errors
    /// As [`Store::write`], without `Busy`.
    pub fn write_waiting(&self, batch: &Batch, durability: Durability) -> Result<Commit> {
        let mut begun = None;
        loop {
            match self.write(batch, durability) {
                Err(Error::Busy { retry_after }) => {
                    begun.get_or_insert_with(|| self.shared.parts.clock.monotonic());
                    // The log buffer may be full because no caller is waiting for its contents to be written.
                    if !self.lead() {
                        self.shared.stall.wait(retry_after);
                    }
                }
                done => {
                    if let Some(begun) = begun {
                        self.shared.stall.paused(self.shared.parts.clock.monotonic().saturating_sub(begun));
                    }
                    return done;
                }
            }
        }
    }
}

fn check_tree(tree: &BatchTree, takes_over: bool) -> Result<()> {
    tree.state.check_exists()?;
    let floor = tree.state.write_floor();
    let is_asked = !takes_over || !tree.state.settings.newest_only;
    if is_asked && floor > 0 && tree.lowest <= floor {
        return Err(Error::BelowFloor { version: tree.lowest, floor });
    }
    Ok(())
}

impl Shared {
    /// Prefetches the index slots of a batch's keys in the hot rows and the memtables, before the writer lock
    /// is taken.
    fn prefetch(&self, batch: &Batch) {
        let hashes = batch.hashes.get(..PREFETCHED_KEYS_MAX).unwrap_or(&batch.hashes);
        self.rows.iter().for_each(|rows| rows.prefetch_index(hashes));
        let mut hashes = hashes.iter();
        for run in batch.hashed_trees.chunk_by(|one, other| one == other) {
            let tree = run.first().and_then(|&at| batch.trees.get(at as usize));
            let sources = tree.map(|tree| tree.state.sources.load());
            let active = sources.as_ref().and_then(|sources| sources.active.as_ref());
            hashes
                .by_ref()
                .take(run.len())
                .for_each(|&hash| active.iter().for_each(|active| active.prefetch(hash)));
        }
    }

    fn insert(&self, batch: &Batch, first: Sequence) -> Result<()> {
        let sections = self.settings.sections;
        let trees: Vec<_> =
            batch.trees.iter().map(|tree| (&tree.state, tree.state.writable(sections))).collect();
        let mut added = 0;
        let mut hashed = batch.hashes.iter().zip(&batch.hashed_trees);
        for (sequence, operation) in (first..).zip(Operations::new(&batch.record)) {
            let operation =
                operation.map_err(|expected| Error::Invalid(format!("a batch's record lacks {expected}")))?;
            let known = if operation.space == Space::Data { hashed.next() } else { None };
            let (hash, at) = match known {
                Some((hash, at)) => (*hash, Some(*at as usize)),
                None => (0, trees.iter().position(|(state, _)| state.id == operation.tree)),
            };
            let Some((state, memtable)) = at.and_then(|at| trees.get(at)) else {
                return Err(Error::Invalid(
                    "a batch's record refers to a tree that is not in the batch".into(),
                ));
            };

            let (bytes, late) = insert_operation(state, &**memtable, &operation, hash, first, sequence);
            added += bytes;
            self.counters.operation(operation.kind, late);
        }
        self.after_insert(&trees, added);
        Ok(())
    }

    /// Seals memtables that have become large or whose garbage slows down scans, and wakes the flush thread.
    fn after_insert(&self, trees: &[(&Arc<TreeState>, Arc<dyn Memtable>)], added: u64) {
        let limit = self.settings.memtable_limit_bytes();
        let mut wanted = self.stall.add(added) || self.stall.used() >= self.disk.unflushed_bytes_max();
        for (state, memtable) in trees {
            let summary = memtable.summary();
            let wants_garbage_flush =
                summary.has_costly_garbage() && state.sources.load().wants_garbage_flush();
            wanted |= (summary.bytes >= limit || wants_garbage_flush) && state.seal();
        }
        if wanted {
            self.signals.flush_wanted();
        }
    }
}

/// Inserts one operation into its tree's memtable. Returns the memory used, and whether the write was late:
/// its version was not above all versions in the tree's sealed memtables and tables.
pub(super) fn insert_operation(
    state: &TreeState,
    memtable: &dyn Memtable,
    operation: &Operation<'_>,
    hash: u64,
    batch: Sequence,
    sequence: Sequence,
) -> (u64, bool) {
    let late = operation.space == Space::Data && operation.version <= state.sealed_largest.load(Relaxed);
    let &Operation { space, kind, version, expires_at, tag, key, payload, .. } = operation;
    let head = Head { version, sequence, kind, late, expires_at, tag };
    if space == Space::Clears {
        // A clear (a tombstone for the whole tree) also deletes the writes at its own version that precede
        // `batch`, the first sequence of its batch. With 0, as for `Batch::clear_below`, it deletes none of
        // them.
        let batch = if tag == CLEAR_BELOW_TAG { 0 } else { batch };
        let payload = if kind == Kind::Clear { &clear_payload(batch)[..] } else { &[] };
        let added = memtable.insert(space, &head, 0, key, payload);
        state.note_clear(&head, payload);
        return (added, late);
    }
    (memtable.insert(space, &head, hash, key, payload), late)
}

//! Prefetches what the lookups or writes of several keys will touch, so that their CPU cache misses overlap.

use super::{Shared, Store};
use crate::batch::Batch;
use crate::memtable::Memtable;
use crate::tree::Tree;
use std::sync::Arc;

/// Prefetching fewer keys of a batch gains less than it costs. More would evict each other from the CPU's cache.
const BATCH_KEYS_MIN: usize = 4;
const BATCH_KEYS_MAX: usize = 4096;

impl Store {
    /// Prefetches the memory that lookups of these keys will need. This pays off from about four keys. Each key is given
    /// by its tree and its [`key_hash`](crate::key_hash).
    pub fn prefetch(&self, keys: &[(&Tree, u64)]) {
        // Each step runs for all keys before the next one, which reads what it has prefetched.
        for (tree, hash) in keys {
            self.shared.lock(tree.state()).prefetch_slot(*hash);
        }

        let mut in_memtables: Vec<(Arc<dyn Memtable>, u64)> = Vec::new();
        for &(tree, hash) in keys {
            // A lookup needs the memtable only if the key has no hot object (a cached copy of its newest entry).
            let locked = self.shared.lock(tree.state());
            if !locked.prefetch_object(hash)
                && let Some(memtable) = locked.active()
            {
                memtable.prefetch(hash);
                in_memtables.push((Arc::clone(memtable), hash));
            }
        }

        // Prefetch the entries, and then the keys and payloads of those that may exist.
        in_memtables.retain(|(memtable, hash)| memtable.prefetch_entry(*hash));
        for (memtable, hash) in &in_memtables {
            memtable.prefetch_content(*hash);
        }
    }

    /// Like [`Store::prefetch`], for an iterator.
    pub fn load_early_to_write<'t>(&self, keys: impl Iterator<Item = (&'t Tree, u64)>) {
        self.prefetch(&keys.collect::<Vec<_>>());
    }

    /// Does nothing, because a key can only be prefetched with its tree. Use [`Store::prefetch`].
    pub fn load_early(&self, _hashes: &[u64]) {}
}

impl Shared {
    /// Prefetches the index slots of a batch's keys, before the writer lock is taken. Prefetching fewer than
    /// `BATCH_KEYS_MIN` gains nothing, and more than `BATCH_KEYS_MAX` would evict each other from the CPU's cache.
    pub(super) fn prefetch_batch(&self, batch: &Batch) {
        if batch.hashes.len() < BATCH_KEYS_MIN {
            return;
        }

        let mut hashes = batch.hashes.iter().take(BATCH_KEYS_MAX);
        // `hashed_trees` has the tree index of each hash, so a tree is locked once for each run of its keys.
        for run in batch.hashed_trees.chunk_by(|one, other| one == other) {
            if hashes.len() == 0 {
                return;
            }

            let locked = self.lock(&batch.trees[run[0] as usize].state);
            for hash in hashes.by_ref().take(run.len()) {
                locked.prefetch_for_write(*hash);
            }
        }
    }
}

//! The state that each tree and the store keep for hot objects.

use super::dirty::Dirty;
use super::table::Table;
use crate::memtable::Memtable;
use crate::types::{Sequence, TreeId};
use parking_lot::Mutex;
use std::sync::Arc;

/// The part of a tree that writes change.
#[derive(Default)]
pub(crate) struct TreeMemory {
    pub(super) table: Table,
    /// The size of the table that the cache knows of.
    pub(super) reported_bytes: u64,
    pub(super) dirty: Dirty,
    /// The number of threads that are writing back dirty objects. Meanwhile no object becomes dirty, or they might never finish.
    pub(super) drains: u32,
    /// The active memtable of the tree's sources.
    pub(super) active: Option<Arc<dyn Memtable>>,
    /// The memory that the active memtable has allocated.
    pub(super) stored_bytes: u64,
    /// The most that this and the dirty entries have taken together. It counts as used in the write buffers.
    pub(super) charged_bytes: u64,
    /// The sequence of the tree's last operation, which may not be published yet.
    pub(super) last_write: Sequence,
    /// The number of operations, ingestions and drops.
    pub(super) changes: u64,
}

/// The progress of eviction across all trees.
#[derive(Default)]
pub(crate) struct EvictionHand {
    /// The tree that was visited last.
    pub(super) last_tree: Mutex<TreeId>,
    /// The tables of trees that were cleared or dropped, with the sizes that the cache knows of.
    pub(super) discarded: Mutex<Vec<(Table, u64)>>,
}

impl EvictionHand {
    pub(super) fn discard(&self, table: Table, reported_bytes: u64) {
        self.discarded.lock().push((table, reported_bytes));
    }
}

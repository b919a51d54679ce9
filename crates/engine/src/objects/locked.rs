//! The lock of a tree, the state that it covers, and the reads of that state.

use super::dirty::{Dirty, FirstBytes};
use super::object::{NewObject, Object};
use super::state::TreeMemory;
use super::table::Position;
use crate::memtable::Memtable;
use crate::mutations::{Mutation, has_test_mutation};
use crate::sst::Head;
use crate::store::Shared;
use crate::tree::TreeState;
use crate::types::Sequence;
use parking_lot::MutexGuard;
use std::sync::Arc;

/// The cache learns of a table's size when that has changed by this part, so that few writes touch shared counters.
const REPORTED_PART: u64 = 64;

/// A tree whose lock is held. The lock is never held over I/O, and is taken after the store's writer lock.
pub(crate) struct LockedTree<'t> {
    pub(super) shared: &'t Shared,
    pub(super) tree: &'t TreeState,
    pub(super) memory: MutexGuard<'t, TreeMemory>,
}

/// Allows the result of a lookup in the sources to become an object, unless the tree changes first.
#[derive(Clone, Copy)]
pub(crate) struct AdmissionTicket {
    changes: u64,
}

impl Shared {
    #[inline]
    pub(crate) fn lock<'t>(&'t self, tree: &'t TreeState) -> LockedTree<'t> {
        crate::schedule::switch_point();
        LockedTree { shared: self, tree, memory: tree.memory.lock() }
    }
}

impl LockedTree<'_> {
    /// Returns the hot object of a key (its cached newest entry) if it satisfies `is_visible`, and marks it as used.
    /// Otherwise returns `None` after writing back a dirty object, so that the memtables and tables have all entries
    /// of the key.
    #[inline]
    pub(crate) fn object(
        &mut self,
        hash: u64,
        key: &[u8],
        is_visible: impl FnOnce(&Head) -> bool,
    ) -> Option<Object<'_>> {
        let position = self.find_object(hash, key)?;
        if !is_visible(&self.memory.table.object(position).head()) {
            if !has_test_mutation(Mutation::LookupWithoutWriteBack) {
                self.write_back_object(position);
            }
            return None;
        }

        self.memory.table.slot(position).is_used = true;
        Some(self.memory.table.object(position))
    }

    /// Finds the object of a key. One that a clear of the tree has made outdated is written back and removed instead.
    #[inline]
    pub(super) fn find_object(&mut self, hash: u64, key: &[u8]) -> Option<Position> {
        let position = self.memory.table.find(hash, key)?;
        if !self.memory.table.is_outdated(position) {
            return Some(position);
        }

        self.write_back_object(position);
        self.memory.table.remove(position);
        None
    }

    /// Returns a ticket for a lookup of the newest state up to the sequence `upto`, if that includes every write of the tree.
    #[inline]
    pub(crate) fn admission_ticket(&self, upto: Sequence) -> Option<AdmissionTicket> {
        let is_complete =
            self.memory.last_write <= upto || has_test_mutation(Mutation::AdmittedBeforePublication);
        is_complete.then_some(AdmissionTicket { changes: self.memory.changes })
    }

    /// Adds the entry that a lookup has found in the sources.
    pub(crate) fn admit(&mut self, ticket: AdmissionTicket, object: NewObject<'_>) {
        let is_current =
            ticket.changes == self.memory.changes || has_test_mutation(Mutation::AdmittedAfterWrite);
        // Another reader may have been faster.
        if is_current && self.memory.table.find(object.hash, object.key).is_none() {
            self.memory.table.insert(object);
            self.report_objects();
        }
    }

    /// Prefetches the slot at which the search for an object begins.
    #[inline]
    pub(crate) fn prefetch_slot(&self, hash: u64) {
        self.memory.table.prefetch(hash);
    }

    /// Prefetches the slots that a write of the key reads first.
    #[inline]
    pub(crate) fn prefetch_for_write(&self, hash: u64) {
        self.memory.table.prefetch(hash);
        if let Some(memtable) = &self.memory.active {
            memtable.prefetch(hash);
        }
    }

    /// Reads the slots and prefetches the object with this hash. Returns whether there may be one.
    #[inline]
    pub(crate) fn prefetch_object(&self, hash: u64) -> bool {
        let Some(position) = self.memory.table.find_by(hash, |_| true) else { return false };
        self.memory.table.object(position).prefetch();
        true
    }

    /// Returns the active memtable, if there is one yet.
    #[inline]
    pub(crate) fn active(&self) -> Option<&Arc<dyn Memtable>> {
        self.memory.active.as_ref()
    }

    /// Returns at least the number of dirty objects whose keys begin with one of these bytes.
    #[inline]
    pub(crate) fn dirty_count(&self, keys: &FirstBytes) -> usize {
        self.memory.dirty.count(keys)
    }

    /// Keeps all objects from being used again after a clear. One batch can clear every tree of the store, so writing back
    /// their dirty entries now would stop all writers for too long.
    pub(super) fn outdate_objects(&mut self) {
        if self.memory.dirty.is_empty() || !self.memory.table.try_outdate() {
            self.forget_objects();
        }
    }

    /// Removes all hot objects (cached newest entries), because any key may have changed. Dirty ones are first written
    /// to the memtable, and lookups that are in flight can no longer add their results.
    pub(crate) fn forget_objects(&mut self) {
        self.write_back_all();
        self.memory.changes += 1;

        // Freeing a large table takes too long for a thread that holds locks, so the next eviction does it.
        let table = std::mem::take(&mut self.memory.table);
        let reported_bytes = std::mem::take(&mut self.memory.reported_bytes);
        if table.bytes() > 0 {
            self.shared.eviction.discard(table, reported_bytes);
        }
    }

    /// Empties a tree that is being dropped.
    pub(crate) fn forget_everything(&mut self) {
        self.memory.dirty = Dirty::default();
        self.memory.active = None;
        if !has_test_mutation(Mutation::ObjectOutlivesTree) {
            self.forget_objects();
        }
    }

    /// Tells the cache about the size of the table, if that has changed enough.
    #[inline]
    pub(super) fn report_objects(&mut self) {
        let bytes = self.memory.table.bytes();
        let reported_bytes = self.memory.reported_bytes;
        if bytes.abs_diff(reported_bytes) > bytes / REPORTED_PART {
            self.memory.reported_bytes = bytes;
            self.shared.files.cache.resize_objects(reported_bytes, bytes);
        }
    }
}

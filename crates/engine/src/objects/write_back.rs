//! Copies dirty entries into the active memtable, before the sources are read or flushed.

use super::dirty::{FirstBytes, Replaced};
use super::locked::LockedTree;
use super::table::Position;
use crate::iter::Bounds;
use crate::sst::Access;
use crate::store::Shared;
use crate::tree::TreeState;
use crate::types::Space;
use bytes::Bytes;
use parking_lot::MutexGuard;
use std::ops::Bound;

/// The number of objects that are written back under one acquisition of a tree's lock, which delays all its commands.
const PIECE_OBJECTS: usize = if cfg!(test) { 2 } else { 128 };
/// The maximum number of objects that a network thread writes back before it scans a tree. It is small because one command
/// may scan the trees of all shards.
const BRIEF_OBJECTS: usize = 256;

pub(crate) const ALL_KEYS: FirstBytes = 0..=u8::MAX;

/// Returns the range of the first bytes that the keys within the bounds can have.
pub(crate) fn first_bytes_of(bounds: &Bounds) -> FirstBytes {
    let first_byte = |key: &Bytes| key.first().copied().unwrap_or(0);
    let low = match &bounds.low {
        Bound::Included(key) | Bound::Excluded(key) => first_byte(key),
        Bound::Unbounded => 0,
    };
    let high = match &bounds.high {
        // Every key below a key of one byte begins with a lower byte.
        Bound::Excluded(key) if key.len() == 1 => first_byte(key).saturating_sub(1),
        Bound::Included(key) | Bound::Excluded(key) => first_byte(key),
        Bound::Unbounded => u8::MAX,
    };
    low..=high
}

impl Shared {
    /// Locks a tree and copies its dirty hot objects with these first key bytes into the memtable, so that a scan of
    /// the memtables and tables misses nothing. Returns `None` if that would take longer than `access` allows.
    #[inline]
    pub(crate) fn lock_written_back<'t>(
        &'t self,
        tree: &'t TreeState,
        keys: &FirstBytes,
        access: Access,
    ) -> Option<LockedTree<'t>> {
        let mut locked = self.lock(tree);
        match locked.dirty_count(keys) {
            0 => {}
            count if access == Access::Cached && count > BRIEF_OBJECTS => return None,
            _ => {
                // `begin_drain` does the copying. The lock stays held afterwards, so the drain can end at once.
                locked.begin_drain(keys);
                locked.end_drain();
            }
        }
        Some(locked)
    }
}

impl LockedTree<'_> {
    /// Copies the dirty hot objects (cached entries that are not yet in the memtable) whose keys begin with a byte
    /// in `keys` into the memtable. Works piece by piece, and lets other threads have the lock in between. No
    /// object becomes dirty until [`LockedTree::end_drain`].
    pub(crate) fn begin_drain(&mut self, keys: &FirstBytes) {
        self.memory.drains += 1;
        // A test that controls the interleaving of threads gets a chance to switch after each object.
        if let Some(switch) = crate::schedule::scheduler() {
            while self.write_back_listed(keys, 1) {
                MutexGuard::unlocked(&mut self.memory, switch);
            }
        }

        while self.write_back_listed(keys, PIECE_OBJECTS) {
            MutexGuard::bump(&mut self.memory);
        }
    }

    pub(crate) fn end_drain(&mut self) {
        self.memory.drains -= 1;
    }

    pub(super) fn write_back_all(&mut self) {
        self.write_back_listed(&ALL_KEYS, usize::MAX);
    }

    /// Copies the dirty hot objects of up to `count` listed keys that begin with a byte in `keys` into the memtable.
    /// Returns whether there may be more.
    fn write_back_listed(&mut self, keys: &FirstBytes, count: usize) -> bool {
        for _ in 0..count {
            let Some(hash) = self.memory.dirty.take_listed(keys) else { return false };
            // The table compares only a part of the hash, so another dirty object may be found first.
            while let Some(position) = self.memory.table.find_by(hash, |slot| slot.is_dirty) {
                self.write_back_dirty(position);
            }
        }
        true
    }

    /// Writes back an object, if it is dirty.
    #[inline]
    pub(super) fn write_back_object(&mut self, position: Position) {
        if self.memory.table.slot(position).is_dirty {
            self.write_back_dirty(position);
        }
    }

    /// Copies a dirty hot object into the active memtable and marks it as clean. The object stays in the hash table.
    fn write_back_dirty(&mut self, position: Position) {
        // A memtable takes the entries of a key in the order in which they were written, so the dirty entries that
        // later writes have replaced go first.
        self.write_back_replaced();

        let memory = &mut *self.memory;
        memory.table.slot(position).is_dirty = false;

        let object = memory.table.object(position);
        let memtable = memory.active.as_ref().expect("dirty entries belong to an active memtable");
        memory.stored_bytes +=
            memtable.insert(Space::Data, &object.head(), object.hash(), object.key(), object.value());

        memory.dirty.remove(object.len());
        // Charge any growth of the memtable to the write buffers.
        self.account();
    }

    pub(super) fn write_back_replaced(&mut self) {
        while let Some(replaced) = self.memory.dirty.replaced.pop_front() {
            self.store_replaced(&replaced);
        }
    }

    pub(super) fn store_replaced(&mut self, replaced: &Replaced) {
        let object = replaced.object();
        self.store(Space::Data, &object.head(), object.hash(), object.key(), object.value());
        self.memory.dirty.remove(object.len());
    }
}

//! Applies the operations of a batch to a tree's objects and its active memtable.

use super::dirty::Replaced;
use super::locked::LockedTree;
use super::object::NewObject;
use super::table::Position;
use crate::memtable::Memtable;
use crate::mutations::{Mutation, has_test_mutation};
use crate::record::{CLEAR_BELOW_TAG, Operation};
use crate::sst::Head;
use crate::store::Shared;
use crate::tree::clear_payload;
use crate::types::{Kind, Sequence, Space, Version};
use std::cell::OnceCell;
use std::sync::atomic::Ordering::Relaxed;

/// The number of replaced entries that may wait for the acknowledgement of the writes that replaced them.
const REPLACED_MAX: usize = 1024;

/// What a batch that [supersedes older versions](crate::Batch::supersede) knows about the readers of the store.
pub(crate) struct Superseding {
    /// The writes up to this sequence are published, and stay visible even if the log fails.
    settled: Sequence,
    newest_snapshot: OnceCell<Option<Sequence>>,
}

impl Superseding {
    /// `first` is the first sequence of the batch.
    pub(crate) fn new(shared: &Shared, first: Sequence) -> Superseding {
        let acknowledged = if has_test_mutation(Mutation::ReplacedBeforeAcknowledgement) {
            first
        } else {
            shared.log.acknowledged()
        };
        Superseding { settled: acknowledged.min(first - 1), newest_snapshot: OnceCell::new() }
    }

    /// Returns whether a snapshot may see an entry that a settled write has replaced. One that is taken later sees that write.
    fn is_in_snapshot(&self, shared: &Shared, sequence: Sequence) -> bool {
        let newest = self.newest_snapshot.get_or_init(|| shared.snapshots.newest());
        newest.is_some_and(|newest| newest >= sequence) && !has_test_mutation(Mutation::ReplacedUnderSnapshot)
    }
}

impl LockedTree<'_> {
    /// Applies an operation of the batch that begins at the sequence `first`. With `may_defer`, a write may change
    /// only the key's hot object (its cached newest entry), and reach the memtable later. Returns whether it was a
    /// late write of a key: its version was not above all versions in the tree's sealed memtables and tables.
    #[inline]
    pub(crate) fn apply(
        &mut self,
        operation: &Operation<'_>,
        hash: u64,
        first: Sequence,
        sequence: Sequence,
        may_defer: bool,
    ) -> bool {
        let &Operation { space, kind, version, expires_at, tag, key, payload, .. } = operation;
        let late = space == Space::Data && version <= self.tree.sealed_largest.load(Relaxed);
        let head = Head { version, sequence, kind, late, expires_at, tag };
        // These two keep a concurrent lookup from caching a result that this operation makes outdated.
        self.memory.last_write = sequence;
        self.memory.changes += 1;

        match space {
            Space::Data => {
                if let Some(position) = self.find_object(hash, key)
                    && !has_test_mutation(Mutation::ObjectOutlivesWrite)
                {
                    let object = NewObject { head: &head, hash, key, value: payload };
                    self.overwrite(position, object, may_defer);
                } else {
                    self.store(space, &head, hash, key, payload);
                }
            }
            Space::Notes => self.store(space, &head, 0, key, payload),
            Space::Clears => self.clear(&head, first),
        }
        late
    }

    /// Applies a write to a key that has a hot object. With `may_defer`, the write may change only the object, and
    /// reach the memtable later; otherwise it is stored there now. The object is removed if the new entry cannot
    /// replace it: that is not a value, is too large, or has a lower version.
    fn overwrite(&mut self, position: Position, object: NewObject<'_>, may_defer: bool) {
        let NewObject { head, hash, key, value } = object;
        let was_dirty = self.memory.table.slot(position).is_dirty;
        let former = self.memory.table.object(position);
        let fits = object.len() <= former.len() || self.shared.files.cache.lets_objects_grow();
        let can_replace = object.is_allowed() && fits && head.version >= former.head().version;

        // A late write has a version that is not above all those already sealed, and compaction learns of such writes
        // from the memtable. While dirty objects are being drained, no more may become dirty, or the drain might never
        // end.
        let may_defer = may_defer && !head.late && self.memory.drains == 0;
        if can_replace && may_defer && (was_dirty || self.memory.dirty.has_room()) {
            self.defer(position, object);
            return;
        }

        // A dirty former entry must reach the memtable before the new one.
        self.write_back_object(position);
        self.store(Space::Data, head, hash, key, value);
        if can_replace {
            self.memory.table.replace(position, object);
        } else {
            self.memory.table.remove(position);
        }
    }

    /// Applies a write to the key's hot object only, which becomes dirty: the memtable gets the entry later, but
    /// already covers its sequence so that the log keeps it. A dirty entry that is replaced is queued, because a
    /// reader may still need it.
    #[inline]
    fn defer(&mut self, position: Position, object: NewObject<'_>) {
        let head = object.head;
        let memtable = self.writable();
        if !has_test_mutation(Mutation::DirtyDoesNotPinLog) {
            memtable.cover(head);
        }

        let memory = &mut *self.memory;
        memory.dirty.add(object.len());
        let was_dirty = std::mem::replace(&mut memory.table.slot(position).is_dirty, true);
        if was_dirty {
            let bytes = memory.table.object(position).copy();
            let replaced = Replaced { bytes, by_version: head.version, by_sequence: head.sequence };
            memory.dirty.replaced.push_back(replaced);
        } else {
            memory.dirty.list(object.key, object.hash);
        }

        memory.table.replace(position, object);
        // If too many replaced entries are waiting to be dropped, they are stored in the memtable instead.
        if memory.dirty.replaced.len() > REPLACED_MAX {
            self.write_back_replaced();
        }
    }

    /// Drops the dirty entries that later writes have replaced, so that they never reach the memtable. The replacing
    /// write must be acknowledged and have a version below `lowest`, the lowest that the next batch writes in this
    /// tree. An entry that a snapshot may see is stored in the memtable instead.
    #[inline]
    pub(crate) fn drop_replaced(&mut self, superseding: &Superseding, lowest: Version) {
        // The caller may still write or retract a version until it has gone on to a higher one.
        let is_final = |replaced: &mut Replaced| {
            replaced.by_sequence <= superseding.settled && replaced.by_version < lowest
        };

        while let Some(replaced) = self.memory.dirty.replaced.pop_front_if(is_final) {
            if superseding.is_in_snapshot(self.shared, replaced.object().head().sequence) {
                self.store_replaced(&replaced);
            } else {
                // Reads below the replacing version would miss the dropped entry, so they fail from now on.
                self.tree.note_superseded(replaced.by_version);
                self.memory.dirty.remove(replaced.object().len());
            }
        }
    }

    /// Applies a clear of the whole tree, or its retraction: invalidates the hot objects, stores the entry in the
    /// memtable, and updates the tree's list of clears. `first` is the first sequence of the batch.
    fn clear(&mut self, head: &Head, first: Sequence) {
        if !has_test_mutation(Mutation::ObjectOutlivesClear) {
            self.outdate_objects();
        }

        // A clear (a tombstone for the whole tree) also deletes the writes at its own version that precede `first`,
        // the first sequence of its batch. With 0, as for `Batch::clear_below`, it deletes none of them.
        let first = if head.tag == CLEAR_BELOW_TAG { 0 } else { first };
        let payload = if head.kind == Kind::Clear { &clear_payload(first)[..] } else { &[] };
        self.store(Space::Clears, head, 0, &[], payload);
        self.tree.note_clear(head, payload);
    }

    #[inline]
    pub(super) fn store(&mut self, space: Space, head: &Head, hash: u64, key: &[u8], payload: &[u8]) {
        self.memory.stored_bytes += self.writable().insert(space, head, hash, key, payload);
    }

    /// Returns the active memtable, creating it if necessary.
    #[inline]
    fn writable(&mut self) -> &dyn Memtable {
        &**self.memory.active.get_or_insert_with(|| self.tree.begin_memtable(self.shared.settings.sections))
    }

    /// Charges the growth of the hot objects to the cache, and that of the active memtable and the dirty entries to
    /// the write buffers, which may request a flush. Must be called before the tree's lock is released. Returns the
    /// size of the active memtable with the dirty entries.
    #[inline]
    pub(crate) fn account(&mut self) -> u64 {
        self.report_objects();

        let bytes = self.memory.stored_bytes + self.memory.dirty.bytes();
        if bytes > self.memory.charged_bytes {
            self.writable().reserve(bytes);
            let needs_flush = self.shared.stall.add(bytes - self.memory.charged_bytes);
            if needs_flush {
                self.shared.signals.flush_wanted();
            }
            self.memory.charged_bytes = bytes;
        }
        self.memory.charged_bytes
    }

    /// Returns whether the active memtable should be flushed to remove its garbage.
    #[inline]
    pub(crate) fn wants_garbage_flush(&self) -> bool {
        self.active().is_some_and(|active| active.has_costly_garbage())
            && self.tree.sources.load().wants_garbage_flush()
    }

    /// Seals the active memtable and returns `true`, unless dirty hot objects must first be written back to it.
    /// Called under the writer lock, between two batches.
    pub(crate) fn try_seal(&mut self) -> bool {
        if !self.memory.dirty.is_empty() {
            return false;
        }

        self.memory.active = None;
        self.memory.stored_bytes = 0;
        self.memory.charged_bytes = 0;
        self.tree.seal();
        true
    }
}

//! Frees objects in the background.
//!
//! A read adds an object only while there is room, and never evicts one. If the data is much larger than the memory, most
//! reads therefore pay nothing for the table, and the keys that are read most often are the likeliest to get in.

use crate::store::Shared;

/// When reads have found no room, the next eviction frees this fraction of the limit.
const FREED_PART: u64 = 16;
/// The number of slots that are passed under one acquisition of a tree's lock.
const PIECE_SLOTS: usize = 256;
/// The number of slots after which an eviction pauses, because its thread also syncs the log.
const TURN_SLOTS_MAX: usize = 512 << 10;
/// Each tree in turn gives up the unused objects of this part of its slots, so that all trees age at the same rate.
const VISITED_PART: usize = 32;

impl Shared {
    /// Frees discarded tables, and evicts objects if they exceed their limit or others are waiting for room.
    ///
    /// Hot objects are the cached newest entries of keys, which each tree keeps in a hash table. The trees take
    /// turns, starting after the one that was visited last, and each gives up the unused objects in a part of its
    /// slots.
    pub(crate) fn evict_objects(&self) {
        let cache = &self.files.cache;
        let discarded = std::mem::take(&mut *self.eviction.discarded.lock());
        for (table, reported_bytes) in discarded {
            drop(table);
            cache.resize_objects(reported_bytes, 0);
        }

        let limit = cache.object_bytes_max();
        // If a read has found no room for an object, evict somewhat more than the excess.
        let target = if cache.take_refused_object() { limit - limit / FREED_PART } else { limit };
        if cache.object_bytes() <= target {
            return;
        }

        let mut trees = self.tree_states();
        let mut last_tree = self.eviction.last_tree.lock();
        let next = trees.partition_point(|tree| tree.id <= *last_tree);
        trees.rotate_left(next);

        // After two passes, only dirty objects and those in constant use are left.
        let mut slots_left = TURN_SLOTS_MAX;
        for tree in trees.iter().cycle().take(2 * VISITED_PART * trees.len()) {
            if cache.object_bytes() <= target || slots_left == 0 {
                return;
            }
            *last_tree = tree.id;

            let slots = self.lock(tree).memory.table.slot_count().div_ceil(VISITED_PART);
            // The tree's lock is taken anew for each piece, so that its reads and writes are delayed only briefly.
            for passed in (0..slots).step_by(PIECE_SLOTS) {
                let mut locked = self.lock(tree);
                locked.memory.table.evict(PIECE_SLOTS.min(slots - passed));
                locked.report_objects();
            }
            slots_left = slots_left.saturating_sub(slots);
        }
    }
}

//! A hash index from a key to the first entry of its list, for one writer and many readers. Its partitions
//! grow independently, so that no single write pays for rehashing all of it.
//!
//! Keys whose hashes agree in 38 bits share a list. A write therefore finds its list without reading any
//! entry, which avoids the cache miss that would dominate its cost. Lookups compare the keys.

use crate::prefetch::prefetch;
use std::sync::OnceLock;
use std::sync::atomic::{
    AtomicU8, AtomicU32, AtomicU64,
    Ordering::{Acquire, Relaxed, Release},
};

const PARTS: usize = 64;
/// The number of slots in the first hash table of an index partition. Each later table has twice as many.
const FIRST_SLOTS: usize = 8;
/// The maximum number of successively larger hash tables per index partition, which suffices even if all
/// entries are in one partition.
const TABLES: usize = 31;

/// Open addressing over slots of `hash bits (32) · entry + 1 (32)`; 0 is empty. Nothing is ever removed.
type Table = Box<[AtomicU64]>;

pub(super) struct Index {
    /// The hash tables, indexed by size and then by partition. Outgrown tables are kept, because readers may
    /// still use them.
    tables: [OnceLock<Box<[OnceLock<Table>; PARTS]>>; TABLES],
    /// The number of successively larger hash tables that each partition of the index has had. The last one
    /// is current.
    sizes: [AtomicU8; PARTS],
    /// The number of used slots in each partition. Only the writer accesses this.
    used: [AtomicU32; PARTS],
}

impl Default for Index {
    fn default() -> Index {
        Index {
            tables: Default::default(),
            sizes: std::array::from_fn(|_| AtomicU8::new(0)),
            used: std::array::from_fn(|_| AtomicU32::new(0)),
        }
    }
}

/// A hash index slot, which refers to the first entry in the linked list of a key's entries.
pub(super) struct Slot<'i> {
    slot: &'i AtomicU64,
    bits: u32,
}

impl Slot<'_> {
    pub(super) fn first(&self) -> Option<u32> {
        entry_in(self.slot.load(Relaxed))
    }

    pub(super) fn set_first(&self, entry: u32) {
        self.slot.store(u64::from(self.bits) << 32 | (u64::from(entry) + 1), Release);
    }
}

fn entry_in(content: u64) -> Option<u32> {
    (content as u32).checked_sub(1)
}

fn part_and_bits(hash: u64) -> (usize, u32) {
    ((hash >> 32) as usize % PARTS, hash as u32)
}

/// Returns the slot with these hash bits, or the empty slot where they belong, and its content. The table uses
/// linear probing, and its size is a power of two. A slot has the hash bits in its upper half, and is 0 if it is empty.
fn probe(table: &[AtomicU64], bits: u32) -> Option<(&AtomicU64, u64)> {
    let mask = table.len().wrapping_sub(1);
    let start = bits as usize & mask;
    for step in 0..table.len() {
        let slot = table.get((start + step) & mask)?;
        let content = slot.load(Acquire);
        if content == 0 || (content >> 32) as u32 == bits {
            return Some((slot, content));
        }
    }
    None
}

impl Index {
    fn table(&self, part: usize) -> Option<&Table> {
        let last = usize::from(self.sizes.get(part)?.load(Acquire)).checked_sub(1)?;
        self.tables.get(last)?.get()?.get(part)?.get()
    }

    /// Returns the first entry of the list for this hash.
    pub(super) fn first(&self, hash: u64) -> Option<u32> {
        let (part, bits) = part_and_bits(hash);
        let (_, content) = probe(self.table(part)?, bits)?;
        entry_in(content)
    }

    /// Prefetches the first slot that a write of the key probes.
    pub(super) fn prefetch(&self, hash: u64) {
        if let Some(slot) = self.first_slot(hash) {
            prefetch(slot);
        }
    }

    fn first_slot(&self, hash: u64) -> Option<&AtomicU64> {
        let (part, bits) = part_and_bits(hash);
        let table = self.table(part)?;
        let mask = table.len().wrapping_sub(1);
        table.get(bits as usize & mask)
    }

    /// Returns the hash index slot for the linked list of the key's entries, which the caller must fill, and
    /// the newly allocated bytes. Only one thread may call this at a time.
    pub(super) fn slot(&self, hash: u64) -> (Option<Slot<'_>>, u64) {
        let (part, bits) = part_and_bits(hash);
        let Some(used) = self.used.get(part) else { return (None, 0) };

        // Keep the table at most three quarters full, so that probes stay short.
        let slots = self.table(part).map_or(0, |table| table.len());
        let is_crowded = (used.load(Relaxed) as usize + 1) * 4 > slots * 3;
        let allocated_bytes = if is_crowded { self.grow(part).unwrap_or(0) } else { 0 };

        let Some((slot, content)) = self.table(part).and_then(|table| probe(table, bits)) else {
            return (None, allocated_bytes);
        };
        used.store(used.load(Relaxed) + u32::from(content == 0), Relaxed);
        (Some(Slot { slot, bits }), allocated_bytes)
    }

    /// Rehashes a partition into a larger table. Returns the size of that table in bytes.
    ///
    /// The outgrown table is kept, because readers may still use it. They switch once the partition's count of tables
    /// in `sizes` is raised, which therefore happens last.
    fn grow(&self, part: usize) -> Option<u64> {
        let size = self.sizes.get(part)?;
        let next = size.load(Relaxed);
        let tables = self.tables.get(usize::from(next))?.get_or_init(|| {
            let tables: Box<[OnceLock<Table>; PARTS]> = Box::new(std::array::from_fn(|_| OnceLock::new()));
            tables
        });

        let grown: Table = (0..FIRST_SLOTS << next).map(|_| AtomicU64::new(0)).collect();
        for slot in self.table(part).into_iter().flatten() {
            let content = slot.load(Relaxed);
            // No two slots have the same hash bits, so the probe always finds an empty slot.
            if content != 0
                && let Some((slot, _)) = probe(&grown, (content >> 32) as u32)
            {
                slot.store(content, Relaxed);
            }
        }

        let allocated_bytes = size_of_val(&*grown) as u64;
        tables.get(part)?.set(grown).ok()?;
        size.store(next + 1, Release);
        Some(allocated_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_entries_are_found_after_the_index_grows() {
        let index = Index::default();
        let hash = |key: u32| u64::from(key).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let put = |hash, entry| {
            let (slot, taken) = index.slot(hash);
            slot.unwrap().set_first(entry);
            taken
        };
        let mut taken = 0;
        for key in 0..5000 {
            taken += put(hash(key), key);
            assert_eq!(index.first(hash(key)), Some(key));
        }
        assert!((0..5000).all(|key| index.first(hash(key)) == Some(key)));
        assert!((5000 * 8 * 4 / 3..5000 * 8 * 8).contains(&taken), "{taken} bytes for 5000 slots");
        assert_eq!(index.first(hash(9999)), None);
        assert_eq!(put(hash(7), 6000), 0);
        assert_eq!(index.first(hash(7)), Some(6000));
    }
}

//! The hash table of a tree's objects, with linear probing. Its parts grow and shrink independently, so that no
//! operation rehashes all of it.

use super::cells::{Address, Cells};
use super::object::{NewObject, Object};
use crate::prefetch::prefetch;

const PARTS: usize = 16;
const SLOTS_MIN: usize = 4;

pub(super) struct Slot {
    address: Address,
    /// The low half of the key's hash.
    bits: u32,
    /// The table's generation when the object was added.
    generation: u16,
    /// Whether the object has been used since eviction last passed it.
    pub(super) is_used: bool,
    /// Whether the object is in no memtable or table yet.
    pub(super) is_dirty: bool,
}

/// The place of an object. It is valid until an object is added or removed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    part: usize,
    slot: usize,
}

/// The number of slots is zero or a power of two, and at least a quarter of them are empty.
#[derive(Default)]
struct Part {
    slots: Box<[Option<Slot>]>,
    count: usize,
}

#[derive(Default)]
pub(super) struct Table {
    /// Empty until the first object is added, because most trees of a store with many are idle.
    parts: Box<[Part]>,
    cells: Cells,
    /// The memory of the slots.
    slot_bytes: u64,
    /// The objects of earlier generations are outdated.
    generation: u16,
    /// The part in which eviction continues, and the next slot in each part.
    hand: usize,
    hands: [u32; PARTS],
}

#[inline]
fn part_of(hash: u64) -> usize {
    (hash >> 60) as usize % PARTS
}

impl Part {
    /// Returns the first slot with these hash bits that satisfies `is_wanted`. The linear probe ends at an empty slot,
    /// and there always is one. The number of slots is a power of two, or zero.
    #[inline]
    fn find(&self, bits: u32, is_wanted: impl Fn(&Slot) -> bool) -> Option<usize> {
        let mask = self.slots.len().wrapping_sub(1);
        let mut index = bits as usize & mask;
        loop {
            let slot = self.slots.get(index)?.as_ref()?;
            if slot.bits == bits && is_wanted(slot) {
                return Some(index);
            }
            index = (index + 1) & mask;
        }
    }

    fn place(&mut self, slot: Slot) {
        let mask = self.slots.len() - 1;
        let mut index = slot.bits as usize & mask;
        while self.slots[index].is_some() {
            index = (index + 1) & mask;
        }
        self.slots[index] = Some(slot);
    }

    /// Empties a slot, and moves later objects back so that no probe ends before it reaches them.
    fn take(&mut self, index: usize) -> Slot {
        let taken = self.slots[index].take().expect("a position refers to an object");
        self.count -= 1;

        let mask = self.slots.len() - 1;
        let mut hole = index;
        let mut next = (index + 1) & mask;
        while let Some(slot) = &self.slots[next] {
            // An object may move back into the hole unless that lies before its home slot, where probes begin.
            let from_home = next.wrapping_sub(slot.bits as usize) & mask;
            let from_hole = next.wrapping_sub(hole) & mask;
            if from_home >= from_hole {
                self.slots.swap(hole, next);
                hole = next;
            }
            next = (next + 1) & mask;
        }
        taken
    }

    fn bytes(&self) -> u64 {
        size_of_val(&*self.slots) as u64
    }
}

impl Table {
    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        self.slot_bytes + self.cells.bytes()
    }

    #[inline]
    pub(super) fn find(&self, hash: u64, key: &[u8]) -> Option<Position> {
        self.find_by(hash, |slot| Object(self.cells.get(slot.address)).key() == key)
    }

    /// Returns the first object that may have this hash and satisfies `is_wanted`.
    #[inline]
    pub(super) fn find_by(&self, hash: u64, is_wanted: impl Fn(&Slot) -> bool) -> Option<Position> {
        let part = part_of(hash);
        let slot = self.parts.get(part)?.find(hash as u32, is_wanted)?;
        Some(Position { part, slot })
    }

    #[inline]
    pub(super) fn slot(&mut self, position: Position) -> &mut Slot {
        self.parts[position.part].slots[position.slot].as_mut().expect("a position refers to an object")
    }

    #[inline]
    fn slot_at(&self, position: Position) -> &Slot {
        self.parts[position.part].slots[position.slot].as_ref().expect("a position refers to an object")
    }

    #[inline]
    pub(super) fn object(&self, position: Position) -> Object<'_> {
        Object(self.cells.get(self.slot_at(position).address))
    }

    #[inline]
    pub(super) fn is_outdated(&self, position: Position) -> bool {
        self.slot_at(position).generation != self.generation
    }

    /// Marks all objects as outdated. Returns `false` if there is no further generation, so that a new table is needed.
    pub(super) fn try_outdate(&mut self) -> bool {
        let Some(next) = self.generation.checked_add(1) else { return false };
        self.generation = next;
        true
    }

    /// Prefetches the first slot that a search for this hash reads.
    #[inline]
    pub(super) fn prefetch(&self, hash: u64) {
        let Some(part) = self.parts.get(part_of(hash)) else { return };
        let mask = part.slots.len().wrapping_sub(1);
        if let Some(slot) = part.slots.get(hash as u32 as usize & mask) {
            prefetch(slot);
        }
    }

    /// Adds a hot object, whose key must not be in the table. Its part of the table doubles if it would become more
    /// than three quarters full.
    pub(super) fn insert(&mut self, object: NewObject<'_>) {
        let hash = object.hash;
        if self.parts.is_empty() {
            self.parts = (0..PARTS).map(|_| Part::default()).collect();
            self.slot_bytes += size_of_val(&*self.parts) as u64;
        }

        let index = part_of(hash);
        let part = &self.parts[index];
        if (part.count + 1) * 4 > part.slots.len() * 3 {
            self.resize(index, (part.slots.len() * 2).max(SLOTS_MIN));
        }

        let address = self.cells.add(object.len());
        object.write(self.cells.get_mut(address));

        let generation = self.generation;
        let part = &mut self.parts[index];
        part.count += 1;
        // An object that is not used again is evicted before those that are.
        part.place(Slot { address, bits: hash as u32, generation, is_used: false, is_dirty: false });
    }

    /// Replaces an object by another one of the same key. It is overwritten in place if both have the same size class,
    /// and otherwise moves to a new cell.
    #[inline]
    pub(super) fn replace(&mut self, position: Position, object: NewObject<'_>) {
        let former = self.slot(position).address;
        if former.is_for(object.len()) {
            object.write(self.cells.get_mut(former));
            return;
        }

        let address = self.cells.add(object.len());
        object.write(self.cells.get_mut(address));
        self.slot(position).address = address;
        self.free_cell(former);
    }

    pub(super) fn remove(&mut self, position: Position) {
        let taken = self.parts[position.part].take(position.slot);
        assert!(!taken.is_dirty, "an object is written back before it is removed");
        self.free_cell(taken.address);
    }

    /// Frees a cell, and updates the slot of the object that moves into it.
    fn free_cell(&mut self, address: Address) {
        let Some(moved_from) = self.cells.remove(address) else { return };
        let hash = Object(self.cells.get(address)).hash();
        let position = self.find_by(hash, |slot| slot.address == moved_from).expect("each cell has a slot");
        self.slot(position).address = address;
    }

    fn resize(&mut self, index: usize, slots: usize) {
        let part = &mut self.parts[index];
        self.slot_bytes -= part.bytes();
        let former = std::mem::replace(&mut part.slots, (0..slots).map(|_| None).collect());
        self.slot_bytes += part.bytes();

        for slot in former.into_iter().flatten() {
            part.place(slot);
        }
    }

    /// Passes up to `slots` slots, and removes the stored objects among them that were not used since the last pass (the
    /// CLOCK algorithm).
    pub(super) fn evict(&mut self, slots: usize) {
        for _ in 0..slots.min(self.slot_count()) {
            self.hand = (self.hand + 1) % PARTS;
            self.evict_next(self.hand);
        }
    }

    /// Moves the hand of a part to its next slot, and removes the object there unless it was used or is dirty.
    /// A used object loses that mark, so the next pass may remove it. The part shrinks once it is less than an eighth
    /// full.
    fn evict_next(&mut self, index: usize) {
        let part = &mut self.parts[index];
        if part.slots.is_empty() {
            return;
        }

        // An odd step visits every slot once in a pass. The golden ratio of the size spreads the emptied slots evenly, without which the
        // others would become so dense that probes are long.
        let step = ((part.slots.len() as u64 * 40_503) >> 16) as usize | 1;
        let slot_index = (self.hands[index] as usize + step) & (part.slots.len() - 1);
        self.hands[index] = slot_index as u32;

        let Some(slot) = &mut part.slots[slot_index] else { return };
        let was_used = std::mem::take(&mut slot.is_used);
        if was_used || slot.is_dirty {
            return;
        }
        self.remove(Position { part: index, slot: slot_index });

        let part = &self.parts[index];
        if part.count * 8 < part.slots.len() {
            self.resize(index, if part.count == 0 { 0 } else { part.slots.len() / 2 });
        }
    }

    pub(super) fn slot_count(&self) -> usize {
        self.parts.iter().map(|part| part.slots.len()).sum()
    }
}

#[cfg(test)]
mod tests;

//! The memory of a table's objects. Each object is in a *cell* of the smallest size class that fits it, and the cells of a
//! class lie side by side in chunks.
//!
//! A class has no gaps: its last cell moves into one that is freed. So the memory follows the objects that are left.
//! With an allocation for each object, a few survivors of an eviction would keep all the allocator's pages of their size.

use super::object::{CONTENT_BYTES_MAX, HEADER_BYTES};

/// All chunks but the first of a class have this capacity, so the allocator can reuse one for any class. The first one
/// grows to it, because most trees of a store with many have few objects.
const CHUNK_BYTES: usize = 16 << 10;

/// The classes have 40, 48, 56, 64, 80, 96 bytes and so on: four for each doubling.
const CLASSES: usize = class_of(HEADER_BYTES + CONTENT_BYTES_MAX) as usize + 1;
const _: () = assert!(HEADER_BYTES > 32, "no object is too small for the first class");

/// Returns the smallest size class whose cells hold `bytes`, which must be above 32. There are four classes for
/// each doubling: 40, 48, 56, 64, 80 and so on.
#[inline]
const fn class_of(bytes: usize) -> u8 {
    let doublings = (bytes - 1).ilog2() - 5;
    let quarter = ((bytes - 1) >> (doublings + 3)) as u32 - 4;
    (4 * doublings + quarter) as u8
}

#[inline]
fn cell_bytes(class: u8) -> usize {
    usize::from(5 + class % 4) << (3 + class / 4)
}

/// The place of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Address {
    chunk: u32,
    offset: u16,
    class: u8,
}

impl Address {
    /// Returns whether an object of this size belongs in a cell of this class.
    #[inline]
    pub(super) fn is_for(self, bytes: usize) -> bool {
        self.class == class_of(bytes)
    }

    #[inline]
    fn range(self) -> std::ops::Range<usize> {
        usize::from(self.offset)..usize::from(self.offset) + cell_bytes(self.class)
    }
}

#[derive(Default)]
pub(super) struct Cells {
    /// The chunks of each class. No chunk is empty, and all but the last are full.
    classes: Vec<Vec<Vec<u8>>>,
    /// The capacity of all chunks.
    bytes: u64,
}

impl Cells {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes + size_of_val(&*self.classes) as u64
    }

    #[inline]
    pub(super) fn get(&self, address: Address) -> &[u8] {
        &self.classes[usize::from(address.class)][address.chunk as usize][address.range()]
    }

    #[inline]
    pub(super) fn get_mut(&mut self, address: Address) -> &mut [u8] {
        &mut self.classes[usize::from(address.class)][address.chunk as usize][address.range()]
    }

    /// Adds a cell for an object of this size, at the end of the last chunk of the smallest size class that fits it.
    pub(super) fn add(&mut self, bytes: usize) -> Address {
        self.classes.resize_with(CLASSES, Vec::new);
        let class = class_of(bytes);
        let size = cell_bytes(class);
        let chunks = &mut self.classes[usize::from(class)];
        if chunks.last().is_none_or(|last| last.len() + size > CHUNK_BYTES) {
            chunks.push(Vec::new());
        }

        let index = chunks.len() - 1;
        let chunk = &mut chunks[index];
        let offset = chunk.len();
        let former_capacity = chunk.capacity();
        if offset + size > former_capacity {
            // The first chunk of a class grows gradually, because most trees have few objects.
            let capacity = if index == 0 { (offset + size).next_power_of_two() } else { CHUNK_BYTES };
            chunk.reserve_exact(capacity - offset);
            self.bytes += (chunk.capacity() - former_capacity) as u64;
        }

        chunk.resize(offset + size, 0);
        Address { chunk: index as u32, offset: offset as u16, class }
    }

    /// Frees a cell. If another cell has taken its place, returns the former address of that one.
    ///
    /// A size class has no gaps, so its last cell is copied into the freed one, unless that was itself the last.
    pub(super) fn remove(&mut self, address: Address) -> Option<Address> {
        let chunks = &mut self.classes[usize::from(address.class)];
        let (last, earlier) = chunks.split_last_mut().expect("an address refers to a cell");
        let offset = last.len() - cell_bytes(address.class);
        let moved = Address { chunk: earlier.len() as u32, offset: offset as u16, ..address };

        // The freed cell is in an earlier chunk, or in the last chunk, or is the last cell itself.
        match earlier.get_mut(address.chunk as usize) {
            Some(chunk) => chunk[address.range()].copy_from_slice(&last[offset..]),
            None if moved != address => last.copy_within(offset.., address.range().start),
            None => {}
        }

        last.truncate(offset);
        if let Some(empty) = chunks.pop_if(|last| last.is_empty()) {
            self.bytes -= empty.capacity() as u64;
        }
        (moved != address).then_some(moved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_size_gets_the_smallest_class_that_fits() {
        for bytes in HEADER_BYTES..=HEADER_BYTES + CONTENT_BYTES_MAX {
            let class = class_of(bytes);
            assert!(usize::from(class) < CLASSES && cell_bytes(class) >= bytes, "{bytes}");
            assert!(class == 0 || cell_bytes(class - 1) < bytes, "{bytes}");
        }
    }
}

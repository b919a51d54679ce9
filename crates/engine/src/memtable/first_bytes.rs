//! Counts the entries of a memtable by the first byte of their keys. Supports one writer and many readers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// The maximum number of distinct first bytes that are counted. Tables have the same limit, but a memtable
/// receives its keys unsorted.
const DISTINCT_BYTES_MAX: usize = 16;
/// The width of the count. The bits above it hold the first byte plus one.
const COUNT_BITS: u32 = 48;

#[derive(Default)]
pub(super) struct FirstBytes {
    /// The first bytes with their counts. 0 is an unused slot.
    counts: [AtomicU64; DISTINCT_BYTES_MAX],
    /// Whether there are more distinct first bytes than slots.
    overflows: AtomicBool,
}

impl FirstBytes {
    /// Counts an entry under the first byte of its key. If that byte has no slot and none is free, only records the
    /// overflow.
    #[inline]
    pub(super) fn count(&self, key: &[u8]) {
        let Some(&first) = key.first() else { return };
        // A slot holds this mark above `COUNT_BITS`, and the count below. Adding 1 lets 0 mean an unused slot.
        let mark = u64::from(first) + 1;
        for count in &self.counts {
            let value = count.load(Relaxed);
            if value == 0 || value >> COUNT_BITS == mark {
                count.store((mark << COUNT_BITS | value) + 1, Relaxed);
                return;
            }
        }

        self.overflows.store(true, Relaxed);
    }

    /// Returns the number of entries whose key begins with this byte, or `None` if it is unknown.
    pub(super) fn of(&self, first: u8) -> Option<u64> {
        let mut values = self.counts.iter().map(|count| count.load(Relaxed));
        let found = values.find(|value| value >> COUNT_BITS == u64::from(first) + 1);
        if let Some(value) = found {
            return Some(value & ((1 << COUNT_BITS) - 1));
        }

        // A byte without a slot has no entries, unless the slots have run out.
        (!self.overflows.load(Relaxed)).then_some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_counted_by_the_first_byte_of_their_keys() {
        let counts = FirstBytes::default();
        for key in [&b"a1"[..], b"b", b"a2", b"", &[255], b"a"] {
            counts.count(key);
        }
        assert_eq!([b'a', b'b', 255, b'c'].map(|byte| counts.of(byte)), [Some(3), Some(1), Some(1), Some(0)]);
        (0..20).for_each(|byte| counts.count(&[byte]));
        assert_eq!((counts.of(b'a'), counts.of(b'c')), (Some(3), None), "there are too many to tell");
    }
}

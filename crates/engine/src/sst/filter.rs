//! A Bloom filter whose probes for one key all fall into one cache line (Putze, Sanders, Singler: *Cache-, Hash- and Space-Efficient
//! Bloom Filters*, 2007): one memory access for a lookup, at the price of a few tenths of a percent more false positives.

#![warn(clippy::indexing_slicing)]

/// The size of a cache line.
const LINE_BYTES: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(align(64))]
struct Line([u64; 8]);

/// A filter in memory.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Filter {
    lines: Box<[Line]>,
    probes: u32,
}

/// Returns the optimal number of probes within a line for `bits_per_key`.
pub(crate) fn probes_for(bits_per_key: u32) -> u32 {
    (bits_per_key * 69 / 100).clamp(1, 12)
}

impl Filter {
    /// Builds the Bloom filter of `hashes`, one for each key. All bits of a key are in one cache line, so that a lookup
    /// needs only one memory access.
    pub(crate) fn build(hashes: &[u64], bits_per_key: u32) -> Filter {
        let bits = hashes.len() as u64 * u64::from(bits_per_key);
        let lines = bits.div_ceil(8 * LINE_BYTES as u64).max(1) as usize;
        let mut filter = Filter { lines: vec![Line([0; 8]); lines].into(), probes: probes_for(bits_per_key) };

        for &hash in hashes {
            let index = filter.line_of(hash);
            let line = filter.lines.get_mut(index).expect("every hash maps to a line of the filter");
            for bit in bits_of(hash, filter.probes) {
                // A line has eight words of 64 bits: `bit >> 6` selects the word, and `bit & 63` the bit in it.
                if let Some(word) = line.0.get_mut((bit >> 6) as usize) {
                    *word |= 1 << (bit & 63);
                }
            }
        }
        filter
    }

    /// Decodes the output of [`Filter::encode`]. Returns `None` if the length or the number of probes is
    /// invalid.
    pub(crate) fn decode(bytes: &[u8], probes: u32) -> Option<Filter> {
        if bytes.is_empty() || !bytes.len().is_multiple_of(LINE_BYTES) || !(1..=12).contains(&probes) {
            return None;
        }

        let line = |bytes: &[u8; LINE_BYTES]| {
            let mut line = Line([0; 8]);
            for (to, from) in line.0.iter_mut().zip(bytes.as_chunks().0) {
                *to = u64::from_le_bytes(*from);
            }
            line
        };
        Some(Filter { lines: bytes.as_chunks().0.iter().map(line).collect(), probes })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.lines.iter().flat_map(|line| line.0).flat_map(u64::to_le_bytes).collect()
    }

    /// Returns whether the key with this hash may be in the table. There are no false negatives.
    #[inline]
    pub(crate) fn may_contain(&self, hash: u64) -> bool {
        let Some(line) = self.lines.get(self.line_of(hash)) else { return true };
        bits_of(hash, self.probes)
            .all(|bit| line.0.get((bit >> 6) as usize).is_none_or(|word| word >> (bit & 63) & 1 == 1))
    }

    pub(crate) fn probes(&self) -> u32 {
        self.probes
    }

    /// Returns the size of the filter in memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.lines.len() * LINE_BYTES
    }

    #[inline]
    fn line_of(&self, hash: u64) -> usize {
        (((hash >> 32) * self.lines.len() as u64) >> 32) as usize
    }
}

/// Yields a key's bit positions within its line. The low half of the hash is multiplied repeatedly, and each
/// position is the top nine bits of a product.
#[inline]
fn bits_of(hash: u64, probes: u32) -> impl Iterator<Item = u32> {
    let start = (hash as u32).wrapping_mul(0x9e37_79b9);
    (0..probes).scan(start, |state, _| {
        let bit = *state >> 23;
        *state = state.wrapping_mul(0x9e37_79b9);
        Some(bit)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checksum::key_hash;

    fn hashes(range: std::ops::Range<u32>) -> Vec<u64> {
        range.map(|i| key_hash(&i.to_le_bytes())).collect()
    }

    #[test]
    fn the_filter_has_no_false_negatives_and_few_false_positives() {
        for (bits, most) in [(10, 0.013), (14, 0.004)] {
            let filter = Filter::build(&hashes(0..50_000), bits);
            assert!(hashes(0..50_000).into_iter().all(|hash| filter.may_contain(hash)));
            let passed = hashes(50_000..150_000).into_iter().filter(|&hash| filter.may_contain(hash)).count();
            let rate = passed as f64 / 100_000.0;
            assert!(rate < most, "{rate} of absent keys pass with {bits} bits a key");
        }
    }

    #[test]
    fn filters_round_trip_and_invalid_lengths_are_rejected() {
        let filter = Filter::build(&hashes(0..100), 10);
        let bytes = filter.encode();
        assert_eq!(bytes.len(), filter.memory_bytes());
        assert_eq!(Filter::decode(&bytes, filter.probes()), Some(filter));
        assert_eq!(Filter::decode(&bytes[1..], 6), None);
        assert_eq!(Filter::decode(&[], 6), None);
        assert_eq!(Filter::decode(&bytes, 0), None);
    }
}

//! MurmurHash64A, by Austin Appleby, which Redis uses for HyperLogLogs and Bloom filters.

const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
const SHIFT: u32 = 47;

fn shifted(bits: u64) -> u64 {
    bits ^ bits >> SHIFT
}

pub(crate) fn murmur_64a(element: &[u8], seed: u64) -> u64 {
    let (words, rest) = element.as_chunks::<8>();
    let mut hash = seed ^ (element.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let word = shifted(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }

    if !rest.is_empty() {
        let last = rest.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        hash = (hash ^ last).wrapping_mul(FACTOR);
    }
    shifted(shifted(hash).wrapping_mul(FACTOR))
}

//! MurmurHash64A, by Austin Appleby, which Redis uses for HyperLogLogs and Bloom filters.

const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
const SHIFT: u32 = 47;

fn xor_shift(bits: u64) -> u64 {
    bits ^ bits >> SHIFT
}

/// Computes MurmurHash64A. The result must equal that of Redis, because stored HyperLogLogs and Bloom filters depend
/// on it.
pub(crate) fn murmur_64a(element: &[u8], seed: u64) -> u64 {
    let (words, rest) = element.as_chunks::<8>();
    let mut hash = seed ^ (element.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let word = xor_shift(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }

    if !rest.is_empty() {
        let last = rest.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        hash = (hash ^ last).wrapping_mul(FACTOR);
    }
    xor_shift(xor_shift(hash).wrapping_mul(FACTOR))
}

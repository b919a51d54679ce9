//! Adds up dense registers for the estimate, two at a time, which is five times as fast as a histogram of their ranks.
//!
//! While no rank exceeds [`RANK_MAX`], the sum has fewer bits than the mantissa of an `f64`. It is therefore exactly
//! the sum that Redis computes from its histogram.

/// The highest rank that can be added. A higher one is reached by one element in four billion.
const RANK_MAX: usize = 32;

/// The layout of a term: whether a rank is too high (1) · the number of zeros (15) · 2^(`RANK_MAX` − rank) (48).
const TOO_HIGH: u64 = 1 << 63;
const ZERO: u64 = 1 << 48;

const REGISTER_BITS: usize = 6;
const PAIR_BITS: usize = 2 * REGISTER_BITS;
const PAIRS: usize = 1 << PAIR_BITS;

/// The sum of the terms of each pair of registers.
static PAIR_TERMS: [u64; PAIRS] = {
    let mut terms = [0; PAIRS];
    let mut pair = 0;
    while pair < PAIRS {
        let low = term(pair % (1 << REGISTER_BITS));
        let high = term(pair >> REGISTER_BITS);
        terms[pair] = low.saturating_add(high);
        pair += 1;
    }
    terms
};

const fn term(rank: usize) -> u64 {
    match rank {
        0 => ZERO,
        1..=RANK_MAX => 1 << (RANK_MAX - rank),
        _ => TOO_HIGH,
    }
}

/// Returns the number of registers that are 0, and the sum of 2^−rank over the others. Returns `None` if a rank is too
/// high.
pub(super) fn sum(body: &[u8]) -> Option<(u32, f64)> {
    let mut total = 0_u64;
    let mut all_bits = 0;
    for &[a, b, c, d, e, f] in body.as_chunks().0 {
        let bits = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
        for pair in 0..4 {
            let terms = PAIR_TERMS[(bits >> (pair * PAIR_BITS)) as usize % PAIRS];
            total = total.wrapping_add(terms);
            all_bits |= terms;
        }
    }

    let zeros = (total / ZERO) as u32;
    let sum = (total % ZERO) as f64 / (1_u64 << RANK_MAX) as f64;
    (all_bits & TOO_HIGH == 0).then_some((zeros, sum))
}

#[cfg(test)]
mod tests {
    use super::super::{REGISTERS, dense};
    use super::*;

    #[test]
    fn extreme_registers_fit_the_fields_of_the_total() {
        let sum_of = |rank| sum(&dense::from_registers(&[rank; REGISTERS]));
        assert_eq!(sum_of(0), Some((16_384, 0.0)));
        assert_eq!(sum_of(1), Some((0, 8_192.0)));
        assert_eq!(sum_of(32), Some((0, 0.5_f64.powi(18))));
        assert_eq!(sum_of(33), None);
        assert_eq!(sum_of(63), None);
    }
}

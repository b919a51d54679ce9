//! Cardinality estimation from the registers, using algorithm 6 of Otmar Ertl, "New cardinality estimation
//! algorithms for HyperLogLog sketches" (2017, arXiv:1702.01284), as Redis has since 5.0. The operations are
//! in the same order as in the paper, so that floating-point rounding is identical.

use super::{RANK_MAX, REGISTERS, Registers};
use std::f64::consts::LN_2;

pub(super) const RANKS: usize = RANK_MAX as usize + 1;

/// The number of registers with each rank.
pub(super) type Histogram = [u32; RANKS];

pub(super) fn histogram(registers: &Registers) -> Histogram {
    // Adjacent registers often have the same rank. With separate counters, their increments do not wait for each other.
    let mut counters = [[0_u32; 4]; 256];
    for [first, second, third, fourth] in registers.as_chunks::<4>().0 {
        counters[usize::from(*first)][0] += 1;
        counters[usize::from(*second)][1] += 1;
        counters[usize::from(*third)][2] += 1;
        counters[usize::from(*fourth)][3] += 1;
    }
    std::array::from_fn(|rank| counters[rank].iter().sum())
}

/// Estimates the number of distinct elements from the number of registers with each rank (Ertl's algorithm 6).
pub(super) fn count(with_rank: &Histogram) -> u64 {
    let [zeros, others @ .., highest] = with_rank;
    let m = REGISTERS as f64;

    let mut sum = m * tau((m - f64::from(*highest)) / m);
    for number in others.iter().rev() {
        sum = 0.5 * (sum + f64::from(*number));
    }
    sum += m * sigma(f64::from(*zeros) / m);
    (0.5 / LN_2 * m * m / sum).round() as u64
}

/// Returns the contribution of the registers that are still 0, where `x` is their fraction: `x + Σ x^(2^k) ·
/// 2^(k−1)`.
fn sigma(x: f64) -> f64 {
    if x >= 1.0 {
        return f64::INFINITY;
    }

    let mut power = x;
    let mut weight = 1.0;
    let mut sum = x;
    loop {
        power *= power;
        let next = sum + power * weight;
        if next == sum {
            return sum;
        }
        sum = next;
        weight += weight;
    }
}

/// Returns the contribution of the registers at the maximum value, where `x` is the fraction of the other
/// registers: `(1 − x − Σ (1 − x^(2^−k))² · 2^−k) / 3`.
fn tau(x: f64) -> f64 {
    if x <= 0.0 || x >= 1.0 {
        return 0.0;
    }

    let mut root = x;
    let mut weight = 1.0;
    let mut sum = 1.0 - x;
    loop {
        root = root.sqrt();
        weight *= 0.5;
        let next = sum - (1.0 - root) * (1.0 - root) * weight;
        if next == sum {
            return sum / 3.0;
        }
        sum = next;
    }
}

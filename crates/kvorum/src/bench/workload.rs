//! Generates a seeded sequence of reads and writes.

use super::options::Options;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use rand_distr::{Distribution as _, Zipf};

/// One operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Operation {
    /// Whether this is a read rather than a write.
    pub(crate) is_read: bool,
    /// The number of the key.
    pub(crate) key: u64,
}

/// The operations of one client.
pub(crate) struct Workload {
    random: SmallRng,
    keys: u64,
    reads_percent: u64,
    zipf: Option<Zipf<f64>>,
}

impl Workload {
    /// Creates the workload of client number `client`.
    pub(crate) fn new(options: &Options, client: u64) -> Workload {
        // This fails only for a skew or key count that the options do not allow.
        let zipf = if options.zipf > 0.0 { Zipf::new(options.keys as f64, options.zipf).ok() } else { None };
        let random = SmallRng::seed_from_u64(options.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ client);
        Workload { random, keys: options.keys, reads_percent: options.reads_percent, zipf }
    }

    /// The next operation.
    pub(crate) fn next(&mut self) -> Operation {
        let key = match &self.zipf {
            Some(zipf) => key_of_rank(zipf.sample(&mut self.random) as u64, self.keys),
            None => self.random.random_range(0..self.keys),
        };
        Operation { is_read: self.random.random_range(0..100) < self.reads_percent, key }
    }
}

/// Scatters the ranks of popularity over all `keys`, so that the popular keys are not adjacent.
fn key_of_rank(rank: u64, keys: u64) -> u64 {
    // Each rank gets another key, because this prime has no factor in common with `keys` and the product cannot overflow.
    const PRIME: u128 = 0x9e37_79b9_7f4a_7c55;
    (u128::from(rank) * PRIME % u128::from(keys)) as u64
}

/// A key's name.
pub(crate) fn key_name(key: u64) -> String {
    format!("key:{key:012}")
}

/// Returns the value used by all writes. It is partly compressible, like real data.
pub(crate) fn value(bytes: u64, seed: u64) -> Vec<u8> {
    let mut random = SmallRng::seed_from_u64(seed);
    (0..bytes).map(|_| b'a' + random.random_range(0..16u8)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn(zipf: f64) -> Vec<Operation> {
        let matches =
            super::super::options::command().get_matches_from(["bench", "--get", "25", "--keys", "1000"]);
        let mut options = Options::of(&matches, &crate::settings::Settings::defaults()).unwrap();
        options.zipf = zipf;
        let mut workload = Workload::new(&options, 3);
        (0..10_000).map(|_| workload.next()).collect()
    }

    #[test]
    fn the_workload_is_deterministic_and_has_the_requested_read_ratio() {
        assert_eq!(drawn(0.0), drawn(0.0));
        let reads = drawn(0.0).iter().filter(|operation| operation.is_read).count();
        assert!((2_200..2_800).contains(&reads), "{reads}");
        assert!(drawn(0.0).iter().all(|operation| operation.key < 1000));
    }

    /// Regression test: the product overflowed, so many ranks shared a key, and 69 % of 1,000 keys were never used.
    #[test]
    fn each_rank_has_a_key_of_its_own() {
        for keys in [1, 100, 1000, 100_000] {
            let mut used: Vec<u64> = (1..=keys).map(|rank| key_of_rank(rank, keys)).collect();
            used.sort_unstable();
            assert!(used.into_iter().eq(0..keys), "{keys}");
        }
    }

    #[test]
    fn skew_makes_keys_popular() {
        let most = |operations: &[Operation]| {
            let count = |key| operations.iter().filter(|operation| operation.key == key).count();
            (0..1000).map(count).max().unwrap()
        };
        assert!(most(&drawn(0.99)) > 10 * most(&drawn(0.0)));
    }
}

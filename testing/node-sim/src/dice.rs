//! Random choices.

use fastrand::Rng;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Returns a generator for one purpose, so that the choices for one do not depend on those for another.
pub(crate) fn rng_for(seed: u64, purpose: &str) -> Rng {
    Rng::with_seed(xxh3_64_with_seed(purpose.as_bytes(), seed))
}

pub(crate) trait Dice {
    /// Returns `true` with this probability.
    fn chance(&mut self, probability: f64) -> bool;

    /// Returns one of the options, of which there must be at least one.
    fn pick<T: Clone>(&mut self, options: &[T]) -> T;

    /// Returns up to `count` different options, in random order.
    fn sample<T: Clone>(&mut self, options: &[T], count: usize) -> Vec<T>;

    /// Returns a duration between two numbers of seconds.
    fn seconds(&mut self, low: f64, high: f64) -> Duration;
}

impl Dice for Rng {
    fn chance(&mut self, probability: f64) -> bool {
        self.f64() < probability
    }

    fn pick<T: Clone>(&mut self, options: &[T]) -> T {
        options[self.usize(..options.len())].clone()
    }

    fn sample<T: Clone>(&mut self, options: &[T], count: usize) -> Vec<T> {
        let mut all = options.to_vec();
        self.shuffle(&mut all);
        all.truncate(count);
        all
    }

    fn seconds(&mut self, low: f64, high: f64) -> Duration {
        Duration::from_secs_f64(low + (high - low) * self.f64())
    }
}

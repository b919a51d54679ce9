//! The delay between reconnection attempts.

use std::time::Duration;

/// Exponential backoff with jitter. Half of each delay is random, so that nodes that lost the same peer do
/// not all reconnect at the same moment.
#[derive(Debug)]
pub(super) struct Backoff {
    first: Duration,
    max: Duration,
    next: Duration,
    rng: fastrand::Rng,
}

impl Backoff {
    pub(super) fn new(first: Duration, max: Duration, seed: u64) -> Backoff {
        Backoff { first, max, next: first, rng: fastrand::Rng::with_seed(seed) }
    }

    /// Returns the delay before the next attempt.
    pub(super) fn wait(&mut self) -> Duration {
        let whole = self.next;
        self.next = (whole * 2).min(self.max);
        whole.mul_f64(0.5 + self.rng.f64() / 2.0)
    }

    /// Resets the delay after a successful attempt.
    pub(super) fn succeeded(&mut self) {
        self.next = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_a_limit_and_reset_on_success() {
        let ms = Duration::from_millis;
        for seed in 0..50 {
            let mut backoff = Backoff::new(ms(10), ms(100), seed);
            for whole in [10, 20, 40, 80, 100, 100] {
                let wait = backoff.wait();
                assert!(wait >= ms(whole) / 2 && wait <= ms(whole), "seed {seed}: {wait:?} of {whole}");
            }
            backoff.succeeded();
            assert!(backoff.wait() <= ms(10));
        }
    }

    #[test]
    fn a_seed_gives_the_same_waits() {
        let waits = |seed| {
            let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1), seed);
            (0..9).map(|_| backoff.wait()).collect::<Vec<_>>()
        };
        assert_eq!(waits(4), waits(4));
        assert_ne!(waits(4), waits(5));
    }
}

//! A rate limiter for background work: a token bucket that can go into debt. Bytes are charged after they
//! were read or written, and callers that can wait then wait until the debt is paid off. The caller supplies
//! the time.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The maximum idle time whose unused allowance can be spent in a burst.
const BURST: Duration = Duration::from_millis(250);

pub(crate) struct RateLimiter {
    bytes_per_second: Option<u64>,
    /// The time, on the store's clock, at which all charged bytes are paid for.
    paid_at: Mutex<Duration>,
    waited_micros: AtomicU64,
}

impl RateLimiter {
    /// Creates a limiter with the given rate. A rate of 0 means unlimited.
    pub(crate) fn new(bytes_per_second: u64) -> RateLimiter {
        let bytes_per_second = Some(bytes_per_second).filter(|&rate| rate > 0);
        RateLimiter { bytes_per_second, paid_at: Mutex::default(), waited_micros: AtomicU64::new(0) }
    }

    /// Charges bytes that were read or written, by postponing the time at which all charges are paid for. Unused
    /// allowance from the last `BURST` of idle time pays first.
    pub(crate) fn charge(&self, bytes: u64, now: Duration) {
        let Some(rate) = self.bytes_per_second else { return };
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(rate);
        let cost = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));

        let mut paid_at = self.paid_at.lock();
        *paid_at = (*paid_at).max(now.saturating_sub(BURST)).saturating_add(cost);
    }

    /// Returns how long a caller must wait until the bytes charged so far are within the rate limit.
    pub(crate) fn owed(&self, now: Duration) -> Duration {
        self.paid_at.lock().saturating_sub(now)
    }

    /// Forgets the bytes that were charged in excess of the rate limit, so that urgent work does not delay
    /// later work.
    pub(crate) fn forgive(&self, now: Duration) {
        let mut paid_at = self.paid_at.lock();
        *paid_at = (*paid_at).min(now);
    }

    /// Adds to the total time that callers have waited.
    pub(crate) fn waited(&self, time: Duration) {
        self.waited_micros.fetch_add(u64::try_from(time.as_micros()).unwrap_or(u64::MAX), Relaxed);
    }

    pub(crate) fn total_waited(&self) -> Duration {
        Duration::from_micros(self.waited_micros.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn charged_bytes_are_paid_off_at_the_configured_rate() {
        let rate_limiter = RateLimiter::new(1000);
        rate_limiter.charge(3000, 10 * SECOND);
        assert_eq!(
            rate_limiter.owed(10 * SECOND),
            3 * SECOND - BURST,
            "what was not used for a moment is there at once"
        );
        assert_eq!(rate_limiter.owed(11 * SECOND), 2 * SECOND - BURST);
        rate_limiter.charge(1000, 11 * SECOND);
        assert_eq!(rate_limiter.owed(11 * SECOND), 3 * SECOND - BURST);
        assert_eq!(rate_limiter.owed(20 * SECOND), Duration::ZERO);
        rate_limiter.charge(500, 100 * SECOND);
        assert_eq!(
            rate_limiter.owed(100 * SECOND),
            SECOND / 2 - BURST,
            "a long rest saves up no more than a short one"
        );
    }

    #[test]
    fn urgent_work_does_not_delay_later_work() {
        let rate_limiter = RateLimiter::new(10);
        rate_limiter.charge(1000, SECOND);
        rate_limiter.forgive(2 * SECOND);
        assert_eq!(rate_limiter.owed(2 * SECOND), Duration::ZERO);
        rate_limiter.charge(10, 2 * SECOND);
        assert_eq!(rate_limiter.owed(2 * SECOND), SECOND, "nothing was saved up either");
    }

    #[test]
    fn a_rate_of_zero_means_no_limit() {
        let rate_limiter = RateLimiter::new(0);
        rate_limiter.charge(u64::MAX, SECOND);
        assert_eq!(rate_limiter.owed(SECOND), Duration::ZERO);
    }
}

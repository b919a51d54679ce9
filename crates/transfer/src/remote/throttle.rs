//! Limits the average rate at which a server is read.

use crate::clock;
use std::time::{Duration, Instant};

/// The longest idle time that later reads may make up for.
const CREDIT_MAX: Duration = Duration::from_millis(100);

pub(super) struct Throttle {
    pub(super) bytes_per_second: Option<u64>,
    /// The time at which the bytes so far would have been read at the permitted rate.
    due: Instant,
}

impl Throttle {
    pub(super) fn new(bytes_per_second: Option<u64>) -> Throttle {
        Throttle { bytes_per_second, due: clock::now() }
    }

    /// Waits until `bytes` more are within the limit. No reply may be outstanding, because the server would
    /// have to keep it meanwhile.
    pub(super) fn wait(&mut self, bytes: u64) {
        if self.bytes_per_second.is_some() {
            clock::pause(self.delay(bytes, clock::now()));
        }
    }

    /// Accounts for `bytes` that were read, and returns how long to wait to stay within the rate.
    fn delay(&mut self, bytes: u64, now: Instant) -> Duration {
        let Some(rate) = self.bytes_per_second else { return Duration::ZERO };
        let start = self.due.max(now.checked_sub(CREDIT_MAX).unwrap_or(now));
        self.due = start + Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
        self.due.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_kept_and_idle_time_permits_no_burst() {
        let mut throttle = Throttle::new(Some(1000));
        let (start, second) = (throttle.due, Duration::from_secs(1));
        assert_eq!(throttle.delay(2000, start), 2 * second);
        assert_eq!(throttle.delay(1000, start + 2 * second), second);
        assert_eq!(throttle.delay(1000, start + 100 * second) + CREDIT_MAX, second);
    }
}

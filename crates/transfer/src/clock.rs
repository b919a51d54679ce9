//! The real clock, for timeouts and periodic work.
#![expect(clippy::disallowed_methods, reason = "a client waits for real servers and is never simulated")]

use std::time::{Duration, Instant, SystemTime};

pub(crate) fn now() -> Instant {
    Instant::now()
}

pub(crate) fn age_of(time: SystemTime) -> Duration {
    SystemTime::now().duration_since(time).unwrap_or_default()
}

pub(crate) fn pause(duration: Duration) {
    std::thread::sleep(duration);
}

/// A timer for work that is repeated at an interval.
pub(crate) struct Interval {
    period: Duration,
    last: Instant,
}

impl Interval {
    pub(crate) fn of_seconds(seconds: u64) -> Interval {
        Interval { period: Duration::from_secs(seconds), last: now() }
    }

    /// Returns whether the period has passed, and if so starts the next one.
    pub(crate) fn is_due(&mut self) -> bool {
        let is_due = self.last.elapsed() >= self.period;
        if is_due {
            self.last = now();
        }
        is_due
    }
}

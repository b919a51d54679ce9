//! Measures how far the target is behind the streams.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// One for each second of lag.
const ARRIVALS_MAX: usize = 86_400;
/// A lag that has grown in this many reports in a row is no burst.
const GROWING_REPORTS_MIN: u32 = 2;

#[derive(Default)]
pub(super) struct Lag {
    /// Offsets that have not been applied, each with the time at which it had been received.
    arrivals: VecDeque<(u64, Instant)>,
    bytes: u64,
    reported_bytes: u64,
    growing_reports: u32,
}

impl Lag {
    /// Records how far the streams have been applied and received, as sums of their offsets. Samples that have been
    /// applied are dropped, so the age of the oldest remaining one is the lag.
    pub(super) fn sample(&mut self, applied: u64, received: u64, now: Instant) {
        if self.arrivals.len() < ARRIVALS_MAX {
            self.arrivals.push_back((received, now));
        }
        self.arrivals.retain(|(offset, _)| (applied + 1..=received).contains(offset));
        self.bytes = received.saturating_sub(applied);
    }

    /// Describes the lag for the operator, with a warning if it has grown in several reports in a row. `silence` is the
    /// longest time for which a primary has been out of reach.
    pub(super) fn report(&mut self, now: Instant, silence: Duration) -> String {
        let seconds = self.arrivals.front().map_or(0, |(_, time)| (now - *time).as_secs());
        if !silence.is_zero() {
            return format!("lag {} s, because a primary cannot be reached", seconds.max(silence.as_secs()));
        }

        let previous_bytes = std::mem::replace(&mut self.reported_bytes, self.bytes);
        let has_grown = previous_bytes < self.bytes && seconds > 0;
        self.growing_reports = if has_grown { self.growing_reports + 1 } else { 0 };

        let warning = "\nwarning: the lag is growing, so no switch is possible: wait for a quieter time, or make the target faster";
        format!(
            "lag {} bytes, {seconds} s{}",
            self.bytes,
            if self.growing_reports >= GROWING_REPORTS_MIN { warning } else { "" }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lag_that_keeps_growing_causes_a_warning() {
        let (mut lag, mut now) = (Lag::default(), crate::clock::now());
        let warnings = [(0, 100), (10, 200), (20, 300), (250, 400)].map(|(applied, received)| {
            now += Duration::from_secs(10);
            lag.sample(applied, received, now);
            lag.report(now, Duration::ZERO).contains("warning")
        });
        assert_eq!(warnings, [false, false, true, false]);
    }
}

//! Latency histograms with power-of-two buckets of microseconds.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The number of buckets in a [`Durations`] histogram.
const BUCKETS: usize = 32;

/// A histogram of durations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Durations {
    /// The counts per bucket. The first bucket holds durations below a microsecond, and each further one
    /// doubles the upper bound. The last also holds all longer durations.
    pub counts: [u64; BUCKETS],
    /// The sum of all durations.
    pub total: Duration,
}

impl Durations {
    /// Returns the number of recorded durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

/// Counts durations, from any thread.
#[derive(Debug, Default)]
pub struct DurationCounter {
    counts: [AtomicU64; BUCKETS],
    nanos: AtomicU64,
}

impl DurationCounter {
    /// Records the duration `each`, `times` times.
    pub fn note(&self, each: Duration, times: u64) {
        let nanos = u64::try_from(each.as_nanos()).unwrap_or(u64::MAX);
        let bucket = (nanos / 1000).checked_ilog2().map_or(0, |log| log as usize + 1);
        if let Some(counter) = self.counts.get(bucket).or(self.counts.last()) {
            counter.fetch_add(times, Relaxed);
        }
        self.nanos.fetch_add(nanos.saturating_mul(times), Relaxed);
    }

    /// Returns the current histogram.
    pub fn read(&self) -> Durations {
        Durations {
            counts: self.counts.each_ref().map(|counter| counter.load(Relaxed)),
            total: Duration::from_nanos(self.nanos.load(Relaxed)),
        }
    }

    /// Resets all counts to zero.
    pub fn reset(&self) {
        for counter in &self.counts {
            counter.store(0, Relaxed);
        }
        self.nanos.store(0, Relaxed);
    }
}

/// Accumulated waiting time. Overlapping waits count once.
#[derive(Debug, Default)]
pub struct WaitTime {
    /// The end of the latest wait, in nanoseconds of the node's clock.
    until: AtomicU64,
    nanos: AtomicU64,
}

impl WaitTime {
    /// Records a wait of length `time` that starts at `now`. Only the part after the end of all earlier waits is added.
    pub(crate) fn note(&self, now: Duration, time: Duration) {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let until = nanos(now.saturating_add(time));
        let from = self.until.fetch_max(until, Relaxed).max(nanos(now));
        self.nanos.fetch_add(until.saturating_sub(from), Relaxed);
    }

    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.nanos.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_bounds_are_powers_of_two() {
        let counter = DurationCounter::default();
        for (nanos, times) in [(999, 1), (1_000, 2), (1_999, 3), (2_000, 4), (64_000, 5), (u64::MAX, 6)] {
            counter.note(Duration::from_nanos(nanos), times);
        }
        let read = counter.read();
        assert_eq!((read.counts[..3].to_vec(), read.counts[7], read.counts[31]), (vec![1, 5, 4], 5, 6));
        assert_eq!(read.count(), 21);
        counter.reset();
        assert_eq!(counter.read(), Durations::default());
    }

    #[test]
    fn times_that_overlap_count_once() {
        let held_up = WaitTime::default();
        let second = Duration::from_secs(1);
        for (now, time) in [(10, 2), (11, 1), (11, 3), (20, 1)] {
            held_up.note(now * second, time * second);
        }
        assert_eq!(held_up.total(), 5 * second);
    }
}

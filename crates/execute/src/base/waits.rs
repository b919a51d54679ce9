//! The wait times of a connection's requests, for the slow log.

use crate::base::durations::WaitTime;
use kvorum_catalog::boot_time::now;
use kvorum_sync::Moment;
use std::ops::Add;
use std::time::Duration;

/// Wait times by cause. Overlapping waits count once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Waited {
    /// The time spent waiting for disk reads.
    pub disk: Duration,
    /// The time spent waiting for writes to commit and reads to be confirmed.
    pub commit: Duration,
    /// The time spent waiting for other nodes, including their work, and for a shard to get a leader.
    pub forward: Duration,
}

impl Waited {
    /// Returns the sum of all wait times.
    pub fn total(self) -> Duration {
        self.disk + self.commit + self.forward
    }

    fn since(self, before: Waited) -> Waited {
        Waited {
            disk: self.disk.saturating_sub(before.disk),
            commit: self.commit.saturating_sub(before.commit),
            forward: self.forward.saturating_sub(before.forward),
        }
    }
}

impl Add for Waited {
    type Output = Waited;

    fn add(self, other: Waited) -> Waited {
        Waited {
            disk: self.disk + other.disk,
            commit: self.commit + other.commit,
            forward: self.forward + other.forward,
        }
    }
}

/// Accumulates the wait times of one connection.
#[derive(Debug, Default)]
pub struct Waits {
    disk: WaitTime,
    commit: WaitTime,
    forward: WaitTime,
}

fn note(to: &WaitTime, from: Moment, micros: u64) {
    to.note(Duration::from_micros(from.0), Duration::from_micros(micros));
}

impl Waits {
    /// Records a disk read that started at `begun` and has just finished.
    pub fn read(&self, begun: Moment) {
        note(&self.disk, begun, now().micros_since(begun));
    }

    /// Records that the replies of requests executed at `executed_at` may now be sent. `read_micros` of that
    /// time was spent on disk reads.
    pub fn committed(&self, executed_at: Moment, read_micros: u64) {
        let micros = now().micros_since(executed_at);
        note(&self.disk, executed_at, read_micros.min(micros));
        note(&self.commit, executed_at.after_micros(read_micros), micros.saturating_sub(read_micros));
    }

    /// Records a wait for other nodes that started at `begun` and has just finished.
    pub fn forwarded(&self, begun: Moment) {
        note(&self.forward, begun, now().micros_since(begun));
    }

    /// Returns the increase since `before` and updates `before` to the current totals.
    pub(crate) fn since(&self, before: &mut Waited) -> Waited {
        let totals =
            Waited { disk: self.disk.total(), commit: self.commit.total(), forward: self.forward.total() };
        totals.since(std::mem::replace(before, totals))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_call_returns_the_waits_since_the_previous_call() {
        let (waits, mut before) = (Waits::default(), Waited::default());
        // Two parts of one command are forwarded concurrently, so their waits overlap and count once.
        let begun = Moment(now().0 - 5_000_000);
        waits.forwarded(begun);
        waits.forwarded(begun);
        let first = waits.since(&mut before);
        assert!(first.forward >= Duration::from_secs(5) && first.forward < Duration::from_secs(10));
        assert_eq!(first.total(), first.forward);
        waits.committed(Moment(now().0 - 9_000), 2_000);
        let second = waits.since(&mut before);
        assert_eq!((second.disk, second.forward), (Duration::from_millis(2), Duration::ZERO));
        assert!(second.commit >= Duration::from_millis(7));
        assert_eq!(waits.since(&mut before), Waited::default());
    }
}

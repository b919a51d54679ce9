//! Measures how long frames queue on the data connections. Heartbeats have a connection of their own, so they can be
//! punctual on a link that is far too narrow for its data.

use std::time::Duration;
use tokio::time::Instant;

/// The pause between the pings of a data connection. An idle one sends none.
const PING_EVERY: Duration = Duration::from_millis(250);

/// How long a measurement counts if no further ping is sent.
const VALID_FOR: Duration = Duration::from_secs(2);

/// A connection is congested if two pings in a row take the first time, or a single one the second. One late ping may only
/// have met a busy thread.
const REPEATED_DELAY: Duration = Duration::from_secs(1);
const SINGLE_DELAY: Duration = Duration::from_secs(4);

/// The round-trip times of one data connection.
#[derive(Debug)]
pub(super) struct DelayMeter {
    /// The last two times, the later one last.
    samples: [Duration; 2],
    /// When the outstanding ping was queued, or else when the last one was answered.
    since: Instant,
    is_waiting: bool,
}

impl DelayMeter {
    pub(super) fn new(now: Instant) -> DelayMeter {
        DelayMeter { samples: [Duration::ZERO; 2], since: now, is_waiting: false }
    }

    /// Returns whether the caller must send a ping now, and if so starts timing it. None is due while one is outstanding,
    /// or within `PING_EVERY` of the last reply.
    pub(super) fn begin_ping(&mut self, now: Instant) -> bool {
        let is_due = !self.is_waiting && now >= self.since + PING_EVERY;
        if is_due {
            // Measurements from before an idle period say nothing about the connection now.
            let samples = if now > self.since + VALID_FOR { [Duration::ZERO; 2] } else { self.samples };
            *self = DelayMeter { samples, since: now, is_waiting: true };
        }
        is_due
    }

    pub(super) fn end_ping(&mut self, now: Instant) {
        *self = DelayMeter { samples: [self.samples[1], now - self.since], since: now, is_waiting: false };
    }

    /// Returns whether the outstanding ping has waited for `SINGLE_DELAY`, or two recent pings in a row have each taken
    /// `REPEATED_DELAY`. The outstanding ping can be the second of the two.
    pub(super) fn is_congested(&self, now: Instant) -> bool {
        let [earlier, later] = self.samples;
        let elapsed = now - self.since;
        let waited = if self.is_waiting { elapsed } else { Duration::ZERO };
        let is_current = self.is_waiting || elapsed <= VALID_FOR;

        // The last completed ping was slow, and so was the one before it or the outstanding one.
        let is_delayed_twice = later.min(earlier.max(waited)) >= REPEATED_DELAY;
        waited >= SINGLE_DELAY || is_current && is_delayed_twice
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_delay_is_congestion() {
        let start = Instant::now();
        let (mut meter, at) = (DelayMeter::new(start), |seconds| start + Duration::from_secs(seconds));
        assert!(!meter.begin_ping(start) && meter.begin_ping(at(1)));
        assert!(!meter.is_congested(at(4)) && meter.is_congested(at(5)));
        meter.end_ping(at(4));
        assert!(meter.begin_ping(at(5)) && !meter.begin_ping(at(6)));
        assert!(!meter.is_congested(at(5)) && meter.is_congested(at(6)));
        meter.end_ping(at(7));
        assert!(meter.is_congested(at(8)) && !meter.is_congested(at(10)));
    }
}

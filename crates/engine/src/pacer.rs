//! Holds writes to a rate, and shares that rate fairly among writers.
//!
//! The pacer counts the bytes by which writes are ahead of the rate. A writer should [pause](Pacer::pause_after) after
//! each write, in proportion to that lead and to the size of its write. Writers that do so get equal shares of the
//! bytes, without a queue and without being refused. A light writer hardly waits, however many others load data.
//!
//! Writers that do not pause are refused once the lead exceeds a tolerance. Small writes may then still use half of the rate.

use parking_lot::Mutex;
use std::time::Duration;

/// A write is small if it is below this part of a typical write, and that limit stays between the next two.
const SMALL_PART: f64 = 8.0;
const SMALL_BYTES_MIN: f64 = 4096.0;
const SMALL_BYTES_MAX: f64 = 65_536.0;
/// The lead that causes no pause, because timers are not precise enough to pace single writes.
const BURST: Duration = Duration::from_millis(10);
/// Shorter pauses are left out, because a timer would round them up.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Small writes may exceed the tolerance by this part of it.
const SMALL_TOLERANCE_PART: f64 = 16.0;

/// A limit on the rate of writes, as it is at one time.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    pub(crate) bytes_per_second: f64,
    pub(crate) now: Duration,
}

impl Limit {
    fn time_for(self, bytes: f64) -> Duration {
        Duration::try_from_secs_f64(bytes.max(0.0) / self.bytes_per_second).unwrap_or(Duration::MAX)
    }
}

pub(crate) struct Pacer {
    tolerance_bytes: f64,
    lead: Mutex<Lead>,
}

/// The mean size of recent writes, weighted by their sizes.
#[derive(Default, Clone, Copy)]
struct TypicalSize(f64);

impl TypicalSize {
    /// Includes a write of `bytes` in the moving average. It counts as recent until about `window_bytes` more are
    /// written.
    fn add(&mut self, bytes: f64, window_bytes: f64) {
        let weight = (bytes / window_bytes).min(1.0);
        self.0 += (bytes.min(SMALL_BYTES_MAX * SMALL_PART) - self.0) * weight;
    }

    /// Returns the size below which a write is small.
    fn small_bytes(self) -> f64 {
        (self.0 / SMALL_PART).max(SMALL_BYTES_MIN)
    }
}

/// The bytes by which writes are ahead of their rate.
#[derive(Default, Clone, Copy)]
struct Lead {
    at: Duration,
    bytes: f64,
    /// The same for the small writes that have exceeded the tolerance, against half of the rate.
    small_bytes: f64,
    /// The sizes that were charged, and those after which writers have paused. Several writers may share a batch.
    batches: TypicalSize,
    writers: TypicalSize,
}

impl Lead {
    /// Subtracts what the rate has allowed since the last call. A rate that has changed applies to all of that time, so
    /// that writers notice at once when compaction has caught up. Returns a copy of the new state.
    fn advance(&mut self, limit: Limit) -> Lead {
        let allowed_bytes = limit.now.saturating_sub(self.at).as_secs_f64() * limit.bytes_per_second;
        self.at = self.at.max(limit.now);
        self.bytes = (self.bytes - allowed_bytes).max(0.0);
        self.small_bytes = (self.small_bytes - allowed_bytes / 2.0).max(0.0);
        *self
    }
}

impl Pacer {
    pub(crate) fn new(tolerance_bytes: u64) -> Pacer {
        Pacer { tolerance_bytes: tolerance_bytes as f64, lead: Mutex::default() }
    }

    /// Returns how long a write of this size must wait because earlier writes are ahead of the rate by more than the
    /// tolerance, or `None` if it may be made now. Small writes may then still use half of the rate.
    pub(crate) fn wait_before(&self, bytes: u64, limit: Limit) -> Option<Duration> {
        let lead = self.lead.lock().advance(limit);
        let mut excess_bytes = lead.bytes - self.tolerance_bytes;
        if (bytes as f64) < lead.batches.small_bytes() {
            let small_excess_bytes = lead.small_bytes - self.tolerance_bytes / SMALL_TOLERANCE_PART;
            // The lead of small writes is made up at half of the rate, so it takes twice as long.
            excess_bytes = excess_bytes.min(2.0 * small_excess_bytes);
        }
        (excess_bytes > 0.0).then(|| limit.time_for(excess_bytes))
    }

    /// Adds an accepted write to the lead, the bytes by which writes are ahead of the rate. A small write beyond the
    /// tolerance also counts against the separate allowance for small writes.
    pub(crate) fn charge(&self, bytes: u64, limit: Limit) {
        let mut lead = self.lead.lock();
        lead.advance(limit);
        let small_below_bytes = lead.batches.small_bytes();
        lead.batches.add(bytes as f64, self.tolerance_bytes);

        if (bytes as f64) < small_below_bytes && lead.bytes > self.tolerance_bytes {
            let bytes_max = self.tolerance_bytes / SMALL_TOLERANCE_PART + small_below_bytes;
            lead.small_bytes = (lead.small_bytes + bytes as f64).min(bytes_max);
        }

        // Huge values, and writes that cannot be refused, must not stop the other writers for long. They still add to the
        // backlog, which lowers the rate.
        lead.bytes = (lead.bytes + bytes as f64).min(2.0 * self.tolerance_bytes);
    }

    /// Returns how long a writer should pause after it has written `bytes`: until the lead (the bytes by which writes
    /// are ahead of the rate) is made up, or proportionally less after a small write.
    ///
    /// `bytes` also updates the typical size of a write, which defines what is small. `u64::MAX` does not, and only
    /// asks for the longest pause.
    pub(crate) fn pause_after(&self, bytes: u64, limit: Limit) -> Duration {
        let mut lead = self.lead.lock();
        lead.advance(limit);
        if bytes != u64::MAX {
            lead.writers.add(bytes as f64, self.tolerance_bytes);
        }

        let share = (bytes as f64 / lead.writers.small_bytes()).min(1.0);
        // Timers cannot pace single writes, so a short lead causes no pause.
        let burst_bytes = (BURST.as_secs_f64() * limit.bytes_per_second).min(self.tolerance_bytes / 4.0);

        let pause = limit.time_for((lead.bytes - burst_bytes) * share);
        if pause < PAUSE_MIN { Duration::ZERO } else { pause.min(PAUSE_MAX) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: f64 = 10_000_000.0;
    const SECONDS: u64 = 20;

    #[derive(Clone, Default)]
    struct Writer {
        bytes: u64,
        pauses: bool,
        /// The time between the end of a write, with its pause, and the next write.
        interval: Duration,
        next_attempt: Duration,
        begun: Duration,
        written_bytes: u64,
        refusals: u64,
        longest: Duration,
    }

    fn writer(bytes: u64, pauses: bool) -> Writer {
        Writer { bytes, pauses, interval: Duration::from_micros(20), ..Writer::default() }
    }

    fn light_writer() -> Writer {
        Writer { interval: Duration::from_millis(10), ..writer(100, true) }
    }

    fn run(writers: &mut [Writer]) {
        let pacer = Pacer::new(4 << 20);
        loop {
            let writer = writers.iter_mut().min_by_key(|writer| writer.next_attempt).unwrap();
            let limit = Limit { bytes_per_second: RATE, now: writer.next_attempt };
            if limit.now.as_secs() >= SECONDS {
                return;
            }

            if let Some(wait) = pacer.wait_before(writer.bytes, limit) {
                writer.refusals += 1;
                writer.next_attempt += wait.max(Duration::from_micros(200));
                continue;
            }
            pacer.charge(writer.bytes, limit);
            writer.written_bytes += writer.bytes;

            let pause = if writer.pauses { pacer.pause_after(writer.bytes, limit) } else { Duration::ZERO };
            writer.longest = writer.longest.max(limit.now + pause - writer.begun);
            writer.begun = limit.now + pause + writer.interval;
            writer.next_attempt = writer.begun;
        }
    }

    fn share_of_rate(writers: &[Writer]) -> f64 {
        let bytes: u64 = writers.iter().map(|writer| writer.written_bytes).sum();
        bytes as f64 / SECONDS as f64 / RATE
    }

    #[test]
    fn writers_that_pause_share_the_rate_and_are_never_refused() {
        let mut writers = [vec![writer(1000, true); 10], vec![writer(4000, true); 10]].concat();
        run(&mut writers);

        assert!(writers.iter().all(|writer| writer.refusals == 0));
        assert!((0.95..1.05).contains(&share_of_rate(&writers)));
        assert!((0.4..0.6).contains(&share_of_rate(&writers[..10])), "{}", share_of_rate(&writers[..10]));
    }

    /// Regression test: a light writer competed with bulk loads for each turn, and could wait for seconds.
    #[test]
    fn a_light_writer_does_not_wait_behind_bulk_loads() {
        for pauses in [true, false] {
            let mut writers = vec![writer(1 << 20, pauses); 100];
            writers.push(light_writer());
            run(&mut writers);

            assert!((0.95..1.05).contains(&share_of_rate(&writers)));
            assert!(writers[100].written_bytes > 100 * 30 * SECONDS);
            assert!(writers[100].longest < Duration::from_millis(20), "{:?}", writers[100].longest);
        }
    }

    /// Regression test: a write of 4 KiB counted as large, and waited as long as one of a megabyte.
    #[test]
    fn a_write_of_some_kilobytes_is_small_beside_megabytes() {
        let mut writers = vec![writer(1 << 20, true); 100];
        writers.push(Writer { bytes: 5000, ..light_writer() });
        run(&mut writers);

        assert!((0.95..1.05).contains(&share_of_rate(&writers)));
        assert!(writers[100].written_bytes > 5000 * 10 * SECONDS);
        assert!(writers[100].longest < Duration::from_millis(100), "{:?}", writers[100].longest);
    }

    #[test]
    fn small_writes_that_do_not_pause_leave_room_for_large_ones() {
        let mut writers = vec![writer(1000, false), writer(100_000, false)];
        run(&mut writers);

        assert!((0.95..1.05).contains(&share_of_rate(&writers)));
        assert!(share_of_rate(&writers[1..]) > 0.2, "{}", share_of_rate(&writers[1..]));
    }
}

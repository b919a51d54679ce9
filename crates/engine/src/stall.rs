//! Limits the rate of writes to what flushes and compactions sustain, and rejects writes while the write buffers are
//! full.
//!
//! Both limits fall gradually, as the write buffers fill up and as the backlog of compaction grows. The rate therefore
//! settles where the background work keeps up, before anything is full.

use crate::error::{Error, Result};
use crate::options::{Clock, Settings};
use crate::pacer::{Limit, Pacer};
use parking_lot::{Condvar, Mutex};
use std::sync::atomic::{
    AtomicU64,
    Ordering::{Acquire, Relaxed, Release},
};
use std::task::Waker;
use std::time::Duration;

/// The flush throughput that is assumed until it has been measured.
const FLUSH_BYTES_PER_SECOND: u64 = 50 << 20;
const FLUSH_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// The longest time that a rejected writer is asked to wait.
const RETRY_MAX: Duration = Duration::from_millis(50);
const RETRY_MIN: Duration = Duration::from_micros(200);
/// Writes may be ahead of their rate by this part of the write buffers.
const TOLERANCE_PART: u64 = 16;
/// The lowest rate that a shortage of memory causes, as a fraction of the flush throughput.
const ROOM_MIN: f64 = 1.0 / 64.0;
/// Writes are refused only at this multiple of the rate that the backlog allows. A follower must store what its leader has
/// accepted, and the backlogs of equal stores differ because their compactions are out of step.
const REFUSAL_FACTOR: f64 = 4.0;
/// The value of [`Stall::backlog_bytes_per_second`] while the backlog does not limit writes.
const UNLIMITED: u64 = u64::MAX;

pub(crate) struct Stall {
    /// Bytes in memtables, sealed ones included.
    used: AtomicU64,
    /// The memory usage at which flushing starts.
    flush_from: u64,
    /// The memory usage at which writes are throttled to the flush throughput.
    slow_from: u64,
    /// The memory usage at which writes are rejected.
    limit: u64,
    flush_bytes_per_second: AtomicU64,
    /// The time at which the last flush began, in nanoseconds, or `u64::MAX` if it has succeeded.
    flush_begun: AtomicU64,
    /// The rate of writes that the backlog of compaction allows.
    backlog_bytes_per_second: AtomicU64,
    /// These count the same writes, against the rates at which writers pause and at which they are refused.
    pauses: Pacer,
    refusals: Pacer,
    refused: AtomicU64,
    /// The time at which nearly full memtables first held up a write since the last progress, in nanoseconds, or 0.
    blocked_since: AtomicU64,
    longest_pause_micros: AtomicU64,
    turn: Mutex<()>,
    freed: Condvar,
    /// The number of times that memory was freed or compaction caught up. `awaiting` holds the tasks that
    /// wait for the next time.
    easings: AtomicU64,
    awaiting: Mutex<Vec<Waker>>,
}

impl Stall {
    /// Creates the write throttle for the settings' budget of write buffers. Flushes start when half of it is used,
    /// writes are slowed down from three quarters, and they are rejected when it is used up.
    pub(crate) fn new(settings: &Settings) -> Stall {
        let budget = settings.write_budget_bytes();
        Stall {
            used: AtomicU64::new(0),
            flush_from: budget / 2,
            slow_from: budget - budget / 4,
            limit: budget,
            flush_bytes_per_second: AtomicU64::new(FLUSH_BYTES_PER_SECOND),
            flush_begun: AtomicU64::new(u64::MAX),
            backlog_bytes_per_second: AtomicU64::new(UNLIMITED),
            pauses: Pacer::new(budget / TOLERANCE_PART),
            refusals: Pacer::new(budget / TOLERANCE_PART),
            refused: AtomicU64::new(0),
            blocked_since: AtomicU64::new(0),
            longest_pause_micros: AtomicU64::new(0),
            turn: Mutex::default(),
            freed: Condvar::new(),
            easings: AtomicU64::new(0),
            awaiting: Mutex::default(),
        }
    }

    /// Checks whether a write of this size would be admitted now, without reserving anything.
    #[inline]
    pub(crate) fn check(&self, bytes: u64, clock: &dyn Clock) -> Result<()> {
        match self.limit_with(REFUSAL_FACTOR, clock) {
            Some(limit) => self.check_within(bytes, limit),
            None => Ok(()),
        }
    }

    /// Fails with `Busy` if the write buffers are full, or if writes are too far ahead of `limit` for one of this
    /// size.
    fn check_within(&self, bytes: u64, limit: Limit) -> Result<()> {
        let is_full = self.used() >= self.limit;
        let wait = if is_full { Some(RETRY_MAX / 4) } else { self.refusals.wait_before(bytes, limit) };
        let Some(wait) = wait else { return Ok(()) };

        // Record when nearly full buffers first refused a write, so that a flush that hangs can be reported.
        if self.is_at_lowest_rate() {
            _ = self.blocked_since.compare_exchange(0, nanos(limit.now), Relaxed, Relaxed);
        }
        Err(busy(wait))
    }

    /// Charges an accepted write against the rate at which writers pause, and against the possibly higher one at which
    /// they are refused. Does nothing while writes are not limited.
    #[inline]
    pub(crate) fn charge(&self, bytes: u64, clock: &dyn Clock) {
        let Some(limit) = self.limit_now(clock) else { return };
        self.pauses.charge(bytes, limit);

        if let Some(limit) = self.limit_with(REFUSAL_FACTOR, clock) {
            self.refusals.charge(bytes, limit);
        }
    }

    /// Returns how long a writer should pause after it has written `bytes`.
    #[inline]
    pub(crate) fn pause_after(&self, bytes: u64, clock: &dyn Clock) -> Duration {
        self.limit_now(clock).map_or(Duration::ZERO, |limit| self.pauses.pause_after(bytes, limit))
    }

    /// Returns the rate to which writes are limited, if any.
    #[inline]
    pub(crate) fn limit_now(&self, clock: &dyn Clock) -> Option<Limit> {
        self.limit_with(1.0, clock)
    }

    /// Returns the lower of the write rates that the memory and the compaction backlog allow, with the latter
    /// multiplied by `backlog_factor`. Returns `None` if neither limits writes.
    #[inline]
    fn limit_with(&self, backlog_factor: f64, clock: &dyn Clock) -> Option<Limit> {
        let backlog_rate = self.backlog_bytes_per_second.load(Relaxed);
        let used = self.used();
        if backlog_rate == UNLIMITED && used < self.slow_from {
            return None;
        }

        let now = clock.monotonic();
        let memory_rate = if used < self.slow_from { f64::MAX } else { self.rate_for_memory(used, now) };
        Some(Limit { bytes_per_second: memory_rate.min(backlog_rate as f64 * backlog_factor), now })
    }

    /// Returns the flush throughput, and less as the memory fills up. The rate is lowest while there is still room for
    /// writes that are ahead of it.
    fn rate_for_memory(&self, used: u64, now: Duration) -> f64 {
        // A flush that takes longer than expected shows that the estimate is too high.
        let running = now.saturating_sub(Duration::from_nanos(self.flush_begun.load(Relaxed)));
        let rate_so_far = self.flush_from as f64 / running.as_secs_f64();
        let flush_rate = rate_so_far.min(self.flush_bytes_per_second.load(Relaxed) as f64);
        flush_rate * self.room(used).max(ROOM_MIN)
    }

    /// Returns the free share of the memory in which writes are slowed down: 1 where that begins, and 0 at its end.
    fn room(&self, used: u64) -> f64 {
        let full = self.limit - 2 * self.limit / TOLERANCE_PART;
        full.saturating_sub(used) as f64 / (full - self.slow_from) as f64
    }

    /// Returns whether the write buffers are full, or so nearly full that writes have their lowest rate. That rate keeps
    /// falling while a flush hangs, so the buffers may never fill up.
    fn is_at_lowest_rate(&self) -> bool {
        self.room(self.used()) <= ROOM_MIN
    }

    /// Returns whether writes are slowed down because the write buffers are nearly full.
    pub(crate) fn is_short_of_memory(&self) -> bool {
        self.used() >= self.slow_from
    }

    /// Adds to the memory usage. Returns whether a flush is needed.
    pub(crate) fn add(&self, bytes: u64) -> bool {
        self.used.fetch_add(bytes, Relaxed) + bytes >= self.flush_from
    }

    /// Subtracts freed memory from the usage, and wakes the writers that wait for it.
    pub(crate) fn sub(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Relaxed);
        self.blocked_since.store(0, Relaxed);
        self.eased();
    }

    /// Wakes the writers that wait for memory to be freed or for compaction to catch up.
    fn eased(&self) {
        self.freed.notify_all();
        self.easings.fetch_add(1, Release);
        let awaiting = std::mem::take(&mut *self.awaiting.lock());
        for waker in awaiting {
            waker.wake();
        }
    }

    pub(crate) fn easings(&self) -> u64 {
        self.easings.load(Acquire)
    }

    /// Registers `waker` for the next time that memory is freed or compaction catches up. `seen` is the count
    /// of such events that the caller last observed. Returns `false` if another has occurred since.
    pub(crate) fn register_capacity_waker(&self, seen: u64, waker: &Waker) -> bool {
        let mut awaiting = self.awaiting.lock();
        if self.easings() != seen {
            return false;
        }

        if !awaiting.iter().any(|other| other.will_wake(waker)) {
            awaiting.push(waker.clone());
        }
        true
    }

    /// Waits until memory is freed or `time` has passed.
    pub(crate) fn wait(&self, time: Duration) {
        let mut turn = self.turn.lock();
        let _ = self.freed.wait_for(&mut turn, time);
    }

    /// Records how long a write was delayed.
    pub(crate) fn paused(&self, time: Duration) {
        self.longest_pause_micros.fetch_max(u64::try_from(time.as_micros()).unwrap_or(u64::MAX), Relaxed);
    }

    /// Returns how long writes have been refused for nearly full write buffers without any progress. If the buffers have
    /// room again or the disk is full, resets that time and returns zero.
    pub(crate) fn blocked_for(&self, is_disk_full: bool, clock: &dyn Clock) -> Duration {
        if !self.is_at_lowest_rate() || is_disk_full {
            self.blocked_since.store(0, Relaxed);
        }
        match self.blocked_since.load(Relaxed) {
            0 => Duration::ZERO,
            since => clock.monotonic().saturating_sub(Duration::from_nanos(since)),
        }
    }

    pub(crate) fn longest_pause(&self) -> Duration {
        Duration::from_micros(self.longest_pause_micros.load(Relaxed))
    }

    /// Records that the work for which the flushes are waiting has advanced, so the device has not stalled.
    pub(crate) fn note_progress(&self) {
        self.blocked_since.store(0, Relaxed);
    }

    /// Sets the rate of writes that the backlog of compaction allows.
    pub(crate) fn set_backlog_limit(&self, bytes_per_second: Option<u64>) {
        let rate = bytes_per_second.map_or(UNLIMITED, |rate| rate.max(1));
        let former = self.backlog_bytes_per_second.swap(rate, Relaxed);
        // Waiting writers are woken only if the rate has more than doubled.
        if rate / 2 > former {
            self.eased();
        }
    }

    /// Returns the number of bytes that should be flushed now: none below `flush_from`, and otherwise enough to get
    /// down to half of it.
    pub(crate) fn excess(&self) -> u64 {
        let used = self.used.load(Relaxed);
        if used >= self.flush_from { used - self.flush_from / 2 } else { 0 }
    }

    pub(crate) fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// Counts a write that was rejected as `Busy`.
    pub(crate) fn note_refusal(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    /// Returns the number of writes that were rejected as `Busy`.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    pub(crate) fn flush_begins(&self, now: Duration) {
        self.flush_begun.store(nanos(now), Relaxed);
    }

    /// Records that the running flush has succeeded, and updates the estimate of the flush throughput. A small flush
    /// counts little, because its time is mostly that of its syncs.
    pub(crate) fn flushed(&self, bytes: u64, took: Duration) {
        let former = self.flush_bytes_per_second.load(Relaxed) as f64;
        // Average this flush with an imaginary one of this size at the former rate. The estimate at most doubles.
        let former_bytes = self.flush_from as f64 / 2.0;
        self.flush_begun.store(u64::MAX, Relaxed);

        let seconds = former_bytes / former + took.as_secs_f64();
        let rate = ((former_bytes + bytes as f64) / seconds).min(2.0 * former);
        // The upper bound keeps the rate finite on a simulated device, which takes no time.
        let rate = (rate as u64).clamp(FLUSH_BYTES_PER_SECOND_MIN, 1 << 40);
        self.flush_bytes_per_second.store(rate, Relaxed);
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

fn busy(wait: Duration) -> Error {
    Error::Busy { retry_after: wait.clamp(RETRY_MIN, RETRY_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct ManualClock(AtomicU64);

    impl Clock for ManualClock {
        fn monotonic(&self) -> Duration {
            Duration::from_nanos(self.0.load(Relaxed))
        }

        fn unix_ms(&self) -> u64 {
            0
        }
    }

    fn small_stall() -> Stall {
        Stall::new(&Settings { memory_bytes: 4 << 20, ..Settings::of_server() })
    }

    #[test]
    fn writes_are_slowed_before_they_are_refused() {
        let stall = small_stall();
        let clock = ManualClock(AtomicU64::new(1));
        assert!(!stall.add(stall.flush_from - 1));
        assert!(stall.add(1), "flushing begins at half of the write buffers");
        let rate = || stall.limit_now(&clock).map(|limit| limit.bytes_per_second as u64);
        assert_eq!(rate(), None);

        stall.add(stall.slow_from - stall.flush_from);
        assert_eq!(rate(), Some(FLUSH_BYTES_PER_SECOND));
        stall.add(stall.limit / 8);
        assert!(rate() < Some(FLUSH_BYTES_PER_SECOND / 2));
        assert!(stall.check(10_000, &clock).is_ok());

        stall.add(stall.limit / 8);
        clock.0.fetch_add(1 << 40, Relaxed);
        assert!(matches!(stall.check(1, &clock), Err(Error::Busy { .. })));
    }

    /// Regression test: while a flush hung, writes became so slow that the buffers never filled up. The store did not
    /// count as blocked, so its node kept leading.
    #[test]
    fn a_hung_flush_blocks_the_store_before_the_buffers_are_full() {
        let stall = small_stall();
        let clock = ManualClock(AtomicU64::new(1));
        stall.add(stall.flush_from);
        stall.flush_begins(clock.monotonic());

        for _ in 0..6000 {
            clock.0.fetch_add(10_000_000, Relaxed);
            if stall.check(10_000, &clock).is_ok() {
                stall.charge(10_000, &clock);
                stall.add(10_000);
            }
        }
        assert!(stall.used() < stall.limit);
        assert!(stall.blocked_for(false, &clock) > Duration::from_secs(5));

        stall.sub(stall.flush_from);
        assert_eq!(stall.blocked_for(false, &clock), Duration::ZERO);
    }

    #[test]
    fn a_follower_accepts_somewhat_more_than_its_backlog_allows() {
        let stall = small_stall();
        let clock = ManualClock(AtomicU64::new(1));
        stall.set_backlog_limit(Some(1_000_000));
        let write_for_a_second = |bytes_per_ms| {
            for _ in 0..1000 {
                clock.0.fetch_add(1_000_000, Relaxed);
                stall.charge(bytes_per_ms, &clock);
            }
        };

        write_for_a_second(3000);
        assert!(!stall.pause_after(10_000, &clock).is_zero());
        assert!(stall.check(10_000, &clock).is_ok());

        write_for_a_second(5000);
        assert!(matches!(stall.check(10_000, &clock), Err(Error::Busy { .. })));
    }

    #[test]
    fn a_writer_that_cannot_retry_delays_the_others() {
        let stall = small_stall();
        let clock = ManualClock(AtomicU64::new(1));
        stall.add(stall.slow_from);
        assert!((0..100).all(|_| stall.check(10_000, &clock).is_ok()), "a check reserves nothing");

        (0..100).for_each(|_| stall.charge(10_000, &clock));
        let Err(Error::Busy { retry_after }) = stall.check(10_000, &clock) else { panic!("it is too early") };
        clock.0.fetch_add(nanos(retry_after) + 1, Relaxed);
        assert!(stall.check(10_000, &clock).is_ok(), "a write that has waited as told is accepted");
    }
}

//! Throttles and then rejects writes as the memtables fill up, or as compaction falls behind.

use crate::error::{Error, Result};
use crate::options::{Clock, Settings};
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
/// Writes are throttled once the compaction debt, the size of a tree's level 0, reaches this multiple of the
/// total memory budget for memtables.
const DEBT_SLOW: u64 = 4;
/// Compaction ignores its rate limit once the compaction debt, the size of a tree's level 0, reaches this
/// multiple of the total memory budget for memtables. This is above the size that triggers a compaction.
const DEBT_URGENT: u64 = 3;
/// Throttling is strongest once a tree's level 0 reaches this multiple of the memory budget for memtables.
const DEBT_MOST: u64 = 16;
/// The minimum write rate under throttling, as a percentage of the flush throughput.
const ROOM_PERCENT_MIN: u64 = 5;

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
    /// The time at which the next throttled write is allowed, in nanoseconds of the store's clock.
    next_due: AtomicU64,
    refused: AtomicU64,
    /// The time of the first refusal for full memtables since memory was last freed, in nanoseconds, or 0.
    blocked_since: AtomicU64,
    /// The size of the largest level 0, in bytes.
    debt: AtomicU64,
    longest_pause_micros: AtomicU64,
    turn: Mutex<()>,
    freed: Condvar,
    /// The number of times that memory was freed or compaction caught up. `awaiting` holds the tasks that
    /// wait for the next time.
    easings: AtomicU64,
    awaiting: Mutex<Vec<Waker>>,
}

impl Stall {
    pub(crate) fn new(settings: &Settings) -> Stall {
        let budget = settings.write_budget_bytes();
        Stall {
            used: AtomicU64::new(0),
            flush_from: budget / 2,
            slow_from: budget - budget / 4,
            limit: budget,
            flush_bytes_per_second: AtomicU64::new(FLUSH_BYTES_PER_SECOND),
            next_due: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            blocked_since: AtomicU64::new(0),
            debt: AtomicU64::new(0),
            longest_pause_micros: AtomicU64::new(0),
            turn: Mutex::default(),
            freed: Condvar::new(),
            easings: AtomicU64::new(0),
            awaiting: Mutex::default(),
        }
    }

    /// Admits or rejects a write of this size.
    pub(crate) fn admit(&self, bytes: u64, clock: &dyn Clock) -> Result<()> {
        let (used, debt) = (self.used.load(Relaxed), self.debt.load(Relaxed));
        if self.is_slow(used, debt) { self.rate_limiter(used, debt, bytes, clock) } else { Ok(()) }
    }

    /// Checks whether a write would be admitted now, without reserving anything.
    pub(crate) fn admission(&self, clock: &dyn Clock) -> Result<()> {
        let used = self.used.load(Relaxed);
        if !self.is_slow(used, self.debt.load(Relaxed)) {
            return Ok(());
        }
        self.due(used, 0, now_nanos(clock)).map(drop)
    }

    /// Accounts for a write that cannot be retried. Other writes are delayed correspondingly longer.
    pub(crate) fn admitted(&self, bytes: u64, clock: &dyn Clock) {
        let (used, debt) = (self.used.load(Relaxed), self.debt.load(Relaxed));
        if self.is_slow(used, debt) {
            let from = self.next_due.load(Relaxed).max(now_nanos(clock));
            self.next_due.store(from.saturating_add(self.cost_nanos(used, debt, bytes)), Relaxed);
        }
    }

    /// Returns whether writes would soon be throttled because of the compaction backlog.
    pub(crate) fn is_backlog_urgent(&self) -> bool {
        self.used.load(Relaxed) >= self.slow_from || self.debt.load(Relaxed) >= self.limit * DEBT_URGENT
    }

    fn is_slow(&self, used: u64, debt: u64) -> bool {
        used >= self.slow_from || debt >= self.limit * DEBT_SLOW
    }

    /// Throttles writes to the flush throughput, and further as memory fills up or compaction falls behind.
    fn rate_limiter(&self, used: u64, debt: u64, bytes: u64, clock: &dyn Clock) -> Result<()> {
        let now = self.due(used, bytes, now_nanos(clock))?;
        self.next_due.store(now.saturating_add(self.cost_nanos(used, debt, bytes)), Relaxed);
        Ok(())
    }

    /// Returns `now` if the next throttled write is due, and `Busy` otherwise.
    fn due(&self, used: u64, bytes: u64, now: u64) -> Result<u64> {
        if used >= self.limit {
            _ = self.blocked_since.compare_exchange(0, now, Relaxed, Relaxed);
            return Err(busy(self.flush_nanos(used - self.limit + bytes)));
        }
        let due = self.next_due.load(Relaxed);
        if due > now { Err(busy(due - now)) } else { Ok(now) }
    }

    /// Returns the time by which a write of this size delays subsequent writes.
    fn cost_nanos(&self, used: u64, debt: u64, bytes: u64) -> u64 {
        let percent = |left: u64, of: u64| (left * 100 / of.max(1)).clamp(ROOM_PERCENT_MIN, 100);
        let memory = percent(self.limit.saturating_sub(used), self.limit - self.slow_from);
        let (slow, most) = (self.limit * DEBT_SLOW, self.limit * DEBT_MOST);
        let disk = percent(most.saturating_sub(debt), most - slow);
        self.flush_nanos(bytes).saturating_mul(100) / memory.min(disk)
    }

    /// Returns the estimated time to flush `bytes`.
    fn flush_nanos(&self, bytes: u64) -> u64 {
        let rate = self.flush_bytes_per_second.load(Relaxed);
        u64::try_from(u128::from(bytes) * 1_000_000_000 / u128::from(rate)).unwrap_or(u64::MAX)
    }

    /// Adds to the memory usage. Returns whether a flush is needed.
    pub(crate) fn add(&self, bytes: u64) -> bool {
        self.used.fetch_add(bytes, Relaxed) + bytes >= self.flush_from
    }

    pub(crate) fn sub(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Relaxed);
        self.blocked_since.store(0, Relaxed);
        self.eased();
    }

    fn eased(&self) {
        self.freed.notify_all();
        self.easings.fetch_add(1, Release);
        let awaiting = std::mem::take(&mut *self.awaiting.lock());
        awaiting.into_iter().for_each(Waker::wake);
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

    pub(crate) fn blocked_for(&self, is_disk_full: bool, clock: &dyn Clock) -> Duration {
        if self.used() < self.limit || is_disk_full {
            self.blocked_since.store(0, Relaxed);
        }
        match self.blocked_since.load(Relaxed) {
            0 => Duration::ZERO,
            since => Duration::from_nanos(now_nanos(clock).saturating_sub(since)),
        }
    }

    pub(crate) fn longest_pause(&self) -> Duration {
        Duration::from_micros(self.longest_pause_micros.load(Relaxed))
    }

    /// Records the size of the largest level 0.
    pub(crate) fn set_debt(&self, bytes: u64) {
        if bytes < self.debt.swap(bytes, Relaxed) {
            self.eased();
        }
    }

    /// Returns the number of bytes that should be flushed now.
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

    /// Updates the estimate of the flush throughput.
    pub(crate) fn flushed(&self, bytes: u64, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
        let rate = (bytes.saturating_mul(1_000_000) / micros).max(FLUSH_BYTES_PER_SECOND_MIN);
        let before = self.flush_bytes_per_second.load(Relaxed);
        self.flush_bytes_per_second.store((before * 3 + rate) / 4, Relaxed);
    }
}

fn now_nanos(clock: &dyn Clock) -> u64 {
    u64::try_from(clock.monotonic().as_nanos()).unwrap_or(u64::MAX)
}

fn busy(nanos: u64) -> Error {
    Error::Busy { retry_after: Duration::from_nanos(nanos).clamp(RETRY_MIN, RETRY_MAX) }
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

    #[test]
    fn writes_are_slowed_before_they_are_refused() {
        let stall = Stall::new(&Settings { memory_bytes: 4 << 20, ..Settings::of_server() });
        let clock = ManualClock(AtomicU64::new(1));
        assert!(!stall.add(stall.flush_from - 1));
        assert!(stall.add(1), "from half on something is flushed");
        stall.add(stall.slow_from - stall.flush_from);
        assert!(stall.rate_limiter(stall.used(), 0, 1000, &clock).is_ok());
        let Err(Error::Busy { retry_after }) = stall.rate_limiter(stall.used(), 0, 1000, &clock) else {
            panic!("the second comes too soon")
        };
        clock.0.fetch_add(u64::try_from(retry_after.as_nanos()).unwrap(), Relaxed);
        assert!(
            stall.rate_limiter(stall.used(), 0, 1000, &clock).is_ok(),
            "a write that waited as told is taken"
        );
        clock.0.fetch_add(1 << 40, Relaxed);
        assert!(matches!(stall.rate_limiter(stall.limit, 0, 1000, &clock), Err(Error::Busy { .. })));
    }

    #[test]
    fn a_writer_that_cannot_retry_delays_the_others() {
        let stall = Stall::new(&Settings { memory_bytes: 4 << 20, ..Settings::of_server() });
        let clock = ManualClock(AtomicU64::new(1));
        stall.add(stall.slow_from);
        assert!(stall.admission(&clock).is_ok());
        assert!(stall.admission(&clock).is_ok(), "asking takes nothing");
        let wait = |writes: u64| {
            (0..writes).for_each(|_| stall.admitted(10_000, &clock));
            stall.next_due.load(Relaxed)
        };
        let (one, three) = (wait(1), wait(2));
        assert!(one > 1 && three - 1 == (one - 1) * 3, "each one counts: {one}, {three}");
        assert!(matches!(stall.admission(&clock), Err(Error::Busy { .. })));
        clock.0.store(three, Relaxed);
        assert!(stall.admission(&clock).is_ok());
        stall.add(stall.limit);
        assert!(matches!(stall.admission(&clock), Err(Error::Busy { .. })));
    }
}

//! The node's clocks: the time used for expiry, and the hybrid timestamps of available namespaces.

pub use crate::steady::Reading;
use crate::steady::SteadyClockTracker;
use crate::system::Found;
pub use crate::trusted_time::TrustedTime;
use kvorum_engine::Clock;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::*};

/// The time used to decide whether a key has expired.
///
/// It follows the wall clock, but does not go backwards when that clock is stepped back within the tolerated
/// skew, even across a restart: a key that a client saw as expired stays expired (see
/// [`System`](crate::system::System)). A larger backward step means that the clock was wrong. The time then
/// goes back too, and keys that appeared to have expired become visible again.
pub struct Time {
    clock: Arc<dyn Clock>,
    /// The maximum skew of a correct clock, in milliseconds.
    skew_ms: u64,
    /// The time found in the store at startup, in Unix milliseconds.
    stored_ms: u64,
    /// The last time returned by `now`, in Unix milliseconds.
    last: AtomicU64,
    /// The most recent value of this clock that was written to the store. It survives a restart once the log
    /// is durable up to `recorded_at_sequence`.
    noted: AtomicU64,
    recorded_at_sequence: AtomicU64,
    /// The Unix time of this machine's boot according to the cluster: the value that a majority of nodes last
    /// agreed on, or the best estimate before any agreement. 0 if the node has never compared its clock.
    origin_ms: AtomicU64,
    steady: Mutex<SteadyClockTracker>,
}

impl Time {
    /// Creates the clock, resuming from the state found in the store.
    pub fn new(clock: Arc<dyn Clock>, skew_ms: u64, found: &Found) -> Time {
        let is_new_store = *found == Found::default();
        let steady = SteadyClockTracker::new(clock.boot_id(), found.clock.as_deref(), is_new_store);
        let last = found.time_ms;

        Time {
            clock,
            skew_ms,
            stored_ms: last,
            last: AtomicU64::new(last),
            noted: AtomicU64::new(last),
            recorded_at_sequence: AtomicU64::new(0),
            origin_ms: AtomicU64::new(0),
            steady: Mutex::new(steady),
        }
    }

    /// Returns how far the time used for key expiry may be ahead of the wall clock, in milliseconds. This is
    /// the largest difference between two correct clocks, one `skew_ms` fast and one `skew_ms` slow.
    pub fn lead_ms(skew_ms: u64) -> u64 {
        skew_ms.saturating_mul(2)
    }

    /// Returns the current time in Unix milliseconds. It does not go backwards, unless the clock was stepped back by more
    /// than correct clocks can differ.
    pub fn now(&self) -> u64 {
        loop {
            let last = self.last.load(Acquire);
            // Read the wall clock after loading `last`, so that a lower value can only mean that the clock
            // was stepped back.
            let now = self.unix_ms();

            // Most calls see the same millisecond; avoid writing to the shared cache line for them.
            if now <= last && self.is_within_skew(last, now) {
                return last;
            }
            if self.last.compare_exchange(last, now, AcqRel, Relaxed).is_ok() {
                return now;
            }
        }
    }

    /// Reads the machine's boot clock and wall clock.
    pub fn machine(&self) -> Reading {
        let boot_ms = u64::try_from(self.clock.boot().as_millis()).unwrap_or(u64::MAX);
        Reading { boot_ms, unix_ms: self.clock.unix_ms() }
    }

    /// Returns the wall clock time, or the cluster's time if the wall clock is wrong or was stepped since the
    /// last comparison.
    fn unix_ms(&self) -> u64 {
        let Some(origin_ms) = self.origin_ms() else { return self.clock.unix_ms() };

        let Reading { boot_ms, unix_ms } = self.machine();
        let cluster_ms = origin_ms.saturating_add(boot_ms);
        if unix_ms.abs_diff(cluster_ms) <= self.skew_ms { unix_ms } else { cluster_ms }
    }

    /// Returns the Unix time of this machine's boot, according to the time that the nodes last agreed on.
    pub fn origin_ms(&self) -> Option<u64> {
        Some(self.origin_ms.load(Acquire)).filter(|origin_ms| *origin_ms > 0)
    }

    /// Records the result of comparing the cluster's clocks. `origin_ms` is this machine's boot time
    /// according to them. `is_steady` is true if a majority of the clocks agree and have not been stepped for
    /// a long time.
    pub fn set_cluster_time(&self, origin_ms: Option<u64>, is_steady: bool) {
        if let Some(origin_ms) = origin_ms {
            self.origin_ms.store(origin_ms, Release);
        }
        self.steady.lock().set_majority(is_steady);
    }

    /// Returns whether the machine's wall clock has not been stepped for a long time.
    pub fn is_steady(&self) -> bool {
        self.steady.lock().is_steady()
    }

    /// Returns the time found in the store at startup, in Unix milliseconds. The clock that produced it may
    /// have been wrong.
    pub fn stored_ms(&self) -> u64 {
        self.stored_ms
    }

    /// Returns the maximum skew of a correct clock, in milliseconds.
    pub fn skew_ms(&self) -> u64 {
        self.skew_ms
    }

    /// Returns whether `time` is ahead of `now` by no more than two correct clocks can differ.
    fn is_within_skew(&self, time: u64, now: u64) -> bool {
        time.saturating_sub(now) <= Time::lead_ms(self.skew_ms)
    }

    /// Returns the sequence that must be durable before a client may learn that something expired at
    /// `expires_at`, or `None` if that time has not been written to the store yet.
    pub fn recorded_at_sequence(&self, expires_at: u64) -> Option<u64> {
        // Load in the opposite order of the stores in `note`, so that the sequence belongs to the loaded time
        // or to a later one.
        let noted = self.noted.load(Acquire);
        let is_recorded = expires_at <= noted && self.is_within_skew(noted, self.last.load(Acquire));
        is_recorded.then(|| self.recorded_at_sequence.load(Acquire))
    }

    /// Returns whether the next write batch should also persist the time used for key expiry, because the
    /// time persisted last is too old or came from a wrong clock.
    pub fn is_stale(&self, now: u64) -> bool {
        let noted = self.noted.load(Relaxed);
        now >= noted.saturating_add(NOTE_EVERY_MS) || !self.is_within_skew(noted, now)
    }

    /// Records that the store accepted a batch that persists `time`, the time used for key expiry, at
    /// position `sequence` of its write-ahead log.
    pub fn note(&self, time: u64, sequence: u64) {
        self.recorded_at_sequence.fetch_max(sequence, AcqRel);

        // The noted time goes back only if it is so far ahead that it came from a wrong clock.
        let next = |noted| Some(if self.is_within_skew(noted, time) { time.max(noted) } else { time });
        let _ = self.noted.try_update(AcqRel, Relaxed, next);
    }

    /// Returns a time that has certainly passed, which is zero if none is known yet. Data that expired by then
    /// can be dropped permanently. Call this at least once a second.
    pub fn trusted(&self) -> TrustedTime {
        // Read the clocks under the lock, so that the tracker gets the readings of all threads in order.
        let mut steady = self.steady.lock();
        TrustedTime(steady.look(self.reading(), self.skew_ms))
    }

    /// Returns the Unix milliseconds that the clock has jumped over within the last hour, and that would otherwise
    /// still be in the future.
    pub fn skipped(&self) -> Range<u64> {
        let mut steady = self.steady.lock();
        let now = self.reading();
        // The tracker detects a step only when it gets a reading.
        steady.look(now, self.skew_ms);
        steady.skipped(now)
    }

    fn reading(&self) -> Reading {
        Reading { unix_ms: self.unix_ms(), ..self.machine() }
    }

    /// Returns the state of the tracker of wall clock steps, to persist for the next run of the process, if
    /// it has changed.
    pub fn state_to_persist(&self) -> Option<Vec<u8>> {
        self.steady.lock().take_changed()
    }

    /// Returns the milliseconds since boot. Use this for durations: the boot clock cannot be stepped.
    pub fn boot_ms(&self) -> u64 {
        self.machine().boot_ms
    }
}

/// While batches are being written, one of them stores the node's current time at least this often.
const NOTE_EVERY_MS: u64 = 1000;

const COUNTER_BITS: u32 = 12;
const NODE_BITS: u32 = 10;

/// The epoch of hybrid timestamps, 2020-01-01, in Unix milliseconds.
pub const BASE_UNIX_MS: u64 = 1_577_836_800_000;

/// The 42 bits of milliseconds end in the year 2159.
const MS_MAX: u64 = (1 << 42) - 1;

/// How far the durable upper bound on hybrid timestamps is above the wall clock, and above the last timestamp.
struct Headroom {
    wall_ms: u64,
    last_ms: u64,
}

/// The headroom of a new bound. After a crash the clock resumes at the bound, and then advances by only a
/// millisecond for each 4,096 timestamps. `last_ms` is small so that the leads of successive crashes do not add up.
const NEW_HEADROOM: Headroom = Headroom { wall_ms: 10_000, last_ms: 100 };

/// The headroom below which the bound is raised.
const LOW_HEADROOM: Headroom = Headroom { wall_ms: 5_000, last_ms: 50 };

/// The headroom below which no timestamp is issued. It covers the timestamps that other threads issue between the
/// check and the use of its result.
const HEADROOM_MIN: Headroom = Headroom { wall_ms: 1_000, last_ms: 25 };

/// The limit on how far the time used for key expiry may run ahead of the wall clock because of timestamps
/// observed from other nodes.
const LEAD_MS: u64 = 1000;

/// A source of hybrid timestamps: 42 bits of milliseconds since 2020, a 12-bit counter, and 10 bits for the
/// node's slot.
///
/// Timestamps are unique, increasing, close to the wall clock, and never lower than one issued before a
/// restart, because an upper bound is made durable in the store before they are used.
pub struct HybridClock {
    /// The milliseconds and counter of the last timestamp.
    last: AtomicU64,
    node_slot: AtomicU64,
    /// The durable upper bound on all issued timestamps, in milliseconds since 2020.
    bound: AtomicU64,
    /// Held while the durable upper bound on timestamps is changed.
    raising: Mutex<()>,
}

impl HybridClock {
    /// Creates a clock that starts above `bound`, the durable bound found in the store.
    pub fn new(node_slot: u64, bound: u64) -> HybridClock {
        let last = AtomicU64::new(bound << COUNTER_BITS);
        HybridClock {
            last,
            node_slot: AtomicU64::new(node_slot),
            bound: AtomicU64::new(bound),
            raising: Mutex::new(()),
        }
    }

    /// Returns the next timestamp. The caller must have checked [`HybridClock::is_bounded`].
    ///
    /// Milliseconds and counter come from the wall clock time `unix_ms`, or are one above those of the last
    /// timestamp if that is higher.
    pub fn stamp(&self, unix_ms: u64) -> u64 {
        let wall = unix_ms.saturating_sub(BASE_UNIX_MS).min(MS_MAX) << COUNTER_BITS;

        let next = |last: u64| wall.max(last + 1);
        let last = self.last.try_update(AcqRel, Relaxed, |last| Some(next(last))).unwrap_or_default();
        (next(last) << NODE_BITS) | self.node_slot.load(Relaxed)
    }

    /// Sets the node slot, the number in the lowest 10 bits of this node's timestamps. The cluster map
    /// assigns each node slot to one node at a time.
    pub fn set_node_slot(&self, slot: u16) {
        self.node_slot.store(u64::from(slot), Relaxed);
    }

    /// Observes a timestamp from another node, so that this node's next timestamp is higher. The caller must
    /// already have rejected timestamps that are too far ahead.
    pub fn observe(&self, stamp: u64) {
        self.last.fetch_max(stamp >> NODE_BITS, AcqRel);
    }

    /// Returns the time used for key expiry, in Unix milliseconds: the time of this hybrid logical clock, or
    /// the wall clock time `unix_ms` if this clock is far ahead. A wrong clock or a crash can leave the
    /// persisted upper bound on timestamps in the future. Timestamps then continue above it, but keys must
    /// not expire early because of that.
    pub fn expiry_ms(&self, unix_ms: u64) -> u64 {
        let now = self.now_ms(unix_ms);
        if now - unix_ms <= LEAD_MS { now } else { unix_ms }
    }

    /// Returns how far the last timestamp is ahead of the wall clock, in milliseconds.
    pub fn ahead_ms(&self, unix_ms: u64) -> u64 {
        self.now_ms(unix_ms) - unix_ms
    }

    /// Returns the difference between two timestamps that are `ms` milliseconds apart.
    pub fn span(ms: u64) -> u64 {
        ms << (COUNTER_BITS + NODE_BITS)
    }

    /// Moves the clock back after it was found to be wrong. Its timestamps above `highest` have been
    /// withdrawn, so it continues above `highest`.
    pub fn go_back(&self, highest: u64, unix_ms: u64) {
        let last = (highest >> NODE_BITS).max(self.floor(unix_ms) >> NODE_BITS);
        self.last.store(last, Release);
    }

    /// Sets the durable upper bound on timestamps like [`HybridClock::raise`], but may also lower it. Called
    /// after [`HybridClock::go_back`].
    pub fn lower<E>(&self, unix_ms: u64, persist: impl FnOnce(u64) -> Result<(), E>) -> Result<(), E> {
        let _raising = self.raising.lock();
        let bound = self.bound_with(&NEW_HEADROOM, unix_ms);
        persist(bound)?;
        self.bound.store(bound, Release);
        Ok(())
    }

    /// Returns the hybrid time in Unix milliseconds: the later of `unix_ms` and the time of the last
    /// timestamp issued or observed. It can decrease if `unix_ms` does, or after [`HybridClock::go_back`].
    pub fn now_ms(&self, unix_ms: u64) -> u64 {
        unix_ms.max(BASE_UNIX_MS + (self.last.load(Acquire) >> COUNTER_BITS))
    }

    /// Returns whether hybrid timestamps may be issued now. They must stay safely below the upper bound that
    /// is persisted in the store, above which the clock resumes after a restart.
    pub fn is_bounded(&self, unix_ms: u64) -> bool {
        self.has_headroom(&HEADROOM_MIN, unix_ms)
    }

    /// Returns whether the clock is in use and will soon reach the durable upper bound on its timestamps.
    pub fn wants_raise(&self, unix_ms: u64) -> bool {
        let last_ms = BASE_UNIX_MS + (self.last.load(Acquire) >> COUNTER_BITS);
        let is_in_use = last_ms + LOW_HEADROOM.wall_ms > unix_ms;
        is_in_use && !self.has_headroom(&LOW_HEADROOM, unix_ms)
    }

    /// Raises the durable upper bound on timestamps. `persist` receives the new bound and must make it
    /// durable. Blocks.
    pub fn raise<E>(&self, unix_ms: u64, persist: impl FnOnce(u64) -> Result<(), E>) -> Result<(), E> {
        let _raising = self.raising.lock();
        if self.has_headroom(&LOW_HEADROOM, unix_ms) {
            return Ok(());
        }

        let bound = self.bound_with(&NEW_HEADROOM, unix_ms);
        persist(bound)?;
        self.bound.fetch_max(bound, AcqRel);
        Ok(())
    }

    /// Returns the lowest upper bound on all issued timestamps, in milliseconds since 2020. A clean shutdown
    /// writes it to the store.
    pub fn tight_bound(&self) -> u64 {
        (self.last.load(Acquire) >> COUNTER_BITS) + 1
    }

    /// Returns the lowest upper bound on timestamps that is above `stamp`, in milliseconds since 2020.
    pub fn bound_above(stamp: u64) -> u64 {
        (stamp >> (COUNTER_BITS + NODE_BITS)) + 1
    }

    /// Returns the time of a timestamp in Unix milliseconds.
    pub fn time_ms(stamp: u64) -> u64 {
        BASE_UNIX_MS + (stamp >> (COUNTER_BITS + NODE_BITS))
    }

    /// Returns the lowest timestamp for a time in Unix milliseconds.
    pub fn floor(&self, unix_ms: u64) -> u64 {
        unix_ms.saturating_sub(BASE_UNIX_MS).min(MS_MAX) << (COUNTER_BITS + NODE_BITS)
    }

    /// Returns the lowest bound, in milliseconds since 2020, that leaves `headroom` above both the last timestamp and
    /// the wall clock time `unix_ms`.
    fn bound_with(&self, headroom: &Headroom, unix_ms: u64) -> u64 {
        let by_last = (self.last.load(Acquire) >> COUNTER_BITS) + headroom.last_ms;
        by_last.max(unix_ms.saturating_sub(BASE_UNIX_MS) + headroom.wall_ms)
    }

    fn has_headroom(&self, headroom: &Headroom, unix_ms: u64) -> bool {
        self.bound.load(Acquire) >= self.bound_with(headroom, unix_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestClock;

    #[test]
    fn time_goes_back_only_if_the_clock_is_stepped_beyond_the_skew() {
        let clock = TestClock::at(5_000);
        let time = Time::new(clock.clone(), 500, &Found { time_ms: 4_000, ..Found::default() });
        assert_eq!(time.now(), 5_000);
        clock.set(4_000);
        assert_eq!(time.now(), 5_000, "good clocks differ by so much");
        clock.set(3_999);
        assert_eq!(time.now(), 3_999);
    }

    /// Regression test: one of three nodes was hours ahead, and half of all keys with an expiry disappeared
    /// as soon as it became leader.
    #[test]
    fn a_node_with_a_wrong_clock_uses_the_cluster_time() {
        let clock = TestClock::at(7_000_000);
        clock.boot(1_000_000);
        let time = Time::new(clock.clone(), 500, &Found::default());
        assert_eq!(time.now(), 7_000_000, "alone it goes by its own");
        time.set_cluster_time(Some(5_000_000), false);
        assert_eq!(time.now(), 6_000_000);
        clock.set(5_999_700);
        assert_eq!(time.now(), 6_000_000, "it is good again, and time falls by so little no more");
        clock.set(9_000_000);
        clock.boot(1_000_100);
        assert_eq!(time.now(), 6_000_100, "it was set a moment ago");
        time.set_cluster_time(None, false);
        assert_eq!(time.now(), 6_000_100, "no other clock confirms it");
        time.set_cluster_time(Some(8_000_000 - 100), false);
        assert_eq!(time.now(), 9_000_000);
    }

    /// Regression test: a time stored by a clock that was days ahead permanently became the node's time.
    #[test]
    fn a_stored_time_far_in_the_future_is_ignored() {
        let clock = TestClock::at(5_000);
        let time = Time::new(clock, 500, &Found { time_ms: 90_000_000, ..Found::default() });
        assert_eq!(time.now(), 5_000);
        assert_eq!(time.recorded_at_sequence(4_000), None);
        assert!(time.is_stale(5_000));
        time.note(5_000, 7);
        assert_eq!((time.recorded_at_sequence(5_000), time.recorded_at_sequence(5_001)), (Some(7), None));
        assert!(time.is_stale(6_000) && !time.is_stale(5_999));
    }

    #[test]
    fn timestamps_increase_across_clock_steps_and_restarts() {
        let wall = BASE_UNIX_MS + 1_000_000;
        let hybrid = HybridClock::new(5, 0);
        assert!(!hybrid.is_bounded(wall));
        let mut persisted = 0;
        let persist = |bound| {
            persisted = bound;
            Ok::<_, ()>(())
        };
        hybrid.raise(wall, persist).unwrap();
        assert!(hybrid.is_bounded(wall) && persisted == 1_000_000 + NEW_HEADROOM.wall_ms);
        let mut last = 0;
        for step in 0..10_000 {
            // Timestamps increase even while the wall clock goes backwards.
            let stamp = hybrid.stamp(wall - step);
            assert!(stamp > last && stamp & 1023 == 5);
            last = stamp;
        }
        let again = HybridClock::new(5, persisted);
        assert!(again.stamp(wall - 50_000) > last);
        assert!(!again.is_bounded(wall), "no timestamp is given before a new bound is durable");
    }

    /// Regression test: each crash added ten seconds to the lead. After seven, the nodes took their clocks to be
    /// wrong, and moved acknowledged writes behind earlier ones.
    #[test]
    fn the_leads_of_successive_crashes_do_not_add_up() {
        let mut persisted = 0;
        let mut last = 0;
        for crash in 0..100 {
            let wall = BASE_UNIX_MS + 1_000_000 + crash * 200;
            let hybrid = HybridClock::new(5, persisted);
            let persist = |bound| {
                persisted = bound;
                Ok::<_, ()>(())
            };
            hybrid.raise(wall, persist).unwrap();
            assert!(hybrid.is_bounded(wall));
            let stamp = hybrid.stamp(wall);
            assert!(stamp > std::mem::replace(&mut last, stamp));
            assert!(hybrid.ahead_ms(wall) <= 10_000, "after {crash} crashes");
        }
    }

    #[test]
    fn a_wrong_hybrid_clock_can_be_moved_back() {
        let wall = BASE_UNIX_MS + 1_000_000;
        let hybrid = HybridClock::new(5, 90_000_000);
        assert_eq!(hybrid.ahead_ms(wall), 89_000_000);
        let wrong = hybrid.stamp(wall);
        let kept = hybrid.floor(wall + 20);
        hybrid.go_back(kept, wall);
        let next = hybrid.stamp(wall);
        assert!(next > kept && next < wrong && wrong - HybridClock::span(89_000_000) < next);
        assert!(hybrid.is_bounded(wall), "by the old bound still");
        let mut persisted = 0;
        let persist = |bound| {
            persisted = bound;
            Ok::<_, ()>(())
        };
        hybrid.lower(wall, persist).unwrap();
        assert_eq!(persisted, 1_000_000 + NEW_HEADROOM.wall_ms);
        assert!(hybrid.is_bounded(wall));
        hybrid.stamp(wall + 8_000);
        assert!(hybrid.wants_raise(wall + 8_000));
    }

    /// Regression test: a single timestamp in the future made all keys with an expiry disappear.
    #[test]
    fn a_timestamp_far_in_the_future_does_not_expire_keys() {
        let wall = BASE_UNIX_MS + 1_000_000;
        let hybrid = HybridClock::new(5, 90_000_000);
        assert_eq!(hybrid.expiry_ms(wall), wall);
        hybrid.raise(wall, |_| Ok::<_, ()>(())).unwrap();
        assert!(hybrid.is_bounded(wall));
        assert!(hybrid.stamp(wall) > hybrid.floor(BASE_UNIX_MS + 90_000_000), "and yet none is given twice");
        let seen = HybridClock::new(1, 0);
        seen.observe(hybrid.floor(wall + 300));
        assert_eq!(seen.expiry_ms(wall), wall + 300);
    }

    #[test]
    fn a_timestamp_is_higher_than_any_observed_one() {
        let (ahead, behind) = (HybridClock::new(1, 0), HybridClock::new(2, 0));
        let seen = ahead.stamp(BASE_UNIX_MS + 5000);
        assert!(behind.stamp(BASE_UNIX_MS) < seen);
        behind.observe(seen);
        assert!(behind.stamp(BASE_UNIX_MS) > seen);
    }

    #[test]
    fn the_bound_is_not_raised_if_it_cannot_be_persisted() {
        let hybrid = HybridClock::new(0, 0);
        assert_eq!(hybrid.raise(BASE_UNIX_MS, |_| Err("disk full")), Err("disk full"));
        assert!(!hybrid.is_bounded(BASE_UNIX_MS));
    }

    #[test]
    fn threads_get_unique_timestamps() {
        let hybrid = HybridClock::new(0, 0);
        let all = std::thread::scope(|scope| {
            let run = || (0..5000).map(|_| hybrid.stamp(BASE_UNIX_MS + 9)).collect::<Vec<_>>();
            let (a, b) = (scope.spawn(run), scope.spawn(run));
            let mut all = a.join().unwrap();
            all.extend(b.join().unwrap());
            all
        });
        let distinct: std::collections::HashSet<_> = all.iter().collect();
        assert_eq!(distinct.len(), all.len());
    }
}

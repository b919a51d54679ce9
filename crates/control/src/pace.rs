//! Adapts openraft's timeouts to slow disks. Its election timeouts are fixed at startup, and assume disks
//! that sync within milliseconds. If a vote takes longer to become durable than a candidate waits for it, no
//! node is ever elected. So the clock given to openraft is slowed down according to the sync and round-trip
//! times, and runs normally when they are short.
//!
//! ```text
//! need                 max(local sync time, sync + round-trip time of the fastest majority)
//! election timeout     if need > 75 ms: multiplied by need / 75 ms, and by a random factor of 1 to 3
//! leader lease         if need > 75 ms: multiplied by need / 75 ms
//! reply timeout        extended by 2.5 × need, and by the time that the call needs on its own link
//! heartbeat interval   unchanged
//! ```

use kvorum_catalog::tasks::Boxed;
use openraft::{AsyncRuntime, Instant};
use openraft_rt_tokio::TokioRuntime;
use std::cell::Cell;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

/// A follower waits for the leader lease (the end of this range), and then for a random time in this range,
/// before it becomes a candidate.
pub(crate) const ELECTION_MS: std::ops::Range<u64> = 300..450;

/// For this long after a heartbeat, the leader accepts proposals and its followers refuse other candidates.
pub(crate) const LEASE: Duration = Duration::from_millis(ELECTION_MS.end);

/// Up to this latency of a durable majority acknowledgement, the configured Raft timeouts apply unchanged. A
/// vote takes at most four times as long, when each sync has to wait for another one.
pub(super) const QUICK_MICROS: u64 = 75_000;

/// The cap on the latency by which Raft timeouts are extended. A slower disk is as bad as a failed one.
const QUORUM_LATENCY_MICROS_MAX: u64 = 10_000_000;

/// The largest random factor applied to a Raft election timeout that was extended for slow disks. If two
/// candidates vote for themselves, one must reach the other before the other times out.
const SPREAD: f64 = 3.0;

/// The bandwidth of the slowest link over which a node must still receive the log.
const LINK_BYTES_PER_SECOND_MIN: u32 = 20_000;

/// The cap on [`link_time`].
const LINK_TIME_MAX: Duration = Duration::from_secs(10);

thread_local! {
    /// The extension of Raft timeouts for the current disk and network latencies. It is set on the control
    /// plane's own thread, on which all of openraft runs.
    static PACE: Cell<Pace> = const { Cell::new(Pace { stretch: 1.0, spread: 1.0, need: Duration::ZERO }) };
    /// The time of the next Raft heartbeat.
    static NEXT_BEAT: Cell<Option<tokio::time::Instant>> = const { Cell::new(None) };
}

/// Waits until the next Raft heartbeat is due, and lets [`next_beat`] align other tasks with it.
pub(super) fn beat_after(interval: Duration) -> tokio::time::Sleep {
    let beat = tokio::time::Instant::now() + interval;
    NEXT_BEAT.set(Some(beat));
    tokio::time::sleep_until(beat)
}

/// Returns the next deadline of a task that must run within `every`: the next Raft heartbeat, if that comes
/// sooner. An idle node then wakes up once for all such tasks, and its heartbeats are sent together.
pub(super) fn next_beat(every: Duration) -> tokio::time::Instant {
    let now = tokio::time::Instant::now();
    NEXT_BEAT.get().filter(|beat| *beat > now).map_or(now + every, |beat| beat.min(now + every))
}

/// The adjustment of timeouts to the current latencies.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Pace {
    stretch: f64,
    /// The random factor for election timeouts.
    spread: f64,
    need: Duration,
}

impl Pace {
    /// Returns the extension of Raft timeouts for a majority that takes `quorum_latency_micros` to make an
    /// entry durable. `chance`, a random number from 0 to 1, randomizes the election timeout.
    pub(super) fn of(quorum_latency_micros: u64, chance: f64) -> Pace {
        let need = quorum_latency_micros.min(QUORUM_LATENCY_MICROS_MAX);
        let stretch = (need as f64 / QUICK_MICROS as f64).max(1.0);
        let spread = if need <= QUICK_MICROS { 1.0 } else { 1.0 + (SPREAD - 1.0) * chance };
        Pace { stretch, spread, need: Duration::from_micros(need) }
    }

    /// Returns how long one of openraft's periods lasts at this pace.
    fn stretched(self, period: Duration) -> Duration {
        // The lease gets no random factor, or one voter would refuse a candidate whose own timeout has passed.
        let factor = if period == LEASE { self.stretch } else { self.stretch * self.spread };
        period.mul_f64(factor)
    }

    /// Makes the current thread use this extension of Raft timeouts.
    pub(super) fn make_current(self) {
        PACE.set(self);
    }

    fn current() -> Pace {
        PACE.get()
    }

    /// Returns the timeout `at_most`, extended by 2.5 times the latency of a durable majority
    /// acknowledgement.
    pub(super) fn time_limit(self, at_most: Duration) -> Duration {
        at_most + self.need * 5 / 2
    }
}

/// Returns the timeout `at_most`, extended for the current disk and network latencies. Must be called on the
/// control plane's thread.
pub(super) fn time_limit(at_most: Duration) -> Duration {
    Pace::current().time_limit(at_most)
}

/// Returns the additional time that a call of this size gets on a link with this round-trip time. openraft allows
/// one heartbeat interval for any number of entries, and repeats the same ones after a timeout, so a distant node
/// or one behind a narrow link would never catch up.
pub(super) fn link_time(bytes: usize, round_trip_micros: u64) -> Duration {
    let sending = Duration::from_secs(bytes as u64) / LINK_BYTES_PER_SECOND_MIN;
    (sending + 2 * Duration::from_micros(round_trip_micros)).min(LINK_TIME_MAX)
}

/// Returns the time that a node needs to get a durable acknowledgement from a majority. `own` is its sync
/// latency, and `others` holds the sync latency plus round-trip time of each other voter that is not silent.
pub(super) fn quorum_latency_micros(own: u64, mut others: Vec<u64>, voters: usize) -> u64 {
    others.sort_unstable();
    // The node's own vote counts towards the majority.
    let last = (voters / 2).checked_sub(1).and_then(|last| others.get(last).or(others.last()));
    last.copied().unwrap_or_default().max(own)
}

/// An instant of the real clock. Adding a duration to it, as openraft does to find the end of a lease or of an election
/// timeout, stretches the duration according to the current disk and network latencies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PacedInstant(tokio::time::Instant);

impl Instant for PacedInstant {
    fn now() -> PacedInstant {
        PacedInstant(tokio::time::Instant::now())
    }

    fn checked_add(&self, duration: Duration) -> Option<PacedInstant> {
        self.0.checked_add(Pace::current().stretched(duration)).map(PacedInstant)
    }

    fn checked_sub(&self, duration: Duration) -> Option<PacedInstant> {
        self.0.checked_sub(duration).map(PacedInstant)
    }
}

impl Add<Duration> for PacedInstant {
    type Output = PacedInstant;

    fn add(self, duration: Duration) -> PacedInstant {
        PacedInstant(self.0 + Pace::current().stretched(duration))
    }
}

impl Sub<Duration> for PacedInstant {
    type Output = PacedInstant;

    fn sub(self, duration: Duration) -> PacedInstant {
        self.checked_sub(duration).unwrap_or(self)
    }
}

impl Sub for PacedInstant {
    type Output = Duration;

    fn sub(self, other: PacedInstant) -> Duration {
        self.0.saturating_duration_since(other.0)
    }
}

impl AddAssign<Duration> for PacedInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl SubAssign<Duration> for PacedInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

/// The tokio runtime, with [`PacedInstant`] as its clock.
#[derive(Debug)]
pub(crate) struct PacedRuntime(TokioRuntime);

impl AsyncRuntime for PacedRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = PacedInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn new(threads: usize) -> PacedRuntime {
        PacedRuntime(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        // Tokio's code for running a task is compiled once for each type of future.
        let future: Boxed<'static, T::Output> = Box::pin(future);
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: PacedInstant) -> Self::Sleep {
        tokio::time::sleep_until(deadline.0)
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        // When this passes, openraft only logs that a call is late. The call's own deadline ends it.
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: PacedInstant, future: F) -> Self::Timeout<R, F> {
        tokio::time::timeout_at(deadline.0, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn periodic_tasks_align_with_the_raft_heartbeat_and_are_never_late() {
        let (now, ms) = (tokio::time::Instant::now(), Duration::from_millis);
        let beat = beat_after(ms(40));
        assert_eq!((next_beat(ms(150)), next_beat(ms(10))), (now + ms(40), now + ms(10)));
        beat.await;
        assert_eq!(next_beat(ms(150)), tokio::time::Instant::now() + ms(150), "no heartbeat is due");
    }

    #[test]
    fn healthy_disks_do_not_stretch_timeouts() {
        let pace = Pace::of(QUICK_MICROS, 1.0);
        assert_eq!(pace.stretched(Duration::from_secs(1)), Duration::from_secs(1));
        assert!(Pace::of(5_000, 0.5).time_limit(Duration::from_millis(100)) < Duration::from_millis(115));
    }

    #[test]
    fn an_election_waits_longer_than_a_vote_takes() {
        for need in [350_000, 2_000_000, 5_000_000] {
            let (shortest, longest) = (Pace::of(need, 0.0), Pace::of(need, 1.0));
            let micros = |pace: Pace| pace.stretched(Duration::from_millis(300)).as_micros() as f64;
            assert!(micros(shortest) >= 3.99 * need as f64, "{need}");
            assert!(micros(longest) - micros(shortest) > 7.0 * need as f64, "two candidates meet seldom");
            let time_limit = longest.time_limit(Duration::from_millis(300));
            assert!(time_limit >= Duration::from_micros(2 * need), "a sync may wait for the one before");
        }
    }

    #[test]
    fn quorum_latency_is_that_of_a_majority_and_at_least_the_local_one() {
        assert_eq!(quorum_latency_micros(1, vec![2_000_000, 3], 3), 3, "one slow disk of three");
        assert_eq!(quorum_latency_micros(1, vec![2_000_000], 3), 2_000_000, "the third is silent");
        assert_eq!(
            quorum_latency_micros(2_000_000, vec![1, 3], 3),
            2_000_000,
            "a slow disk stretches the time limit"
        );
        assert_eq!(quorum_latency_micros(7, Vec::new(), 1), 7);
        assert_eq!(quorum_latency_micros(1, vec![9, 5, 2, 3], 5), 3);
    }

    #[test]
    fn deadlines_are_stretched_and_only_the_lease_gets_no_random_factor() {
        let now = PacedInstant::now();
        let second = Duration::from_secs(1);
        assert_eq!((now + second) - now, second);
        Pace::of(2 * QUICK_MICROS, 1.0).make_current();
        assert_eq!((now + second) - now, 6 * second);
        assert_eq!((now + LEASE) - now, 2 * LEASE);
        Pace::of(0, 0.0).make_current();
    }
}

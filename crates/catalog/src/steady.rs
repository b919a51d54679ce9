//! Decides whether the wall clock can be trusted for irreversible actions. Compaction drops expired data only
//! if the wall clock has advanced past the expiry time without being stepped. In a cluster, a majority of
//! nodes must have such steady clocks, and those clocks must agree.

use serde::{Deserialize, Serialize};
use std::ops::Range;

/// How long the wall clock must have advanced in step with the boot clock, which cannot be set, to count as
/// steady.
const AGREED_FOR_MS: u64 = 3_600_000;

/// A slewed clock runs fast or slow by at most one part in this number.
const SLEW_DIVISOR: u64 = 1000;

/// Data is dropped only this long after it expired, because correct clocks may differ and be slewed.
pub(crate) const MARGIN_MS: u64 = 60_000;

/// A simultaneous reading of the boot clock and the wall clock, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// The time since boot.
    pub boot_ms: u64,
    /// The time since 1970.
    pub unix_ms: u64,
}

impl Reading {
    /// Returns the Unix time of the machine's boot according to the wall clock. It is constant until the
    /// clock is stepped.
    pub fn origin_ms(self) -> u64 {
        self.unix_ms.saturating_sub(self.boot_ms)
    }

    /// Returns whether the wall clock advanced as much as the boot clock between `self` and `now`, allowing
    /// for `skew_ms` and slewing.
    fn advances_steadily(self, now: Reading, skew_ms: u64) -> bool {
        let took = now.boot_ms.saturating_sub(self.boot_ms);
        let expected = self.unix_ms.saturating_add(took);
        now.unix_ms.abs_diff(expected) <= skew_ms.saturating_add(took / SLEW_DIVISOR)
    }
}

/// After running this long, a newly started node trusts the other nodes' reports that their clocks are
/// steady. By then they would have noticed if all clocks had been stepped.
const HEARD_WITHIN_MS: u64 = 10_000;

/// The tracked history of the boot clock and the wall clock. It is also persisted, for a restart of the
/// process within the same boot of the machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ClockHistory {
    /// The boot id of the machine, which identifies the origin of the boot clock.
    run: Option<String>,
    /// The reading of the boot clock and the wall clock with which later readings are compared, to detect a
    /// step of the wall clock.
    base: Reading,
    /// The boot clock time since which the wall clock has advanced in step with the boot clock.
    since_ms: u64,
    /// Whether the store was new at `since_ms`. If so, all data was written under the current setting of the
    /// wall clock, which therefore decides expiry correctly.
    is_all: bool,
    /// The last reading before the step at `since_ms`, or before the first of several steps in close succession.
    #[serde(default)]
    before_steps: Option<Reading>,
}

impl ClockHistory {
    /// Returns `before_steps`, unless the clock has been steady for long enough since.
    fn before_recent_steps(&self, now: Reading) -> Option<Reading> {
        self.before_steps.filter(|_| now.boot_ms.saturating_sub(self.since_ms) < AGREED_FOR_MS)
    }
}

/// Tracks whether the wall clock is steady.
#[derive(Debug)]
pub(crate) struct SteadyClockTracker {
    run: Option<String>,
    known: Option<ClockHistory>,
    /// Whether the store was empty at startup.
    is_new: bool,
    /// Whether a step of the wall clock has been detected since startup.
    was_stepped: bool,
    /// Whether the clock history in `known` has changed since it was last persisted.
    has_changed: bool,
    is_steady: bool,
    /// Whether a majority of nodes have steady clocks that agree. `None` if the node has never compared its
    /// clock.
    majority: Option<bool>,
    passed_ms: u64,
}

impl SteadyClockTracker {
    /// Creates the tracker. `run` is the machine's boot id, `persisted` is the state from before the last
    /// restart, and `is_new` is true if the store has never been written to.
    pub(crate) fn new(run: Option<String>, persisted: Option<&[u8]>, is_new: bool) -> SteadyClockTracker {
        // Ignore state that cannot be parsed, such as that of a later release.
        let known = persisted.and_then(|persisted| serde_json::from_slice::<ClockHistory>(persisted).ok());
        SteadyClockTracker {
            // Readings of the boot clock are meaningful only within the same boot of the machine.
            known: known.filter(|known| run.is_some() && known.run == run),
            run,
            is_new,
            was_stepped: false,
            has_changed: false,
            is_steady: is_new,
            majority: None,
            passed_ms: 0,
        }
    }

    /// Returns the clock history to persist for the next run of the process, if it has changed since the last
    /// call.
    pub(crate) fn take_changed(&mut self) -> Option<Vec<u8>> {
        let has_changed = std::mem::take(&mut self.has_changed);
        if !has_changed || self.run.is_none() {
            return None;
        }
        serde_json::to_vec(self.known.as_ref()?).ok()
    }

    /// Returns whether the node's own wall clock is steady: it has not been stepped for an hour, or since the
    /// store was created.
    pub(crate) fn is_steady(&self) -> bool {
        self.is_steady
    }

    /// Records the result of comparing all nodes' clocks: whether a majority are steady and agree.
    pub(crate) fn set_majority(&mut self, is_steady: bool) {
        self.majority = Some(is_steady);
    }

    /// Processes a clock reading; called about once a second. Returns a time that has certainly passed, in Unix
    /// milliseconds, or 0 if none is known yet. The time advances only while the wall clock is steady, which in a cluster
    /// also takes a majority of steady clocks.
    pub(crate) fn look(&mut self, now: Reading, skew_ms: u64) -> u64 {
        let (since_ms, is_steady_since_creation) = self.update_history(now, skew_ms);
        let unstepped_ms = now.boot_ms.saturating_sub(since_ms);
        self.is_steady = unstepped_ms >= AGREED_FOR_MS || is_steady_since_creation;

        let is_trusted = match self.majority {
            // A clock that has not been stepped since startup relies on the majority after a short wait.
            Some(is_majority_steady) if !self.was_stepped => {
                is_majority_steady && unstepped_ms >= HEARD_WITHIN_MS
            }
            Some(is_majority_steady) => is_majority_steady && self.is_steady,
            // The node has never compared its clock with those of other nodes.
            None => self.is_steady,
        };

        // The margin allows for the difference between correct clocks. An untrusted clock can only lower the result.
        let latest = now.unix_ms.saturating_sub(MARGIN_MS);
        self.passed_ms = if is_trusted { latest } else { self.passed_ms.min(latest) };
        self.passed_ms
    }

    /// Returns the Unix milliseconds that the wall clock has jumped over in its recent steps, and that would
    /// otherwise still be in the future. The range is empty if there are none.
    pub(crate) fn skipped(&self, now: Reading) -> Range<u64> {
        let Some(known) = &self.known else { return 0..0 };
        let Some(before) = known.before_recent_steps(now) else { return 0..0 };
        let now_without_steps_ms = before.origin_ms().saturating_add(now.boot_ms);
        now_without_steps_ms..known.base.unix_ms
    }

    /// Updates the clock history. Returns the boot clock time since which the wall clock has advanced in step
    /// with the boot clock, and whether it has done so since the store was created.
    fn update_history(&mut self, now: Reading, skew_ms: u64) -> (u64, bool) {
        let known = self.known.take();
        self.was_stepped |= known.as_ref().is_some_and(|known| !known.base.advances_steadily(now, skew_ms));

        let known = match known {
            Some(known) if known.base.advances_steadily(now, skew_ms) => {
                // Renew the base from time to time, because the allowance for slewing grows with its age.
                let is_old = now.boot_ms - known.base.boot_ms >= AGREED_FOR_MS;
                self.has_changed |= is_old;
                ClockHistory { base: if is_old { now } else { known.base }, ..known }
            }
            // This is the first reading, or the wall clock was stepped: a new steady period begins.
            before => {
                self.has_changed = true;
                // `is_all` says that the period covers the whole life of the store.
                let is_all = self.is_new && before.is_none();
                // Steps in close succession count as one, so the reading from before the first of them is retained.
                let before_steps =
                    before.map(|before| before.before_recent_steps(now).unwrap_or(before.base));
                ClockHistory { run: self.run.clone(), base: now, since_ms: now.boot_ms, is_all, before_steps }
            }
        };

        let found = (known.since_ms, known.is_all);
        self.known = Some(known);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = 24 * HOUR;
    /// A time in 2026.
    const BEGUN: u64 = 1_780_000_000_000;

    /// Creates a tracker, for a new store if `is_new`.
    fn started(is_new: bool) -> SteadyClockTracker {
        SteadyClockTracker::new(Some("this run".into()), None, is_new)
    }

    /// Takes a reading every second for just over an hour, with the wall clock `ahead_ms` ahead of the
    /// correct time.
    fn run(steady: &mut SteadyClockTracker, from_ms: u64, ahead_ms: u64) -> (u64, u64) {
        let mut answers = (u64::MAX, 0);
        for second in 0..=3700 {
            let boot_ms = from_ms + second * 1000;
            let passed = steady.look(Reading { boot_ms, unix_ms: BEGUN + boot_ms + ahead_ms }, 500);
            answers = (answers.0.min(passed), passed);
        }
        answers
    }

    #[test]
    fn a_stepped_clock_is_not_trusted_for_an_hour() {
        let mut steady = started(false);
        let (first, last) = run(&mut steady, 0, 0);
        assert_eq!((first, last), (0, BEGUN + 3_700_000 - MARGIN_MS));
        let (least, _) = run(&mut steady, 4 * HOUR, 0);
        assert!(least > last, "a long pause is none of the clock's");
        // Set the wall clock 30 days ahead for half an hour, as an operator's typo would. The time that is
        // known to have passed must not advance meanwhile.
        let before = steady.passed_ms;
        for second in 0..1800 {
            let boot_ms = 6 * HOUR + second * 1000;
            let unix_ms = BEGUN + boot_ms + 30 * DAY;
            assert_eq!(steady.look(Reading { boot_ms, unix_ms }, 500), before);
        }
        assert_eq!(run(&mut steady, 7 * HOUR, 0).0, before);
    }

    #[test]
    fn the_time_of_a_long_wrong_clock_is_discarded_once_it_is_corrected() {
        let mut steady = started(false);
        assert!(run(&mut steady, 0, 30 * DAY).1 > BEGUN + 30 * DAY);
        let now = Reading { boot_ms: 2 * HOUR, unix_ms: BEGUN + 2 * HOUR };
        assert_eq!(steady.look(now, 500), now.unix_ms - MARGIN_MS);
    }

    /// Regression test: short-lived keys filled the disk of a new node during its first hour.
    #[test]
    fn the_clock_of_a_new_store_is_trusted_immediately() {
        let mut steady = started(true);
        let now = Reading { boot_ms: 2 * HOUR, unix_ms: BEGUN };
        assert_eq!(steady.look(now, 500), BEGUN - MARGIN_MS);
        let wrong = Reading { boot_ms: 2 * HOUR + 1000, unix_ms: BEGUN + DAY };
        assert_eq!(steady.look(wrong, 500), BEGUN - MARGIN_MS, "until it is set");
        assert!(!steady.is_steady());
    }

    /// Regression test: nodes that were restarted every hour never reclaimed the space of expired keys.
    #[test]
    fn the_hour_of_distrust_restarts_after_a_reboot_but_not_after_a_restart() {
        let mut steady = started(false);
        run(&mut steady, 0, 0);
        let kept = steady.take_changed().unwrap();
        assert_eq!(steady.take_changed(), None);
        let later = Reading { boot_ms: 9 * HOUR, unix_ms: BEGUN + 9 * HOUR };
        let again = |run: &str| SteadyClockTracker::new(Some(run.into()), Some(&kept), false);
        assert_eq!(again("this run").look(later, 500), later.unix_ms - MARGIN_MS);
        assert_eq!(again("another run").look(later, 500), 0);
        let set = Reading { unix_ms: later.unix_ms + DAY, ..later };
        assert_eq!(again("this run").look(set, 500), 0, "it was set meanwhile");
        assert_eq!(
            SteadyClockTracker::new(None, Some(&kept), false).look(later, 500),
            0,
            "the run is unknown"
        );
        assert_eq!(SteadyClockTracker::new(Some("this run".into()), Some(b"?"), false).look(later, 500), 0);
    }

    #[test]
    fn a_majority_of_clocks_decides_in_a_cluster() {
        let mut steady = started(false);
        let (_, passed) = run(&mut steady, 0, 0);
        let later = Reading { boot_ms: 2 * HOUR, unix_ms: BEGUN + 2 * HOUR };
        steady.set_majority(false);
        assert_eq!((steady.look(later, 500), steady.is_steady()), (passed, true));
        let mut started = started(false);
        started.set_majority(true);
        assert_eq!(started.look(later, 500), 0);
        let later = Reading { boot_ms: later.boot_ms + 10_000, unix_ms: later.unix_ms + 10_000 };
        assert_eq!((started.look(later, 500), started.is_steady()), (later.unix_ms - MARGIN_MS, false));
        // All clocks were stepped at once, and this node notices before the others report it.
        let wrong = Reading { unix_ms: later.unix_ms + DAY, ..later };
        assert_eq!(started.look(wrong, 500), later.unix_ms - MARGIN_MS);
    }

    #[test]
    fn slewing_does_not_count_as_a_clock_step() {
        let mut steady = started(false);
        let mut passed = 0;
        for second in 0..10_000 {
            let boot_ms = second * 1000;
            // Slew by 500 parts per million, the maximum for NTP.
            passed = steady.look(Reading { boot_ms, unix_ms: BEGUN + boot_ms + second / 2 }, 500);
        }
        assert_eq!(passed, BEGUN + 9_999_000 + 4999 - MARGIN_MS);
    }
}

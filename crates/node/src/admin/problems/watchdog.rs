//! Reports requests and background tasks that make no progress.
//!
//! A connection or task only counts its steps in an [`Activity`]. The check for problems, which has its own thread, samples
//! these counters and keeps the time. So it also notices work that never returns to its runtime.

use super::Finding;
use kvorum_catalog::problem::Severity;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The minimum time between two samples, each of which visits all clients.
const INTERVAL_MIN: Duration = Duration::from_millis(500);

/// The most that the time between two samples counts. In a longer gap, the whole process may have been suspended.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// The number of requests or tasks that a problem names.
const NAMED_MAX: usize = 3;

const REQUEST_REMEDY: &str = "fix the other problems that are listed. SCRIPT KILL or FUNCTION KILL ends a script, for whose keys other \
    requests may be waiting, and CLIENT KILL ID at this node disconnects a client. If the request was not merely large, report it with kvorum diagnose";
const TASK_REMEDY: &str = "fix the other problems that are listed, because the task may be waiting for a request or a disk. If there are none \
    and this one stays, report it with kvorum diagnose and restart this node";

/// The progress of a connection or a task. Only its owner may report to it.
#[derive(Default)]
pub struct Activity {
    /// Rises with each step, and is odd while progress is expected.
    state: AtomicU64,
    /// The state at the last sample, and for how long it has been the same.
    sampled: Mutex<(u64, Duration)>,
}

impl Activity {
    /// Reports progress, and that more is expected.
    #[inline]
    pub fn advance(&self) {
        self.state.store((self.state.load(Relaxed) | 1) + 2, Relaxed);
    }

    /// Reports that the work is done, or waits by design.
    #[inline]
    pub fn rest(&self) {
        self.state.store(self.state.load(Relaxed) & !1, Relaxed);
    }
}

/// One look at all activities of a kind.
pub struct Sample {
    interval: Duration,
    limit: Duration,
    stalled: usize,
    /// The longest stalls, with their descriptions.
    longest: Vec<(Reverse<Duration>, String)>,
}

impl Sample {
    /// Checks one connection or task, and records it as stalled if it has been expected to make progress for the
    /// sample's limit and has made none. `is_excused` returns whether it is waiting for its client, which restarts that
    /// time.
    pub fn check(
        &mut self,
        activity: &Activity,
        is_excused: impl Fn() -> bool,
        describe: impl Fn() -> String,
    ) {
        let state = activity.state.load(Relaxed);
        // An even state means that the activity is at rest.
        if state & 1 == 0 {
            return;
        }

        let mut sampled = activity.sampled.lock();
        let (last_state, stalled_for) = *sampled;
        let time =
            if last_state != state || is_excused() { Duration::ZERO } else { stalled_for + self.interval };
        *sampled = (state, time);

        if time >= self.limit {
            self.stalled += 1;
            self.longest.push((Reverse(time), describe()));
            self.longest.sort_by_key(|(time, _)| *time);
            self.longest.truncate(NAMED_MAX);
        }
    }

    /// Returns a warning that names the longest stalls of this sample, or `None` if nothing has stalled.
    fn finding(&self, code: &'static str, remedy: &str) -> Option<Finding> {
        let (Reverse(time), _) = self.longest.first()?;
        let mut names: Vec<_> = self.longest.iter().map(|(_, name)| name.clone()).collect();
        if self.stalled > NAMED_MAX {
            names.push(format!("and {} more", self.stalled - NAMED_MAX));
        }

        let text = format!("no progress for up to {} s: {}", time.as_secs(), names.join("; "));
        Some(Finding::new(code, Severity::Warning, text, remedy))
    }
}

/// Passes the activity of each client to [`Sample::check`].
pub(super) type CheckClients = Box<dyn Fn(&mut Sample) + Send + Sync>;

/// The watched work of a node and its server.
#[derive(Default)]
pub(crate) struct Watchdog {
    pub(super) clients: OnceLock<CheckClients>,
    next_task: AtomicU64,
    tasks: Mutex<BTreeMap<u64, (&'static str, Activity)>>,
    /// The time and the result of the last sample.
    last: Mutex<(Duration, Vec<Finding>)>,
}

/// A step of a background task, which is watched until this is dropped.
#[must_use]
pub struct WatchedStep<'w> {
    watchdog: &'w Watchdog,
    id: u64,
}

impl Drop for WatchedStep<'_> {
    fn drop(&mut self) {
        self.watchdog.tasks.lock().remove(&self.id);
    }
}

impl Watchdog {
    /// Watches one step of the background task `task`. It is reported as stalled unless the result is dropped in time.
    pub(crate) fn step(&self, task: &'static str) -> WatchedStep<'_> {
        let activity = Activity::default();
        activity.advance();

        let id = self.next_task.fetch_add(1, Relaxed);
        self.tasks.lock().insert(id, (task, activity));
        WatchedStep { watchdog: self, id }
    }

    /// Returns the problems of the client requests and background tasks that have made no progress for `limit`. Within
    /// `INTERVAL_MIN` of the last sample, repeats its result.
    pub(super) fn look(&self, now: Duration, limit: Duration) -> Vec<Finding> {
        let mut last = self.last.lock();
        let (sampled_at, findings) = &mut *last;
        // A long gap counts only in part, because the whole process may have been suspended.
        let interval = now.saturating_sub(*sampled_at).min(INTERVAL_MAX);
        if interval < INTERVAL_MIN {
            return findings.clone();
        }
        let sample = || Sample { interval, limit, stalled: 0, longest: Vec::new() };

        let mut requests = sample();
        if let Some(check_clients) = self.clients.get() {
            check_clients(&mut requests);
        }

        let mut tasks = sample();
        for (name, activity) in self.tasks.lock().values() {
            tasks.check(activity, || false, || (*name).to_owned());
        }

        let found =
            [requests.finding("request_stalled", REQUEST_REMEDY), tasks.finding("task_stalled", TASK_REMEDY)];
        *findings = found.into_iter().flatten().collect();
        *sampled_at = now;
        findings.clone()
    }
}

//! The clock of both stores.
//!
//! Programs run early in an hour, and data expires late in one, so their replies do not depend on the exact time.

use kvorum_engine::Clock;
use kvorum_node::Attempts;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

pub(super) const HOUR_MS: u64 = 3_600_000;

/// An hour in 2027.
pub(super) const START_MS: u64 = 500_000 * HOUR_MS;

/// The number of attempts at which the clock stops, so that a request that chases the time ends and can be reported.
const STOPPING_ATTEMPTS: u64 = 100;

/// A clock that runs like the real one, and also advances with each attempt of a request.
pub(super) struct AdvancingClock {
    started: Instant,
    hours: AtomicU64,
    elapsed_ms: AtomicU64,
    attempts: Mutex<Vec<Arc<Attempts>>>,
}

impl AdvancingClock {
    #[expect(clippy::disallowed_methods, reason = "this is the clock of the nodes")]
    pub(super) fn start() -> Arc<AdvancingClock> {
        Arc::new(AdvancingClock {
            started: Instant::now(),
            hours: AtomicU64::new(0),
            elapsed_ms: AtomicU64::new(0),
            attempts: Mutex::default(),
        })
    }

    pub(super) fn follow(&self, attempts: Arc<Attempts>) {
        self.attempts.lock().push(attempts);
    }

    pub(super) fn most_attempts(&self) -> u64 {
        self.attempts.lock().iter().map(|attempts| attempts.most()).max().unwrap_or(0)
    }

    /// Returns the beginning of the current hour.
    pub(super) fn hour_ms(&self) -> u64 {
        START_MS + self.hours.load(Relaxed) * HOUR_MS
    }

    pub(super) fn skip_hour(&self) {
        self.hours.fetch_add(1, Relaxed);
    }
}

impl Clock for AdvancingClock {
    fn monotonic(&self) -> Duration {
        self.started.elapsed()
    }

    fn unix_ms(&self) -> u64 {
        if self.most_attempts() < STOPPING_ATTEMPTS {
            let attempts: u64 = self.attempts.lock().iter().map(|attempts| attempts.total()).sum();
            self.elapsed_ms.fetch_max(self.monotonic().as_millis() as u64 + attempts, Relaxed);
        }
        self.hour_ms() + self.elapsed_ms.load(Relaxed)
    }

    /// A skipped hour looks like a suspended machine, and not like a wrong clock.
    fn boot(&self) -> Duration {
        Duration::from_millis(self.unix_ms() - START_MS + HOUR_MS)
    }
}

//! The clock of a torture run. It uses real time, which is read only in this module.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// A clock that counts the microseconds since the start of the run.
pub(super) struct Stopwatch {
    begun: Instant,
    /// The wall-clock time at which the run started, so that a fault injector can match its faults to the
    /// reported periods of unavailability.
    begun_unix_ms: u64,
}

impl Stopwatch {
    #[expect(clippy::disallowed_methods, reason = "histories of real nodes are ordered by real time")]
    pub(super) fn start() -> Stopwatch {
        let unix = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Stopwatch { begun: Instant::now(), begun_unix_ms: unix.as_millis() as u64 }
    }

    pub(super) fn now(&self) -> u64 {
        self.begun.elapsed().as_micros() as u64
    }

    pub(super) fn begun_unix_ms(&self) -> u64 {
        self.begun_unix_ms
    }
}

/// A signal that notifies all clients that the run is over.
#[derive(Default)]
pub(super) struct Stop {
    over: Mutex<bool>,
    changed: Condvar,
}

/// Whether a client should continue after a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    GoOn,
    Over,
}

impl Stop {
    /// Waits for `time`, then signals that the run is over.
    pub(super) fn after(&self, time: Duration) {
        let over = self.over.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.changed.wait_timeout_while(over, time, |over| !*over);
        let (mut over, _) = waited.unwrap_or_else(PoisonError::into_inner);
        *over = true;
        drop(over);
        self.changed.notify_all();
    }

    /// Sleeps for `time`, or until the run is over if that is sooner.
    pub(super) fn pause(&self, time: Duration) -> Pause {
        let over = self.over.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.changed.wait_timeout_while(over, time, |over| !*over);
        let (over, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if *over { Pause::Over } else { Pause::GoOn }
    }
}

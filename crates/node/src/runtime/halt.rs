//! Detects why a store refuses writes.

use kvorum_engine::Store;
use kvorum_sync::StepDown;
use std::time::Duration;

/// The reason why the store refuses writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Halt {
    /// A write or sync has failed. This lasts until the node is restarted.
    Poisoned(String),
    /// The disk is full. This lasts until space is freed.
    DiskFull(String),
}

impl Halt {
    /// Returns the reason why the store currently refuses writes, if it does.
    pub(crate) fn of(store: &Store) -> Option<Halt> {
        // By itself, the store measures its disk only after it has written a lot, but a leader must know immediately.
        store.measure_space();

        match store.admission() {
            Ok(()) | Err(kvorum_engine::Error::Busy { .. } | kvorum_engine::Error::Closed) => None,
            Err(error @ kvorum_engine::Error::DiskFull { .. }) => Some(Halt::DiskFull(error.to_string())),
            Err(error) => Some(Halt::Poisoned(error.to_string())),
        }
    }

    pub(super) fn step_down(&self) -> StepDown {
        match self {
            Halt::Poisoned(_) => StepDown::Poisoned,
            Halt::DiskFull(_) => StepDown::DiskFull,
        }
    }

    pub(crate) fn reason(&self) -> &str {
        match self {
            Halt::Poisoned(reason) | Halt::DiskFull(reason) => reason,
        }
    }
}

/// A new copy of a group that did not fit on the disk.
#[derive(Clone, Copy)]
pub(super) struct RefusedCopy {
    pub(super) bytes: u64,
    /// The monotonic time of the refusal.
    pub(super) at: Duration,
}

/// Decides when halted replicas are opened again.
///
/// That also happens while the disk stays full: after keys have been deleted, a replica may be able to catch up, which
/// frees its space. The attempts become rarer, because each one makes another node prepare a transfer.
#[derive(Default)]
pub(super) struct Reopening {
    /// When the disk became full, and when the next attempt is due.
    times: Option<(Duration, Duration)>,
}

impl Reopening {
    const PAUSE_MIN: Duration = Duration::from_secs(15);
    const PAUSE_MAX: Duration = Duration::from_secs(600);

    /// Returns whether halted replicas should be opened again now, given why the store refuses writes: always if it
    /// accepts them, never after a failed write or sync, and at growing intervals while the disk is full.
    pub(super) fn is_due(&mut self, halt: Option<&Halt>, now: Duration) -> bool {
        if !matches!(halt, Some(Halt::DiskFull(_))) {
            self.times = None;
            return halt.is_none();
        }

        let (since, due) = self.times.get_or_insert((now, now + Self::PAUSE_MIN));
        if now < *due {
            return false;
        }

        // Waiting as long as the disk has been full doubles the interval each time, up to `PAUSE_MAX`.
        *due = now + (now - *since).min(Self::PAUSE_MAX);
        true
    }
}

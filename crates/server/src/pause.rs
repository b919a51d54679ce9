//! `CLIENT PAUSE`: delays the commands of clients.

use kvorum_model::{CommandSpec, Run, SessionCommand};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The current pause, if any.
#[derive(Default)]
pub(crate) struct Pause {
    is_on: AtomicBool,
    held: Mutex<Option<Held>>,
    ended: Notify,
}

#[derive(Clone, Copy)]
struct Held {
    until: Instant,
    /// Whether only writes are delayed.
    only_writes: bool,
}

impl Pause {
    /// Starts a pause. A running pause can be extended, not shortened.
    pub(crate) fn begin(&self, length: Duration, only_writes: bool) {
        let until = crate::time::now() + length;
        let mut held = self.held.lock();
        let until = held.map_or(until, |earlier| earlier.until.max(until));
        *held = Some(Held { until, only_writes });
        self.is_on.store(true, Relaxed);
    }

    /// Ends the pause.
    pub(crate) fn end(&self) {
        *self.held.lock() = None;
        self.is_on.store(false, Relaxed);
        self.ended.notify_waiters();
    }

    /// Whether a pause is active.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Returns the time until which a command is delayed, if it is. `writes` is whether the command may
    /// write.
    pub(crate) fn holds(&self, spec: &CommandSpec, writes: bool) -> Option<Instant> {
        use SessionCommand::{ClientPause, ClientUnpause};
        if !self.is_on() || matches!(spec.run, Run::Session(ClientPause | ClientUnpause)) {
            return None;
        }
        let held = (*self.held.lock())?;
        if held.until <= crate::time::now() {
            self.end();
            return None;
        }
        (writes || !held.only_writes).then_some(held.until)
    }

    /// Waits until `until` or until the pause ends, whichever comes first.
    pub(crate) async fn wait(&self, until: Instant) {
        let ended = self.ended.notified();
        if self.is_on() {
            // A timeout is the normal end.
            let _ = timeout_at(until, ended).await;
        }
    }
}

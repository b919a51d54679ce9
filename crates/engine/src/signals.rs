//! Signals that wake the background threads when a sync, flush or compaction is needed or the store closes.

use parking_lot::{Condvar, Mutex};
use std::time::Duration;

/// The conditions that the background threads wait for.
#[derive(Default)]
pub(crate) struct Signals {
    wanted: Mutex<Wanted>,
    changed: Condvar,
    /// Wakes only the thread that maintains the log, which is needed much more often than the others.
    log_changed: Condvar,
    /// Wakes one of the threads that help with compactions.
    help_changed: Condvar,
}

#[derive(Default)]
struct Wanted {
    log: bool,
    flush: bool,
    compact: bool,
    help: bool,
    stop: bool,
}

impl Signals {
    pub(crate) fn log_wanted(&self) {
        self.wanted.lock().log = true;
        self.log_changed.notify_all();
    }

    pub(crate) fn flush_wanted(&self) {
        let mut wanted = self.wanted.lock();
        if !wanted.flush {
            wanted.flush = true;
            self.changed.notify_all();
        }
    }

    pub(crate) fn compaction_wanted(&self) {
        let mut wanted = self.wanted.lock();
        if !wanted.compact {
            wanted.compact = true;
            self.changed.notify_all();
        }
    }

    pub(crate) fn help_wanted(&self) {
        self.wanted.lock().help = true;
        self.help_changed.notify_one();
    }

    pub(crate) fn stop(&self) {
        self.wanted.lock().stop = true;
        self.changed.notify_all();
        self.log_changed.notify_all();
        self.help_changed.notify_all();
    }

    /// Sleeps for `time`. Returns `false` early if the store closes.
    pub(crate) fn pause(&self, time: Duration) -> bool {
        let mut wanted = self.wanted.lock();
        let _ = self.changed.wait_while_for(&mut wanted, |wanted| !wanted.stop, time);
        !wanted.stop
    }

    /// Waits until the log needs a sync or a segment, or `time` has passed. Returns whether it needs one, or
    /// `None` if the store closes.
    pub(crate) fn await_log(&self, time: Duration) -> Option<bool> {
        let mut wanted = self.wanted.lock();
        let _ = self.log_changed.wait_while_for(&mut wanted, |wanted| !wanted.stop && !wanted.log, time);
        if wanted.stop {
            return None;
        }
        Some(std::mem::take(&mut wanted.log))
    }

    /// Waits until a flush is requested or `time` has passed. Returns `false` if the store closes.
    pub(crate) fn await_flush(&self, time: Duration) -> bool {
        let mut wanted = self.wanted.lock();
        let _ = self.changed.wait_while_for(&mut wanted, |wanted| !wanted.stop && !wanted.flush, time);
        wanted.flush = false;
        !wanted.stop
    }

    /// Waits until a compaction is requested or `time` has passed. Returns `false` if the store closes.
    pub(crate) fn await_compaction(&self, time: Duration) -> bool {
        let mut wanted = self.wanted.lock();
        let _ = self.changed.wait_while_for(&mut wanted, |wanted| !wanted.stop && !wanted.compact, time);
        wanted.compact = false;
        !wanted.stop
    }

    /// Waits until a further compaction is requested. Returns `false` if the store closes.
    pub(crate) fn await_help(&self) -> bool {
        let mut wanted = self.wanted.lock();
        self.help_changed.wait_while(&mut wanted, |wanted| !wanted.stop && !wanted.help);
        wanted.help = false;
        !wanted.stop
    }
}

//! Tracks a node's long-running scripts and functions. One runs at a time, and clients may kill it.

use bytes::Bytes;
use kvorum_catalog::boot_time::now;
use kvorum_sync::Moment;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The state of long-running scripts.
#[derive(Default)]
pub(crate) struct LongScripts {
    /// Held by the running script. Scripts are serialized because each needs a Lua state of its own.
    pub(crate) turn: Mutex<()>,
    /// The number of kill requests that found a running script.
    pub(crate) kills: AtomicU64,
    running: Mutex<Option<RunningCode>>,
}

impl LongScripts {
    /// Kills the running script, or the running function if `is_function` is set. If there is none, the error
    /// holds the running code of the other kind, if any.
    pub(crate) fn kill(&self, is_function: bool) -> Result<(), Option<RunningCode>> {
        let running = self.running.lock();
        match &*running {
            Some(code) if code.is_function == is_function => {
                self.kills.fetch_add(1, Relaxed);
                Ok(())
            }
            other => Err(other.clone()),
        }
    }

    /// Returns the running script or function.
    pub(crate) fn running(&self) -> Option<RunningCode> {
        self.running.lock().clone()
    }
}

/// A long-running script or function.
#[derive(Debug, Clone)]
pub struct RunningCode {
    /// The name of the function, or the digest of the script.
    pub name: String,
    /// Whether the running code is a function (`FCALL`) rather than a script (`EVAL`).
    pub is_function: bool,
    /// The name and arguments of the command that started the script or function.
    pub words: Vec<Bytes>,
    pub(crate) begun: Moment,
}

impl RunningCode {
    /// Returns how long the script or function has been running, in milliseconds.
    pub fn duration_ms(&self) -> u64 {
        now().micros_since(self.begun) / 1000
    }
}

/// Makes a running script or function visible to other clients until this guard is dropped.
pub(crate) struct RunningCodeGuard<'s>(&'s LongScripts);

impl<'s> RunningCodeGuard<'s> {
    pub(crate) fn new(all: &'s LongScripts, code: RunningCode) -> RunningCodeGuard<'s> {
        *all.running.lock() = Some(code);
        RunningCodeGuard(all)
    }
}

impl Drop for RunningCodeGuard<'_> {
    fn drop(&mut self) {
        *self.0.running.lock() = None;
    }
}

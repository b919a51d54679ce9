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
    pub(super) turn: Mutex<()>,
    /// The number of kill requests that found a running script.
    pub(super) kills: AtomicU64,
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
    /// Whether it is a function.
    pub is_function: bool,
    /// The command that has called it.
    pub words: Vec<Bytes>,
    pub(super) begun: Moment,
}

impl RunningCode {
    /// How long it has run, in milliseconds.
    pub fn duration_ms(&self) -> u64 {
        now().micros_since(self.begun) / 1000
    }
}

/// Publishes the running code until it is dropped.
pub(super) struct Shown<'s>(&'s LongScripts);

impl<'s> Shown<'s> {
    pub(super) fn new(all: &'s LongScripts, code: RunningCode) -> Shown<'s> {
        *all.running.lock() = Some(code);
        Shown(all)
    }
}

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        *self.0.running.lock() = None;
    }
}

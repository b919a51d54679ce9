//! Tracks a node's long-running scripts and functions, which clients may kill.

use super::code::Code;
use crate::evaluate::long::memory_right::MemoryRight;
use crate::evaluate::long::slots::RUNNING_MAX;
use bytes::Bytes;
use kvorum_catalog::boot_time::now;
use kvorum_model::ScriptCall;
use kvorum_sync::Moment;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::Semaphore;

/// The state of long-running scripts.
pub struct LongScripts {
    /// Held by the one script that may read or write much data, or use more than the usual Lua memory.
    pub(crate) much_memory: MemoryRight,
    /// The places for scripts that run for many seconds. The other threads of the slow path stay free of them.
    pub(super) overtime: Arc<Semaphore>,
    running: Mutex<Vec<Arc<Run>>>,
}

struct Run {
    code: RunningCode,
    is_killed: AtomicBool,
}

impl Default for LongScripts {
    fn default() -> LongScripts {
        LongScripts {
            much_memory: MemoryRight::default(),
            overtime: Arc::new(Semaphore::new(RUNNING_MAX / 2)),
            running: Mutex::default(),
        }
    }
}

impl LongScripts {
    /// Makes a script or function visible to other clients until the result is dropped.
    pub(super) fn begin(&self, code: RunningCode) -> RunGuard<'_> {
        let run = Arc::new(Run { code, is_killed: AtomicBool::new(false) });
        self.running.lock().push(Arc::clone(&run));
        RunGuard { all: self, run }
    }

    /// Kills the oldest running script, or function if `is_function` is set. If there is none, the error holds the
    /// running code of the other kind, if any. One that has been killed already is chosen only if there is no other.
    /// The script ends at its next check.
    pub fn kill(&self, is_function: bool) -> Result<(), Option<RunningCode>> {
        let running = self.running.lock();
        let run = running
            .iter()
            .filter(|run| run.code.is_function == is_function)
            .min_by_key(|run| run.is_killed.load(Relaxed));
        let Some(run) = run else { return Err(running.first().map(|run| run.code.clone())) };

        run.is_killed.store(true, Relaxed);
        Ok(())
    }

    /// Returns the oldest running function, or else the oldest running script.
    pub fn running(&self) -> Option<RunningCode> {
        let running = self.running.lock();
        let function = running.iter().find(|run| run.code.is_function);
        function.or(running.first()).map(|run| run.code.clone())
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
    begun: Moment,
}

impl RunningCode {
    /// Describes a script for other clients. The command is reconstructed with the digest, so that it does not
    /// reveal the script's text.
    pub(super) fn of(code: &Code, call: &ScriptCall<'_>) -> RunningCode {
        let (name, is_function) = code.name();
        let command = match (is_function, call.read_only) {
            (true, false) => "FCALL",
            (true, true) => "FCALL_RO",
            (false, false) => "EVALSHA",
            (false, true) => "EVALSHA_RO",
        };

        let head = [command.to_owned(), name.clone(), call.keys.len().to_string()];
        let words = call.keys.iter().chain(call.args).map(|word| Bytes::copy_from_slice(word));
        let words = head.into_iter().map(Bytes::from).chain(words).collect();
        RunningCode { name, is_function, words, begun: now() }
    }

    /// Returns how long the script or function has been running, in milliseconds.
    pub fn duration_ms(&self) -> u64 {
        now().micros_since(self.begun) / 1000
    }
}

/// The entry of a running script or function.
pub(super) struct RunGuard<'s> {
    all: &'s LongScripts,
    run: Arc<Run>,
}

impl RunGuard<'_> {
    pub(super) fn is_killed(&self) -> bool {
        self.run.is_killed.load(Relaxed)
    }
}

impl Drop for RunGuard<'_> {
    fn drop(&mut self) {
        self.all.running.lock().retain(|run| !Arc::ptr_eq(run, &self.run));
    }
}

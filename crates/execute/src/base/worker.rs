//! A thread that runs a task every second until it is stopped.

use kvorum_catalog::{Error, Result};
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(1);

/// A handle to the thread, once started. On drop, the thread exits after its current round.
#[derive(Default)]
pub struct Worker {
    signal: Arc<Pause>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// An interruptible sleep for the worker thread, which ends early when the worker is stopped.
#[derive(Default)]
pub struct Pause {
    stopped: Mutex<bool>,
    changed: Condvar,
}

impl Worker {
    /// Starts the thread, which calls `round` every second until it returns `false`.
    pub fn start(&self, name: &str, mut round: impl FnMut(&Pause) -> bool + Send + 'static) -> Result<()> {
        let signal = Arc::clone(&self.signal);
        let run = move || while signal.wait(EVERY) && round(&signal) {};
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run);
        let thread =
            thread.map_err(|error| Error::Storage(format!("cannot start the thread `{name}`: {error}")))?;
        *self.thread.lock() = Some(thread);
        Ok(())
    }

    /// Ends the thread, and waits for it.
    pub fn stop(&self) {
        self.signal.end();
        let thread = self.thread.lock().take();
        // The worker thread gets here itself if it drops the last handle of the node, and must not join
        // itself.
        if let Some(thread) = thread.filter(|thread| thread.thread().id() != std::thread::current().id()) {
            let _ = thread.join();
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.signal.end();
    }
}

impl Pause {
    fn end(&self) {
        *self.stopped.lock() = true;
        self.changed.notify_all();
    }

    /// Waits for this long. Returns `false`, at once, if the thread is to end.
    pub fn wait(&self, time: Duration) -> bool {
        let mut stopped = self.stopped.lock();
        if !*stopped && !time.is_zero() {
            self.changed.wait_for(&mut stopped, time);
        }
        !*stopped
    }
}

//! A thread that reads from a primary, so that a slow target never fills the primary's output buffer.

use super::locator::{Locator, locked};
use crate::clock;
use crate::error::{Error, Result};
use crate::remote::client::Info;
use crate::remote::connection::Endpoint;
use crate::report::Observer;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

const RETRY_EVERY: Duration = Duration::from_millis(200);

/// The thread ends soon after this is dropped.
pub(super) struct Worker<T> {
    thread: Option<JoinHandle<Result<Option<T>>>>,
    signals: Arc<Signals>,
}

#[derive(Default)]
pub(super) struct Signals {
    is_dropped: AtomicBool,
    note: Mutex<Option<String>>,
}

impl Signals {
    pub(super) fn is_wanted(&self) -> bool {
        !self.is_dropped.load(SeqCst)
    }

    pub(super) fn note(&self, text: String) {
        *locked(&self.note) = Some(text);
    }

    /// Runs `session` with the current primary, again after each transient error, and reports such an error unless it
    /// repeats the last one. Returns `None` if the worker is dropped, or all servers of the source have stopped after the
    /// switch.
    pub(super) fn repeat<T>(
        &self,
        locator: &Locator,
        mut session: impl FnMut(&Endpoint, &Info) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let mut last_failure = String::new();
        while self.is_wanted() {
            match locator.find().and_then(|(client, info)| session(&client.endpoint, &info)) {
                Err(Error::Transient(_)) if locator.has_retired() => break,
                Err(Error::Transient(why)) if why == last_failure => {}
                Err(Error::Transient(why)) => {
                    self.note(format!("{why}; reconnecting"));
                    last_failure = why;
                }
                result => return result,
            }
            clock::pause(RETRY_EVERY);
        }
        Ok(None)
    }
}

impl<T: Send + 'static> Worker<T> {
    pub(super) fn start(
        work: impl FnOnce(&Signals) -> Result<Option<T>> + Send + 'static,
    ) -> Result<Worker<T>> {
        let signals = Arc::<Signals>::default();
        let shared = Arc::clone(&signals);
        let thread = std::thread::Builder::new().name("link".to_owned()).spawn(move || work(&shared))?;
        Ok(Worker { thread: Some(thread), signals })
    }

    /// Shows the thread's latest message, and returns its result once.
    pub(super) fn poll(&mut self, observer: &dyn Observer) -> Result<Option<T>> {
        if let Some(text) = locked(&self.signals.note).take() {
            observer.note(&text);
        }

        let Some(thread) = self.thread.take_if(|thread| thread.is_finished()) else { return Ok(None) };
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Returns whether the thread is still working.
    pub(super) fn is_running(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Returns whether [`Worker::poll`] has seen the end of the thread.
    pub(super) fn has_ended(&self) -> bool {
        self.thread.is_none()
    }
}

impl<T> Drop for Worker<T> {
    fn drop(&mut self) {
        self.signals.is_dropped.store(true, SeqCst);
    }
}

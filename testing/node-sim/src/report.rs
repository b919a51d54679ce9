//! What a run has found.

use futures::channel::oneshot;
use kvorum_sim_machines::World;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// The length to which replies are cut in messages.
const BRIEF_CHARS_MAX: usize = 600;

/// The prefix of the points that mark the execution paths.
pub const PATH_PREFIX: &str = "path/";

/// A broken guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The workload or the check that has found it.
    pub kind: String,
    /// What was observed.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "[{}] {}", self.kind, self.text)
    }
}

pub(crate) struct Report {
    world: World,
    /// Whether the trace is to show every request and reply.
    pub(crate) has_requests: bool,
    /// Ends the run.
    first_violation: RefCell<Option<oneshot::Sender<Violation>>>,
    /// The number of faults that have begun, except those that turned out to have no effect.
    pub(crate) faults: Cell<usize>,
    /// The points, log events and faults that have occurred.
    pub(crate) reached: RefCell<BTreeSet<String>>,
    /// How often each execution path has been taken.
    pub(crate) paths: RefCell<BTreeMap<String, u64>>,
}

/// Returns the beginning of a value's description.
pub(crate) fn brief(value: &impl fmt::Debug) -> String {
    let text = format!("{value:?}");
    match text.char_indices().nth(BRIEF_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

impl Report {
    pub(crate) fn new(
        world: &World,
        first_violation: oneshot::Sender<Violation>,
        has_requests: bool,
    ) -> Report {
        Report {
            world: world.clone(),
            has_requests,
            first_violation: RefCell::new(Some(first_violation)),
            faults: Cell::default(),
            reached: RefCell::default(),
            paths: RefCell::default(),
        }
    }

    pub(crate) fn note(&self, text: &str) {
        self.world.note("trial", format_args!("{text}"));
    }

    /// Records that the running fault has no effect.
    pub(crate) fn note_miss(&self, reason: &str) {
        self.faults.update(|count| count - 1);
        self.note(&format!("the fault has no effect: {reason}"));
    }

    pub(crate) fn reach(&self, name: &str) {
        if let Some(path) = name.strip_prefix(PATH_PREFIX) {
            *self.paths.borrow_mut().entry(path.to_owned()).or_default() += 1;
        }
        if !self.reached.borrow().contains(name) {
            self.reached.borrow_mut().insert(name.to_owned());
        }
    }

    /// Ends the run as soon as the caller waits.
    pub(crate) fn violation(&self, kind: &str, text: String) {
        if let Some(sender) = self.first_violation.take() {
            self.world.note("VIOLATION", format_args!("[{kind}] {text}"));
            // The run may have ended already.
            let _ = sender.send(Violation { kind: kind.to_owned(), text });
        }
    }

    /// Ends the run.
    pub(crate) async fn fail<T>(&self, kind: &str, text: String) -> T {
        self.violation(kind, text);
        std::future::pending().await
    }

    /// Repeats `attempt` until it succeeds. It is a violation if that takes longer than `bound`.
    pub(crate) async fn until<T>(
        &self,
        goal: &str,
        bound: Duration,
        interval: Duration,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> T {
        let deadline = self.world.now() + bound;
        loop {
            match attempt().await {
                Ok(outcome) => return outcome,
                Err(obstacle) if self.world.now() >= deadline => {
                    return self.fail("stuck", format!("waited {bound:?} until {goal}: {obstacle}")).await;
                }
                Err(_) => self.world.sleep(interval).await,
            }
        }
    }
}

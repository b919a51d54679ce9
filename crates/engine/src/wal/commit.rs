//! Waiting for a write to reach its requested durability.

use super::core::PollOutcome;
use super::log::Log;
use super::waiters::Ticket;
use crate::error::Result;
use crate::types::{Durability, Sequence};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

/// Resolves once all writes up to a sequence have the requested durability. Use [`Commit::wait`] or `.await`.
///
/// A waiting caller may itself write and sync the group for all waiters, because a hand-off to another thread
/// would cost more. An awaiting task first yields to its executor once, so that the writes of other tasks
/// join the same group. Dropping a commit cancels the wait, not the write.
#[must_use = "the write has not yet reached the requested durability"]
pub struct Commit {
    log: Arc<Log>,
    sequence: Sequence,
    durability: Durability,
    ticket: Option<Ticket>,
    /// Whether this task has yielded to its executor since it found that no thread is leading the group
    /// commit.
    has_yielded: bool,
}

impl Commit {
    pub(super) fn new(log: Arc<Log>, sequence: Sequence, durability: Durability) -> Commit {
        Commit { log, sequence, durability, ticket: None, has_yielded: false }
    }

    /// Returns the sequence of the write's last operation.
    pub fn sequence(&self) -> Sequence {
        self.sequence
    }

    /// Returns the requested durability.
    pub fn durability(&self) -> Durability {
        self.durability
    }

    /// Returns whether waiting would finish immediately.
    pub fn is_done(&self) -> bool {
        self.log.outcome(self.sequence, self.durability).is_some()
    }

    /// Blocks until the write has its durability. If no other thread is doing the necessary I/O, this one writes and
    /// syncs the log for all waiting callers.
    ///
    /// # Errors
    /// [`Error::Poisoned`](crate::Error::Poisoned) if the log failed. Whether the write is on disk is unknown
    /// until the store is reopened.
    pub fn wait(mut self) -> Result<()> {
        loop {
            let waker = || UNPARK.with(Waker::clone);
            match self.log.look(self.sequence, self.durability, &mut self.ticket, waker) {
                PollOutcome::Done(result) => {
                    // `Buffered` writers never wait for I/O, so they must write the buffer before it fills up.
                    self.log.write_if_half_full(self.durability);
                    return result;
                }
                PollOutcome::Lead => {
                    self.log.lead(self.durability);
                }
                PollOutcome::Wait => thread::park(),
            }
        }
    }
}

impl Future for Commit {
    type Output = Result<()>;

    /// Polls for the write to reach its durability. If no other thread is doing the necessary I/O, this task writes
    /// and syncs the log itself, but first yields once so that the writes of other tasks join the same group.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        let this = &mut *self;
        loop {
            let waker = || context.waker().clone();
            match this.log.look(this.sequence, this.durability, &mut this.ticket, waker) {
                PollOutcome::Done(result) => {
                    // `Buffered` writers never wait for I/O, so they must write the buffer before it fills up.
                    this.log.write_if_half_full(this.durability);
                    return Poll::Ready(result);
                }
                PollOutcome::Wait => {
                    this.has_yielded = false;
                    return Poll::Pending;
                }
                PollOutcome::Lead if this.has_yielded => {
                    this.has_yielded = false;
                    this.log.lead(this.durability);
                }
                PollOutcome::Lead => {
                    this.has_yielded = true;
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
        }
    }
}

impl Clone for Commit {
    fn clone(&self) -> Commit {
        Commit::new(self.log.clone(), self.sequence, self.durability)
    }
}

impl Drop for Commit {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            self.log.forget(ticket);
        }
    }
}

impl fmt::Debug for Commit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Commit")
            .field("sequence", &self.sequence)
            .field("durability", &self.durability)
            .finish_non_exhaustive()
    }
}

/// Wakes a thread that waits in [`Commit::wait`]; made once for each thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.unpark();
    }
}

thread_local! {
    static UNPARK: Waker = Waker::from(Arc::new(Unpark(thread::current())));
}

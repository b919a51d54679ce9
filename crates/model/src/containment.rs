//! Limits what a panic stops. See `docs/decisions/088-a-failed-assertion-stops-the-smallest-unit.md`.

use crate::error::{Cause, ErrorReply};
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Uncontained,
    Contained,
    Panicked,
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Uncontained) };
}

/// The work that was passed to [`contain`] has panicked. The panic hook has reported the details.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Panicked;

impl Panicked {
    /// Returns the error for a request whose evaluation has panicked. Like a failure of the store, it aborts the whole
    /// transaction or script.
    pub fn error_reply(self) -> ErrorReply {
        ErrorReply::new(
            "ERR internal error: an assertion failed, and nothing was written; see the server's log",
        )
        .because_of(Cause::Storage)
    }
}

/// Runs `work`, and returns an error if it panics. The caller must then discard everything that `work` could change.
#[inline]
pub fn contain<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let outer = STATE.replace(State::Contained);
    let outcome = catch_unwind(AssertUnwindSafe(work));

    // A script's `pcall` may have caught the panic on its way here.
    if STATE.replace(outer) == State::Panicked {
        return Err(Panicked);
    }
    outcome.map_err(|_| Panicked)
}

/// Exempts `work` from an enclosing [`contain`], because it changes state that cannot be discarded.
pub fn uncontained<T>(work: impl FnOnce() -> T) -> T {
    let outer = STATE.replace(State::Uncontained);
    let outcome = work();
    STATE.set(outer);
    outcome
}

/// Records that the current thread is panicking, and returns whether [`contain`] will handle that. For the panic hook.
pub fn claim_panic() -> bool {
    let is_contained = STATE.get() != State::Uncontained;
    if is_contained {
        STATE.set(State::Panicked);
    }
    is_contained
}

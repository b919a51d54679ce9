//! Ends a search that takes too long.

use crate::Result;
use kvorum_model::ErrorReply;
use std::cell::Cell;

/// The number of steps between two readings of the clock. A step compares a word or a tag.
const STEPS_PER_CHECK: usize = 4_096;

/// Counts the work of a search, and checks its deadline from time to time.
pub struct Meter<'m> {
    is_late: &'m dyn Fn() -> bool,
    steps: Cell<usize>,
}

impl<'m> Meter<'m> {
    /// Creates a meter that fails once `is_late` returns `true`.
    pub fn new(is_late: &'m dyn Fn() -> bool) -> Meter<'m> {
        Meter { is_late, steps: Cell::new(0) }
    }

    /// Counts work. Fails with [`timed_out`] after the deadline.
    #[inline]
    pub fn spend(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if self.steps.get() < STEPS_PER_CHECK {
            return Ok(());
        }

        self.check()
    }

    /// Reads the clock at once, after work of unknown length. Once that has failed, every further step fails.
    pub fn check(&self) -> Result<()> {
        let is_late = (self.is_late)();
        // Past the deadline the count stays at the threshold, so that every later `spend` reads the clock and fails.
        self.steps.set(if is_late { STEPS_PER_CHECK } else { 0 });
        if is_late { Err(timed_out()) } else { Ok(()) }
    }
}

/// Returns the error of a search that has run out of time.
pub fn timed_out() -> ErrorReply {
    ErrorReply::new("ERR Timeout limit was reached: narrow the query, or allow more time with TIMEOUT")
}

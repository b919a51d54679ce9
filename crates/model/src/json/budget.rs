//! Limits the memory and the time that one command may spend on documents.

use crate::error::{Cause, ErrorReply, Stop};
use crate::pace::Pace;
use std::cell::Cell;

/// The most steps that paths may take in one command. A step, such as the visit of a value, takes about 10 ns.
const STEPS_MAX: u64 = 50_000_000;
/// The number of steps that take about as long as reading an element of a collection.
const STEPS_PER_ELEMENT: u64 = 32;
/// The number of bytes that are parsed or written in the time of a step.
const TEXT_BYTES_PER_STEP: usize = 2;
/// The memory for one document in an import or an export.
pub(crate) const TOOL_BYTES_MAX: u64 = 4 << 30;

pub(crate) struct Budget {
    bytes_max: u64,
    bytes: Cell<u64>,
    steps: Cell<u64>,
    steps_max: u64,
    /// The steps, and the work on texts, that are left before the command must be evaluated as a long one.
    short_steps_left: Cell<u64>,
}

/// Returns the error of work that had no [short](Pace::Short) budget and read no keys.
pub(crate) fn error_of(stop: Stop) -> ErrorReply {
    match stop {
        Stop::Error(error) => error,
        Stop::WouldRead | Stop::TooLong => unreachable!("only the evaluation of a command can be repeated"),
    }
}

impl Budget {
    /// Creates the budget of a command that may use `bytes_max` bytes of memory for documents. At a short `pace`, the
    /// work is also limited to about the time that reading that many elements takes, and ends with `Stop::TooLong`.
    pub(crate) fn new(bytes_max: u64, pace: Pace<'_>) -> Budget {
        let short_steps = match pace {
            Pace::Short(elements) => (elements as u64).saturating_mul(STEPS_PER_ELEMENT),
            Pace::Long(_) | Pace::Unlimited => u64::MAX,
        };
        Budget {
            bytes_max,
            bytes: Cell::new(0),
            steps: Cell::new(0),
            steps_max: STEPS_MAX,
            short_steps_left: Cell::new(short_steps),
        }
    }

    /// Lowers the limit on the steps.
    pub(crate) fn with_steps(self, steps_max: u64) -> Budget {
        Budget { steps_max: steps_max.min(self.steps_max), ..self }
    }

    pub(crate) fn for_tools() -> Budget {
        Budget::new(TOOL_BYTES_MAX, Pace::Unlimited)
    }

    /// Counts steps of the evaluation of a path.
    #[inline]
    pub(crate) fn step(&self, count: usize) -> Result<(), Stop> {
        self.steps.set(self.steps.get().saturating_add(count as u64));
        self.spend_time(count)?;
        if self.steps.get() > self.steps_max {
            let text = format!("ERR the path needs more than {} steps in this document", self.steps_max);
            return Err(ErrorReply::new(text).into());
        }
        Ok(())
    }

    /// Counts the time for parsing or writing text, which the limits on memory already bound.
    pub(crate) fn process_text(&self, bytes: usize) -> Result<(), Stop> {
        self.spend_time(bytes / TEXT_BYTES_PER_STEP)
    }

    #[inline]
    fn spend_time(&self, steps: usize) -> Result<(), Stop> {
        let left = self.short_steps_left.get().checked_sub(steps as u64).ok_or(Stop::TooLong)?;
        self.short_steps_left.set(left);
        Ok(())
    }

    /// Counts memory that stays in use.
    #[inline]
    pub(crate) fn allocate(&self, bytes: usize) -> Result<(), Stop> {
        self.check_room(bytes)?;
        self.bytes.set(self.bytes.get() + bytes as u64);
        Ok(())
    }

    /// Counts the memory and the time for `count` copies of `bytes`.
    pub(crate) fn copy(&self, bytes: usize, count: usize) -> Result<(), Stop> {
        let total = bytes.saturating_mul(count);
        self.allocate(total)?;
        self.spend_time(total / size_of::<super::Json<'_>>())
    }

    /// Fails unless there is room for `bytes` more.
    #[inline]
    pub(crate) fn check_room(&self, bytes: usize) -> Result<(), Stop> {
        if self.bytes.get().saturating_add(bytes as u64) > self.bytes_max {
            return Err(self.out_of_memory());
        }
        Ok(())
    }

    /// Runs `work` on a document that is dropped afterwards, so that its memory counts only meanwhile.
    pub(crate) fn scoped<T>(&self, work: impl FnOnce() -> T) -> T {
        let before = self.bytes.get();
        let result = work();
        self.bytes.set(before);
        result
    }

    #[cold]
    fn out_of_memory(&self) -> Stop {
        let text = format!(
            "ERR the JSON values of this command need more than {} bytes ({})",
            self.bytes_max,
            ErrorReply::origin_of_reply_limit(self.bytes_max)
        );
        ErrorReply::new(text).because_of(Cause::TooLarge).into()
    }
}

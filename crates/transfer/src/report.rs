//! The progress and the result of a transfer.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The outcome of all records: keys, rows, commands and function libraries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// The records that were read. This is the sum of the other counts.
    pub read: u64,
    /// The records that the destination has accepted.
    pub written: u64,
    /// The keys that had expired, or were deleted while the source was scanned.
    pub expired: u64,
    /// The records that were invalid, or that the destination has refused.
    pub rejected: u64,
    /// The records that were left out on request.
    pub skipped: u64,
}

impl Counts {
    pub(crate) fn is_balanced(&self) -> bool {
        self.read == self.written + self.expired + self.rejected + self.skipped
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { read, written, expired, rejected, skipped } = self;
        write!(
            to,
            "{read} read: {written} written, {expired} expired, {rejected} rejected, {skipped} skipped"
        )
    }
}

/// The progress of one phase.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// The activity, such as `importing`.
    pub phase: &'static str,
    /// The number of records so far.
    pub records: u64,
    /// The number of all records, if it is known.
    pub total: Option<u64>,
    /// The size of the data so far.
    pub bytes: u64,
}

impl Progress {
    pub(crate) fn new(phase: &'static str, total: Option<u64>) -> Progress {
        Progress { phase, records: 0, total, bytes: 0 }
    }

    /// Counts a record. Returns whether enough has happened to notify `observer` and to look at the clock.
    pub(crate) fn advance(&mut self, bytes: u64, observer: &dyn Observer) -> bool {
        self.records += 1;
        self.bytes += bytes;
        let is_due = self.records.is_multiple_of(256) || bytes > 64 << 10;
        if is_due {
            observer.progress(*self);
        }
        is_due
    }
}

/// The user interface of a transfer.
pub trait Observer: Sync {
    /// Shows a message.
    fn note(&self, _text: &str) {}

    /// Shows the progress. This is called many times a second.
    fn progress(&self, _progress: Progress) {}

    /// Returns whether the user accepts a guess about the input, which the preceding messages describe.
    fn confirm(&self) -> bool {
        false
    }
}

/// An observer that shows nothing.
pub struct Silent;

impl Observer for Silent {}

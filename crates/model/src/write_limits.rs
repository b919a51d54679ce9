//! The size limits of writes. Commands check them before they build a large value or many entries.

use crate::error::{Cause, ErrorReply};

/// The size of the staged entries, as in a write batch, at which they are stored as one piece.
pub(crate) const PIECE_BYTES: u64 = 128 << 10;

/// The store's maximum overhead per written entry, in bytes.
pub const WRITE_OVERHEAD_BYTES: u64 = 36;

/// The limits for the writes of one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteLimits {
    /// The maximum size of a value in bytes.
    pub value_bytes_max: u64,
    /// The maximum size of all keys and values in bytes, plus [`WRITE_OVERHEAD_BYTES`] per entry.
    pub batch_bytes_max: u64,
}

impl WriteLimits {
    /// Limits that no write exceeds.
    pub const NONE: WriteLimits = WriteLimits { value_bytes_max: u64::MAX, batch_bytes_max: u64::MAX };

    /// Returns an error if a value of `bytes` bytes is too large.
    #[inline]
    pub fn check_value(self, bytes: u64) -> Result<(), ErrorReply> {
        if bytes > self.value_bytes_max {
            return Err(too_large("value of", bytes, self.value_bytes_max, "max_value"));
        }
        Ok(())
    }

    /// Returns an error if a command that writes at least `bytes` bytes is too large.
    #[inline]
    pub fn check_batch(self, bytes: u64) -> Result<(), ErrorReply> {
        if bytes > self.batch_bytes_max {
            return Err(too_large("command of at least", bytes, self.batch_bytes_max, "an eighth of memory"));
        }
        Ok(())
    }
}

#[cold]
fn too_large(subject: &str, bytes: u64, limit: u64, setting: &str) -> ErrorReply {
    let text = format!("ERR {subject} {bytes} bytes is over the limit of {limit} ({setting})");
    ErrorReply::new(text).because_of(Cause::TooLarge)
}

//! A budget for the values in one reply.

use crate::error::ErrorReply;
use crate::reply::Reply;

/// The bytes charged for each value in a reply, in addition to its contents.
const LENGTH_BYTES: u64 = 5;
/// The memory charged for each item of an array while the reply is built, regardless of the item's length.
pub(crate) const ITEM_BYTES: u64 = 2 * size_of::<Reply>() as u64;

/// Counts the bytes of a reply against the limit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplyBudget {
    bytes_max: u64,
    used: u64,
    /// The part of `used` that was charged per item instead of for the contents of values.
    item_bytes: u64,
}

impl ReplyBudget {
    pub(crate) fn new(bytes_max: u64) -> ReplyBudget {
        ReplyBudget { bytes_max, used: 0, item_bytes: 0 }
    }

    /// Reserves the bytes of one value; an error if they exceed the limit.
    pub(crate) fn take(&mut self, bytes: usize) -> Result<(), ErrorReply> {
        self.add(LENGTH_BYTES.saturating_add(bytes as u64))
    }

    /// Reserves memory for an array before it is built.
    pub(crate) fn take_items(&mut self, count: usize) -> Result<(), ErrorReply> {
        let bytes = ITEM_BYTES.saturating_mul(count as u64);
        self.item_bytes = self.item_bytes.saturating_add(bytes);
        self.add(bytes)
    }

    /// Charges `bytes` to the reply, and fails if the total exceeds the limit. If part of the total is the overhead of
    /// array items, the error says so, because the values alone may be below the limit.
    fn add(&mut self, bytes: u64) -> Result<(), ErrorReply> {
        self.used = self.used.saturating_add(bytes);
        if self.used <= self.bytes_max {
            return Ok(());
        }

        let error = ErrorReply::long_reply(self.bytes_max);
        if self.item_bytes == 0 {
            return Err(error);
        }
        let text = format!("{error}, counting {ITEM_BYTES} bytes for each item in addition to its contents");
        Err(error.reworded(text))
    }
}

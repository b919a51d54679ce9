//! Helps a rewind to fit into the `max-size` of a namespace.
//!
//! The past has fitted, but a mixture of past and present may not. So keys that find no room are put off until
//! the others are done. A key that then does not fit beside its own present value is deleted first.

use crate::data::record::Record;
use crate::data::value::{PIECE_BYTES, Value};
use crate::error::Result;
use crate::remote::client::Usage;
use kvorum_model::ValueType;
use kvorum_model::rdb::Element;

/// The approximate size that the server counts for each element, beyond what a [`Value`] does.
const ELEMENT_OVERHEAD_BYTES: u64 = 12;

/// Returns the approximate size that a key counts towards `max-size`.
pub(super) fn charged_bytes(record: &Record) -> u64 {
    record.key.len() as u64 + record.value.bytes() + record.value.count() * ELEMENT_OVERHEAD_BYTES
}

/// Returns whether `records` can be written once `freed_bytes` have been deleted.
pub(super) fn would_fit<'r>(
    usage: &Usage,
    freed_bytes: u64,
    records: impl Iterator<Item = &'r Record>,
) -> bool {
    let mut bytes = usage.bytes.saturating_sub(freed_bytes);
    let mut last_write_bytes = 0;
    for record in records {
        bytes += charged_bytes(record);
        last_write_bytes = if record.value.is_large() { PIECE_BYTES as u64 } else { charged_bytes(record) };
    }

    // The server accepts a write of any size as long as there is some room, so the last write does not count. For a large
    // value, that is only its last piece.
    bytes.saturating_sub(last_write_bytes) < usage.bytes_max
}

/// The keys that are put off. The lists continue in temporary files.
pub(super) struct Postponed {
    shrinking: Value,
    growing: Value,
}

impl Postponed {
    pub(super) fn new() -> Postponed {
        Postponed { shrinking: Value::new(ValueType::List), growing: Value::new(ValueType::List) }
    }

    pub(super) fn push(&mut self, record: &Record, present_bytes: u64) -> Result<()> {
        let list =
            if charged_bytes(record) <= present_bytes { &mut self.shrinking } else { &mut self.growing };
        list.push(Element::Item(&record.key))
    }

    /// Passes the keys to `each` in parts. Those that free space come first.
    pub(super) fn for_each(&self, each: &mut dyn FnMut(&[&[u8]]) -> Result<()>) -> Result<()> {
        [&self.shrinking, &self.growing].into_iter().try_for_each(|list| {
            list.for_each_piece(&mut |elements| {
                let keys = elements.iter().filter_map(|element| match *element {
                    Element::Item(key) => Some(key),
                    _ => None,
                });
                each(&keys.collect::<Vec<_>>())
            })
        })
    }
}

//! The encoding of the values within a stream's elements.
//!
//! ```text
//! id           16 bytes
//! number       7 bits a byte, the lowest first; all bytes but the last have the highest bit set
//! byte string  length, a number · that many bytes
//! ```

use super::id::StreamId;
use crate::element::{put_varint, varint};

pub(super) fn put_id(to: &mut Vec<u8>, id: StreamId) {
    to.extend_from_slice(&id.to_bytes());
}

/// Appends `bytes`, preceded by their length.
pub(super) fn put_byte_string(to: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(to, bytes.len() as u64);
    to.extend_from_slice(bytes);
}

/// Appends 0 for `None`, and otherwise the number plus one.
pub(super) fn put_optional_number(to: &mut Vec<u8>, number: Option<u64>) {
    put_varint(to, number.map_or(0, |number| number.saturating_add(1)));
}

/// Decodes values from the front of a slice. Each method returns `None` if the bytes are insufficient or
/// invalid.
pub(super) struct Reader<'v>(&'v [u8]);

impl<'v> Reader<'v> {
    pub(super) fn new(bytes: &'v [u8]) -> Reader<'v> {
        Reader(bytes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn id(&mut self) -> Option<StreamId> {
        let (id, rest) = StreamId::read(self.0)?;
        self.0 = rest;
        Some(id)
    }

    pub(super) fn number(&mut self) -> Option<u64> {
        let (number, rest) = varint(self.0)?;
        self.0 = rest;
        Some(number)
    }

    /// Reads what `put_optional_number` has written. The outer `None` means that the input is invalid.
    pub(super) fn optional_number(&mut self) -> Option<Option<u64>> {
        Some(self.number()?.checked_sub(1))
    }

    /// Reads a length, and returns that many of the following bytes.
    pub(super) fn byte_string(&mut self) -> Option<&'v [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }
}

//! A payload that a cursor lends to a visitor.

use bytes::Bytes;

/// A payload, and the block or arena of which it is a part. Slicing that buffer for each entry of a scan would cost two
/// atomic operations.
#[derive(Clone, Copy)]
pub(crate) struct BorrowedPayload<'p> {
    pub(crate) bytes: &'p [u8],
    pub(crate) buffer: &'p Bytes,
}

impl<'p> BorrowedPayload<'p> {
    /// Borrows a whole buffer.
    pub(crate) fn of(buffer: &'p Bytes) -> BorrowedPayload<'p> {
        BorrowedPayload { bytes: buffer, buffer }
    }

    /// Returns an owned payload that shares the buffer.
    pub(crate) fn to_bytes(self) -> Bytes {
        self.buffer.slice_ref(self.bytes)
    }
}

//! The value of an element while a range is visited.

use bytes::Bytes;
use std::ops::Deref;

/// The borrowed value of an element. Most visitors only look at it, and then no reference to its buffer is counted.
#[derive(Debug)]
pub struct ElementValue<'v> {
    bytes: &'v [u8],
    buffer: Option<&'v Bytes>,
}

impl<'v> ElementValue<'v> {
    /// Borrows `bytes`, which must be a part of `buffer`.
    #[inline]
    pub fn within(buffer: &'v Bytes, bytes: &'v [u8]) -> ElementValue<'v> {
        ElementValue { bytes, buffer: Some(buffer) }
    }

    /// Returns an owned value. It shares the buffer, if there is one.
    pub fn to_bytes(&self) -> Bytes {
        self.share(self.bytes)
    }

    /// Like [`ElementValue::to_bytes`], for a part of the value.
    pub(crate) fn share(&self, part: &[u8]) -> Bytes {
        match self.buffer {
            Some(buffer) => buffer.slice_ref(part),
            None => Bytes::copy_from_slice(part),
        }
    }
}

impl Deref for ElementValue<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.bytes
    }
}

impl<'v> From<&'v Bytes> for ElementValue<'v> {
    #[inline]
    fn from(buffer: &'v Bytes) -> ElementValue<'v> {
        ElementValue::within(buffer, buffer)
    }
}

impl<'v> From<&'v [u8]> for ElementValue<'v> {
    fn from(bytes: &'v [u8]) -> ElementValue<'v> {
        ElementValue { bytes, buffer: None }
    }
}

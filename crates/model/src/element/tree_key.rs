//! A key in a shard's LSM tree.

use smallvec::SmallVec;
use std::borrow::Borrow;
use std::ops::{Deref, DerefMut};

/// A key in a shard's LSM tree. Short keys need no allocation.
///
/// This is not a plain `SmallVec`, because cloning one or converting a slice to one copies byte by byte.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TreeKey(SmallVec<u8, { TreeKey::INLINE_BYTES }>);

impl TreeKey {
    const INLINE_BYTES: usize = 64;

    /// Copies a key.
    #[inline]
    pub fn from_slice(key: &[u8]) -> TreeKey {
        let mut bytes = SmallVec::with_capacity(key.len());
        bytes.extend_from_slice_copy(key);
        TreeKey(bytes)
    }

    /// Creates a key from the first `length` bytes of a buffer.
    #[inline]
    fn from_start(buffer: [u8; TreeKey::INLINE_BYTES], length: usize) -> TreeKey {
        TreeKey(SmallVec::inline_with_length(buffer, length))
    }

    /// Concatenates `start` and the parts of `rest`, with at most one allocation.
    // Most parts have a constant length, and inlining lets them be copied without a call.
    #[inline(always)]
    pub(super) fn joined(start: &[u8], rest: &[&[u8]]) -> TreeKey {
        let length = start.len() + rest.iter().map(|part| part.len()).sum::<usize>();
        if length > TreeKey::INLINE_BYTES {
            return TreeKey::joined_on_heap(start, rest, length);
        }

        // Filling an array takes fewer checks than extending a `SmallVec`.
        let mut buffer = [0; TreeKey::INLINE_BYTES];
        buffer[..start.len()].copy_from_slice(start);
        let mut end = start.len();
        for part in rest {
            buffer[end..end + part.len()].copy_from_slice(part);
            end += part.len();
        }
        TreeKey::from_start(buffer, length)
    }

    #[inline(never)]
    fn joined_on_heap(start: &[u8], rest: &[&[u8]], length: usize) -> TreeKey {
        let mut key = Vec::with_capacity(length);
        key.extend_from_slice(start);
        for part in rest {
            key.extend_from_slice(part);
        }
        key.into()
    }

    /// Returns the bytes of the key.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }

    /// Appends a byte.
    pub fn push(&mut self, byte: u8) {
        self.0.push(byte);
    }

    /// Removes the last byte and returns it.
    pub(super) fn pop(&mut self) -> Option<u8> {
        self.0.pop()
    }

    /// Appends bytes.
    #[inline]
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice_copy(bytes);
    }
}

impl Clone for TreeKey {
    #[inline]
    fn clone(&self) -> TreeKey {
        TreeKey::from_slice(self)
    }
}

impl From<&[u8]> for TreeKey {
    #[inline]
    fn from(key: &[u8]) -> TreeKey {
        TreeKey::from_slice(key)
    }
}

impl From<Vec<u8>> for TreeKey {
    fn from(key: Vec<u8>) -> TreeKey {
        TreeKey(key.into())
    }
}

impl Deref for TreeKey {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl DerefMut for TreeKey {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl Borrow<[u8]> for TreeKey {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self
    }
}

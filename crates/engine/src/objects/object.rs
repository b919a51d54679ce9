//! One hot object: an entry with a value, in consecutive bytes, so that one prefetch loads it.
//!
//! ```text
//! object = version 8 · sequence 8 · expiry 8 · hash 8 · key length 2 · value length 2 · tag 1 · flags 1 · key · value
//! ```

use crate::prefetch::prefetch_all;
use crate::sst::Head;
use crate::types::Kind;

pub(super) const HEADER_BYTES: usize = 38;
/// The largest key and value that form an object. Readers get a copy, and share larger values with their sources instead.
pub(super) const CONTENT_BYTES_MAX: usize = 4 << 10;

const EXPIRES: u8 = 1;
const LATE: u8 = 2;

/// An entry that is to become an object.
#[derive(Clone, Copy)]
pub(crate) struct NewObject<'e> {
    pub(crate) head: &'e Head,
    pub(crate) hash: u64,
    pub(crate) key: &'e [u8],
    pub(crate) value: &'e [u8],
}

impl NewObject<'_> {
    /// Returns whether the entry can be an object.
    #[inline]
    pub(crate) fn is_allowed(&self) -> bool {
        self.head.kind == Kind::Value && self.key.len() + self.value.len() <= CONTENT_BYTES_MAX
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        HEADER_BYTES + self.key.len() + self.value.len()
    }

    /// Writes the object to the start of `cell`: a header of fixed size, the key and the value. Objects exist only in
    /// memory, so the header uses the native byte order.
    #[inline]
    pub(super) fn write(&self, cell: &mut [u8]) {
        debug_assert!(self.is_allowed());
        let NewObject { head, hash, key, value } = *self;
        let (header, content) = cell.split_at_mut(HEADER_BYTES);
        header[..8].copy_from_slice(&head.version.to_ne_bytes());
        header[8..16].copy_from_slice(&head.sequence.to_ne_bytes());
        header[16..24].copy_from_slice(&head.expires_at.unwrap_or(0).to_ne_bytes());
        header[24..32].copy_from_slice(&hash.to_ne_bytes());
        header[32..34].copy_from_slice(&(key.len() as u16).to_ne_bytes());
        header[34..36].copy_from_slice(&(value.len() as u16).to_ne_bytes());
        header[36] = head.tag;
        header[37] = (u8::from(head.expires_at.is_some()) * EXPIRES) | (u8::from(head.late) * LATE);

        content[..key.len()].copy_from_slice(key);
        content[key.len()..][..value.len()].copy_from_slice(value);
    }
}

/// Bytes that begin with an object.
#[derive(Clone, Copy)]
pub(crate) struct Object<'c>(pub(super) &'c [u8]);

impl<'c> Object<'c> {
    #[inline]
    fn header(self) -> &'c [u8; HEADER_BYTES] {
        self.0.first_chunk().expect("an object begins with its header")
    }

    #[inline]
    fn number(self, index: usize) -> u64 {
        u64::from_ne_bytes(self.header().as_chunks().0[index])
    }

    #[inline]
    fn length_at(self, offset: usize) -> usize {
        let header = self.header();
        usize::from(u16::from_ne_bytes([header[offset], header[offset + 1]]))
    }

    /// Decodes the header, which begins with the version, the sequence and the expiry time. Only values become objects,
    /// so the kind is not stored.
    #[inline]
    pub(crate) fn head(self) -> Head {
        let &[.., tag, flags] = self.header();
        Head {
            version: self.number(0),
            sequence: self.number(1),
            kind: Kind::Value,
            late: flags & LATE != 0,
            expires_at: (flags & EXPIRES != 0).then_some(self.number(2)),
            tag,
        }
    }

    #[inline]
    pub(super) fn hash(self) -> u64 {
        self.number(3)
    }

    #[inline]
    pub(super) fn key(self) -> &'c [u8] {
        &self.0[HEADER_BYTES..][..self.length_at(32)]
    }

    #[inline]
    pub(crate) fn value(self) -> &'c [u8] {
        &self.0[HEADER_BYTES + self.length_at(32)..self.len()]
    }

    #[inline]
    pub(super) fn len(self) -> usize {
        HEADER_BYTES + self.length_at(32) + self.length_at(34)
    }

    /// Returns a copy that outlives changes of the table.
    #[inline]
    pub(super) fn copy(self) -> Box<[u8]> {
        self.0[..self.len()].into()
    }

    #[inline]
    pub(super) fn prefetch(self) {
        prefetch_all(self.0);
    }
}

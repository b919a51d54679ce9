//! One hot object: an entry with a value, in a single allocation, so that reading it costs one cache miss.
//!
//! ```text
//! object = version 8 · sequence 8 · expiry 8 · key length 2 · tag 1 · flags 1 · key · value
//! ```

use crate::cache::allocated_bytes;
use crate::prefetch::prefetch_all;
use crate::sst::Head;
use crate::types::Kind;

const HEADER_BYTES: usize = 28;
/// The largest key and value that form an object. Readers get a copy, and share larger values with their sources instead.
const CONTENT_BYTES_MAX: usize = 4 << 10;

const EXPIRES: u8 = 1;
const LATE: u8 = 2;

pub(crate) struct Object(Box<[u8]>);

impl Object {
    /// Returns whether an entry can be an object.
    #[inline]
    pub(crate) fn can_hold(head: &Head, key: &[u8], value: &[u8]) -> bool {
        head.kind == Kind::Value && key.len() + value.len() <= CONTENT_BYTES_MAX
    }

    #[inline]
    pub(crate) fn new(head: &Head, key: &[u8], value: &[u8]) -> Object {
        debug_assert!(Object::can_hold(head, key, value));
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&head.version.to_ne_bytes());
        header[8..16].copy_from_slice(&head.sequence.to_ne_bytes());
        header[16..24].copy_from_slice(&head.expires_at.unwrap_or(0).to_ne_bytes());
        header[24..26].copy_from_slice(&(key.len() as u16).to_ne_bytes());
        header[26] = head.tag;
        header[27] = (u8::from(head.expires_at.is_some()) * EXPIRES) | (u8::from(head.late) * LATE);

        let mut bytes = Vec::with_capacity(HEADER_BYTES + key.len() + value.len());
        bytes.extend_from_slice(&header);
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        Object(bytes.into_boxed_slice())
    }

    #[inline]
    fn header(&self) -> &[u8; HEADER_BYTES] {
        self.0.first_chunk().expect("an object begins with its header")
    }

    #[inline]
    pub(crate) fn head(&self) -> Head {
        let header = self.header();
        let (numbers, _) = header.as_chunks::<8>();
        let flags = header[27];

        Head {
            version: u64::from_ne_bytes(numbers[0]),
            sequence: u64::from_ne_bytes(numbers[1]),
            kind: Kind::Value,
            late: flags & LATE != 0,
            expires_at: (flags & EXPIRES != 0).then_some(u64::from_ne_bytes(numbers[2])),
            tag: header[26],
        }
    }

    #[inline]
    fn key_end(&self) -> usize {
        let header = self.header();
        HEADER_BYTES + usize::from(u16::from_ne_bytes([header[24], header[25]]))
    }

    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        &self.0[HEADER_BYTES..self.key_end()]
    }

    #[inline]
    pub(crate) fn value(&self) -> &[u8] {
        &self.0[self.key_end()..]
    }

    /// Returns the memory that the object takes.
    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        allocated_bytes(self.0.len())
    }

    #[inline]
    pub(super) fn prefetch(&self) {
        prefetch_all(&self.0);
    }
}

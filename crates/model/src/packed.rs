//! The packed encoding: a whole collection in one value.
//!
//! ```text
//! value   = 0 · element …            0: packed. 1 is kept for the expanded encoding, whose elements have entries of their own.
//! element = length · that many bytes
//! length  = 7 bits a byte, the lowest first; all bytes but the last have the highest bit set
//!
//! hash         field, value, field, value, … in the order in which the fields came
//! list         in its order
//! set          in the order in which the members came
//! sorted set   score, member, score, member, … by score, then by member; a score is 8 bytes (`float::score_bytes`)
//! ```
//!
//! How a command uses it:
//!
//! ```text
//! let list = context.collection(key, ValueType::List)?;          // absent: empty; another type: WRONGTYPE; damaged: an error that says so
//! list.len()  list.iter()  list.pairs()                   // read in place, without a copy
//! Reply::Bulk(list.share(element))                        // an element for the reply, without a copy either
//! Reply::strings(Container::Array, &list, list.iter().rest())       // many of them at once
//!
//! let mut new = Packer::new(list.bytes() + …);            // the one buffer of a write
//! new.push(element);                                      // one element
//! new.run(list.iter().rest());                            // all that an iterator has not given yet, copied at once
//! context.put_collection(key, ValueType::List, new, list.expires_at())?;   // over the limit: an error; empty: deletes the key
//! ```

use crate::error::{Cause, ErrorReply};
use crate::invariant::Invariant;
use bytes::Bytes;

/// The maximum size in bytes of a packed collection, which stores all its elements in one value. It is
/// limited because every write copies the whole value.
pub const PACKED_BYTES_MAX: usize = 1024 * 1024;

/// The number of bytes by which a buffer of elements may exceed twice its estimated size. This stops commands that
/// multiply their input.
pub(crate) const COPIED_BYTES_MAX: usize = 64 * PACKED_BYTES_MAX;

const PACKED: u8 = 0;

/// The number of length bits per varint byte.
const LENGTH_BITS: u32 = 7;
const MORE: u8 = 1 << LENGTH_BITS;
/// The maximum size of an encoded length in bytes. This is enough for any valid length, which is below 2³² − 1.
const LENGTH_BYTES_MAX: usize = 5;

/// The size up to which a collection is packed, that is, stored with all its elements as the value of its
/// key. Beyond either limit it is expanded into a separate entry for each element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackedLimits {
    /// The maximum size of the packed value in bytes. It does not apply to a hash whose fields and values have
    /// at most 64 bytes each.
    pub bytes_max: usize,
    /// The maximum number of elements. A field with its value, or a member with its score, counts once.
    pub elements_max: usize,
}

impl Default for PackedLimits {
    fn default() -> Self {
        PackedLimits { bytes_max: 1024, elements_max: 128 }
    }
}

/// The reason why a value cannot be read as a packed collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unreadable {
    /// An element extends past the end of the value, or a required element is missing.
    Damaged,
    /// An encoding that this release does not know.
    Encoding(u8),
}

/// The elements of a collection, checked once and read in place.
#[derive(Debug, Clone, Default)]
pub(crate) struct Packed {
    /// The stored value, including the encoding byte. Empty for an absent collection.
    value: Bytes,
    count: usize,
    expires_at: Option<u64>,
}

impl Packed {
    /// Checks the value of a collection that exists, and counts its elements.
    pub(crate) fn read(value: Bytes, expires_at: Option<u64>) -> Result<Packed, Unreadable> {
        let mut rest = match value.split_first() {
            Some((&PACKED, elements)) => elements,
            Some((other, _)) => return Err(Unreadable::Encoding(*other)),
            None => return Err(Unreadable::Damaged),
        };

        // Nearly all lengths take one byte, and skipping such elements needs only one check of the bounds each.
        let mut count = 0;
        let mut offset = 0;
        while let Some(&length @ ..MORE) = rest.get(offset) {
            count += 1;
            offset += 1 + usize::from(length);
        }

        // From the first longer length on, decode each element in full.
        rest = rest.get(offset..).ok_or(Unreadable::Damaged)?;
        while !rest.is_empty() {
            (_, rest) = first_element(rest).ok_or(Unreadable::Damaged)?;
            count += 1;
        }

        // Empty collections are never stored, so a value without elements is damaged.
        if count == 0 { Err(Unreadable::Damaged) } else { Ok(Packed { value, count, expires_at }) }
    }

    /// Returns the number of elements. Fields, values, scores and members are all counted separately.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Returns whether the collection has no elements, which means that its key is absent.
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the size of the whole value in bytes, which is the capacity that a copy needs.
    pub(crate) fn bytes(&self) -> usize {
        self.value.len()
    }

    /// Returns the encoded collection, as it is stored under its key.
    pub(crate) fn value(&self) -> Bytes {
        self.value.clone()
    }

    /// The last millisecond in which the key exists.
    pub(crate) fn expires_at(&self) -> Option<u64> {
        self.expires_at
    }

    /// The elements in their order.
    pub(crate) fn iter(&self) -> Elements<'_> {
        Elements::new(self.value.get(1..).unwrap_or_default(), self.count)
    }

    /// Returns the elements of a hash from the value of `field` on, or `None` if it has no such field.
    pub(crate) fn after_field(&self, field: &[u8]) -> Option<Elements<'_>> {
        let mut rest = self.value.get(1..)?;
        let mut left = self.count;

        loop {
            let (name, from_value) = first_element(rest)?;
            if is_same(name, field) {
                return Some(Elements::new(from_value, left - 1));
            }

            (_, rest) = first_element(from_value)?;
            left -= 2;
        }
    }

    /// Iterates over pairs: field and value, or score and member.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
        let mut elements = self.iter();
        std::iter::from_fn(move || Some((elements.next()?, elements.next()?)))
    }

    /// Returns `element` as `Bytes` for a reply, sharing the memory of the collection if possible.
    pub(crate) fn share(&self, element: &[u8]) -> Bytes {
        let all = self.value.as_ptr_range();
        let part = element.as_ptr_range();
        if all.start <= part.start && part.end <= all.end {
            self.value.slice_ref(element)
        } else {
            Bytes::copy_from_slice(element)
        }
    }
}

/// An iterator over the elements of a packed collection.
#[derive(Debug, Clone)]
pub(crate) struct Elements<'v> {
    rest: &'v [u8],
    left: usize,
}

impl<'v> Elements<'v> {
    /// Creates an iterator over `count` encoded elements, such as those of a [`Run`].
    pub(crate) fn new(encoded: &'v [u8], count: usize) -> Elements<'v> {
        Elements { rest: encoded, left: count }
    }

    /// Returns the remaining elements in encoded form, for [`Packer::run`].
    pub(crate) fn rest(&self) -> Run<'v> {
        Run { bytes: self.rest, count: self.left }
    }

    /// Returns the elements from the current position up to that of `later`, a later state of the same
    /// iterator.
    pub(crate) fn until(&self, later: &Elements<'v>) -> Run<'v> {
        let bytes = self.rest.len().saturating_sub(later.rest.len());
        let count = self.left.saturating_sub(later.left);
        Run { bytes: self.rest.get(..bytes).expect_or_default(), count }
    }
}

impl<'v> Iterator for Elements<'v> {
    type Item = &'v [u8];

    #[inline]
    fn next(&mut self) -> Option<&'v [u8]> {
        let (element, rest) = first_element(self.rest)?;
        self.rest = rest;
        self.left = self.left.saturating_sub(1);
        Some(element)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Elements<'_> {}

/// Consecutive elements in encoded form.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run<'v> {
    bytes: &'v [u8],
    count: usize,
}

impl<'v> Run<'v> {
    pub(crate) fn bytes(&self) -> &'v [u8] {
        self.bytes
    }

    /// Number of elements.
    pub(crate) fn len(&self) -> usize {
        self.count
    }
}

/// Compares two names. Those of one collection often have the same length and differ at their end, which this finds
/// without a call to `memcmp`.
#[inline]
pub(crate) fn is_same(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.last() == other.last() && one == other
}

/// Splits `bytes` into the first element and the remaining bytes.
#[inline]
fn first_element(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = match bytes.split_first()? {
        (short, rest) if *short < MORE => (usize::from(*short), rest),
        _ => long_length(bytes)?,
    };
    rest.split_at_checked(length)
}

/// Decodes the varint length at the start of `bytes`, and returns it with the remaining bytes. Returns `None` if it is
/// truncated or too long.
#[cold]
fn long_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let mut length = 0u64;
    for (index, byte) in bytes.iter().take(LENGTH_BYTES_MAX).enumerate() {
        length |= u64::from(byte & !MORE) << (LENGTH_BITS * u32::try_from(index).ok()?);
        if byte & MORE == 0 {
            return Some((usize::try_from(length).ok()?, bytes.get(index + 1..)?));
        }
    }
    None
}

/// Writes a packed collection into one buffer. Elements beyond the size limit are counted but not copied.
#[derive(Debug)]
pub(crate) struct Packer {
    value: Vec<u8>,
    count: usize,
    bytes_max: usize,
    is_over: bool,
}

impl Packer {
    /// Creates an empty packer. `bytes` is the estimated size of the value; the total length of the elements
    /// plus one byte for each is a good estimate. The value may grow to twice the estimate plus `COPIED_BYTES_MAX`,
    /// which stops commands that multiply their input.
    pub(crate) fn new(bytes: usize) -> Packer {
        let mut value = Vec::with_capacity(bytes.saturating_add(1).min(PACKED_BYTES_MAX));
        value.push(PACKED);
        Packer {
            value,
            count: 0,
            bytes_max: bytes.saturating_mul(2).saturating_add(COPIED_BYTES_MAX),
            is_over: false,
        }
    }

    /// Creates an empty packer for a caller that enforces the limit for replies, which depends on the node's memory.
    /// `bytes` is the estimated size.
    pub(crate) fn unlimited(bytes: usize) -> Packer {
        Packer { bytes_max: usize::MAX, ..Packer::new(bytes) }
    }

    /// Creates a packer that contains `elements`.
    pub(crate) fn of<'e>(elements: impl Iterator<Item = &'e [u8]> + Clone) -> Packer {
        let bytes = elements.clone().fold(0usize, |sum, element| sum.saturating_add(element.len() + 2));
        let mut packer = Packer::new(bytes);
        for element in elements {
            packer.push(element);
        }
        packer
    }

    /// Creates a packer that contains all elements of a collection.
    pub(crate) fn copy(all: &Packed) -> Packer {
        let mut copy = Packer::new(all.bytes());
        copy.run(all.iter().rest());
        copy
    }

    /// Adds an element at the end, preceded by its length as a varint. Beyond the size limit it is only counted, and
    /// finishing the packer then fails.
    pub(crate) fn push(&mut self, element: &[u8]) {
        if self.still_fits(encoded_bytes(element.len())) {
            let mut length = element.len();
            while length >= usize::from(MORE) {
                self.value.push(u8::try_from(length & usize::from(!MORE)).unwrap_or(0) | MORE);
                length >>= LENGTH_BITS;
            }

            self.value.push(u8::try_from(length).unwrap_or(0));
            self.value.extend_from_slice(element);
        }

        self.count += 1;
    }

    /// Appends already encoded elements of an existing collection.
    pub(crate) fn run(&mut self, run: Run<'_>) {
        if self.still_fits(run.bytes.len()) {
            self.value.extend_from_slice(run.bytes);
        }
        self.count += run.count;
    }

    /// Returns whether `bytes` more bytes fit within the limit. Once an element has been omitted, all later
    /// ones are omitted too.
    fn still_fits(&mut self, bytes: usize) -> bool {
        self.is_over |= self.value.len().saturating_add(bytes) > self.bytes_max;
        !self.is_over
    }

    /// Number of elements.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Returns the size in bytes of the value that has been built so far.
    pub(crate) fn bytes(&self) -> usize {
        self.value.len()
    }

    /// Returns an iterator over the elements that have been added so far.
    pub(crate) fn elements(&self) -> Elements<'_> {
        Elements::new(self.value.get(1..).unwrap_or_default(), self.count)
    }

    /// Returns whether the collection is too large to be packed into a single value. `width` is the number of
    /// elements that form one logical element, such as 2 for a field and its value.
    pub(crate) fn exceeds(&self, limits: PackedLimits, width: usize) -> bool {
        self.count > 0 && (self.value.len() > limits.bytes_max || self.count / width > limits.elements_max)
    }

    /// Converts the elements to a `Packed` without applying the size limit for stored values.
    pub(crate) fn into_packed(self, expires_at: Option<u64>) -> Result<Packed, ErrorReply> {
        if self.is_over {
            return Err(over(self.bytes_max));
        }
        Ok(Packed { value: self.value.into(), count: self.count, expires_at })
    }

    /// Returns the encoded collection, or `None` if it has no elements. Fails if it exceeds the size limit.
    pub(crate) fn finish(self) -> Result<Option<Bytes>, ErrorReply> {
        if self.is_over || self.value.len() > PACKED_BYTES_MAX {
            return Err(over(PACKED_BYTES_MAX));
        }
        Ok((self.count > 0).then(|| Bytes::from(self.value)))
    }
}

fn over(limit: usize) -> ErrorReply {
    let text = format!("ERR the collection would be over the limit of {limit} bytes");
    ErrorReply::new(text).because_of(Cause::TooLarge)
}

fn encoded_bytes(length: usize) -> usize {
    let bits = usize::BITS - length.leading_zeros();
    length.saturating_add(bits.div_ceil(LENGTH_BITS).max(1) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn value(elements: &[&[u8]]) -> Bytes {
        Packer::of(elements.iter().copied()).finish().unwrap().unwrap_or_default()
    }

    #[test]
    fn the_encoding_is_stable() {
        assert_eq!(&value(&[b"field", b""])[..], b"\0\x05field\0");
        let long = [b'x'; 300];
        let golden = [&b"\0\x01a\xac\x02"[..], &long[..], b"\x01b"].concat();
        assert_eq!(&value(&[b"a", &long, b"b"])[..], &golden[..]);
        let packed = Packed::read(Bytes::from(golden), Some(5)).unwrap();
        assert_eq!(packed.iter().collect::<Vec<_>>(), [&b"a"[..], &long[..], b"b"]);
        assert_eq!((packed.len(), packed.expires_at()), (3, Some(5)));
    }

    #[test]
    fn damaged_values_are_refused() {
        let read = |bytes: &'static [u8]| Packed::read(Bytes::from_static(bytes), None).map(|all| all.len());
        assert_eq!(read(b"\0\0"), Ok(1));
        assert_eq!(read(b"\x01\x01a"), Err(Unreadable::Encoding(1)));
        for damaged in [
            &b""[..],
            b"\0",
            b"\0\x01",
            b"\0\x02a",
            b"\0\x01a\x80",
            b"\0\x80\x80\x80\x80\x80\x01",
            b"\0\xff\xff\xff\xff\x7fabc",
        ] {
            assert_eq!(read(damaged), Err(Unreadable::Damaged), "{damaged:?}");
        }
    }

    #[test]
    fn the_size_limit_is_inclusive() {
        // The largest element that fits: four bytes of the limit go to the encoding byte and the element's
        // length.
        let most = vec![0; PACKED_BYTES_MAX - 4];
        assert_eq!(value(&[&most]).len(), PACKED_BYTES_MAX);
        let over = |elements: &[&[u8]]| Packer::of(elements.iter().copied()).finish().is_err();
        assert!(over(&[&most, b""]));
        assert!(over(&[&most, b"a", b""]));
        let whole = Packed::read(value(&[&most]), None).unwrap();
        let mut many = Packer::new(0);
        (0..100).for_each(|_| many.run(whole.iter().rest()));
        assert!(many.value.capacity() <= 2 * COPIED_BYTES_MAX && many.into_packed(None).is_err());
    }

    proptest! {
        #[test]
        fn elements_round_trip(elements in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 1..20), cut: prop::sample::Index) {
            let packed = Packed::read(value(&elements.iter().map(Vec::as_slice).collect::<Vec<_>>()), None).unwrap();
            prop_assert!(packed.iter().eq(elements.iter().map(Vec::as_slice)));
            // Split the elements at an arbitrary index and join them again.
            let begin = packed.iter();
            let mut here = begin.clone();
            here.by_ref().take(cut.index(elements.len() + 1)).for_each(drop);
            let mut again = Packer::new(0);
            again.run(begin.until(&here));
            again.run(here.rest());
            prop_assert_eq!(again.len(), elements.len());
            prop_assert_eq!(again.finish().unwrap().unwrap(), packed.value.clone());
            for element in packed.iter() {
                prop_assert_eq!(&packed.share(element)[..], element);
            }
            prop_assert_eq!(&packed.share(b"elsewhere")[..], b"elsewhere");
        }

        #[test]
        fn arbitrary_bytes_are_decoded_or_rejected(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            if let Ok(packed) = Packed::read(Bytes::from(bytes.clone()), None) {
                prop_assert_eq!(packed.iter().count(), packed.len());
                prop_assert!(packed.iter().map(<[u8]>::len).sum::<usize>() < bytes.len());
            }
        }
    }
}

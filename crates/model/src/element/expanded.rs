//! The metadata entry of an expanded collection.
//!
//! ```text
//! value = 1 · incarnation 10 · number of elements, varint · state: what the type needs besides
//! ```
//!
//! For a hash whose fields have their own expiry, ten bytes of 255 precede the count. Releases without field
//! expiry read them as an invalid varint and reject the hash; otherwise they would return expired fields.

use super::{INCARNATION_BYTES, Incarnation};
use bytes::Bytes;

/// The first byte of the stored value of an expanded collection, which has a separate entry for each element.
pub(crate) const EXPANDED: u8 = 1;

/// The marker that precedes the element count of a hash whose fields have their own expiry.
const WITH_FIELD_TIMES: [u8; 10] = [u8::MAX; 10];

const VARINT_BITS: u32 = 7;
const MORE: u8 = 1 << VARINT_BITS;

/// The decoded metadata entry of an expanded collection. Such a collection has a separate entry for each
/// element, and its key holds only this metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Expanded {
    /// The id of this lifetime of the collection, which prefixes the keys of its elements.
    pub(crate) incarnation: Incarnation,
    /// The number of elements. A field with its value, or a member with its score, counts once. A stream may
    /// be empty.
    pub(crate) count: u64,
    /// Type-specific state. Empty for sets, sorted sets, and hashes without field expiry.
    pub(crate) state: Bytes,
    /// The last millisecond in which the key exists.
    pub(crate) expires_at: Option<u64>,
}

impl Expanded {
    /// Returns whether a collection's stored value holds only metadata, because the collection is expanded
    /// into a separate entry for each element.
    pub(crate) fn is(value: &[u8]) -> bool {
        value.first() == Some(&EXPANDED)
    }

    /// Returns the collection id (incarnation) in a collection's stored value, or `None` if the value holds
    /// the elements themselves.
    pub(crate) fn incarnation(value: &[u8]) -> Option<Incarnation> {
        Incarnation::read(value.strip_prefix(&[EXPANDED])?)
    }

    /// Decodes the metadata stored under the key of an expanded collection, which has a separate entry for
    /// each element. Returns `None` if the value is damaged.
    pub(crate) fn read(value: &Bytes, expires_at: Option<u64>) -> Option<Expanded> {
        let rest = value.strip_prefix(&[EXPANDED])?;
        let incarnation = Incarnation::read(rest)?;
        let rest = rest.get(INCARNATION_BYTES..)?;
        let (count, state) = varint(rest.strip_prefix(&WITH_FIELD_TIMES).unwrap_or(rest))?;
        Some(Expanded { incarnation, count, state: value.slice_ref(state), expires_at })
    }

    /// Encodes the metadata entry. `has_field_times` is set for a hash whose fields have their own expiry. Such a hash
    /// gets a marker that releases without field expiry reject, because they would return its expired fields.
    pub(crate) fn value(&self, has_field_times: bool) -> Bytes {
        let marker_bytes = if has_field_times { WITH_FIELD_TIMES.len() } else { 0 };
        // Reserve the exact length: converting a vector with spare capacity to `Bytes` needs another
        // allocation.
        let length = 1 + INCARNATION_BYTES + marker_bytes + varint_bytes(self.count) + self.state.len();
        let mut value = Vec::with_capacity(length);

        value.push(EXPANDED);
        value.extend_from_slice(self.incarnation.as_bytes());
        if has_field_times {
            value.extend_from_slice(&WITH_FIELD_TIMES);
        }
        put_varint(&mut value, self.count);
        value.extend_from_slice(&self.state);
        value.into()
    }

    /// Returns a collection's metadata `value` with its placeholder id (incarnation) replaced by the final id
    /// that `settle` returns. Returns `None` if it contains no placeholder.
    pub(crate) fn settled(value: &[u8], settle: impl FnOnce(Incarnation) -> Incarnation) -> Option<Bytes> {
        let rest = value.strip_prefix(&[EXPANDED])?;
        let incarnation = Incarnation::read(rest).filter(|incarnation| incarnation.is_requested())?;
        let settled = settle(incarnation);
        Some([&[EXPANDED], settled.as_bytes(), rest.get(INCARNATION_BYTES..)?].concat().into())
    }
}

/// Appends a varint: 7 bits per byte, least significant first. All bytes but the last have the high bit set.
pub(crate) fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= u64::from(MORE) {
        out.push(low_byte(number) | MORE);
        number >>= VARINT_BITS;
    }
    out.push(low_byte(number));
}

/// Returns the encoded size of a varint in bytes.
fn varint_bytes(number: u64) -> usize {
    (u64::BITS - number.leading_zeros()).div_ceil(VARINT_BITS).max(1) as usize
}

fn low_byte(number: u64) -> u8 {
    let [low, ..] = number.to_le_bytes();
    low
}

/// Decodes the varint at the start of `bytes` and returns it with the remaining bytes. Returns `None` if it is
/// truncated or does not fit into 64 bits.
pub(crate) fn varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = 0u64;
    for (index, byte) in (0u32..).zip(bytes) {
        let bits = u64::from(byte & !MORE);
        // Shifting back detects bits that were lost at the top.
        let shifted = bits
            .checked_shl(VARINT_BITS * index)
            .filter(|shifted| shifted >> (VARINT_BITS * index) == bits)?;
        number |= shifted;

        if byte & MORE == 0 {
            return Some((number, bytes.get(index as usize + 1..)?));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_encoding_is_stable() {
        let all = Expanded {
            incarnation: Incarnation::new(0x0102_0304_0506_0708, 9),
            count: 300,
            state: Bytes::from_static(b"state"),
            expires_at: Some(5),
        };
        let value = all.value(false);
        assert_eq!(&value[..], b"\x01\x01\x02\x03\x04\x05\x06\x07\x08\0\x09\xac\x02state");
        assert_eq!(Expanded::read(&value, Some(5)).as_ref(), Some(&all));
        let marked = all.value(true);
        assert_eq!(marked[..], [&value[..11], &[255; 10], &value[11..]].concat()[..]);
        assert_eq!(Expanded::read(&marked, Some(5)), Some(all));
        assert_eq!(varint(&marked[11..]), None, "earlier programs find no number there");
        for length in 0..13 {
            assert_eq!(Expanded::read(&value.slice(..length), None), None, "{length}");
        }
        assert_eq!(Expanded::read(&Bytes::from_static(b"\0\x01a"), None), None);
    }

    #[test]
    fn only_requested_incarnations_are_replaced() {
        let with = |incarnation| {
            Expanded { incarnation, count: 1, state: Bytes::new(), expires_at: None }.value(false)
        };
        let known = with(Incarnation::new(5, 1));
        let settle = |incarnation| {
            assert_eq!(incarnation, Incarnation::requested(1));
            Incarnation::new(5, 1)
        };
        assert_eq!(Expanded::settled(&with(Incarnation::requested(1)), settle), Some(known.clone()));
        assert_eq!(Expanded::settled(&known, settle), None);
    }

    proptest! {
        #[test]
        fn varints_round_trip(number in any::<u64>(), shift in 0..64u32) {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, number >> shift);
            prop_assert_eq!(bytes.len(), varint_bytes(number >> shift));
            bytes.push(7);
            prop_assert_eq!(varint(&bytes), Some((number >> shift, &[7][..])));
        }

        #[test]
        fn arbitrary_bytes_are_decoded_or_rejected(bytes in prop::collection::vec(any::<u8>(), 0..20)) {
            _ = varint(&bytes);
            _ = Expanded::read(&bytes.into(), None);
        }
    }
}

//! Keys of elements that have names: fields of hashes, members of sets and sorted sets.
//!
//! ```text
//! space   rest of the key                    value
//! F       hash32(field) 4 · field            value
//! M       hash32(member) 4 · member          – , or the score 8
//! Z       score 8 · member                   –
//! E T     see [`field_times`](super::field_times)
//! ```
//!
//! The hash is the low half of XXH3-64, and serves as the cursor of `HSCAN`, `SSCAN` and `ZSCAN`. Scores are
//! encoded so that byte order equals numeric order. For a name longer than 256 bytes, the key contains the
//! first 256 bytes and 16 bytes of its SHA-256; the value then begins with the full name, prefixed with its
//! length. See [`ties`](super::ties) for the order of such names.

use super::expanded::{put_varint, varint};
use super::{ElementKey, Incarnation, Space};
use crate::effects::Value;
use crate::invariant::Invariant;
use sha2::{Digest, Sha256};
use std::cell::RefCell;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum length of a field or member name that is stored in full in the element's storage key.
pub(super) const NAME_BYTES_MAX: usize = 256;

/// The size in bytes of the digest that follows the beginning of a long name.
pub(super) const DIGEST_BYTES: usize = 16;

/// The maximum length of a name whose digest is remembered.
const REMEMBERED_BYTES_MAX: usize = 16 << 10;

/// The size of a name's hash in bytes.
pub(super) const HASH_BYTES: usize = 4;

/// The size of a score in bytes.
pub(super) const SCORE_BYTES: usize = 8;

/// Returns the hash that precedes the name of a field or member in its storage key.
pub(super) fn hash(name: &[u8]) -> [u8; HASH_BYTES] {
    let [_, _, _, _, low @ ..] = xxh3_64(name).to_be_bytes();
    low
}

/// Returns the storage key under which a hash field or a member is found by its name.
pub(super) fn by_name<'k>(
    owner: &'k [u8],
    incarnation: Incarnation,
    space: Space,
    name: &[u8],
) -> ElementKey<'k> {
    with_name(owner, incarnation, space, &hash(name), name)
}

/// The key of a member of a sorted set in the order of scores.
pub(super) fn by_score<'k>(
    owner: &'k [u8],
    incarnation: Incarnation,
    score: f64,
    name: &[u8],
) -> ElementKey<'k> {
    with_name(owner, incarnation, Space::SCORES, &ordered(score), name)
}

/// Returns the key of an element whose suffix consists of `before` followed by the name. Of a long name, the key has
/// only the beginning and a digest, which bounds the size of keys.
pub(super) fn with_name<'k>(
    owner: &'k [u8],
    incarnation: Incarnation,
    space: Space,
    before: &[u8],
    name: &[u8],
) -> ElementKey<'k> {
    if name.len() > NAME_BYTES_MAX
        && let Some(begin) = name.get(..NAME_BYTES_MAX)
    {
        ElementKey::new(owner, incarnation, space, &[before, begin, &digest(name)])
    } else {
        ElementKey::new(owner, incarnation, space, &[before, name])
    }
}

/// Returns the digest of a long name. A command needs it for each entry that it reads or writes, and computing it takes
/// longer than either, so each thread remembers the last one.
fn digest(name: &[u8]) -> [u8; DIGEST_BYTES] {
    thread_local! {
        static LAST: RefCell<(Vec<u8>, [u8; DIGEST_BYTES])> = const { RefCell::new((Vec::new(), [0; DIGEST_BYTES])) };
    }

    LAST.with_borrow_mut(|(last_name, last_digest)| {
        if last_name == name {
            return *last_digest;
        }

        let digest = Sha256::digest(name).first_chunk().copied().expect_or_default();
        if name.len() <= REMEMBERED_BYTES_MAX {
            name.clone_into(last_name);
            *last_digest = digest;
        }
        digest
    })
}

/// Returns whether the storage key that orders a sorted set member by score contains the member's full name.
/// The entry's value is then empty. `rest` is the key without the set's prefix.
pub fn is_named_by_key(rest: &[u8]) -> bool {
    rest.len() <= SCORE_BYTES + NAME_BYTES_MAX
}

/// Encodes the stored value of an element. A name that is too long for the key is prepended to the value.
pub(super) fn value<'r>(name: &[u8], value: Value<'r>) -> Value<'r> {
    if name.len() <= NAME_BYTES_MAX {
        return value;
    }

    let value = value.as_slice();
    let mut whole = Vec::with_capacity(10 + name.len() + value.len());
    put_varint(&mut whole, name.len() as u64);
    whole.extend_from_slice(name);
    whole.extend_from_slice(value);
    Value::Owned(whole.into())
}

/// Decodes the name and value of an element. `in_key` is the part of its key after the hash or score. Returns
/// `None` if the entry is damaged.
pub(super) fn split<'v>(in_key: &'v [u8], value: &'v [u8]) -> Option<(&'v [u8], &'v [u8])> {
    if in_key.len() <= NAME_BYTES_MAX {
        return Some((in_key, value));
    }
    let (length, rest) = varint(value)?;
    rest.split_at_checked(usize::try_from(length).ok()?)
}

/// Encodes a score so that byte order equals numeric order. −0 becomes 0.
pub(super) fn ordered(score: f64) -> [u8; SCORE_BYTES] {
    let bits = (score + 0.0).to_bits();
    let sign = 1 << 63;
    (if bits & sign == 0 { bits | sign } else { !bits }).to_be_bytes()
}

/// Decodes a score encoded by `ordered`.
pub(super) fn score(bytes: &[u8]) -> Option<f64> {
    let bits = u64::from_be_bytes(bytes.try_into().ok()?);
    let sign = 1 << 63;
    Some(f64::from_bits(if bits & sign == 0 { !bits } else { bits & !sign }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::element::rest_of;
    use proptest::prelude::*;

    #[test]
    fn the_encoding_of_keys_and_values_is_stable() {
        let key = by_name(b"hash", Incarnation::new(1, 0), Space::FIELDS, b"field");
        assert_eq!(rest_of(key.tree_key()), [&hash(b"field")[..], b"field"].concat());
        assert_eq!(hash(b"field"), [0x7c, 0xc9, 0x8a, 0x39]);
        let long = [b'x'; 300];
        let key = by_name(b"hash", Incarnation::new(1, 0), Space::FIELDS, &long);
        let in_key = &rest_of(key.tree_key())[HASH_BYTES..];
        assert_eq!((in_key.len(), &in_key[..256]), (272, &long[..256]));
        let stored = value(&long, Value::Borrowed(b"value")).to_bytes();
        assert_eq!(&stored[..], [b"\xac\x02", &long[..], b"value"].concat());
        assert_eq!(split(in_key, &stored), Some((&long[..], &b"value"[..])));
        assert_eq!(split(in_key, b"\xac\x02x"), None);
        assert_eq!((ordered(1.5), ordered(-0.0)), ([0xbf, 0xf8, 0, 0, 0, 0, 0, 0], ordered(0.0)));
    }

    #[test]
    fn a_remembered_digest_belongs_to_the_same_name() {
        let huge = REMEMBERED_BYTES_MAX + 1;
        for (length, last) in [(300, 1), (300, 1), (300, 2), (huge, 2), (300, 2), (huge, 2), (301, 2)] {
            let mut name = vec![b'x'; length];
            name.push(last);
            assert_eq!(digest(&name), Sha256::digest(&name)[..DIGEST_BYTES]);
        }
    }

    proptest! {
        #[test]
        fn scores_are_in_order(one: f64, other: f64) {
            prop_assume!(!one.is_nan() && !other.is_nan());
            prop_assert_eq!(ordered(one).cmp(&ordered(other)), one.partial_cmp(&other).unwrap());
            prop_assert_eq!(score(&ordered(one)), Some(one));
        }
    }
}

//! The encodings that Redis would choose for values.

use crate::context::Context;
use crate::error::Stop;
use crate::number::parse_i64;
use crate::packed::Packed;
use crate::view::{Record, TAG_HASH, TAG_LIST, TAG_PAGED, TAG_SET, TAG_SORTED_SET, TAG_STREAM, TAG_STRING};

/// Bytes of the longest string that Redis keeps in one piece with its header.
const EMBEDDED_BYTES_MAX: usize = 44;
/// Bytes of the longest element of a collection in one piece.
const ELEMENT_BYTES_MAX: usize = 64;
/// Fields of a hash in one piece.
const FIELDS_MAX: usize = 512;
/// Members of a set or sorted set in one piece.
const MEMBERS_MAX: usize = 128;
/// Members of a set of integers.
const INTEGERS_MAX: usize = 512;
/// Bytes of a list in one piece.
const LIST_BYTES_MAX: usize = 8 * 1024;

/// The encoding that Redis 7.2 has by default for a string.
fn of_string(value: &[u8]) -> &'static str {
    match value.len() {
        _ if parse_i64(value).is_some() => "int",
        ..=EMBEDDED_BYTES_MAX => "embstr",
        _ => "raw",
    }
}

/// The encoding that Redis 7.2 has by default for a collection.
fn of_collection(all: &Packed, tag: u8) -> &'static str {
    let in_one = |size: usize, size_max: usize, otherwise: &'static str| {
        let fits = size <= size_max && all.iter().all(|element| element.len() <= ELEMENT_BYTES_MAX);
        if fits { "listpack" } else { otherwise }
    };
    match tag {
        TAG_HASH => in_one(all.len() / 2, FIELDS_MAX, "hashtable"),
        TAG_SET if all.len() <= INTEGERS_MAX && all.iter().all(|each| parse_i64(each).is_some()) => "intset",
        TAG_SET => in_one(all.len(), MEMBERS_MAX, "hashtable"),
        TAG_SORTED_SET => in_one(all.len() / 2, MEMBERS_MAX, "skiplist"),
        _ if all.bytes() <= LIST_BYTES_MAX => "listpack",
        _ => "quicklist",
    }
}

/// The name of a value's encoding.
pub(super) fn name_of(context: &Context<'_, '_>, key: &[u8], record: Record) -> Result<&'static str, Stop> {
    match record.tag {
        TAG_STRING => Ok(of_string(&record.value)),
        tag @ (TAG_HASH | TAG_LIST | TAG_SET | TAG_SORTED_SET) => {
            let (size_max, beyond) = match tag {
                TAG_HASH => (FIELDS_MAX, "hashtable"),
                TAG_SET => (INTEGERS_MAX, "hashtable"),
                TAG_SORTED_SET => (MEMBERS_MAX, "skiplist"),
                // Each element takes a byte at least.
                _ => (LIST_BYTES_MAX, "quicklist"),
            };
            if context.size(key, tag)?.0 > size_max {
                return Ok(beyond);
            }
            Ok(of_collection(&context.elements_of(key, record)?, tag))
        }
        TAG_PAGED => Ok("raw"),
        TAG_STREAM => Ok("stream"),
        _ => Ok("unknown"),
    }
}

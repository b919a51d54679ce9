//! The encodings that Redis would choose for values.

use crate::context::Context;
use crate::element::{INTEGERS_MAX, SHORT_BYTES_MAX, earliest_field_expiry};
use crate::error::Stop;
use crate::number::parse_i64;
use crate::packed::Packed;
use crate::value_type::ValueType;
use crate::view::Record;

/// The maximum length of a string that Redis embeds in its object header (`embstr`).
const EMBEDDED_BYTES_MAX: usize = 44;
/// The maximum number of fields of a listpack-encoded hash.
const FIELDS_MAX: usize = 512;
/// The maximum number of members of a listpack-encoded set or sorted set.
const MEMBERS_MAX: usize = 128;
/// The maximum size of a listpack-encoded list, in bytes.
const LIST_BYTES_MAX: usize = 8 * 1024;

/// Returns the encoding that Redis 7.2 uses for a string by default.
fn of_string(value: &[u8]) -> &'static str {
    match value.len() {
        _ if parse_i64(value).is_some() => "int",
        ..=EMBEDDED_BYTES_MAX => "embstr",
        _ => "raw",
    }
}

/// Returns the encoding that Redis 7.2 uses for a collection by default.
fn of_collection(all: &Packed, value_type: ValueType) -> &'static str {
    let listpack_or = |size: usize, size_max: usize, otherwise: &'static str| {
        let fits = size <= size_max && all.iter().all(|element| element.len() <= SHORT_BYTES_MAX);
        if fits { "listpack" } else { otherwise }
    };

    // `all` counts the values of a hash and the scores of a sorted set as elements too. The last two arms are for
    // lists.
    match value_type {
        ValueType::Hash => listpack_or(all.len() / 2, FIELDS_MAX, "hashtable"),
        ValueType::Set
            if all.len() <= INTEGERS_MAX && all.iter().all(|member| parse_i64(member).is_some()) =>
        {
            "intset"
        }
        ValueType::Set => listpack_or(all.len(), MEMBERS_MAX, "hashtable"),
        ValueType::SortedSet => listpack_or(all.len() / 2, MEMBERS_MAX, "skiplist"),
        _ if all.bytes() <= LIST_BYTES_MAX => "listpack",
        _ => "quicklist",
    }
}

/// Returns the encoding that Redis would use for the value in `record`, for `OBJECT ENCODING`. It does not describe how
/// Kvorum stores the value.
pub(super) fn name_of(context: &Context<'_, '_>, key: &[u8], record: Record) -> Result<&'static str, Stop> {
    match record.value_type {
        ValueType::String => Ok(of_string(&record.value)),
        value_type @ (ValueType::Hash | ValueType::List | ValueType::Set | ValueType::SortedSet) => {
            let (size_max, large_encoding) = match value_type {
                ValueType::Hash => (FIELDS_MAX, "hashtable"),
                ValueType::Set => (INTEGERS_MAX, "hashtable"),
                ValueType::SortedSet => (MEMBERS_MAX, "skiplist"),
                // A list is limited in bytes. That limit also bounds its element count, since each element
                // takes at least one byte.
                _ => (LIST_BYTES_MAX, "quicklist"),
            };

            // The count alone decides for a large collection, so that its elements need not be read.
            let (size, _) = context.size(key, value_type)?;
            if size > size_max {
                return Ok(large_encoding);
            }

            let has_field_expiry =
                value_type == ValueType::Hash && earliest_field_expiry(&record.value).is_some();
            Ok(match of_collection(&context.elements_of(key, record)?, value_type) {
                "listpack" if has_field_expiry => "listpackex",
                name => name,
            })
        }
        ValueType::PagedString | ValueType::Json | ValueType::Bloom => Ok("raw"),
        ValueType::Stream => Ok("stream"),
        ValueType::Unknown(_) => Ok("unknown"),
    }
}

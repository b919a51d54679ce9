//! The sizes with which values count towards the limit of a cache.
//!
//! What fits into the `maxmemory` of Redis must fit into the same `max-size`. So a value counts with the size of its
//! contents in the most compact encodings of Redis, the listpack and the set of integers, however it is stored here.

use super::expanded::varint;
use super::name::{HASH_BYTES, split};
use super::{REST, Space, incarnation_in, rest_of};
use crate::number::parse_i64;
use crate::packed::Packed;
use crate::value_type::ValueType;
use bytes::Bytes;

/// The size of the smallest number, and the least that a listpack adds to a string.
const ITEM_BYTES_MIN: u64 = 2;

/// The least size of a stream's entry without its values: flags, the two parts of its id, and the number of its items.
const STREAM_ENTRY_BYTES: u64 = 4 * ITEM_BYTES_MIN;

/// Redis stores the field names of similar entries of a stream once. Only the part of a name beyond this length
/// counts, so that no amount of data is free.
const SHARED_NAME_BYTES_MAX: usize = 64;

/// Returns the size of the value that is stored under a user key, without any elements that have entries of their own.
pub fn compact_value_bytes(value_type: ValueType, value: &Bytes) -> u64 {
    match value_type {
        ValueType::String => item_bytes(value),
        ValueType::Hash | ValueType::List | ValueType::Set | ValueType::SortedSet
            if incarnation_in(value).is_none() =>
        {
            Packed::read(value.clone(), None)
                .map_or(value.len() as u64, |items| packed_bytes(value_type, &items))
        }
        ValueType::Hash
        | ValueType::List
        | ValueType::Set
        | ValueType::SortedSet
        | ValueType::Stream
        | ValueType::Bloom
        | ValueType::PagedString => 0,
        ValueType::Json | ValueType::Unknown(_) => value.len() as u64,
    }
}

/// Returns the size of an element of an expanded collection, or `None` if the entry only helps to find other entries.
pub fn compact_element_bytes(tree_key: &[u8], value: &[u8]) -> Option<u64> {
    let rest = rest_of(tree_key);
    let name_and_value = || split(rest.get(HASH_BYTES..).unwrap_or_default(), value).unwrap_or_default();

    match Space(*tree_key.get(REST - 1)?) {
        Space::LIST => Some(item_bytes(value)),
        Space::FIELDS => {
            let (field, value) = name_and_value();
            Some(item_bytes(field) + item_bytes(value))
        }
        Space::MEMBERS => {
            let (member, score) = name_and_value();
            Some(item_bytes(member) + if score.is_empty() { 0 } else { ITEM_BYTES_MIN })
        }
        Space::STREAM => Some(stream_entry_bytes(value)),
        Space::FIELD_TIMES => Some(size_of::<u64>() as u64),
        Space::PAGES => Some(value.len() as u64),
        Space::SCORES | Space::DUE_FIELDS | Space::RUNS | Space::PENDING_BY_CONSUMER => None,
        // The groups, consumers and pending entries of a stream.
        _ => Some((rest.len() + value.len()) as u64),
    }
}

fn item_bytes(item: &[u8]) -> u64 {
    match parse_i64(item) {
        Some(number) if i16::try_from(number).is_ok() => 2,
        Some(number) if i32::try_from(number).is_ok() => 4,
        Some(_) => 8,
        None => item.len() as u64 + ITEM_BYTES_MIN,
    }
}

fn packed_bytes(value_type: ValueType, items: &Packed) -> u64 {
    if value_type == ValueType::SortedSet {
        items.pairs().map(|(_score, member)| ITEM_BYTES_MIN + item_bytes(member)).sum()
    } else {
        items.iter().map(item_bytes).sum()
    }
}

/// `encoded` holds the entry's fields and values in turn, each preceded by its length.
fn stream_entry_bytes(mut encoded: &[u8]) -> u64 {
    let mut next_item = || {
        let (length, rest) = varint(encoded)?;
        let (item, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
        encoded = rest;
        Some(item)
    };

    let mut bytes = STREAM_ENTRY_BYTES;
    while let (Some(field), Some(value)) = (next_item(), next_item()) {
        bytes += field.len().saturating_sub(SHARED_NAME_BYTES_MAX) as u64 + item_bytes(value);
    }
    bytes
}

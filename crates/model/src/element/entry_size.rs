//! Lower bounds for the size of elements in a write batch. A pending entry takes several times that size in
//! memory, so a write that cannot fit is refused before its entries are built.

use super::REST;
use super::name::{HASH_BYTES, SCORE_BYTES};
use crate::packed::Packed;
use crate::value_type::ValueType;
use crate::write_limits::WRITE_OVERHEAD_BYTES;

/// The fixed size of an element's entry in a write batch: the key prefix and the store's overhead. Excludes
/// the rest of the key, and the value.
const ENTRY_BYTES: u64 = REST as u64 + WRITE_OVERHEAD_BYTES;

/// The size of a list's entry in a write batch, without the element.
pub(super) const LIST_ENTRY_BYTES: u64 = ENTRY_BYTES + size_of::<u64>() as u64;

/// The size of the two entries of a sorted set's member in a write batch, without its name and score.
pub(super) const SORTED_MEMBER_BYTES: u64 = 2 * ENTRY_BYTES + (HASH_BYTES + SCORE_BYTES) as u64;

/// Returns a lower bound for the bytes that storing a collection of type `value_type` with separate entries writes.
pub(crate) fn expanded_bytes_min(value_type: ValueType, elements: &Packed) -> u64 {
    let strings = elements.len() as u64;
    let named_entry_bytes = ENTRY_BYTES + HASH_BYTES as u64;
    let contents: u64 = elements.iter().map(|string| string.len() as u64).sum();

    // A field with its value, and a member with its score, are two strings each.
    match value_type {
        ValueType::List => contents + strings * LIST_ENTRY_BYTES,
        ValueType::Set => contents + strings * named_entry_bytes,
        ValueType::Hash => contents + strings / 2 * named_entry_bytes,
        // A member of a sorted set has a second entry, which is ordered by score.
        _ => contents + strings / 2 * SORTED_MEMBER_BYTES,
    }
}

//! The layout of expanded collections in a shard's tree, as far as the sweep needs it.
//!
//! ```text
//! 0x10 · user key              metadata entry = 1 · incarnation 10 · …, if it has the tag of a collection
//! 0x20 · incarnation 10 · …    element
//! 0x21 · incarnation 10        owner record = user key
//! 0x22 · incarnation 10 …      purge marker
//! ```

use kvorum_catalog::keys::KeyKind;
use kvorum_model::ValueType;

/// The first key byte of an owner record, the entry that maps a large collection's id back to its user key.
pub(super) const OWNER: u8 = KeyKind::Owner as u8;

/// The first byte of the value under a collection's key if the collection is expanded, that is, stored as one
/// entry per element.
const EXPANDED: u8 = 1;

/// Returns whether a value with this type tag may be expanded, that is, stored as one entry per element or
/// page.
pub(super) fn may_be_expanded(tag: u8) -> bool {
    ValueType::from_tag(tag).may_be_expanded()
}

/// Returns whether `value`, the metadata under a collection's key, refers to `incarnation`: the unique id
/// that prefixes the keys of one collection's elements.
pub(super) fn names(value: &[u8], incarnation: &[u8]) -> bool {
    value.strip_prefix(&[EXPANDED]).is_some_and(|rest| rest.starts_with(incarnation))
}

/// Returns the key, or the key prefix, of the entries of one kind that belong to the collection with the
/// unique id `incarnation`.
pub(super) fn key(kind: KeyKind, incarnation: &[u8]) -> Vec<u8> {
    [&[kind as u8], incarnation].concat()
}

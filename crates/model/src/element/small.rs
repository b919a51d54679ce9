//! The order of small collections. Redis keeps small sets of integers sorted and small hashes in insertion order,
//! and applications rely on both.

use super::members::{Members, Shape};
use super::name::HASH_BYTES;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::number::parse_i64;
use crate::packed::{Packed, PackedLimits, Packer};
use std::ops::ControlFlow;

/// The maximum number of members of a set that Redis stores as a sorted array of integers (intset).
pub(crate) const INTEGERS_MAX: usize = 512;

/// The maximum size of a name or value in a collection that Redis stores as a listpack, in bytes.
pub(crate) const SHORT_BYTES_MAX: usize = 64;

fn is_intset<'m>(mut members: impl ExactSizeIterator<Item = &'m [u8]>) -> bool {
    members.len() <= INTEGERS_MAX && members.all(|member| parse_i64(member).is_some())
}

/// Sorts `items` numerically if their members form a small set of integers.
pub(crate) fn sort_if_intset<T>(items: &mut [T], member: impl Fn(&T) -> &[u8]) {
    if is_intset(items.iter().map(&member)) {
        items.sort_by_cached_key(|item| parse_i64(member(item)));
    }
}

/// Returns a small set of integers in ascending order, and any other set unchanged.
pub(crate) fn in_reply_order(set: Packed) -> Result<Packed, ErrorReply> {
    if !is_intset(set.iter()) {
        return Ok(set);
    }

    let mut members: Vec<&[u8]> = set.iter().collect();
    members.sort_by_cached_key(|member| parse_i64(member));
    Packer::of(members.iter().copied()).into_packed(set.expires_at())
}

impl Context<'_, '_> {
    /// Returns whether an expanded collection of `count` elements is a small set of integers, which Redis returns in
    /// ascending order. Reads the members, whose names follow a hash in their keys, until one is not an integer.
    pub(super) fn is_expanded_intset(&self, members: &Members<'_>, count: u64) -> Result<bool, Stop> {
        let mut is_intset = members.shape == Shape::Set && count <= INTEGERS_MAX as u64;
        if is_intset {
            self.elements(&members.by_name(), &mut |rest, _| {
                is_intset = rest.get(HASH_BYTES..).and_then(parse_i64).is_some();
                if is_intset { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        Ok(is_intset)
    }

    /// Returns whether a hash has few and short fields and values. Such a hash stays packed even beyond
    /// `limits.bytes_max`, because only the packed encoding keeps the insertion order.
    pub(super) fn is_small_hash(&self, hash: &Packer, limits: PackedLimits) -> bool {
        hash.len() / 2 <= limits.elements_max
            && hash.bytes() as u64 <= self.view().settings().write_limits.value_bytes_max
            && hash.elements().all(|string| string.len() <= SHORT_BYTES_MAX)
    }
}

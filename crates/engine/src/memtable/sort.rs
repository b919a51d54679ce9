//! Sorts the entries of a memtable, eight key bytes at a time.

use super::entries::{Entries, Entry};
use crate::codec::common_prefix;
use std::cmp::Ordering;

/// Up to this many entries are sorted by comparing their full keys.
const FEW_ENTRIES: usize = 8;
/// The maximum recursion depth, at eight key bytes per level. Beyond it only few or pathological keys remain.
const SORTED_BY_BYTES_MAX: usize = 32;

pub(super) fn internal_order(entries: &Entries, a: u32, b: u32) -> Ordering {
    let (Some(a), Some(b)) = (entries.get(a), entries.get(b)) else { return Ordering::Equal };
    a.internal_order(b)
}

/// Returns the first eight bytes as a number, which decides most comparisons without reading the key.
fn first_bytes(key: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    let len = key.len().min(8);
    bytes[..len].copy_from_slice(&key[..len]);
    u64::from_be_bytes(bytes)
}

/// Sorts memtable entries by ascending key, then newest first. `sections` holds their indexes, grouped by
/// ascending key prefix; each group must be in insertion order.
pub(super) fn sort<'s>(entries: &Entries, sections: impl Iterator<Item = &'s [u32]>) -> Vec<u32> {
    let mut sorted = Vec::new();
    let mut part = Vec::new();
    for section in sections {
        part.extend(section.iter().map(|&index| (0, index)));
        sort_part(entries, &mut part, 0, 0);
        sorted.extend(part.drain(..).map(|(_, index)| index));
    }
    sorted
}

/// Sorts entries, given in insertion order, by the eight key bytes after their common prefix, and then
/// recursively sorts ties by the following bytes. This avoids most reads of keys, which would dominate the
/// time. The keys are known to share their first `known_shared` bytes.
///
/// Each element of `part` is a digest, which this function fills with those eight bytes, and the index of an entry.
fn sort_part(entries: &Entries, part: &mut [(u64, u32)], known_shared: usize, depth: usize) {
    let key = |index: u32| entries.get(index).map_or(&[][..], Entry::key);
    let suffix = |index: u32, offset: usize| key(index).get(offset..).unwrap_or_default();

    let [(_, first_index), rest @ ..] = &*part else { return };
    // Logs, streams and queues are written in key order, and need no sorting. For other data, this check fails early.
    if part.iter().map(|(_, index)| key(*index)).is_sorted_by(|earlier, later| earlier < later) {
        return;
    }

    // Find the prefix that all keys share, and whether their lengths are equal and their versions never fall.
    let length = key(*first_index).len();
    let mut shared = suffix(*first_index, known_shared).len();
    let mut is_uniform = true;
    let mut last_version = 0;
    for index in [*first_index].into_iter().chain(rest.iter().map(|(_, index)| *index)) {
        shared = shared.min(common_prefix(suffix(*first_index, known_shared), suffix(index, known_shared)));
        let version = entries.get(index).map_or(0, Entry::version);
        is_uniform &= key(index).len() == length && version >= last_version;
        last_version = version;
    }
    let shared = known_shared + shared;

    // Each recursion level should extend the keys' common prefix by at least eight bytes. If it did not grow,
    // a key has ended, and further recursion would make no progress.
    let is_stuck = depth > 0 && shared == known_shared;
    let is_decided = is_uniform && length - shared <= 8;
    if !is_decided && (part.len() <= FEW_ENTRIES || is_stuck || depth == SORTED_BY_BYTES_MAX) {
        part.sort_unstable_by(|&(_, one), &(_, other)| internal_order(entries, one, other));
        return;
    }

    for (digest, index) in &mut *part {
        *digest = first_bytes(suffix(*index, shared));
    }
    if is_decided {
        // Here the eight compared bytes determine the whole key, and among the entries of a key the one that
        // was inserted last is the newest.
        part.sort_unstable_by_key(|&(digest, index)| (digest, !index));
        return;
    }

    part.sort_unstable();
    let have_same_digest = |(one, _): &(u64, u32), (other, _): &(u64, u32)| one == other;
    for ties in part.chunk_by_mut(have_same_digest).filter(|ties| ties.len() > 1) {
        sort_part(entries, ties, shared, depth + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sst::Head;
    use crate::types::Kind;
    use bytes::Bytes;

    /// Covers repeatedly written keys of equal or different lengths, with increasing or random versions. Some
    /// keys are prefixes of others.
    #[test]
    fn sorting_yields_internal_order_for_any_input() {
        let mut dice = 1_u64;
        let mut roll = |sides: u64| {
            dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (dice >> 33) % sides
        };
        for case in 0..64 {
            let entries = Entries::default();
            let (digits, is_rising) = ([1, 4, 8, 9][case % 4], case % 8 < 4);
            for sequence in 1..300 {
                let width = if case < 32 { digits } else { digits - (roll(2) as usize).min(digits - 1) };
                let mut key = format!("shared{:0width$}", roll(20));
                if case % 16 > 11 {
                    // Long keys that differ at various offsets, some only in their trailing zeros.
                    let zeros = "\0".repeat((roll(3) * 5) as usize);
                    key = format!("{}{}{}{zeros}", "0".repeat(20), roll(3), "1".repeat(roll(12) as usize));
                }
                let version = if is_rising { sequence / 3 } else { roll(9) };
                let kind = Kind::Value;
                let head = Head { version, sequence, kind, late: false, expires_at: None, tag: 0 };
                let length = key.len() as u16;
                entries.push(Entry::new(Bytes::from(key), length, &head));
            }
            let fresh: Vec<_> = (5..entries.len()).collect();
            let sorted = sort(&entries, std::iter::once(&fresh[..]));
            assert_eq!(sorted.len(), 294);
            let is_ordered = |pair: &[u32]| internal_order(&entries, pair[0], pair[1]) == Ordering::Less;
            assert!(sorted.windows(2).all(is_ordered), "case {case}");
        }
    }
}

//! Members with their scores.

use crate::float::{score, score_bytes};
use crate::packed::{Packed, Packer};
use crate::reply::Reply;
use std::cmp::Ordering;

/// A member of a sorted set with its score, which is never NaN.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Entry<'v> {
    pub(crate) score: f64,
    pub(crate) member: &'v [u8],
}

/// The overhead of a packed entry in bytes: the score with its length, and the length of the member.
const OVERHEAD_BYTES: usize = 12;

impl<'v> Entry<'v> {
    /// Decodes an entry from two elements of a packed sorted set.
    pub(crate) fn read((score_element, member): (&'v [u8], &'v [u8])) -> Entry<'v> {
        Entry { score: score(score_element), member }
    }

    /// Compares two entries by score, then by the bytes of the member.
    pub(crate) fn compare(&self, other: &Entry<'_>) -> Ordering {
        let by_score = self.score.partial_cmp(&other.score).unwrap_or(Ordering::Equal);
        by_score.then_with(|| self.member.cmp(other.member))
    }

    /// Appends the entry to a packed set. −0 becomes 0, as in Redis' small sorted sets.
    pub(crate) fn pack(&self, into: &mut Packer) {
        into.push(&score_bytes(self.score + 0.0));
        into.push(self.member);
    }

    /// Returns the approximate packed size in bytes.
    pub(crate) fn packed_bytes(&self) -> usize {
        self.member.len().saturating_add(OVERHEAD_BYTES)
    }
}

/// All members in their order.
pub(crate) fn entries(set: &Packed) -> impl Iterator<Item = Entry<'_>> + Clone {
    set.pairs().map(Entry::read)
}

/// Number of members.
pub(crate) fn count(set: &Packed) -> usize {
    set.len() / 2
}

/// Builds a reply from members in the given order, with their scores if `has_scores`.
pub(super) fn reply<'v>(entries: impl Iterator<Item = (&'v Packed, Entry<'v>)>, has_scores: bool) -> Reply {
    let member = |set: &Packed, entry: &Entry<'_>| Reply::Bulk(set.share(entry.member));
    if has_scores {
        Reply::Pairs(entries.map(|(set, entry)| (member(set, &entry), Reply::Double(entry.score))).collect())
    } else {
        Reply::Array(entries.map(|(set, entry)| member(set, &entry)).collect())
    }
}

//! Looks up any number of named members in a single pass over a sorted set.

use super::entry::entries;
use crate::command::distinct::Distinct;
use crate::packed::Packed;

/// The distinct members that a command names, each with its score if it is in the sorted set.
pub(crate) struct Named<'r> {
    members: Distinct<'r>,
    /// The score of each member, by its index in `members`.
    scores: Vec<Option<f64>>,
}

impl<'r> Named<'r> {
    /// Looks for `members` in `set`.
    pub(crate) fn find(set: &Packed, members: impl IntoIterator<Item = &'r [u8]>) -> Named<'r> {
        let mut members = Distinct::of(members);
        let mut scores = vec![None; members.len()];
        for entry in entries(set) {
            if members.left() == 0 {
                break;
            }
            if let Some(score) = members.find(entry.member).and_then(|place| scores.get_mut(place)) {
                *score = Some(entry.score);
            }
        }
        Named { members, scores }
    }

    /// Returns the index of `member` among the distinct members that the command names.
    pub(crate) fn place(&self, member: &[u8]) -> Option<usize> {
        self.members.place(member)
    }

    /// Returns the score of a member that the command names, or `None` if the set has no such member.
    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.scores.get(self.place(member)?).copied().flatten()
    }

    /// Iterates over the distinct members that the command names, each with its score if it is in the sorted
    /// set.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'r [u8], Option<f64>)> {
        self.members.words().zip(self.scores.iter().copied())
    }
}

//! Reads and changes the scores of the members that a command names.

use super::change::rewritten;
use super::entry::{Entry, entries};
use crate::command::distinct::Distinct;
use crate::context::Context;
use crate::element::{ByName, PerName, read_each};
use crate::error::Stop;
use crate::packed::Packed;
use crate::value_type::ValueType;
use smallvec::SmallVec;

/// The distinct members that a command names, each with its score if it is in the sorted set.
pub(crate) struct Named<'r> {
    key: &'r [u8],
    set: ByName<'r>,
    members: Distinct<'r>,
    /// The score of each member, by its index in `members`.
    scores: PerName<f64>,
}

impl<'r> Named<'r> {
    /// Reads the scores of `members` in the sorted set under `key`: in a single pass if it is packed into one value,
    /// and otherwise with one lookup for each distinct member.
    pub(crate) fn read(
        context: &Context<'_, '_>,
        key: &'r [u8],
        members: impl IntoIterator<Item = &'r [u8]>,
    ) -> Result<Named<'r>, Stop> {
        let mut members = Distinct::of(members);
        let set = context.by_name(key, ValueType::SortedSet, members.words())?;
        let scores = match &set {
            ByName::Packed(set) => find_scores(set, &mut members),
            ByName::Expanded(set) => read_each(members.words(), |member| set.score(context, member))?,
        };
        Ok(Named { key, set, members, scores })
    }

    /// Returns the score of each distinct member, by its [index](Named::place).
    pub(crate) fn scores(&self) -> PerName<f64> {
        self.scores.clone()
    }

    /// Gives the members new scores, or removes those whose score is `None`. Writes nothing if no score changes.
    pub(crate) fn store(self, context: &mut Context<'_, 'r>, scores: PerName<f64>) -> Result<(), Stop> {
        if scores == self.scores {
            return Ok(());
        }

        let Named { key, set, members, scores: former } = self;
        let all = members.words().zip(former.iter().copied()).zip(scores.iter().copied());
        let changes = all.filter(|((_, old), new)| old != new);

        let set = match set {
            ByName::Packed(set) => set,
            ByName::Expanded(mut set) => {
                for ((member, old), new) in changes {
                    set.change_score(context, member, old, new)?;
                }
                set.store(context);
                return Ok(());
            }
        };

        // A packed set is ordered by score, so a member whose score changes is removed and inserted again.
        let mut new: Vec<_> =
            changes.filter_map(|((member, _), new)| Some(Entry { score: new?, member })).collect();
        new.sort_unstable_by(Entry::compare);
        let is_removed_or_moved =
            |member: &[u8]| members.place(member).is_some_and(|index| scores.get(index) != former.get(index));
        let changed = rewritten(&set, &new, is_removed_or_moved);

        // Storing many members fills the write buffers, so free the lookup tables first.
        drop((members, former, scores, new));
        context.put_collection(key, ValueType::SortedSet, changed, set.expires_at())
    }

    /// Returns the index of `member` among the distinct members that the command names.
    pub(crate) fn place(&self, member: &[u8]) -> Option<usize> {
        self.members.place(member)
    }

    /// Returns the score of a member that the command names, or `None` if the set has no such member.
    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.scores.get(self.place(member)?).copied().flatten()
    }
}

/// Returns the scores of `members`, in a single pass over a packed sorted set.
fn find_scores(set: &Packed, members: &mut Distinct<'_>) -> PerName<f64> {
    let mut scores = SmallVec::from_elem(None, members.len());
    for entry in entries(set) {
        if members.left() == 0 {
            break;
        }
        if let Some(score) = members.mark_found(entry.member).and_then(|place| scores.get_mut(place)) {
            *score = Some(entry.score);
        }
    }
    scores
}

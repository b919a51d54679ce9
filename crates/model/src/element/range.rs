//! Ranges by rank, score or name in sorted sets that are stored with one entry per member. If the view has an
//! in-memory index of the members' ranks, ranges are counted without reading their members, and located
//! without reading the preceding ones.

use super::members::{Member, Members, Shape};
use super::{ElementRange, Expanded, Part, ScoreRange};
use crate::context::Context;
use crate::error::Stop;
use crate::float::score;
use crate::number::places;
use crate::value_type::ValueType;
use std::ops::Range;

/// A lexicographical range of member names, in a sorted set whose scores are all equal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NameRange<'p> {
    pub(crate) min: NameLimit<'p>,
    pub(crate) max: NameLimit<'p>,
}

/// A bound of a range of names.
#[derive(Debug, Clone, Copy)]
pub(crate) enum NameLimit<'p> {
    /// Unbounded.
    Open,
    With(&'p [u8]),
    Without(&'p [u8]),
}

/// The offset and number of the members to select from a range.
#[derive(Debug, Clone, Copy)]
pub(super) struct Selection {
    /// Whether the offset counts from the highest member.
    pub(super) is_reversed: bool,
    pub(super) skip: usize,
    pub(super) count: usize,
}

fn size(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

impl Context<'_, '_> {
    /// Returns the number of members in a part of a sorted set that is stored with one entry per member, or
    /// `None` if they have to be read to be counted.
    pub(crate) fn counted(&self, key: &[u8], part: &Part<'_>) -> Result<Option<usize>, Stop> {
        let found = self.record(key)?.filter(|record| record.value_type == ValueType::SortedSet);
        let Some(all) = found.and_then(|record| Expanded::read(&record.value, None)) else { return Ok(None) };

        let members = Members { key, shape: Shape::Sorted, incarnation: all.incarnation };
        let range = match part {
            Part::Scores { scores, .. } => Some(members.range_of_scores(*scores)),
            Part::Names { names, .. } => self.range_of_names(&members, names)?,
            _ => None,
        };
        range.map(|range| Ok(size(self.view().count(&range)?))).transpose()
    }

    /// Returns the key range that contains a part of a sorted set of `total` members, and which members of that
    /// range belong to the part. Returns `None` if the part is not a range of keys.
    pub(super) fn selection<'k>(
        &self,
        members: &Members<'k>,
        total: u64,
        part: &Part<'_>,
    ) -> Result<Option<(ElementRange<'k>, Selection)>, Stop> {
        Ok(match *part {
            Part::Ranks { start, stop, is_reversed } => {
                let ranks = places(start, stop, size(total));
                Some((members.by_score(), Selection { is_reversed, skip: ranks.start, count: ranks.len() }))
            }
            Part::Scores { scores, is_reversed, skip, count } => {
                Some((members.range_of_scores(scores), Selection { is_reversed, skip, count }))
            }
            Part::Names { names, is_reversed, skip, count } => self
                .range_of_names(members, &names)?
                .map(|range| (range, Selection { is_reversed, skip, count })),
            Part::Named(_) | Part::Random(_) | Part::AllScores(_) => None,
        })
    }

    /// Returns the key range of the sorted set's members with names in `names`. Returns `None` unless all scores are
    /// equal. Long names that begin alike are not stored in their order ([ties](super::ties)); among those, the range
    /// has the keys with the ranks of the wanted members.
    pub(super) fn range_of_names<'k>(
        &self,
        members: &Members<'k>,
        names: &NameRange<'_>,
    ) -> Result<Option<ElementRange<'k>>, Stop> {
        let all = members.by_score();
        let lowest = self.members(members, &all, 0, 1)?;
        let highest = self.members(members, &all.clone().backward(), 0, 1)?;
        let (Some((_, lowest_score)), Some((_, highest_score))) = (lowest.first(), highest.first()) else {
            return Ok(None);
        };
        if lowest_score != highest_score {
            return Ok(None);
        }

        let boundary_before = |name| self.boundary(members, score(lowest_score), name, false);
        let boundary_after = |name| self.boundary(members, score(lowest_score), name, true);
        let range = match names.min {
            NameLimit::Open => all,
            NameLimit::With(name) => all.from(&boundary_before(name)?),
            NameLimit::Without(name) => all.from(&boundary_after(name)?),
        };
        Ok(Some(match names.max {
            NameLimit::Open => range,
            NameLimit::With(name) => range.before(&boundary_after(name)?),
            NameLimit::Without(name) => range.before(&boundary_before(name)?),
        }))
    }

    /// Returns the members whose scores are in any of `ranges`. Fails if together they exceed the size limit of a reply.
    pub(super) fn members_in_score_ranges(
        &self,
        members: &Members<'_>,
        ranges: &[ScoreRange],
    ) -> Result<Vec<Member>, Stop> {
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut is_cold = false;

        for scores in ranges {
            match self.members(members, &members.range_of_scores(*scores), 0, usize::MAX) {
                // Continue after a cache miss, so that all missing entries are recorded and fetched from the
                // disk together.
                Err(Stop::WouldRead) => is_cold = true,
                more => {
                    let more = more?;
                    bytes += more.iter().map(|(name, value)| (name.len() + value.len()) as u64).sum::<u64>();
                    self.check_read(bytes)?;
                    found.extend(more);
                }
            }
        }

        if is_cold { Err(Stop::WouldRead) } else { Ok(found) }
    }

    /// Returns up to `count` members of the by-score `range` after its first `skip`, in a sorted set of `total`
    /// members. A large offset is converted to ranks, so that the skipped members need not be read.
    pub(super) fn selected(
        &self,
        members: &Members<'_>,
        range: ElementRange<'_>,
        Selection { is_reversed, skip, count }: Selection,
        total: u64,
    ) -> Result<Vec<Member>, Stop> {
        if !self.is_far(skip) {
            let range = if is_reversed { range.backward() } else { range };
            return self.adjacent(members, &range, skip, count);
        }

        let whole = members.by_score();
        let (set_start, _) = whole.bounds();
        let (low, _) = range.bounds();
        let first_rank = size(self.view().count(&whole.within(set_start, low))?);
        let end_rank = first_rank.saturating_add(size(self.view().count(&range)?));

        let ranks = if is_reversed {
            let end = end_rank.saturating_sub(skip).max(first_rank);
            end.saturating_sub(count).max(first_rank)..end
        } else {
            let start = first_rank.saturating_add(skip).min(end_rank);
            start..start.saturating_add(count).min(end_rank)
        };
        self.members_at_ranks(members, &ranks, size(total))
    }

    /// Returns the members at `ranks` in a sorted set of `total` members, in no particular order. The scan starts at
    /// the nearer end, or at a nearby member from the rank index (an anchor) if both ends are far. An anchor comes with
    /// the number of members before it.
    pub(super) fn members_at_ranks(
        &self,
        members: &Members<'_>,
        ranks: &Range<usize>,
        total: usize,
    ) -> Result<Vec<Member>, Stop> {
        if ranks.is_empty() {
            return Ok(Vec::new());
        }

        let range = members.by_score();
        let members_after = total.saturating_sub(ranks.end);
        if self.is_far(ranks.start.min(members_after))
            && let Some((from, before)) = self.view().anchor(&range, ranks.start as u64)?
        {
            debug_assert!(size(before) <= ranks.start, "an anchor at {before} is past the ranks {ranks:?}");
            let skip = ranks.start.saturating_sub(size(before));
            return self.adjacent(members, &range.from(&from), skip, ranks.len());
        }

        if ranks.start <= members_after {
            self.adjacent(members, &range, ranks.start, ranks.len())
        } else {
            self.adjacent(members, &range.backward(), members_after, ranks.len())
        }
    }

    /// Returns up to `count` members of a by-score range after the first `skip`, in no particular order.
    fn adjacent(
        &self,
        members: &Members<'_>,
        range: &ElementRange<'_>,
        skip: usize,
        count: usize,
    ) -> Result<Vec<Member>, Stop> {
        self.resolve_ties(members, self.members(members, range, skip, count)?)
    }

    /// Returns whether looking a rank up in the in-memory index of a sorted set's ranks is cheaper than
    /// scanning past `skip` members.
    pub(super) fn is_far(&self, skip: usize) -> bool {
        self.view().anchored_every().is_some_and(|every| skip > every)
    }
}

impl<'k> Members<'k> {
    /// Returns the key range of the members with these scores.
    pub(super) fn range_of_scores(&self, scores: ScoreRange) -> ElementRange<'k> {
        let (low, high) = scores.places();
        self.by_score().from(&low).before(&high)
    }
}

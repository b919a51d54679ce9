//! Ranges of members of expanded sorted sets, by rank, score or name: counted without reading the members, and found without reading those before them,
//! where the view knows some members by their ranks.

use super::members::{Member, Members, Shape};
use super::name::{NAME_BYTES_MAX, ordered};
use super::{ElementRange, Expanded, Part, ScoreRange};
use crate::context::Context;
use crate::error::Stop;
use crate::float::score;
use crate::view::TAG_SORTED_SET;
use std::ops::Range;

/// Members by name, of a sorted set whose scores are all equal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NameRange<'p> {
    pub(crate) min: NameLimit<'p>,
    pub(crate) max: NameLimit<'p>,
}

/// An end of a range of names.
#[derive(Debug, Clone, Copy)]
pub(crate) enum NameLimit<'p> {
    /// The first or last one there is.
    Open,
    With(&'p [u8]),
    Without(&'p [u8]),
}

impl NameLimit<'_> {
    /// Whether keys are in the order of names around it: they have only the beginning of a long one.
    fn is_exact(&self) -> bool {
        match self {
            NameLimit::Open => true,
            NameLimit::With(name) | NameLimit::Without(name) => name.len() <= NAME_BYTES_MAX,
        }
    }
}

/// What a range leaves out, and how many members are wanted of it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Selection {
    /// Whether it is counted from the highest member.
    pub(super) is_reversed: bool,
    pub(super) skip: usize,
    pub(super) count: usize,
}

fn size(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

impl Context<'_, '_> {
    /// How many members of an expanded sorted set a part has; `None`: the members have to be looked at.
    pub(crate) fn counted(&self, key: &[u8], part: &Part<'_>) -> Result<Option<usize>, Stop> {
        let found = self.record(key)?.filter(|record| record.tag == TAG_SORTED_SET);
        let Some(all) = found.and_then(|record| Expanded::read(&record.value, None)) else { return Ok(None) };
        let members = Members { key, shape: Shape::Sorted, incarnation: all.incarnation };
        let range = match part {
            Part::Scores { scores, .. } => Some(members.of_scores(*scores)),
            Part::Names { names, .. } => self.of_names(&members, names)?,
            _ => None,
        };
        range.map(|range| Ok(size(self.view().count(&range)?))).transpose()
    }

    /// Where members with names in a range are; `None`: their scores differ, or the keys do not tell.
    pub(super) fn of_names<'k>(
        &self,
        members: &Members<'k>,
        names: &NameRange<'_>,
    ) -> Result<Option<ElementRange<'k>>, Stop> {
        if !names.min.is_exact() || !names.max.is_exact() {
            return Ok(None);
        }
        let all = members.by_score();
        let lowest = self.members(members, &all, 0, 1)?;
        let highest = self.members(members, &all.clone().backward(), 0, 1)?;
        let (Some((_, first)), Some((_, last))) = (lowest.first(), highest.first()) else { return Ok(None) };
        if first != last {
            return Ok(None);
        }
        let place = ordered(score(first));
        let key = |name: &[u8]| [&place[..], name].concat();
        let range = match names.min {
            NameLimit::Open => all,
            NameLimit::With(name) => all.from(&key(name)),
            NameLimit::Without(name) => all.after(&key(name)),
        };
        Ok(Some(match names.max {
            NameLimit::Open => range,
            NameLimit::With(name) => range.up_to(&key(name)),
            NameLimit::Without(name) => range.before(&key(name)),
        }))
    }

    /// The members in all of these ranges.
    pub(super) fn of_all_scores(
        &self,
        members: &Members<'_>,
        ranges: &[ScoreRange],
    ) -> Result<Vec<Member>, Stop> {
        let (mut found, mut bytes, mut is_cold) = (Vec::new(), 0, false);
        for scores in ranges {
            match self.members(members, &members.of_scores(*scores), 0, usize::MAX) {
                // The view notes all that it lacks, to be read together.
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

    /// Some members of a range in a set of so many.
    pub(super) fn selected(
        &self,
        members: &Members<'_>,
        range: ElementRange<'_>,
        Selection { is_reversed, skip, count }: Selection,
        all: u64,
    ) -> Result<Vec<Member>, Stop> {
        if !self.is_far(skip) {
            let range = if is_reversed { range.backward() } else { range };
            return self.members(members, &range, skip, count);
        }
        let (whole, (low, _)) = (members.by_score(), range.bounds());
        let before = size(self.view().count(&whole.within(whole.bounds().0, low))?);
        let behind = before.saturating_add(size(self.view().count(&range)?));
        let ranks = if is_reversed {
            let end = behind.saturating_sub(skip).max(before);
            end.saturating_sub(count).max(before)..end
        } else {
            let start = before.saturating_add(skip).min(behind);
            start..start.saturating_add(count).min(behind)
        };
        self.ranked(members, &ranks, size(all))
    }

    /// The members of some ranks in a set of `all` members.
    pub(super) fn ranked(
        &self,
        members: &Members<'_>,
        ranks: &Range<usize>,
        all: usize,
    ) -> Result<Vec<Member>, Stop> {
        if ranks.is_empty() {
            return Ok(Vec::new());
        }
        let (range, behind) = (members.by_score(), all.saturating_sub(ranks.end));
        if self.is_far(ranks.start.min(behind))
            && let Some((from, before)) = self.view().anchor(&range, ranks.start as u64)?
        {
            let skip = ranks.start.saturating_sub(size(before));
            return self.members(members, &range.from(&from), skip, ranks.len());
        }
        if ranks.start <= behind {
            self.members(members, &range, ranks.start, ranks.len())
        } else {
            self.members(members, &range.backward(), behind, ranks.len())
        }
    }

    /// Whether it is better to look for a known member than to pass so many.
    fn is_far(&self, skip: usize) -> bool {
        self.view().anchored_every().is_some_and(|every| skip > every)
    }
}

impl<'k> Members<'k> {
    /// Where members with these scores are.
    pub(super) fn of_scores(&self, scores: ScoreRange) -> ElementRange<'k> {
        let (low, high) = scores.places();
        self.by_score().from(&low).before(&high)
    }
}

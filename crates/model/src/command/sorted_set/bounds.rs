//! The bounds of sorted set ranges: by rank, by score or by name.

use super::entry::{count, entries};
use crate::element::{NameLimit, NameRange, Part, ScoreRange};
use crate::error::ErrorReply;
use crate::float;
use crate::number;
use crate::packed::Packed;
use std::ops::Range;

/// The two ends of a range, the lower one first.
#[derive(Debug, Clone, Copy)]
pub(super) enum Bounds<'r> {
    /// Inclusive ranks. Negative ranks count from the end.
    Ranks(i64, i64),
    /// A range of scores.
    Scores(ScoreEnd, ScoreEnd),
    /// Members in byte order. This is meaningful only if all scores are equal; otherwise the result matches
    /// that of Redis.
    Names(NameEnd<'r>, NameEnd<'r>),
}

/// A bound of a score range: `1.5` (inclusive) or `(1.5` (exclusive).
#[derive(Debug, Clone, Copy)]
pub(super) struct ScoreEnd {
    score: f64,
    is_excluded: bool,
}

/// A bound of a range of member names.
#[derive(Debug, Clone, Copy)]
pub(super) enum NameEnd<'r> {
    /// `-`: lower than every member.
    Lowest,
    /// `+`: higher than every member.
    Highest,
    /// `[member`: an inclusive bound.
    With(&'r [u8]),
    /// `(member`: an exclusive bound.
    Without(&'r [u8]),
}

impl<'r> Bounds<'r> {
    pub(super) fn ranks(start: &[u8], stop: &[u8]) -> Result<Bounds<'r>, ErrorReply> {
        Ok(Bounds::Ranks(number::integer(start)?, number::integer(stop)?))
    }

    pub(super) fn scores(min: &[u8], max: &[u8]) -> Result<Bounds<'r>, ErrorReply> {
        match (ScoreEnd::read(min), ScoreEnd::read(max)) {
            (Some(min), Some(max)) => Ok(Bounds::Scores(min, max)),
            _ => Err(ErrorReply::new("ERR min or max is not a float")),
        }
    }

    pub(super) fn names(min: &'r [u8], max: &'r [u8]) -> Result<Bounds<'r>, ErrorReply> {
        match (NameEnd::read(min), NameEnd::read(max)) {
            (Some(min), Some(max)) => Ok(Bounds::Names(min, max)),
            _ => Err(ErrorReply::new("ERR min or max not valid string range item")),
        }
    }

    /// Describes which members of a sorted set to read: up to `count` within these bounds, after skipping the
    /// first `skip`. For a range of ranks, `skip` and `count` are ignored.
    pub(super) fn part(&self, is_reversed: bool, (skip, count): (usize, usize)) -> Part<'r> {
        match self {
            Bounds::Ranks(start, stop) => Part::Ranks { start: *start, stop: *stop, is_reversed },
            Bounds::Scores(min, max) => {
                let scores = ScoreRange::new((min.score, !min.is_excluded), (max.score, !max.is_excluded));
                Part::Scores { scores, is_reversed, skip, count }
            }
            // The bounds are reversed, so the range is empty.
            Bounds::Names(NameEnd::Highest, _) | Bounds::Names(_, NameEnd::Lowest) => Part::Named(&[]),
            Bounds::Names(min, max) => {
                let names = NameRange { min: min.limit(), max: max.limit() };
                Part::Names { names, is_reversed, skip, count }
            }
        }
    }

    /// Returns the indexes of the members in the range, counted from the lowest score. If `is_reversed`, the
    /// given ranks count from the highest score, and names are searched from that end.
    pub(super) fn places(&self, set: &Packed, is_reversed: bool) -> Range<usize> {
        match self {
            Bounds::Ranks(start, stop) => {
                let all = count(set);
                let ranks = number::places(*start, *stop, all);
                if is_reversed { all - ranks.end..all - ranks.start } else { ranks }
            }
            Bounds::Scores(min, max) => {
                // The members are sorted by score: skip those below the minimum, and count those up to the maximum.
                let from = entries(set).take_while(|entry| !min.is_below(entry.score)).count();
                let inside = entries(set).skip(from).take_while(|entry| max.is_above(entry.score)).count();
                from..from + inside
            }
            Bounds::Names(min, max) => {
                let names: Vec<_> = entries(set).map(|entry| entry.member).collect();
                by_name(&names, *min, *max, is_reversed)
            }
        }
    }
}

/// Returns the indexes of the consecutive `names` between `min` and `max`, for a lexicographical range. `names` are the
/// members of a sorted set in their order, and `is_reversed` searches from the last one.
fn by_name(names: &[&[u8]], min: NameEnd<'_>, max: NameEnd<'_>, is_reversed: bool) -> Range<usize> {
    let is_low_enough = |name: &&[u8]| max.is_above(name);
    let is_high_enough = |name: &&[u8]| min.is_below(name);

    // If scores differ, the names are not sorted. Like Redis, check both ends first and then scan from one of
    // them.
    if !names.last().is_some_and(is_high_enough) || !names.first().is_some_and(is_low_enough) {
        return 0..0;
    }

    if is_reversed {
        let end = names.iter().rposition(is_low_enough).map_or(0, |last| last + 1);
        let inside = names.iter().take(end).rev().take_while(|name| is_high_enough(name)).count();
        end - inside..end
    } else {
        let start = names.iter().take_while(|name| !is_high_enough(name)).count();
        let inside = names.iter().skip(start).take_while(|name| is_low_enough(name)).count();
        start..start + inside
    }
}

impl ScoreEnd {
    fn read(text: &[u8]) -> Option<ScoreEnd> {
        let (is_excluded, text) = match text {
            [b'(', rest @ ..] => (true, rest),
            all => (false, all),
        };
        // Redis parses an empty bound as 0 and ignores leading whitespace.
        let score = if text.is_empty() { Some(0.0) } else { float::parse_rounded(text.trim_ascii_start()) };
        Some(ScoreEnd { score: score?, is_excluded })
    }

    /// Returns whether `score` satisfies this bound as a lower bound.
    fn is_below(self, score: f64) -> bool {
        if self.is_excluded { self.score < score } else { self.score <= score }
    }

    /// Returns whether `score` satisfies this bound as an upper bound.
    fn is_above(self, score: f64) -> bool {
        if self.is_excluded { self.score > score } else { self.score >= score }
    }
}

impl<'r> NameEnd<'r> {
    fn read(text: &'r [u8]) -> Option<NameEnd<'r>> {
        match text {
            [b'-'] => Some(NameEnd::Lowest),
            [b'+'] => Some(NameEnd::Highest),
            [b'[', name @ ..] => Some(NameEnd::With(name)),
            [b'(', name @ ..] => Some(NameEnd::Without(name)),
            _ => None,
        }
    }

    fn limit(self) -> NameLimit<'r> {
        match self {
            NameEnd::Lowest | NameEnd::Highest => NameLimit::Open,
            NameEnd::With(name) => NameLimit::With(name),
            NameEnd::Without(name) => NameLimit::Without(name),
        }
    }

    fn is_below(self, name: &[u8]) -> bool {
        match self {
            NameEnd::Lowest => true,
            NameEnd::Highest => false,
            NameEnd::With(end) => end <= name,
            NameEnd::Without(end) => end < name,
        }
    }

    fn is_above(self, name: &[u8]) -> bool {
        match self {
            NameEnd::Lowest => false,
            NameEnd::Highest => true,
            NameEnd::With(end) => end >= name,
            NameEnd::Without(end) => end > name,
        }
    }
}

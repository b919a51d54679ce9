//! The order of sorted set members whose storage keys do not determine it.
//!
//! Members are *tied* if they have the same score and long [names](super::name) with the same beginning. Their
//! keys are adjacent, and such a *run* is stored in the order of their digests. It occupies the same ranks in
//! the order of keys as in the order of names. Commands therefore count and locate members by key, and use
//! this module to translate between a key and the name that has the same rank.

use super::cursor::PAGE_BYTES;
use super::members::{Member, Members};
use super::name::{DIGEST_BYTES, NAME_BYTES_MAX, SCORE_BYTES, by_score, is_named_by_key, ordered, split};
use super::{ElementRange, rest_of};
use crate::context::{Context, damaged};
use crate::element_value::ElementValue;
use crate::error::Stop;
use crate::float::score;
use std::ops::{Bound, ControlFlow, RangeBounds};

/// Returns the prefix that the key suffix `rest` shares with its ties, or `None` if its name is short.
pub(super) fn tied_prefix(rest: &[u8]) -> Option<&[u8]> {
    rest.get(..SCORE_BYTES + NAME_BYTES_MAX).filter(|_| !is_named_by_key(rest))
}

/// Returns the key range of the run with this prefix. `set` is any by-score range of the sorted set.
fn run_of<'k>(set: &ElementRange<'k>, prefix: &[u8]) -> ElementRange<'k> {
    set.whole().after(prefix).up_to(&[prefix, &[u8::MAX; DIGEST_BYTES]].concat())
}

/// A member's encoded score and full name, which compare as Redis orders members.
type SortKey = ([u8; SCORE_BYTES], Vec<u8>);

/// Members that are adjacent in the order of scores and names.
pub(super) struct Slice<'k> {
    /// The keys of the members, and of all that are tied with them.
    pub(super) range: ElementRange<'k>,
    /// The first member, if `range` has lower ones.
    lowest: Option<SortKey>,
    /// The last member, if `range` has higher ones.
    highest: Option<SortKey>,
}

impl Slice<'_> {
    /// Returns whether the slice begins or ends inside a run, so that its range has other members too.
    pub(super) fn splits_run(&self) -> bool {
        self.lowest.is_some() || self.highest.is_some()
    }

    /// Returns whether a member of the slice's range belongs to the slice.
    pub(super) fn contains(&self, (name, value): &Member) -> bool {
        self.contains_name(ordered(score(value)), name)
    }

    fn widen(&mut self, run: ElementRange<'_>) {
        if run.low < self.range.low {
            self.range.low = run.low;
        }
        if run.high > self.range.high {
            self.range.high = run.high;
        }
    }

    fn contains_name(&self, encoded_score: [u8; SCORE_BYTES], name: &[u8]) -> bool {
        let compare = |end: &SortKey| (encoded_score, name).cmp(&(end.0, &end.1));
        self.lowest.as_ref().is_none_or(|end| compare(end).is_ge())
            && self.highest.as_ref().is_none_or(|end| compare(end).is_le())
    }
}

/// A decoded by-score entry.
pub(super) struct ScoreEntry<'e> {
    pub(super) rest: &'e [u8],
    pub(super) stored: &'e ElementValue<'e>,
    encoded_score: [u8; SCORE_BYTES],
    name: &'e [u8],
}

/// The position of a key in a run of at least two members.
#[derive(Clone)]
struct Tie<'k> {
    run: ElementRange<'k>,
    rank: usize,
    count: usize,
}

impl Context<'_, '_> {
    /// Returns the members that have the ranks of the keys between two existing key suffixes, inclusive and in either
    /// order. `set` is any by-score range of the sorted set. Reads nothing if both names are short. Members with the
    /// same score and long names that begin alike form a run, whose keys are not in the order of the names. If an end
    /// falls inside a run, the slice covers the whole run, and records the name at which it really ends.
    pub(super) fn slice<'k>(
        &self,
        set: &ElementRange<'k>,
        one: &[u8],
        other: &[u8],
    ) -> Result<Slice<'k>, Stop> {
        let first = one.min(other);
        let last = one.max(other);
        let mut slice = Slice { range: set.whole().from(first).up_to(last), lowest: None, highest: None };

        // Ask for both runs before stopping at a cache miss, so that they are fetched together.
        let low = self.tie(set, first);
        let high = if first == last { low.clone() } else { self.tie(set, last) };

        if let Some(Tie { run, rank, .. }) = low?.filter(|tie| tie.rank > 0) {
            slice.lowest = Some(self.nth_by_name(&run, rank)?);
            slice.widen(run);
        }
        if let Some(Tie { run, rank, .. }) = high?.filter(|tie| tie.rank + 1 < tie.count) {
            slice.highest = Some(self.nth_by_name(&run, rank)?);
            slice.widen(run);
        }
        Ok(slice)
    }

    /// Visits the members of a slice in the order of their keys. Fails if they exceed the limit on reads.
    pub(super) fn visit_slice(
        &self,
        slice: &Slice<'_>,
        mut each: impl FnMut(&ScoreEntry<'_>),
    ) -> Result<(), Stop> {
        let bytes_max = self.reply_bytes_max();
        let mut bytes = 0;

        self.visit_by_score(&slice.range, |entry| {
            if slice.contains_name(entry.encoded_score, entry.name) {
                bytes += (size_of::<Member>() + entry.name.len()) as u64;
                each(entry);
            }
            if bytes > bytes_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(self.check_read(bytes)?)
    }

    /// Corrects members of a sorted set that were read from adjacent keys, if they begin or end among tied members:
    /// those with the same score and long names that begin alike, whose keys are not in the order of their names.
    /// Returns the members that really have those ranks, unsorted.
    pub(super) fn resolve_ties(
        &self,
        members: &Members<'_>,
        mut found: Vec<Member>,
    ) -> Result<Vec<Member>, Stop> {
        let Some((first, last)) = found.first().zip(found.last()) else { return Ok(found) };
        let ((first_name, _), (last_name, _)) = (first, last);
        if first_name.len().max(last_name.len()) <= NAME_BYTES_MAX {
            return Ok(found);
        }

        let key = |(name, value): &Member| by_score(members.key, members.incarnation, score(value), name);
        let slice =
            self.slice(&members.by_score(), rest_of(key(first).tree_key()), rest_of(key(last).tree_key()))?;

        if slice.splits_run() {
            found.clear();
            self.visit_slice(&slice, |entry| {
                found.extend(members.read(&slice.range, entry.rest, entry.stored));
            })?;
        }
        Ok(found)
    }

    /// Returns a key suffix that has as many keys before it as the set has members before this score and name.
    /// With `includes_name`, a member of that name counts too.
    pub(super) fn boundary(
        &self,
        members: &Members<'_>,
        score: f64,
        name: &[u8],
        includes_name: bool,
    ) -> Result<Vec<u8>, Stop> {
        let mut rest = [&ordered(score)[..], name].concat();
        let Some(prefix) = tied_prefix(&rest) else {
            if includes_name {
                // Appending a zero byte gives the lowest key after this one.
                rest.push(0);
            }
            return Ok(rest);
        };

        // Long names with the same score and beginning are not stored in their order. So count the lower names among
        // them, and then return the suffix that follows that many of their keys.
        let run = run_of(&members.by_score(), prefix);
        let mut below = 0_usize;
        self.visit_by_score(&run, |entry| {
            below += usize::from(entry.name < name || includes_name && entry.name == name);
            ControlFlow::Continue(())
        })?;

        if below == 0 {
            return Ok(rest_of(&run.low).to_vec());
        }

        self.elements(&run, &mut |key, _| {
            below -= 1;
            if below > 0 {
                return ControlFlow::Continue(());
            }
            rest = [key, &[0]].concat();
            ControlFlow::Break(())
        })?;
        Ok(rest)
    }

    /// Returns the position of an existing key suffix in its run: the members of a sorted set with the same score and
    /// long names that begin alike. Returns `None` if its name is short, or it is alone in the run.
    fn tie<'k>(&self, set: &ElementRange<'k>, rest: &[u8]) -> Result<Option<Tie<'k>>, Stop> {
        let Some(prefix) = tied_prefix(rest) else { return Ok(None) };
        let mut tie = Tie { run: run_of(set, prefix), rank: 0, count: 0 };
        self.elements(&tie.run, &mut |other, _| {
            tie.rank += usize::from(other < rest);
            tie.count += 1;
            ControlFlow::Continue(())
        })?;
        Ok((tie.count > 1).then_some(tie))
    }

    /// Returns the member that has `rank` lower names in a run (members with the same score and long names that begin
    /// alike, stored in the order of their digests). Needs memory for only one page.
    ///
    /// This is a quickselect with many pivots. Digests shuffle a run, so its first page is a random sample.
    fn nth_by_name(&self, run: &ElementRange<'_>, mut rank: usize) -> Result<SortKey, Stop> {
        let mut low: Bound<Vec<u8>> = Bound::Unbounded;
        let mut high: Bound<Vec<u8>> = Bound::Unbounded;
        loop {
            let candidates = (low.as_ref().map(Vec::as_slice), high.as_ref().map(Vec::as_slice));
            let is_candidate = |name: &[u8]| RangeBounds::<[u8]>::contains(&candidates, name);

            // Collect up to a page of the names between `low` and `high`. If that is all of them, they decide.
            let mut pivots = Vec::new();
            let mut bytes = 0;
            self.visit_by_score(run, |entry| {
                if is_candidate(entry.name) {
                    bytes += entry.name.len();
                    pivots.push((entry.encoded_score, entry.name.to_vec()));
                }
                if bytes < PAGE_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            pivots.sort_unstable();
            if bytes < PAGE_BYTES {
                return pivots.into_iter().nth(rank).ok_or_else(|| damaged(run.owner, "has lost elements"));
            }

            // Each candidate counts towards the first pivot that is not below it.
            let mut counts = vec![0; pivots.len()];
            self.visit_by_score(run, |entry| {
                let index = pivots.partition_point(|(_, pivot)| pivot.as_slice() < entry.name);
                if let Some(count) = counts.get_mut(index) {
                    *count += usize::from(is_candidate(entry.name));
                }
                ControlFlow::Continue(())
            })?;

            // Return the pivot that has the rank, or narrow the bounds to the gap between pivots that contains it.
            for ((score, name), count) in pivots.into_iter().zip(counts) {
                if rank + 1 == count {
                    return Ok((score, name));
                }
                if rank < count {
                    high = Bound::Excluded(name);
                    break;
                }
                rank -= count;
                low = Bound::Excluded(name);
            }
        }
    }

    /// Calls `each` with the decoded by-score entries of a sorted set in `range`, until it breaks. Fails at a damaged
    /// entry.
    fn visit_by_score(
        &self,
        range: &ElementRange<'_>,
        mut each: impl FnMut(&ScoreEntry<'_>) -> ControlFlow<()>,
    ) -> Result<(), Stop> {
        let mut outcome = Ok(());
        self.elements(range, &mut |rest, stored| {
            if let Some((&encoded_score, in_key)) = rest.split_first_chunk()
                && let Some((name, _)) = split(in_key, stored)
            {
                return each(&ScoreEntry { rest, stored, encoded_score, name });
            }
            outcome = Err(damaged(range.owner, "is damaged"));
            ControlFlow::Break(())
        })?;
        outcome
    }
}

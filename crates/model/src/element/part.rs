//! Partial reads and writes of collections. A large hash, set or sorted set is stored *expanded*, with
//! separate entries for each element. A command that accesses only some of the elements reads these into a
//! small *packed* (single-value) collection and treats it like a whole one. The collection that it writes
//! back is compared with the one that it read, and only the difference is stored.

use super::builder::Builder;
use super::entry_size::expanded_bytes_min;
use super::members::{Member, Members, Shape, sort_by_score};
use super::name::{HASH_BYTES, SCORE_BYTES, hash, ordered};
use super::range::{NameRange, Selection};
use super::sample::HASHES;
use super::small::SHORT_BYTES_MAX;
use super::{ElementRange, Expanded, Incarnation, rest_of};
use crate::context::{Context, damaged};
use crate::error::{ErrorReply, Stop};
use crate::hints::WholeRead;
use crate::number::places;
use crate::packed::Packed;
use crate::reply::Reply;
use crate::value_type::ValueType;
use crate::view::Record;
use bytes::Bytes;
use smallvec::SmallVec;
use std::ops::ControlFlow;

/// Redis returns a collection of up to this many short elements in a single call of `SSCAN` and similar
/// commands, regardless of `COUNT`. Applications rely on this.
const SCANNED_WHOLE_MAX: u64 = 128;

/// The number of members that the random window (a range of name hashes) of a single pop is sized for.
const WINDOW_MEMBERS: usize = 3;
/// The same when commands are pipelined, and share the window.
const SHARED_WINDOW_MEMBERS: usize = 9;
/// In sets with more members than this, pops in quick succession pick their members from one shared random
/// range of name hashes.
pub(crate) const INDEPENDENT_POPS_MEMBERS_MAX: u64 = 4_096;
/// The number of random windows (ranges of name hashes) that may yield too few elements before the width is
/// doubled for each further attempt.
const NARROW_WINDOWS: usize = 4;
/// When random members are picked from a range of name hashes that had to be widened, the read is allowed at
/// least this many members. Pops leave clusters of members separated by long gaps, and reading a whole
/// cluster avoids favouring some of its members.
const RUN_MAX: usize = 256;

/// The number of members for which a read allocates room before it knows that they exist.
const RESERVED_MEMBERS_MAX: usize = 16;

/// The elements of a collection that a command accesses.
pub(crate) enum Part<'p> {
    /// Elements with these names.
    Named(&'p [&'p [u8]]),
    /// At least this many random members of a set, for a pop.
    Random(usize),
    /// Members of a sorted set, by first and last rank. Negative ranks count from the end. If `is_reversed`,
    /// ranks count from the highest score.
    Ranks { start: i64, stop: i64, is_reversed: bool },
    /// Members of a sorted set, by score.
    Scores { scores: ScoreRange, is_reversed: bool, skip: usize, count: usize },
    /// All members of a sorted set whose scores are in one of these disjoint ranges.
    AllScores(&'p [ScoreRange]),
    /// Members of a sorted set by name, if all scores are equal; otherwise all members.
    Names { names: NameRange<'p>, is_reversed: bool, skip: usize, count: usize },
}

enum ReadPart {
    Whole(Packed),
    /// The requested elements of an expanded collection, and its expiry time.
    Elements(Shape, Vec<Member>, Option<u64>),
}

/// What a command has read of a sorted set.
pub(crate) enum SortedPart {
    /// The whole set, from which the command has yet to select.
    Whole(Packed),
    /// The requested members in ascending order.
    Selected(Vec<Member>),
    /// The finished reply.
    Reply(Reply),
}

/// A range of scores from `low` (inclusive) to `high` (exclusive), in their order-preserving encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScoreRange {
    low: u64,
    high: u64,
}

impl ScoreRange {
    /// Creates a range between two scores, each with a flag for whether it is included.
    pub(crate) fn new((min, has_min): (f64, bool), (max, has_max): (f64, bool)) -> ScoreRange {
        let place = |score| u64::from_be_bytes(ordered(score));
        // No score encodes to `u64::MAX`, so this cannot overflow.
        ScoreRange { low: place(min) + u64::from(!has_min), high: place(max) + u64::from(has_max) }
    }

    /// Returns the bounds as they are encoded in keys.
    pub(super) fn places(self) -> ([u8; SCORE_BYTES], [u8; SCORE_BYTES]) {
        (self.low.to_be_bytes(), self.high.to_be_bytes())
    }
}

impl<'r> Context<'_, 'r> {
    /// Reads the part of a collection that a command accesses. A packed (single-value) collection is returned
    /// whole. For an expanded one, which has separate entries for each element, the result holds those of the
    /// requested elements that exist. They are also remembered, so that a later write stores only the changes to them.
    pub(crate) fn part(&self, key: &[u8], value_type: ValueType, part: &Part<'_>) -> Result<Packed, Stop> {
        match self.read_part(key, self.record(key)?, value_type, part)? {
            ReadPart::Whole(whole) => Ok(whole),
            ReadPart::Elements(shape, elements, expires_at) => {
                let packed = shape.pack(elements).into_packed(expires_at)?;
                self.note_part(key, &packed);
                Ok(packed)
            }
        }
    }

    /// Reads a part of a sorted set for a command that only returns the members, and so need not pack them. Returns the
    /// finished reply (with scores if `has_scores`) if one short scan yields it, the whole set if the command has to
    /// select the part itself, and otherwise the members of the part in ascending order.
    pub(crate) fn sorted_part(
        &self,
        key: &[u8],
        part: &Part<'_>,
        has_scores: bool,
    ) -> Result<SortedPart, Stop> {
        let found = self.record(key)?;
        let sorted_set = found.as_ref().filter(|record| record.value_type == ValueType::SortedSet);
        if let Some(all) = sorted_set.and_then(|record| Expanded::read(&record.value, None))
            && let Some(reply) = self.range_reply(key, &all, part, has_scores)?
        {
            return Ok(SortedPart::Reply(reply));
        }

        let mut members = match self.read_part(key, found, ValueType::SortedSet, part)? {
            ReadPart::Whole(whole) => return Ok(SortedPart::Whole(whole)),
            ReadPart::Elements(_, members, _) => members,
        };
        sort_by_score(&mut members);
        Ok(SortedPart::Selected(members))
    }

    /// Reads the elements in `part` of the collection under `key`, whose record is `found`, without expired hash
    /// fields. Returns the whole collection instead if it is packed or absent, or for a range of names among members
    /// whose scores differ.
    fn read_part(
        &self,
        key: &[u8],
        found: Option<Record>,
        value_type: ValueType,
        part: &Part<'_>,
    ) -> Result<ReadPart, Stop> {
        let all = found.as_ref().filter(|record| record.value_type == value_type);
        let all = all.and_then(|record| Expanded::read(&record.value, record.expires_at));
        let (Some(all), Some(shape)) = (all, Shape::of(value_type)) else {
            return self.collection_of(key, found, value_type).map(ReadPart::Whole);
        };

        let members = Members { key, shape, incarnation: all.incarnation };
        let named = if let Part::Named(names) = part { Some(*names) } else { None };
        let expired = self.expired_field_names(&members, &all, named)?;
        let mut elements = match part {
            Part::Named(names) => self.look_up_names(&members, names)?,
            Part::Random(1) => self.candidates_for_pop(&members, all.count)?,
            Part::Random(count) => self.draw(&members, *count, all.count)?,
            Part::Ranks { start, stop, is_reversed } => {
                let size = usize::try_from(all.count).unwrap_or(usize::MAX);
                let ranks = places(*start, *stop, size);
                // Reversed ranks count from the highest score, but `members_at_ranks` counts from the lowest.
                let ranks = if *is_reversed { size - ranks.end..size - ranks.start } else { ranks };
                self.members_at_ranks(&members, &ranks, size)?
            }
            Part::Scores { scores, is_reversed, skip, count } => {
                let selection = Selection { is_reversed: *is_reversed, skip: *skip, count: *count };
                self.selected(&members, members.range_of_scores(*scores), selection, all.count)?
            }
            Part::AllScores(ranges) => self.members_in_score_ranges(&members, ranges)?,
            Part::Names { names, is_reversed, skip, count } => match self.range_of_names(&members, names)? {
                Some(range) => {
                    let selection = Selection { is_reversed: *is_reversed, skip: *skip, count: *count };
                    self.selected(&members, range, selection, all.count)?
                }
                None => return self.collection_of(key, found, value_type).map(ReadPart::Whole),
            },
        };

        if !expired.is_empty() {
            elements.retain(|(name, _)| !expired.contains(name));
        }
        Ok(ReadPart::Elements(shape, elements, all.expires_at))
    }

    /// Whether the command has read only a subset of the elements of the collection under `key`.
    pub(crate) fn is_part(&self, key: &[u8]) -> bool {
        self.part_of(key).is_some()
    }

    /// Returns the progress of reading all members of an expanded set. Returns `None` if the command has not
    /// read such a set, or if it has more than `count_max` members.
    pub(crate) fn whole_read(&self, key: &[u8], count_max: u64) -> Option<WholeRead> {
        let (incarnation, _) = self.seen(key).filter(|(_, count)| *count <= count_max)?;
        let all = Members { key, shape: Shape::Set, incarnation }.by_name();
        Some(self.view().whole_read(&self.within_budget(&all)))
    }

    /// Returns about `count` elements starting at `cursor`, and the next cursor, which is 0 at the end.
    /// Returns `None` if the collection is not expanded.
    ///
    /// A cursor is the lowest name hash not yet returned. Elements with equal hashes are returned together.
    pub(crate) fn scanned(
        &self,
        key: &[u8],
        value_type: ValueType,
        cursor: u64,
        count: usize,
    ) -> Result<Option<(Packed, u64)>, Stop> {
        let found = self.record(key)?.filter(|record| record.value_type == value_type);
        let all = found.and_then(|record| Expanded::read(&record.value, record.expires_at));
        let (Some(all), Some(shape)) = (all, Shape::of(value_type)) else { return Ok(None) };
        let members = Members { key, shape, incarnation: all.incarnation };
        // Hashes have 32 bits, so a larger cursor is past the end.
        let Ok(from) = u32::try_from(cursor) else { return Ok(Some((Packed::default(), 0))) };

        let count = if self.is_scanned_whole(&members, all.count)? { usize::MAX } else { count };
        let mut found = self.members(&members, &members.by_name().from(&from.to_be_bytes()), 0, count)?;

        // A full page is extended by the remaining elements with its last hash, because a cursor is a hash.
        let mut next = 0;
        if found.len() == count
            && let Some((last_name, _)) = found.last()
        {
            let last_hash = hash(last_name);
            let last = members.key_of(last_name);
            let next_hash = u32::from_be_bytes(last_hash).checked_add(1);
            let range = members.by_name().after(rest_of(last.tree_key()));
            let range = match next_hash {
                Some(next_hash) => range.before(&next_hash.to_be_bytes()),
                None => range,
            };
            found.extend(self.members(&members, &range, 0, usize::MAX)?);
            next = next_hash.unwrap_or(0);
        }

        self.retain_unexpired(&members, &all, &mut found)?;
        Ok(Some((shape.pack(found).into_packed(all.expires_at)?, next.into())))
    }

    /// Returns whether an expanded collection of `count` elements has so few and such short ones that Redis would
    /// return them all in one call of `SSCAN`, `HSCAN` or `ZSCAN`.
    fn is_scanned_whole(&self, members: &Members<'_>, count: u64) -> Result<bool, Stop> {
        if count > SCANNED_WHOLE_MAX {
            return Ok(false);
        }

        let mut is_short = true;
        self.elements(&members.by_name(), &mut |rest, value| {
            is_short = rest.len() <= HASH_BYTES + SHORT_BYTES_MAX && value.len() <= SHORT_BYTES_MAX;
            if is_short { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(is_short)
    }

    /// Returns the number of members that precede the given one in an expanded sorted set, and the total
    /// number of members.
    pub(crate) fn rank(&self, key: &[u8], score: f64, name: &[u8]) -> Result<(usize, usize), Stop> {
        let Some((incarnation, count)) = self.seen(key) else { return Ok((0, 0)) };
        let members = Members { key, shape: Shape::Sorted, incarnation };
        let boundary = self.boundary(&members, score, name, false)?;
        let below = self.view().count(&members.by_score().before(&boundary))?;
        let size = |count| usize::try_from(count).unwrap_or(usize::MAX);
        Ok((size(below), size(count)))
    }

    /// Returns the number of fields, members or elements of a collection, and whether it is expanded (stored
    /// as separate entries for each element).
    pub(crate) fn size(&self, key: &[u8], value_type: ValueType) -> Result<(usize, bool), Stop> {
        let found = self.record(key)?;
        let all = found.as_ref().filter(|record| record.value_type == value_type);
        if let Some(all) = all.and_then(|record| Expanded::read(&record.value, None)) {
            let count = all.count.saturating_sub(self.count_expired_fields(key, value_type, &all)?);
            return Ok((usize::try_from(count).unwrap_or(usize::MAX), true));
        }

        let width = Shape::of(value_type).map_or(1, Shape::width);
        Ok((self.collection_of(key, found, value_type)?.len() / width, false))
    }

    /// Looks up `names` in an expanded collection, and returns those that exist with their values, each once.
    fn look_up_names(&self, members: &Members<'_>, names: &[&[u8]]) -> Result<Vec<Member>, Stop> {
        let mut found = Vec::new();
        let mut is_cold = false;
        // An element that is named twice must appear only once.
        let mut names = SmallVec::<&[u8], 4>::from(names);
        names.sort_unstable();
        names.dedup();

        for name in names {
            match self.element(&members.key_of(name)) {
                Ok(None) => {}
                Ok(Some(value)) => {
                    let value =
                        members.value_of(name, &value).ok_or_else(|| damaged(members.key, "is damaged"))?;
                    found.push((name.to_vec(), value));
                }
                // Continue after a cache miss, so that all missing entries are recorded and fetched from the
                // disk together.
                Err(Stop::WouldRead) => is_cold = true,
                Err(error) => return Err(error),
            }
        }

        if is_cold { Err(Stop::WouldRead) } else { Ok(found) }
    }

    /// Returns the members of a set among which a single pop chooses: those whose name hashes fall in a random range.
    /// Taking the successors of a random hash instead would make most pops hit the end of the longest gap left by
    /// earlier pops, and lengthen it. `total` is the size of the set.
    fn candidates_for_pop(&self, members: &Members<'_>, total: u64) -> Result<Vec<Member>, Stop> {
        // For a large set, the view may offer a random member, from a range that successive pops share.
        if total > INDEPENDENT_POPS_MEMBERS_MAX
            && let Some(name) = self.candidate(members, total)?
        {
            return Ok(vec![(name, Vec::new())]);
        }

        let by_name = || members.by_name();
        let mut random = self.random();
        // Prefer a range that an earlier command of the same pipeline has read, because it needs no I/O.
        let previous_window = self.view().read_part(&by_name());
        let expected = if previous_window.is_some() { SHARED_WINDOW_MEMBERS } else { WINDOW_MEMBERS };
        // If the window would span all hashes, the set is tiny and is read whole.
        let Ok(mut width) = u32::try_from((HASHES / total.max(1)).saturating_mul(expected as u64)) else {
            return self.members(members, &by_name(), 0, usize::MAX);
        };

        // Limit the read: if names were chosen so that their hashes collide, a range of hashes can contain
        // any number of elements.
        let mut limit = expected.saturating_mul(8);
        if let Some((low, high)) = previous_window {
            let found = self.members(members, &by_name().within(&low, &high), 0, limit)?;
            if !found.is_empty() {
                return Ok(found);
            }
        }

        for attempt in 1.. {
            let from = random.u32(..);
            let (to, wraps) = from.overflowing_add(width);
            let from = by_name().from(&from.to_be_bytes());
            let to = to.to_be_bytes();
            let window = if wraps { from } else { from.before(&to) };
            let mut found = self.members(members, &window, 0, limit)?;

            if wraps {
                found.extend(self.members(members, &by_name().before(&to), 0, limit)?);
            }

            if !found.is_empty() {
                return Ok(found);
            }

            // Repeated misses mean that the hashes are unevenly spread, so widen the window.
            if attempt >= NARROW_WINDOWS {
                let Some(wider) = width.max(1).checked_mul(2) else { break };
                width = wider;
                limit = limit.max(RUN_MAX);
            }
        }

        self.members(members, &by_name(), 0, limit)
    }

    /// Returns a random member of a large set for a pop, or `None` if the storage layer offers none and the
    /// command has to pick one itself.
    fn candidate(&self, members: &Members<'_>, total: u64) -> Result<Option<Vec<u8>>, Stop> {
        let window = |expected: usize| {
            // Pick a random range of name hashes. It may begin before the lowest hash, so that every hash is
            // equally likely to be in it.
            let width = (HASHES / total).max(1).saturating_mul(expected as u64);
            let to = self.random().u64(1..HASHES.saturating_add(width));
            let from = u32::try_from(to.saturating_sub(width)).unwrap_or(u32::MAX);
            let window = members.by_name().from(&from.to_be_bytes());
            match u32::try_from(to) {
                Ok(to) => window.before(&to.to_be_bytes()),
                Err(_) => window,
            }
        };

        let key = self.view().candidate(&members.by_name(), &window)?;
        Ok(key.and_then(|key| Some(rest_of(&key).get(HASH_BYTES..)?.to_vec())))
    }

    /// Returns the names and values of up to `count` fields or members in `range`, after skipping the first
    /// `skip`.
    pub(crate) fn members(
        &self,
        members: &Members<'_>,
        range: &ElementRange<'_>,
        skip: usize,
        count: usize,
    ) -> Result<Vec<Member>, Stop> {
        let range = range.clone().limit(skip.saturating_add(count).min(range.elements_max()));
        let mut found = Vec::with_capacity(count.min(RESERVED_MEMBERS_MAX));
        self.visit_members(
            members,
            &range,
            |index| index >= skip,
            size_of::<Member>(),
            &mut |name, value| {
                found.push((name.to_vec(), value.to_vec()));
            },
        )?;
        Ok(found)
    }

    /// Calls `each` with the name and value of the fields or members in `range` for whose index in the range
    /// `is_wanted` returns true. Each of them counts with its size plus `overhead_bytes` against the size limit of a
    /// reply, and the call fails once that is exceeded.
    pub(super) fn visit_members(
        &self,
        members: &Members<'_>,
        range: &ElementRange<'_>,
        mut is_wanted: impl FnMut(usize) -> bool,
        overhead_bytes: usize,
        each: &mut impl FnMut(&[u8], &[u8]),
    ) -> Result<(), Stop> {
        let mut seen = 0;
        let mut is_damaged = false;
        let mut bytes = 0;
        let bytes_max = self.reply_bytes_max();

        self.elements(range, &mut |rest, value| {
            seen += 1;
            if is_wanted(seen - 1) {
                let count_and_visit = |name: &[u8], value: &[u8]| {
                    bytes += (name.len() + value.len() + overhead_bytes) as u64;
                    each(name, value);
                };
                is_damaged = members.read_with(range, rest, value, count_and_visit).is_none();
            }
            if is_damaged || bytes > bytes_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;

        if is_damaged {
            return Err(damaged(members.key, "is damaged"));
        }
        Ok(self.check_read(bytes)?)
    }

    /// Returns an error if `bytes` exceeds the limit on the elements that a command may read.
    pub(super) fn check_read(&self, bytes: u64) -> Result<(), ErrorReply> {
        let bytes_max = self.reply_bytes_max();
        if bytes <= bytes_max {
            return Ok(());
        }
        let limit = ErrorReply::origin_of_reply_limit(bytes_max);
        let text = format!("ERR the command reads more than {bytes_max} bytes of elements ({limit})");
        Err(ErrorReply::new(text).because_of(crate::Cause::TooLarge))
    }

    /// Stores the difference between the subset of a collection's elements that the command read (`old`) and the subset
    /// that it produced (`new`). `incarnation` and `count` are the id and the size of the whole collection. Deletes the
    /// key if no element remains.
    pub(super) fn put_part(
        &mut self,
        (key, shape, value_type): (&'r [u8], Shape, ValueType),
        (old, incarnation, count): (&Packed, Incarnation, u64),
        new: &Packed,
    ) -> Result<(), Stop> {
        let members = Members { key, shape, incarnation };
        let mut former: SmallVec<_, 16> =
            shape.unpack(old).map(|(name, value)| (name, Some(value))).collect();
        former.sort_unstable_by_key(|(name, _)| *name);

        let size = |part: &Packed| (part.len() / shape.width()) as u64;
        let bytes = || expanded_bytes_min(value_type, old).max(expanded_bytes_min(value_type, new));
        // A long command (one on the slow path) that changes very much builds the collection anew instead.
        if self.is_long() && self.should_rebuild(size(old).max(size(new)), count, bytes()) {
            let is_retained = |name: &[u8]| former.binary_search_by_key(&name, |(name, _)| *name).is_err();
            return self.rebuild(&members, count, is_retained, new);
        }

        let count = count + size(new) - size(old);
        for (name, value) in shape.unpack(new) {
            let place = former.binary_search_by_key(&name, |(name, _)| *name).ok();
            // Taking the old value leaves values in `former` only for the elements that the command has removed.
            let before = place.and_then(|place| former.get_mut(place).and_then(|(_, value)| value.take()));
            if before != Some(value) {
                members.set(self, new, name, value, before);
                self.check_written(0)?;
            }
        }

        // Deleting the key discards all its elements, so they need not be deleted one by one.
        if count == 0 {
            self.delete(key);
            return Ok(());
        }

        let removed = former.iter().filter_map(|&(name, value)| Some((name, value?)));
        for (name, value) in removed {
            members.delete(self, name, value);
            self.check_written(0)?;
        }

        let state = Bytes::new();
        let expires_at = new.expires_at();
        self.put_expanded(key, value_type, &Expanded { incarnation, count, state, expires_at });
        Ok(())
    }

    /// Replaces a collection of `count` elements with one that has those that `is_retained` accepts, and
    /// the elements of `new`. Fails if fewer or more than `count` are stored.
    fn rebuild(
        &mut self,
        members: &Members<'r>,
        count: u64,
        is_retained: impl Fn(&[u8]) -> bool,
        new: &Packed,
    ) -> Result<(), Stop> {
        let mut builder = Builder::new(members.key, members.shape);
        let read_count =
            builder.add_range(self, members, &members.by_name(), |(name, _)| is_retained(name))?;
        if read_count != count {
            return Err(damaged(members.key, "has lost elements"));
        }

        for (name, value) in members.shape.unpack(new) {
            builder.add(self, (name.to_vec(), value.to_vec()))?;
        }
        builder.finish(self, new.expires_at()).map(drop)
    }
}

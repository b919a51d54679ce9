//! Copies or removes a range of a large sorted set in bounded memory, for [long commands](crate::pace).

use super::builder::Builder;
use super::cursor::Cursor;
use super::entry_size::SORTED_MEMBER_BYTES;
use super::members::{Members, Shape};
use super::range::Selection;
use super::ties::Slice;
use super::{Expanded, Part};
use crate::context::{Context, damaged};
use crate::error::Stop;
use crate::value_type::ValueType;

/// Adjacent members of an expanded sorted set.
pub(crate) struct Span<'r> {
    members: Members<'r>,
    all: Expanded,
    slice: Slice<'r>,
    count: u64,
    /// The size of their keys and values in bytes.
    bytes: u64,
}

impl<'r> Context<'_, 'r> {
    /// Locates a part of the sorted set under `key`, without keeping its members in memory. Returns `None` unless the
    /// command is long (runs on the slow path), the set is expanded (has separate entries for each member), and the
    /// part is a range of its keys with at least one member.
    pub(crate) fn span(&self, key: &'r [u8], part: &Part<'_>) -> Result<Option<Span<'r>>, Stop> {
        if !self.is_long() {
            return Ok(None);
        }

        let found = self.record(key)?.filter(|record| record.value_type == ValueType::SortedSet);
        let Some(all) = found.and_then(|record| Expanded::read(&record.value, record.expires_at)) else {
            return Ok(None);
        };

        let members = Members { key, shape: Shape::Sorted, incarnation: all.incarnation };
        let Some((range, mut selection)) = self.selection(&members, all.count, part)? else {
            return Ok(None);
        };

        if matches!(part, Part::Ranks { .. }) {
            // Count ranks from the nearer end.
            let Selection { is_reversed, skip, count } = selection;
            let behind = usize::try_from(all.count).unwrap_or(usize::MAX) - skip - count;
            if behind < skip {
                selection = Selection { is_reversed: !is_reversed, skip: behind, count };
            }
        }

        let mut cursor = Cursor::new(if selection.is_reversed { range.backward() } else { range });
        let mut first = None;
        let mut last = None;
        let mut count = 0;
        let mut bytes = 0;
        for index in 0..selection.skip.saturating_add(selection.count) {
            let Some((rest, value)) = cursor.next(self)? else { break };
            if index >= selection.skip {
                count += 1;
                bytes += (rest.len() + value.len()) as u64;
                first.get_or_insert_with(|| rest.clone());
                last = Some(rest);
            }
        }

        let (Some(first), Some(last)) = (first, last) else { return Ok(None) };
        let slice = self.slice(&members.by_score(), &first, &last)?;
        Ok(Some(Span { members, all, slice, count, bytes }))
    }
}

impl<'r> Span<'r> {
    /// Stores the members as a new sorted set under `key`, and returns their number.
    pub(crate) fn store(&self, context: &mut Context<'_, 'r>, key: &'r [u8]) -> Result<usize, Stop> {
        let mut builder = Builder::sorted_set(key);
        builder.add_range(context, &self.members, &self.slice.range, |member| self.slice.contains(member))?;
        builder.finish(context, None)
    }

    /// Removes the members by building the set anew without them, and returns their number. Returns `None` if
    /// they are few enough to be deleted one by one.
    pub(crate) fn remove(&self, context: &mut Context<'_, 'r>) -> Result<Option<usize>, Stop> {
        // Each member has two entries: one by name and one by score.
        let written = 2 * self.bytes + self.count * SORTED_MEMBER_BYTES;
        if !context.should_rebuild(self.count, self.all.count, written) {
            return Ok(None);
        }

        let whole = self.members.by_score();
        let mut builder = Builder::sorted_set(self.members.key);
        let (lowest, highest) = whole.bounds();
        let (low, high) = self.slice.range.bounds();
        // Count all members of the old set, to detect lost ones. The range also has members to retain if it begins or
        // ends among long names with the same score and beginning, which are not stored in order.
        let mut count = if self.slice.splits_run() {
            let is_retained = |member: &_| !self.slice.contains(member);
            builder.add_range(context, &self.members, &self.slice.range, is_retained)?
        } else {
            self.count
        };

        for range in [whole.within(lowest, low), whole.within(high, highest)] {
            count += builder.add_range(context, &self.members, &range, |_| true)?;
        }
        if count != self.all.count {
            return Err(damaged(self.members.key, "has lost elements"));
        }

        builder.finish(context, self.all.expires_at)?;
        Ok(usize::try_from(self.count).ok())
    }
}

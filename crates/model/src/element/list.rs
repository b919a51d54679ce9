//! Expanded lists. Each element has a position, starting from the middle of the `u64` range. Positions are
//! consecutive, so the rank of an element is its position minus the first position. Inserting or removing an
//! element far from both ends makes the list [sparse](super::sparse).
//!
//! ```text
//! state = 0 · position of the first element 8
//! ```

mod search;

use super::cursor::Cursor;
use super::entry_size::LIST_ENTRY_BYTES;
use super::sparse::{Entries, SPARSE, Sparse, Stretch};
use super::{ElementRange, Expanded, LongReply, PageItems, Space};
use crate::context::{Context, damaged};
use crate::effects::Value;
use crate::element_value::ElementValue;
use crate::error::Stop;
use crate::packed::{Packed, Packer};
use crate::value_type::ValueType;
use bytes::Bytes;
use smallvec::SmallVec;
use std::ops::{ControlFlow, Range};

/// The position of the first element of a new list.
const MIDDLE: u64 = 1 << 63;

/// The first byte of the metadata state of a dense list, whose elements are at consecutive positions.
pub(super) const DENSE: u8 = 0;

/// The minimum number of adjacent list elements that are deleted with one range deletion (purge marker).
/// Fewer get a tombstone each.
pub(super) const PURGED_MIN: usize = 128;

/// The maximum number of adjacent elements that are moved to insert or remove one element.
const MOVED_MAX: usize = 128;

/// If the elements removed from a list are on average at most this far apart, the remaining ones are always
/// moved to close the gaps.
const CLOSE: usize = 32;

/// Returns the position of the element with this rank in a new list.
pub(super) fn position(rank: u64) -> u64 {
    MIDDLE.wrapping_add(rank)
}

/// One end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Left,
    Right,
}

/// A list in either encoding.
pub(crate) enum List<'k> {
    /// A list in a single value; an absent list is empty.
    Packed(Packed),
    /// A list with one entry per element.
    Long(LongList<'k>),
}

/// A list that is stored as one entry per element.
#[derive(Debug, Clone)]
pub(crate) struct LongList<'k> {
    key: &'k [u8],
    all: Expanded,
    layout: Layout,
}

/// The positions of the elements of a list that is stored as one entry per element.
#[derive(Debug, Clone)]
enum Layout {
    /// The list's elements are at consecutive positions, starting at this one.
    Dense(u64),
    Sparse(Sparse),
}

impl<'r> Context<'_, 'r> {
    /// Returns the list under `key`; an absent one is empty. Of a list with a separate entry for each element, only the
    /// metadata is read. Fails if the key holds another type.
    pub(crate) fn list<'k>(&self, key: &'k [u8]) -> Result<List<'k>, Stop> {
        match self.record(key)? {
            Some(record) if record.value_type == ValueType::List && Expanded::is(&record.value) => {
                let all = Expanded::read(&record.value, record.expires_at);
                let list = all.and_then(|all| LongList::new(key, all));
                list.map(List::Long).ok_or_else(|| damaged(key, "is damaged"))
            }
            found => Ok(List::Packed(self.collection_of(key, found, ValueType::List)?)),
        }
    }
}

impl List<'_> {
    /// Number of elements.
    pub(crate) fn len(&self) -> usize {
        match self {
            List::Packed(list) => list.len(),
            List::Long(list) => list.len(),
        }
    }

    /// Whether the list is absent.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<'k> LongList<'k> {
    /// Encodes the metadata state of a dense list whose first element is at position `first`.
    pub(super) fn state(first: u64) -> Bytes {
        let mut state = [DENSE; 1 + size_of::<u64>()];
        state[1..].copy_from_slice(&first.to_be_bytes());
        Bytes::copy_from_slice(&state)
    }

    /// Decodes the list that a metadata entry describes. Returns `None` if the entry is damaged.
    pub(super) fn new(key: &'k [u8], all: Expanded) -> Option<LongList<'k>> {
        let layout = match all.state.split_first()? {
            (&DENSE, first) => Layout::Dense(u64::from_be_bytes(first.try_into().ok()?)),
            (&SPARSE, _) => Layout::Sparse(Sparse::read(&all.state, all.count)?),
            _ => return None,
        };

        let has_valid_count = usize::try_from(all.count).is_ok_and(|count| count > 0);
        if !has_valid_count {
            return None;
        }
        Some(LongList { key, all, layout })
    }

    /// Number of elements.
    pub(crate) fn len(&self) -> usize {
        usize::try_from(self.all.count).unwrap_or(usize::MAX)
    }

    fn entries(&self) -> Entries<'k> {
        Entries { key: self.key, incarnation: self.all.incarnation }
    }

    /// Returns the key ranges that contain the list elements of `ranks`, which must not be empty. Removed elements that
    /// compaction has not dropped yet may still be stored before and after these ranges. There are several only if the
    /// list is sparse, that is, its positions are not consecutive.
    pub(super) fn places(
        &self,
        context: &Context<'_, '_>,
        ranks: &Range<usize>,
    ) -> Result<SmallVec<ElementRange<'k>, 1>, Stop> {
        let entries = self.entries();
        Ok(match &self.layout {
            Layout::Dense(first) => {
                let first = first.wrapping_add(ranks.start as u64);
                let count = ranks.len();
                let last = first.wrapping_add(count as u64 - 1);
                SmallVec::from([entries.range(Stretch { first, last, count })])
            }
            Layout::Sparse(sparse) => {
                let stretches = sparse.stretches(context, entries, ranks)?;
                stretches.into_iter().map(|stretch| entries.range(stretch)).collect()
            }
        })
    }

    /// Returns the position of the element at `rank`.
    fn position(&self, context: &Context<'_, '_>, rank: usize) -> Result<u64, Stop> {
        match &self.layout {
            Layout::Dense(first) => Ok(first.wrapping_add(rank as u64)),
            Layout::Sparse(sparse) => {
                let found = sparse.stretches(context, self.entries(), &(rank..rank + 1))?;
                found.first().map(|found| found.first).ok_or_else(|| self.lost_elements_error())
            }
        }
    }

    /// Returns the elements of `ranks`, which must not be empty, as a paged reply.
    pub(crate) fn paged_reply(
        &self,
        context: &Context<'_, '_>,
        ranks: &Range<usize>,
    ) -> Result<LongReply, Stop> {
        let places = self.places(context, ranks)?;
        let (first, further) = places.split_first().ok_or_else(|| self.lost_elements_error())?;
        Ok(LongReply::new(first, PageItems::Elements, ranks.len()).with_more_ranges(further))
    }

    fn lost_elements_error(&self) -> Stop {
        self.entries().lost_elements_error()
    }

    /// Returns the element at `rank`.
    pub(crate) fn get(&self, context: &Context<'_, '_>, rank: usize) -> Result<Bytes, Stop> {
        let position = self.position(context, rank)?;
        context.element(&self.entries().at(position))?.ok_or_else(|| self.lost_elements_error())
    }

    /// The element at one end.
    pub(crate) fn end(&self, context: &Context<'_, '_>, end: End) -> Result<Bytes, Stop> {
        self.get(context, if end == End::Left { 0 } else { self.len() - 1 })
    }

    /// Returns the elements of `ranks`.
    pub(crate) fn range(&self, context: &Context<'_, '_>, ranks: Range<usize>) -> Result<Vec<Bytes>, Stop> {
        context.expect_work(ranks.len())?;
        let mut found = Vec::with_capacity(ranks.len());
        self.visit(context, ranks, false, |element| {
            found.push(element.to_bytes());
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }

    /// Calls `each` for the elements of `ranks`, from the last to the first if `is_backward`, until it breaks. Fails if
    /// fewer elements are stored than the list counts.
    pub(crate) fn visit(
        &self,
        context: &Context<'_, '_>,
        ranks: Range<usize>,
        is_backward: bool,
        mut each: impl FnMut(&ElementValue<'_>) -> ControlFlow<()>,
    ) -> Result<(), Stop> {
        if ranks.is_empty() {
            return Ok(());
        }

        if ranks.len() == 1 {
            _ = each(&ElementValue::from(&self.get(context, ranks.start)?));
            return Ok(());
        }

        let mut places = self.places(context, &ranks)?;
        if is_backward {
            places.reverse();
        }

        let mut visited = 0;
        let mut is_cold = false;
        let mut flow = ControlFlow::Continue(());
        for range in places {
            let range = if is_backward { range.backward() } else { range };
            let found = context.elements(&range, &mut |_, element| {
                visited += 1;
                flow = each(element);
                flow
            });

            match found {
                // Continue after a cache miss, so that all missing entries are recorded and fetched from the
                // disk together.
                Err(Stop::WouldRead) => is_cold = true,
                found => found?,
            }
            if flow.is_break() {
                break;
            }
        }

        if is_cold {
            return Err(Stop::WouldRead);
        }
        if visited == ranks.len() || flow.is_break() { Ok(()) } else { Err(self.lost_elements_error()) }
    }
}

impl LongList<'_> {
    /// Stores a copy of the list under `key`.
    pub(super) fn copy<'r>(&self, context: &mut Context<'_, 'r>, key: &'r [u8]) -> Result<(), Stop> {
        self.rebuilt(context, key, &[])?.store(context);
        Ok(())
    }

    /// Writes the elements into a new dense list for `key`, except those at the ascending ranks `removed`. The
    /// caller must store the new list's metadata. Fails if fewer elements are stored than the list counts.
    fn rebuilt<'r>(
        &self,
        context: &mut Context<'_, 'r>,
        key: &'r [u8],
        removed: &[usize],
    ) -> Result<LongList<'r>, Stop> {
        let entries = Entries { key, incarnation: context.new_incarnation(key)? };
        let mut removed = removed.iter().peekable();
        let mut rank = 0;
        let mut count = 0;

        for range in self.places(context, &(0..self.len()))? {
            let mut cursor = Cursor::new(range);
            while let Some((_, element)) = cursor.next(context)? {
                if removed.next_if_eq(&&rank).is_none() {
                    context.set_element(&entries.at(position(count)), Value::Owned(element));
                    // A long command stores its writes in pieces as it goes. Stop if one of them has failed.
                    context.check_staging()?;
                    count += 1;
                }
                rank += 1;
            }
        }

        if rank != self.len() {
            return Err(self.lost_elements_error());
        }

        let all = Expanded { incarnation: entries.incarnation, count, ..self.all.clone() };
        Ok(LongList { key, all, layout: Layout::Dense(position(0)) })
    }
}

impl<'r> LongList<'r> {
    /// Writes the list's metadata under its key, or deletes the key if the list is empty. This is required
    /// after every change.
    fn store(self, context: &mut Context<'_, 'r>) {
        if self.all.count == 0 {
            return context.delete(self.key);
        }

        let entries = self.entries();
        let state = match self.layout {
            Layout::Dense(first) => LongList::state(first),
            Layout::Sparse(sparse) => sparse.store(context, entries),
        };
        context.put_expanded(self.key, ValueType::List, &Expanded { state, ..self.all });
    }

    /// Pushes elements onto one end, one after the other. Returns the new length.
    pub(crate) fn push(
        mut self,
        context: &mut Context<'_, 'r>,
        new: impl Iterator<Item = Value<'r>>,
        end: End,
    ) -> Result<usize, Stop> {
        let added = new.size_hint().0;
        let mut bytes = added as u64 * LIST_ENTRY_BYTES;
        context.expect_work(added)?;

        // A long command (one on the slow path) that adds very much copies the list to a new id. The elements are then
        // stored in pieces, and do not count towards the limit for one write.
        if context.should_rebuild(added as u64, self.all.count, bytes) {
            self = self.rebuilt(context, self.key, &[])?;
            bytes = 0;
        }
        context.check_written(bytes)?;

        let entries = self.entries();
        for element in new {
            let position = match &mut self.layout {
                Layout::Dense(first) if end == End::Left => {
                    *first = first.wrapping_sub(1);
                    *first
                }
                Layout::Dense(first) => first.wrapping_add(self.all.count),
                Layout::Sparse(sparse) => sparse.push(context, entries, end)?,
            };
            context.set_element(&entries.at(position), element);
            self.all.count += 1;
        }

        let length = self.len();
        self.store(context);
        Ok(length)
    }

    /// Removes the element at one end, and returns it.
    pub(crate) fn pop(mut self, context: &mut Context<'_, 'r>, end: End) -> Result<Bytes, Stop> {
        let element = self.end(context, end)?;
        self.cut(context, end, 1)?;

        if let (Layout::Dense(first), Some(last)) = (&self.layout, self.all.count.checked_sub(1)) {
            // Tell the view which element the next pop at this end will delete.
            let next = first.wrapping_add(if end == End::Left { 0 } else { last });
            context.view().expect_write(&self.entries().at(next));
        }

        self.store(context);
        Ok(element)
    }

    /// Removes `count` elements at one end; returns them in the order of the list. Fails, and removes none, if they do
    /// not fit into a reply.
    pub(crate) fn take(
        mut self,
        context: &mut Context<'_, 'r>,
        end: End,
        count: usize,
    ) -> Result<Vec<Bytes>, Stop> {
        let count = count.min(self.len());
        let ranks = match end {
            End::Left => 0..count,
            End::Right => self.len() - count..self.len(),
        };

        // `room` counts down the bytes that the reply may still take.
        let mut room = context.room();
        room.take_items(count)?;
        context.expect_work(count)?;

        let mut taken = Vec::with_capacity(count);
        let mut fits = Ok(());
        self.visit(context, ranks, false, |element| {
            fits = room.take(element.len());
            taken.push(element.to_bytes());
            if fits.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        fits?;

        self.cut(context, end, count)?;
        self.store(context);
        Ok(taken)
    }

    /// Moves the list element at the end `off` to the other end, and returns it.
    pub(crate) fn rotate(mut self, context: &mut Context<'_, 'r>, off: End) -> Result<Bytes, Stop> {
        let (rank, onto) = match off {
            End::Left => (0, End::Right),
            End::Right => (self.len() - 1, End::Left),
        };

        let element = self.get(context, rank)?;
        if self.len() > 1 {
            self.cut(context, off, 1)?;
            self.push(context, std::iter::once(Value::Owned(element.clone())), onto)?;
        }
        Ok(element)
    }

    /// Removes `count` elements at one end of the list: a few one by one, and many with a range deletion. The caller
    /// must store the list's metadata. If none remain, no element is deleted here, because deleting the list's key
    /// later discards them all.
    fn cut(&mut self, context: &mut Context<'_, 'r>, end: End, count: usize) -> Result<(), Stop> {
        let entries = self.entries();
        let remaining = self.len() - count;
        let ranks = match end {
            End::Left => 0..count as u64,
            End::Right => remaining as u64..self.all.count,
        };

        self.all.count = remaining as u64;
        if remaining == 0 {
            return Ok(());
        }

        let first = match &mut self.layout {
            Layout::Dense(first) => first,
            Layout::Sparse(sparse) => return sparse.cut(context, entries, end, count as u64),
        };

        let start_position = first.wrapping_add(ranks.start);
        let end_position = first.wrapping_add(ranks.end);
        match end {
            _ if count < PURGED_MIN => {
                for rank in ranks {
                    context.delete_element(&entries.at(first.wrapping_add(rank)));
                }
            }
            // Each purge marker (range deletion) extends to the lowest or highest possible position, so that
            // a later marker at the same end of the list supersedes an earlier one.
            End::Left => {
                context.purge_range(
                    self.key,
                    self.all.incarnation,
                    Space::LIST,
                    &[],
                    Some(&end_position.to_be_bytes()),
                    count as u64,
                );
            }
            End::Right => context.purge_range(
                self.key,
                self.all.incarnation,
                Space::LIST,
                &start_position.to_be_bytes(),
                None,
                count as u64,
            ),
        }

        if end == End::Left {
            *first = end_position;
        }
        Ok(())
    }

    /// Keeps only the elements of these ranks.
    pub(crate) fn trim(mut self, context: &mut Context<'_, 'r>, retained: &Range<usize>) -> Result<(), Stop> {
        if retained.is_empty() {
            context.delete(self.key);
            return Ok(());
        }

        // If few elements remain of a sparse list (one with gaps between its positions), write them as a new list.
        if matches!(self.layout, Layout::Sparse(_)) && retained.len() <= MOVED_MAX {
            let remaining = self.range(context, retained.clone())?;
            return self.rewrite(context, remaining.iter());
        }

        let cut_from_right = self.len() - retained.end;
        if cut_from_right > 0 {
            self.cut(context, End::Right, cut_from_right)?;
        }
        if retained.start > 0 {
            self.cut(context, End::Left, retained.start)?;
        }

        self.store(context);
        Ok(())
    }

    /// Replaces the contents of the list with `elements`.
    fn rewrite<'e>(
        self,
        context: &mut Context<'_, 'r>,
        elements: impl Iterator<Item = &'e Bytes>,
    ) -> Result<(), Stop> {
        let mut packer = Packer::new(0);
        for element in elements {
            packer.push(element);
        }
        context.put_collection(self.key, ValueType::List, packer, self.all.expires_at)
    }

    /// Replaces the element at `rank`.
    pub(crate) fn set(
        self,
        context: &mut Context<'_, 'r>,
        rank: usize,
        element: Value<'r>,
    ) -> Result<(), Stop> {
        let position = self.position(context, rank)?;
        context.set_element(&self.entries().at(position), element);
        self.store(context);
        Ok(())
    }

    /// Inserts a list element at `rank` and returns the new length. If few elements lie between it and the
    /// nearer end, they are moved to make room; otherwise the list switches to non-consecutive (sparse)
    /// positions.
    pub(crate) fn insert(
        mut self,
        context: &mut Context<'_, 'r>,
        rank: usize,
        element: Value<'r>,
    ) -> Result<usize, Stop> {
        let entries = self.entries();
        let length = self.len();

        if rank == 0 || rank == length {
            let end = if rank == 0 { End::Left } else { End::Right };
            return self.push(context, std::iter::once(element), end);
        }

        let first = match self.layout {
            Layout::Dense(first) if rank.min(length - rank) <= MOVED_MAX => first,
            layout => {
                let mut sparse = layout.into_sparse(self.all.count);
                sparse.insert(context, entries, rank as u64, element)?;
                sparse.merge_short_runs(context, entries)?;

                self.layout = Layout::Sparse(sparse);
                self.all.count += 1;
                self.store(context);
                return Ok(length + 1);
            }
        };

        // Move the shorter side outwards by one position.
        let is_left = rank <= length / 2;
        let moved = self.range(context, if is_left { 0..rank } else { rank..length })?;
        let first = if is_left { first.wrapping_sub(1) } else { first };
        let first_target = if is_left { 0 } else { rank + 1 };

        let key_at = |rank: usize| entries.at(first.wrapping_add(rank as u64));
        for (rank, element) in (first_target..).zip(moved) {
            context.set_element(&key_at(rank), Value::Owned(element));
        }
        context.set_element(&key_at(rank), element);

        self.layout = Layout::Dense(first);
        self.all.count += 1;
        self.store(context);
        Ok(length + 1)
    }

    /// Removes the list elements at `ranks`, which must be in ascending order. If few elements lie between
    /// them and the nearer end, those are moved to close the gaps; otherwise the list switches to
    /// non-consecutive (sparse) positions.
    pub(crate) fn remove(mut self, context: &mut Context<'_, 'r>, ranks: &[usize]) -> Result<(), Stop> {
        let (Some(first_rank), Some(last_rank)) = (ranks.first(), ranks.last()) else { return Ok(()) };
        if ranks.len() == self.len() {
            context.delete(self.key);
            return Ok(());
        }

        // `changed` spans the removed ranks and everything between them and the nearer end.
        let is_left = *last_rank < self.len() - first_rank;
        let changed = if is_left { 0..last_rank + 1 } else { *first_rank..self.len() };
        let moved_max = MOVED_MAX.max(ranks.len().saturating_mul(CLOSE));
        let moves_few = changed.len() - ranks.len() <= moved_max;
        let written = if moves_few { changed.len() } else { ranks.len() } as u64;

        // A long command (one on the slow path) that would write very much copies the rest of the list instead.
        if context.should_rebuild(written, self.all.count, written * LIST_ENTRY_BYTES) {
            self.rebuilt(context, self.key, ranks)?.store(context);
            return Ok(());
        }

        let entries = self.entries();
        let remaining = self.len() - ranks.len();
        let mut removed = ranks.iter().copied().peekable();
        let mut is_retained = |rank: usize| removed.next_if_eq(&rank).is_none();

        let first_position = match self.layout {
            Layout::Dense(first_position) if moves_few => first_position,
            // If few elements remain of a sparse list, write them as a new list.
            Layout::Sparse(_) if remaining <= MOVED_MAX => {
                let all = self.range(context, 0..self.len())?;
                let remaining = all.iter().enumerate().filter(|(rank, _)| is_retained(*rank));
                return self.rewrite(context, remaining.map(|(_, element)| element));
            }
            layout => {
                let mut sparse = layout.into_sparse(self.all.count);
                sparse.remove(context, entries, ranks)?;
                sparse.merge_short_runs(context, entries)?;

                self.layout = Layout::Sparse(sparse);
                self.all.count = remaining as u64;
                self.store(context);
                return Ok(());
            }
        };

        // Shift the retained elements away from the nearer end, and then cut off the positions that this frees.
        let all = (changed.start..).zip(self.range(context, changed.clone())?);
        let retained = all.filter(|(rank, _)| is_retained(*rank));
        let first_target = if is_left { ranks.len() } else { changed.start };
        for (to, (from, element)) in (first_target..).zip(retained) {
            if to != from {
                context
                    .set_element(&entries.at(first_position.wrapping_add(to as u64)), Value::Owned(element));
            }
        }

        self.cut(context, if is_left { End::Left } else { End::Right }, ranks.len())?;
        self.store(context);
        Ok(())
    }
}

impl Layout {
    /// Converts the layout of a list with `count` elements to the sparse form, in which positions need not be
    /// consecutive.
    fn into_sparse(self, count: u64) -> Sparse {
        match self {
            Layout::Dense(first) => Sparse::from_dense(first, count),
            Layout::Sparse(sparse) => sparse,
        }
    }
}

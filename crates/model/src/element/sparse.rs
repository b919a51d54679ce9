//! Lists whose positions are not consecutive, because elements were inserted or removed in the middle. Such a
//! list stores its [runs](super::runs) in groups called **leaves**, each in its own entry. An element is thus
//! found by rank in two steps, however long the list is.
//!
//! ```text
//! state            = 1 · next unused number of an area or leaf, varint · leaves in the order of the list: number, varint · elements in it, varint
//! space R · number of the leaf 8 → its runs
//! ```

use super::expanded::{put_varint, varint};
use super::list::{LongList, PURGED_MIN};
use super::merge::merge_changes;
use super::runs::{self, Run};
use super::{ElementKey, ElementRange, End, Incarnation, Space};
use crate::context::{Context, damaged};
use crate::effects::Value;
use crate::element_value::ElementValue;
use crate::error::Stop;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

/// The first byte of the metadata state of a sparse list, whose elements are not at consecutive positions.
pub(super) const SPARSE: u8 = 1;

/// The maximum number of runs (ranges of consecutive list positions) in a leaf, which is stored as one entry.
/// A larger leaf is split.
const RUNS_MAX: usize = 128;

/// Two neighbouring runs (ranges of consecutive list positions) are merged if both have fewer elements than
/// this. Applies to lists of up to half a million elements.
const SHORT: u64 = 64;
/// In lists of more than half a million elements, a run (range of consecutive positions) is short enough to
/// be merged with a neighbour if it has fewer elements than the list's length divided by this number.
const SHORT_PART: u64 = 1 << 13;
/// The upper bound for the length of a run that is short enough to be merged. An area (a block of positions)
/// has room for two such runs on either side of its middle.
const SHORT_MAX: u64 = 1 << 17;

/// The user key and id of a list that has one entry per element, from which the storage keys of its entries
/// are built.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entries<'k> {
    pub(super) key: &'k [u8],
    pub(super) incarnation: Incarnation,
}

/// Elements that a single scan can read, because no other elements of the list are stored between them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stretch {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) count: usize,
}

impl<'k> Entries<'k> {
    /// Returns the storage key of the list element at `position`.
    pub(super) fn at(self, position: u64) -> ElementKey<'k> {
        ElementKey::new(self.key, self.incarnation, Space::LIST, &[&position.to_be_bytes()])
    }

    fn leaf(self, number: u64) -> ElementKey<'k> {
        ElementKey::new(self.key, self.incarnation, Space::RUNS, &[&number.to_be_bytes()])
    }

    /// Returns the key range that covers a stretch of adjacent list elements.
    pub(super) fn range(self, stretch: Stretch) -> ElementRange<'k> {
        let all = ElementRange::all(self.key, self.incarnation, Space::LIST);
        all.from(&stretch.first.to_be_bytes()).up_to(&stretch.last.to_be_bytes()).limit(stretch.count)
    }

    pub(super) fn lost_elements_error(self) -> Stop {
        damaged(self.key, "has lost elements")
    }
}

/// The layout of a list whose elements are not at consecutive positions, because it was changed in the
/// middle.
#[derive(Debug, Clone)]
pub(super) struct Sparse {
    /// The next unused number for an area (block of list positions) or a leaf (stored group of position
    /// ranges).
    next: u64,
    leaves: Vec<Leaf>,
    /// The numbers of the leaves (stored groups of position ranges) that no longer contain any list element.
    emptied: Vec<u64>,
}

#[derive(Debug, Clone)]
struct Leaf {
    number: u64,
    /// The number of list elements in this leaf (stored group of position ranges).
    count: u64,
    /// The leaf's runs (ranges of consecutive list positions), if this command has changed them.
    changed: Option<Vec<Run>>,
}

/// Allocates the next unused number for an area (block of list positions) or a leaf (stored group of position
/// ranges).
fn take_number(next: &mut u64) -> u64 {
    *next += 1;
    *next - 1
}

impl Sparse {
    /// Converts a list with `count` consecutive positions from `first` on to the layout that allows gaps.
    pub(super) fn from_dense(first: u64, count: u64) -> Sparse {
        let leaf = Leaf { number: 0, count, changed: Some(vec![Run::only_in_area(first, count)]) };
        Sparse { next: 1, leaves: vec![leaf], emptied: Vec::new() }
    }

    /// Decodes the metadata state of a list with `elements` elements: the next unused number, and then the number and
    /// element count of each leaf (stored group of position ranges). Returns `None` if it is damaged, which includes an
    /// empty leaf, and counts that do not add up to `elements`.
    pub(super) fn read(state: &[u8], elements: u64) -> Option<Sparse> {
        let (next, mut rest) = varint(state.strip_prefix(&[SPARSE])?)?;
        let mut leaves = Vec::new();
        let mut sum = 0u64;
        while !rest.is_empty() {
            let (number, after) = varint(rest)?;
            let (count, after) = varint(after)?;
            if count == 0 {
                return None;
            }
            sum = sum.checked_add(count)?;
            leaves.push(Leaf { number, count, changed: None });
            rest = after;
        }

        (sum == elements).then_some(Sparse { next, leaves, emptied: Vec::new() })
    }

    /// Returns the runs (ranges of consecutive list positions) stored in a leaf, including this command's
    /// changes.
    fn runs(&self, context: &Context<'_, '_>, entries: Entries<'_>, leaf: &Leaf) -> Result<Vec<Run>, Stop> {
        if let Some(runs) = &leaf.changed {
            return Ok(runs.clone());
        }

        let stored =
            context.element(&entries.leaf(leaf.number))?.ok_or_else(|| entries.lost_elements_error())?;
        let runs = runs::decode(&stored).filter(|runs| runs::count(runs) == leaf.count);
        runs.ok_or_else(|| damaged(entries.key, "is damaged"))
    }

    /// Returns the stretches (groups of elements that one scan can read) that contain the list elements of
    /// `ranks`.
    pub(super) fn stretches(
        &self,
        context: &Context<'_, '_>,
        entries: Entries<'_>,
        ranks: &Range<usize>,
    ) -> Result<Vec<Stretch>, Stop> {
        let mut found = Vec::<Stretch>::new();
        let mut rank = 0;
        let mut is_cold = false;
        let low = ranks.start as u64;
        let high = ranks.end as u64;

        for leaf in &self.leaves {
            let end = rank + leaf.count;
            if end <= low || rank >= high {
                rank = end;
                continue;
            }

            let runs = match self.runs(context, entries, leaf) {
                // Continue after a cache miss, so that all missing entries are recorded and fetched from the
                // disk together.
                Err(Stop::WouldRead) => {
                    is_cold = true;
                    rank = end;
                    continue;
                }
                runs => runs?,
            };

            for run in runs {
                let from = low.max(rank);
                let to = high.min(rank + run.count);
                if from < to {
                    let first = run.start + (from - rank);
                    let last = first + (to - from - 1);
                    let count = usize::try_from(to - from).unwrap_or(usize::MAX);
                    match found.last_mut() {
                        // Later positions in the same area (block of positions) extend the previous scan.
                        Some(former) if run.follows(former.last) => {
                            former.last = last;
                            former.count += count;
                        }
                        _ => found.push(Stretch { first, last, count }),
                    }
                }
                rank += run.count;
            }
        }

        if is_cold { Err(Stop::WouldRead) } else { Ok(found) }
    }

    /// Returns the index of the leaf (stored group of position ranges) that contains the list element at
    /// `rank`, and the element's rank within that leaf.
    fn leaf_of(&self, mut rank: u64) -> (usize, u64) {
        for (index, leaf) in self.leaves.iter().enumerate() {
            if rank < leaf.count {
                return (index, rank);
            }
            rank -= leaf.count;
        }
        (self.leaves.len(), rank)
    }

    /// Modifies the runs (ranges of consecutive list positions) stored in a leaf, and updates its element count. The
    /// runs stay in memory until `store` writes them. `change` also receives the counter from which new areas (blocks
    /// of positions) are numbered.
    fn change<T>(
        &mut self,
        context: &Context<'_, '_>,
        entries: Entries<'_>,
        leaf_index: usize,
        change: impl FnOnce(&mut Vec<Run>, &mut u64) -> T,
    ) -> Result<T, Stop> {
        let mut runs = match self.leaves.get_mut(leaf_index).and_then(|leaf| leaf.changed.take()) {
            Some(runs) => runs,
            None => {
                let leaf = self.leaves.get(leaf_index).ok_or_else(|| entries.lost_elements_error())?;
                self.runs(context, entries, leaf)?
            }
        };

        let outcome = change(&mut runs, &mut self.next);
        if let Some(leaf) = self.leaves.get_mut(leaf_index) {
            leaf.count = runs::count(&runs);
            leaf.changed = Some(runs);
        }
        Ok(outcome)
    }

    /// Allocates a position for a new element at one end and returns it.
    pub(super) fn push(
        &mut self,
        context: &Context<'_, '_>,
        entries: Entries<'_>,
        end: End,
    ) -> Result<u64, Stop> {
        let leaf_index = if end == End::Left { 0 } else { self.leaves.len().saturating_sub(1) };
        self.change(context, entries, leaf_index, |runs, next| match end {
            End::Left => runs::push_front(runs, || take_number(next)),
            End::Right => runs::push_back(runs, || take_number(next)),
        })
    }

    /// Removes `count` elements at one end. At least one element must remain.
    pub(super) fn cut<'r>(
        &mut self,
        context: &mut Context<'_, 'r>,
        entries: Entries<'r>,
        end: End,
        count: u64,
    ) -> Result<(), Stop> {
        // Take the runs (ranges of consecutive positions) off the layout, leaf by leaf, and group them by their area
        // (block of positions). Their elements are deleted afterwards.
        let mut remaining = count;
        let mut removed_by_area = BTreeMap::<u64, Vec<Run>>::new();
        while remaining > 0 && !self.leaves.is_empty() {
            let leaf_index = if end == End::Left { 0 } else { self.leaves.len() - 1 };
            let taken =
                self.change(context, entries, leaf_index, |runs, _| runs::take_off(runs, end, remaining))?;
            remaining -= runs::count(&taken);
            self.drop_empty_leaves();
            for run in taken {
                removed_by_area.entry(runs::area(run.start)).or_default().push(run);
            }
        }

        for (area, mut runs) in removed_by_area {
            runs.sort_unstable_by_key(|run| run.start);
            let count = runs::count(&runs);
            let (Some(first), Some(last)) = (runs.first(), runs.last()) else { continue };
            // A few elements get a tombstone each, and more share one range deletion.
            if count < PURGED_MIN as u64 {
                for position in runs.iter().flat_map(|run| run.start..run.end()) {
                    context.delete_element(&entries.at(position));
                }
                continue;
            }

            // Extend the purge marker (range deletion) to the boundary of the area (block of positions), so
            // that a later marker supersedes an earlier one. The area has no other elements on that side.
            let (from, end) = match (end, runs::bounds(area)) {
                (End::Left, (start, _)) => (start, Some(last.end())),
                (End::Right, (_, end)) => (first.start, end),
            };
            let end = end.map(u64::to_be_bytes);
            context.purge_range(
                entries.key,
                entries.incarnation,
                Space::LIST,
                &from.to_be_bytes()[..],
                end.as_ref().map(|end| &end[..]),
                count,
            );
        }
        Ok(())
    }

    fn drop_empty_leaves(&mut self) {
        let emptied = self.leaves.iter().filter(|leaf| leaf.count == 0).map(|leaf| leaf.number);
        self.emptied.extend(emptied);
        self.leaves.retain(|leaf| leaf.count > 0);
    }

    /// Removes the elements at `ranks`, which must be in ascending order. No other element moves: the runs (ranges of
    /// consecutive positions) are split around the gaps, and only the leaves (groups of runs) with such a rank are read.
    pub(super) fn remove<'r>(
        &mut self,
        context: &mut Context<'_, 'r>,
        entries: Entries<'r>,
        ranks: &[usize],
    ) -> Result<(), Stop> {
        let mut ranks = ranks.iter().map(|rank| *rank as u64).peekable();
        let mut first = 0;
        let mut removed = Vec::new();
        for leaf_index in 0..self.leaves.len() {
            let end = first + self.leaves.get(leaf_index).map_or(0, |leaf| leaf.count);
            if ranks.peek().is_some_and(|rank| *rank < end) {
                self.change(context, entries, leaf_index, |runs, _| {
                    let all = std::mem::take(runs);
                    *runs = runs::take_out(all, first, &mut ranks, |position| removed.push(position));
                })?;
            }
            first = end;
        }

        for position in removed {
            context.delete_element(&entries.at(position));
        }
        self.drop_empty_leaves();
        Ok(())
    }

    /// Inserts an element before the one at `rank`. It gets a free position, so that no other element moves.
    pub(super) fn insert<'r>(
        &mut self,
        context: &mut Context<'_, 'r>,
        entries: Entries<'r>,
        rank: u64,
        element: Value<'r>,
    ) -> Result<(), Stop> {
        let (leaf_index, rank) = self.leaf_of(rank);
        let position = self.change(context, entries, leaf_index, |runs, next| {
            runs::make_room(runs, rank, || take_number(next))
        })?;
        context.set_element(&entries.at(position), element);
        Ok(())
    }

    /// Merges short neighbouring runs (ranges of consecutive list positions) in the groups of runs that this
    /// command has changed, which keeps the number of runs small relative to the list's length. Unless two runs already
    /// touch, this moves elements to other positions.
    pub(super) fn merge_short_runs<'r>(
        &mut self,
        context: &mut Context<'_, 'r>,
        entries: Entries<'r>,
    ) -> Result<(), Stop> {
        let elements: u64 = self.leaves.iter().map(|leaf| leaf.count).sum();
        let short = (elements / SHORT_PART).clamp(SHORT, SHORT_MAX);

        for leaf_index in 0..self.leaves.len() {
            let Some(runs) = self.leaves.get_mut(leaf_index).and_then(|leaf| leaf.changed.take()) else {
                continue;
            };
            let mut joined: Vec<Run> = Vec::with_capacity(runs.len());
            for run in runs {
                let Some(former) = joined.pop() else {
                    joined.push(run);
                    continue;
                };

                if former.touches(&run) {
                    joined.push(former.with(run));
                } else if former.count < short && run.count < short {
                    joined.push(self.merge_by_moving(context, entries, former, run)?);
                } else {
                    joined.extend([former, run]);
                }
            }

            if let Some(leaf) = self.leaves.get_mut(leaf_index) {
                leaf.changed = Some(joined);
            }
        }
        Ok(())
    }

    /// Merges two neighbouring runs (ranges of consecutive list positions) by moving elements, and returns the result.
    /// If they are in different areas (blocks of positions), `next` moves behind `one`, which first moves to a new area
    /// if it has no room.
    fn merge_by_moving<'r>(
        &mut self,
        context: &mut Context<'_, 'r>,
        entries: Entries<'r>,
        one: Run,
        next: Run,
    ) -> Result<Run, Stop> {
        if one.is_near(&next) {
            // No other list elements are stored between the two runs (ranges of consecutive positions), so
            // the shorter run can be moved next to the longer one.
            return Ok(if one.count < next.count {
                entries.shift(context, one, next.start - one.count)?.with(next)
            } else {
                one.with(entries.shift(context, next, one.end())?)
            });
        }

        let one = if one.has_room_for(next.count) {
            one
        } else {
            let start = Run::in_area(take_number(&mut self.next)).start;
            entries.shift(context, one, start)?;
            Run::only_in_area(start, one.count)
        };

        let next = entries.shift(context, next, one.end())?;
        // The rest of the area was free after `one`, so it is free after the merged run.
        Ok(one.with(Run { is_free_after: true, ..next }))
    }

    /// Writes the list's changed position ranges, and returns its encoded layout for the metadata under its
    /// key. If the list has no gaps any more, the layout for consecutive positions is returned.
    pub(super) fn store<'r>(mut self, context: &mut Context<'_, 'r>, entries: Entries<'r>) -> Bytes {
        let mut unused_leaves = std::mem::take(&mut self.emptied);
        // A single changed leaf (stored group of ranges) with one range in the main block of positions has no gaps.
        let dense = match &self.leaves[..] {
            [Leaf { changed: Some(runs), number, .. }] => match runs[..] {
                [run] if run.is_main() => Some((run.start, *number)),
                _ => None,
            },
            _ => None,
        };

        if let Some((_, number)) = dense {
            unused_leaves.push(number);
        }
        for number in unused_leaves {
            context.delete_element(&entries.leaf(number));
        }
        if let Some((first, _)) = dense {
            return LongList::state(first);
        }

        let mut leaves = Vec::new();
        for Leaf { number, count, changed } in std::mem::take(&mut self.leaves) {
            let Some(runs) = changed else {
                put_varint(&mut leaves, number);
                put_varint(&mut leaves, count);
                continue;
            };

            // A leaf with too many ranges is split into half-full ones.
            let size = if runs.len() > RUNS_MAX { RUNS_MAX / 2 } else { RUNS_MAX };
            for (part, runs) in runs.chunks(size).enumerate() {
                let number = if part == 0 { number } else { take_number(&mut self.next) };
                context.set_element(&entries.leaf(number), Value::Owned(runs::encode(runs).into()));
                put_varint(&mut leaves, number);
                put_varint(&mut leaves, runs::count(runs));
            }
        }

        let mut state = vec![SPARSE];
        put_varint(&mut state, self.next);
        state.extend(leaves);
        state.into()
    }
}

impl<'r> Entries<'r> {
    /// Moves the consecutive list elements of `run` to the positions from `start` on. The old and new
    /// positions may overlap. Returns the run at its new positions.
    fn shift(self, context: &mut Context<'_, 'r>, run: Run, start: u64) -> Result<Run, Stop> {
        let elements = self.read_run(context, run)?;

        let new = start..start + run.count;
        let old = (run.start..run.end()).filter(|position| !new.contains(position));
        for position in old {
            context.delete_element(&self.at(position));
        }
        for (position, element) in new.zip(elements) {
            context.set_element(&self.at(position), Value::Owned(element));
        }
        Ok(Run { start, ..run })
    }

    /// Returns the list elements at the consecutive positions of `run`, including this command's changes.
    fn read_run(self, context: &Context<'_, '_>, run: Run) -> Result<Vec<Bytes>, Stop> {
        let count = usize::try_from(run.count).unwrap_or(usize::MAX);
        let range = self.range(Stretch { first: run.start, last: run.end() - 1, count });

        let mut found = Vec::with_capacity(count);
        let mut each = |_: &[u8], element: &ElementValue<'_>| {
            found.push(element.to_bytes());
            ControlFlow::Continue(())
        };

        let shard = context.view().shard(self.key);
        merge_changes(shard, &range, context.changed_elements(), &mut each, |range, each| {
            context.elements(range, each)
        })?;
        if found.len() == count { Ok(found) } else { Err(self.lost_elements_error()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_state_that_counts_all_elements_is_read() {
        let state = [SPARSE, 9, 0, 5, 3, 0xac, 0x02];
        let read = Sparse::read(&state, 305).unwrap();
        assert_eq!((read.next, read.leaves.len(), read.leaf_of(5)), (9, 2, (1, 0)));
        for (state, elements) in
            [(&state[..], 304), (&state[..5], 305), (&[SPARSE, 9, 0, 0], 0), (&[0, 9], 0)]
        {
            assert!(Sparse::read(state, elements).is_none(), "{state:?}");
        }
    }
}

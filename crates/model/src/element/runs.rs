//! Runs: elements of a list at consecutive positions. A list with gaps, or with elements inserted in its
//! middle, is a sequence of runs.
//!
//! Positions are divided into areas. The elements of a list that never had a gap are in the **main** area,
//! which covers the upper three quarters of all positions. An element inserted between two neighbours starts
//! a run in a new area, with room on both sides. Within an area, positions are in list order.
//!
//! ```text
//! runs  = for each run: its first position less the end of the run before, zigzag varint · 4 × number of elements + flags, varint
//! flags = 1: the rest of its area is free before the run · 2: after it
//! ```

use super::End;
use super::expanded::{put_varint, varint};
use std::iter::Peekable;

/// The first position of the main area: the block of list positions that holds all elements of a list that
/// never had a gap.
const MAIN: u64 = 1 << 62;
/// The size of an area other than the main one. Such an area is a block of positions for elements inserted in
/// the middle of a list.
const AREA: u64 = 1 << 20;
/// The list position relative to which the start of the first stored range of positions is encoded.
const MIDDLE: u64 = 1 << 63;

const FREE_BEFORE: u64 = 1;
const FREE_AFTER: u64 = 2;
const FLAG_BITS: u32 = 2;

/// A range of consecutive positions that are occupied by elements of a list. It is never empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) start: u64,
    pub(super) count: u64,
    /// Whether no other run of list elements precedes this one in its area (block of positions).
    pub(super) is_free_before: bool,
    /// Whether no other run of list elements follows this one in its area (block of positions).
    pub(super) is_free_after: bool,
}

/// Returns the number of the area (block of list positions) that contains `position`. The main area is 0.
pub(super) fn area(position: u64) -> u64 {
    if position >= MAIN { 0 } else { position / AREA }
}

/// Returns the first position of an area (block of list positions) and its exclusive end. The main area,
/// number 0, has no end.
pub(super) fn bounds(area: u64) -> (u64, Option<u64>) {
    if area == 0 { (MAIN, None) } else { (area * AREA, Some((area + 1) * AREA)) }
}

impl Run {
    /// Creates a run of `count` consecutive list elements that is the only one in its area (block of
    /// positions).
    pub(super) fn only_in_area(start: u64, count: u64) -> Run {
        Run { start, count, is_free_before: true, is_free_after: true }
    }

    /// Creates a run of one list element in the middle of a new area (block of positions). Such areas are
    /// numbered from 1.
    pub(super) fn in_area(number: u64) -> Run {
        Run::only_in_area(number * AREA + AREA / 2, 1)
    }

    /// Returns the first list position after this range of consecutive positions.
    pub(super) fn end(&self) -> u64 {
        self.start.wrapping_add(self.count)
    }

    /// Whether the run is in the main area, the block of positions in which every list starts.
    pub(super) fn is_main(&self) -> bool {
        area(self.start) == 0
    }

    /// Whether `other` is in the same area (block of list positions) as this run.
    pub(super) fn is_near(&self, other: &Run) -> bool {
        area(self.start) == area(other.start)
    }

    /// Whether the run starts after `position`, in the same area (block of list positions).
    pub(super) fn follows(&self, position: u64) -> bool {
        area(self.start) == area(position) && self.start > position
    }

    /// Whether the range of list positions `next` begins exactly where this one ends.
    pub(super) fn touches(&self, next: &Run) -> bool {
        self.is_near(next) && self.end() == next.start
    }

    /// Whether the `elements` list positions after this range are free for it to grow into.
    pub(super) fn has_room_for(&self, elements: u64) -> bool {
        let end = self.end().checked_add(elements);
        self.is_free_after && end.is_some_and(|end| area(end) == area(self.start))
    }

    /// Merges two adjacent ranges of list positions.
    pub(super) fn with(self, next: Run) -> Run {
        Run { count: self.count + next.count, is_free_after: next.is_free_after, ..self }
    }

    /// Adds an element after the run's last one and returns its position, or `None` if the run has reached
    /// the end of its area (block of positions).
    fn append(&mut self) -> Option<u64> {
        let position = self.start.checked_add(self.count).filter(|end| area(*end) == area(self.start))?;
        self.count += 1;
        Some(position)
    }

    /// Adds an element before the run's first one and returns its position, or `None` if the run has reached
    /// the start of its area (block of positions).
    fn prepend(&mut self) -> Option<u64> {
        let position = self.start.checked_sub(1).filter(|before| area(*before) == area(self.start))?;
        self.start = position;
        self.count += 1;
        Some(position)
    }

    /// Splits this range of list positions into the elements before `offset` and those from offset `next` on.
    fn split(self, offset: u64, next: u64) -> (Run, Run) {
        let remaining = self.count - next;
        let before = Run { count: offset, is_free_after: self.is_free_after && remaining == 0, ..self };
        let is_free_before = self.is_free_before && offset == 0;
        (before, Run { start: self.start + next, count: remaining, is_free_before, ..self })
    }
}

/// Returns the total number of list elements in these ranges of positions.
pub(super) fn count(runs: &[Run]) -> u64 {
    runs.iter().map(|run| run.count).sum()
}

/// Encodes a list's runs (ranges of consecutive positions) for storage. Each run is two varints: its distance from the
/// end of the previous run, and its length with two flags in the low bits.
pub(super) fn encode(runs: &[Run]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 * runs.len());
    let mut end = MIDDLE;
    for run in runs {
        let step = run.start.wrapping_sub(end).cast_signed();
        // Zigzag encoding keeps a small negative distance from the previous run short.
        put_varint(&mut bytes, (step << 1 ^ step >> 63).cast_unsigned());

        let before = if run.is_free_before { FREE_BEFORE } else { 0 };
        let after = if run.is_free_after { FREE_AFTER } else { 0 };
        put_varint(&mut bytes, run.count << FLAG_BITS | before | after);
        end = run.end();
    }
    bytes
}

/// Decodes a list's runs (ranges of consecutive positions). Returns `None` if they are damaged.
pub(super) fn decode(mut bytes: &[u8]) -> Option<Vec<Run>> {
    let mut runs = Vec::new();
    let mut end = MIDDLE;
    while !bytes.is_empty() {
        let (step, rest) = varint(bytes)?;
        let (number, rest) = varint(rest)?;
        // `step` is the zigzag-encoded distance from the end of the previous run.
        let start = end.wrapping_add(step >> 1 ^ (step & 1).wrapping_neg());
        let count = number >> FLAG_BITS;
        if count == 0 || start.checked_add(count).is_none() {
            return None;
        }

        let is_free_before = number & FREE_BEFORE != 0;
        let is_free_after = number & FREE_AFTER != 0;
        runs.push(Run { start, count, is_free_before, is_free_after });
        bytes = rest;
        end = start + count;
    }
    Some(runs)
}

/// Removes the list elements at `ranks`, which must be in ascending order, and returns the remaining runs
/// (ranges of consecutive positions). `rank` is the rank of the first element of `runs`. `on_removed` is called
/// with the position of each removed element. Ranks beyond these runs are left in `ranks`.
pub(super) fn take_out(
    runs: Vec<Run>,
    mut rank: u64,
    ranks: &mut Peekable<impl Iterator<Item = u64>>,
    mut on_removed: impl FnMut(u64),
) -> Vec<Run> {
    let mut retained = Vec::with_capacity(runs.len() + 1);
    for mut run in runs {
        let end = rank + run.count;
        while let Some(removed_rank) = ranks.next_if(|removed_rank| *removed_rank < end) {
            let offset = removed_rank - rank;
            on_removed(run.start + offset);
            let (before, after) = run.split(offset, offset + 1);
            if before.count > 0 {
                retained.push(before);
            }
            run = after;
            rank = removed_rank + 1;
        }

        if run.count > 0 {
            retained.push(run);
        }
        rank = end;
    }
    retained
}

/// Removes `count` elements from one end of a list, and returns the ranges of positions that they occupied.
pub(super) fn take_off(runs: &mut Vec<Run>, end: End, count: u64) -> Vec<Run> {
    let mut whole_runs = 0;
    let mut remaining = count;
    let index_from_end =
        |index: usize| if end == End::Left { Some(index) } else { runs.len().checked_sub(index + 1) };
    while let Some(run) = index_from_end(whole_runs).and_then(|index| runs.get(index))
        && run.count <= remaining
    {
        whole_runs += 1;
        remaining -= run.count;
    }

    // Take the whole runs, and the `remaining` elements from the run next to them.
    match end {
        End::Left => {
            let mut taken: Vec<Run> = runs.drain(..whole_runs).collect();
            if remaining > 0
                && let Some(first) = runs.first_mut()
            {
                taken.push(Run { count: remaining, ..*first });
                first.start += remaining;
                first.count -= remaining;
            }
            taken
        }
        End::Right => {
            let mut taken = runs.split_off(runs.len() - whole_runs);
            if remaining > 0
                && let Some(last) = runs.last_mut()
            {
                last.count -= remaining;
                taken.insert(0, Run { start: last.end(), count: remaining, ..*last });
            }
            taken
        }
    }
}

/// Allocates and returns a position for a list element inserted before the one at `rank`: next to a neighbour, or in a
/// new area (block of positions). `runs` are the list's ranges of consecutive positions, and are updated. `new_area`
/// allocates the number of an unused area.
pub(super) fn make_room(runs: &mut Vec<Run>, rank: u64, new_area: impl FnOnce() -> u64) -> u64 {
    let mut index = 0;
    let mut before = 0;
    while let Some(run) = runs.get(index)
        && before + run.count <= rank
    {
        index += 1;
        before += run.count;
    }

    let offset = rank - before;
    if offset == 0 {
        // Extend a neighbouring range of list positions if possible, so that repeated inserts at one point
        // form a single range.
        let former = index.checked_sub(1).and_then(|former| runs.get_mut(former));
        let appended = former.filter(|run| run.is_free_after).and_then(Run::append);
        let found = appended.or_else(|| runs.get_mut(index).filter(|run| run.is_free_before)?.prepend());
        if let Some(position) = found {
            return position;
        }
    }

    // Start a run in a new area, and split the run that contains `rank` around it.
    let new = Run::in_area(new_area());
    match runs.get(index) {
        Some(run) => {
            let (before, after) = run.split(offset, offset);
            let parts = [before, new, after].into_iter().filter(|run| run.count > 0);
            runs.splice(index..=index, parts);
        }
        None => runs.push(new),
    }
    new.start
}

/// Allocates a position after all elements of a list and returns it. The rest of the last run's area (block
/// of positions) is always free.
pub(super) fn push_back(runs: &mut Vec<Run>, new_area: impl FnOnce() -> u64) -> u64 {
    if let Some(position) = runs.last_mut().and_then(Run::append) {
        return position;
    }

    let new = Run::in_area(new_area());
    runs.push(new);
    new.start
}

/// Allocates a position before all elements of a list and returns it.
pub(super) fn push_front(runs: &mut Vec<Run>, new_area: impl FnOnce() -> u64) -> u64 {
    if let Some(position) = runs.first_mut().and_then(Run::prepend) {
        return position;
    }

    let new = Run::in_area(new_area());
    runs.insert(0, new);
    new.start
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_encoding_is_stable() {
        let main = Run { is_free_after: false, ..Run::only_in_area(MIDDLE - 1, 300) };
        let runs =
            [main, Run::in_area(1), Run { is_free_before: false, ..Run::only_in_area(main.end() + 1, 2) }];
        let bytes = encode(&runs);
        assert_eq!(bytes[..3], [0x01, 0xb1, 0x09]);
        assert_eq!(decode(&bytes).as_deref(), Some(&runs[..]));
        assert!(decode(&bytes[..2]).is_none() && decode(b"\0\0").is_none());
        assert_eq!(runs[1].start, (1 << 20) + (1 << 19));
    }

    #[test]
    fn pushes_at_both_ends_stay_within_their_areas() {
        let mut runs = vec![Run::in_area(7)];
        let mut seen = std::collections::BTreeSet::from([runs[0].start]);
        let mut areas = 7;
        let mut next = || {
            areas += 1;
            areas
        };
        for _ in 0..AREA {
            assert!(seen.insert(push_back(&mut runs, &mut next)));
            assert!(seen.insert(push_front(&mut runs, &mut next)));
        }
        assert_eq!(count(&runs), 2 * AREA + 1);
        assert!(runs.iter().all(|run| area(run.start) == area(run.end() - 1)) && runs.len() > 2);
    }

    #[derive(Debug, Clone)]
    enum Change {
        Insert(prop::sample::Index),
        Remove(Vec<prop::sample::Index>),
        Push(bool),
        Cut(bool, usize),
    }

    fn change() -> impl Strategy<Value = Change> {
        let place = any::<prop::sample::Index>;
        prop_oneof![
            3 => place().prop_map(Change::Insert),
            2 => prop::collection::vec(place(), 1..4).prop_map(Change::Remove),
            1 => any::<bool>().prop_map(Change::Push),
            1 => (any::<bool>(), 0..9usize).prop_map(|(left, count)| Change::Cut(left, count)),
        ]
    }

    proptest! {
        #[test]
        fn each_element_keeps_a_position_of_its_own(changes in prop::collection::vec(change(), 1..80)) {
            let mut runs = vec![Run::only_in_area(MIDDLE, 9)];
            let mut positions: Vec<u64> = (MIDDLE..MIDDLE + 9).collect();
            let mut areas = 0;
            for change in changes {
                let mut next = || {
                    areas += 1;
                    areas
                };
                match change {
                    Change::Insert(at) if !positions.is_empty() => {
                        let rank = at.index(positions.len());
                        let new = make_room(&mut runs, rank as u64, &mut next);
                        prop_assert!(!positions.contains(&new));
                        positions.insert(rank, new);
                    }
                    Change::Remove(all) if !positions.is_empty() => {
                        let ranks: std::collections::BTreeSet<_> =
                            all.iter().map(|at| at.index(positions.len())).collect();
                        let mut gone = Vec::new();
                        let mut each = ranks.iter().map(|rank| *rank as u64 + 5).peekable();
                        runs = take_out(runs, 5, &mut each, |position| gone.push(position));
                        prop_assert_eq!(gone, ranks.iter().map(|rank| positions[*rank]).collect::<Vec<_>>());
                        for rank in ranks.iter().rev() {
                            positions.remove(*rank);
                        }
                    }
                    Change::Cut(left, count) => {
                        let count = count.min(positions.len());
                        let end = if left { End::Left } else { End::Right };
                        let gone = take_off(&mut runs, end, count as u64);
                        let gone: Vec<u64> = gone.iter().flat_map(|run| run.start..run.end()).collect();
                        let ranks = if left { 0..count } else { positions.len() - count..positions.len() };
                        prop_assert_eq!(gone, positions.drain(ranks).collect::<Vec<_>>());
                    }
                    Change::Push(true) => positions.push(push_back(&mut runs, &mut next)),
                    _ => positions.insert(0, push_front(&mut runs, &mut next)),
                }
                let found: Vec<u64> = runs.iter().flat_map(|run| run.start..run.end()).collect();
                prop_assert_eq!(&found, &positions);
                prop_assert!(runs.iter().all(|run| run.count > 0));
                let distinct: std::collections::BTreeSet<_> = positions.iter().collect();
                prop_assert_eq!(distinct.len(), positions.len());
                prop_assert_eq!(decode(&encode(&runs)), Some(runs.clone()));
            }
        }

        #[test]
        fn arbitrary_bytes_are_decoded_or_rejected(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            _ = decode(&bytes);
        }
    }
}

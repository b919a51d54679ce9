//! A cursor over the entries of a memtable that existed when a scan began.

use super::entries::{Entries, Entry};
use super::order::{Keys, Order};
use super::piece::SortedEntry;
use super::pieces::{Pieces, SortedPosition};
use crate::invariant::Invariant;
use crate::sst::Access;
use std::cmp::Ordering;
use std::ops::Bound;

/// The number of entries in a cursor's first fetch. Most scans need only a few entries; longer scans fetch
/// more at a time.
const FIRST_PORTION_ENTRIES: usize = 16;
const PORTION_ENTRIES_MAX: usize = 512;
/// The number of entries that are prefetched together. They stay in the L1 cache until they are consumed.
const LISTED_PORTION_ENTRIES: usize = 64;

/// The remaining entries of a scan.
pub(crate) struct RangeCursor {
    keys: Keys,
    backward: bool,
    /// Entries from this index on were added after the scan began.
    end: u32,
    /// The fetched entries, in reverse order.
    portion: Vec<u32>,
    portion_entries: usize,
    /// The position after the last fetched entry, and the change count of the memtable's sorted order at that
    /// time. The position is valid while the count is unchanged.
    place: Option<(SortedPosition, u64)>,
    last: Option<u32>,
    /// Whether all entries in the key range have been fetched from the memtable's sorted order.
    is_over: bool,
    /// The remaining entries of a cursor that was created from an already sorted list, in reverse order.
    listed: Vec<u32>,
}

impl RangeCursor {
    /// Creates a cursor over a key range. Returns `None` if sorting its entries would take longer than
    /// `access` allows.
    pub(super) fn new(
        entries: &Entries,
        order: &Order,
        keys: Keys,
        backward: bool,
        access: Access,
    ) -> Option<RangeCursor> {
        // `end` is the number of entries that the memtable has now. The cursor leaves out later ones.
        let end = order.sort_range(entries, &keys, access)?;
        Some(RangeCursor {
            keys,
            backward,
            end,
            portion: Vec::new(),
            portion_entries: FIRST_PORTION_ENTRIES,
            place: None,
            last: None,
            is_over: false,
            listed: Vec::new(),
        })
    }

    /// Creates a cursor that yields the entries with the given indexes, in that order. They are stored in reverse so
    /// that they can be popped, and `is_over` keeps the cursor from fetching anything from the memtable's sorted order.
    pub(super) fn of(mut listed: Vec<u32>) -> RangeCursor {
        listed.reverse();
        RangeCursor {
            keys: (Bound::Unbounded, Bound::Unbounded),
            backward: false,
            end: 0,
            portion: Vec::new(),
            portion_entries: 0,
            place: None,
            last: None,
            is_over: true,
            listed,
        }
    }

    /// Returns the index of the next entry. `portion` buffers the next few in reverse. It is refilled from the
    /// memtable's sorted order or, for a cursor over a fixed list, from `listed`.
    #[inline]
    pub(super) fn next(&mut self, entries: &Entries, order: &Order) -> Option<u32> {
        while self.portion.is_empty() && !self.is_over {
            self.take_portion(entries, order);
        }

        if self.portion.is_empty() && !self.listed.is_empty() {
            let from = self.listed.len().saturating_sub(LISTED_PORTION_ENTRIES);
            self.portion.extend(self.listed.drain(from..));
            entries.prefetch_with_keys(self.portion.iter().copied());
        }
        self.portion.pop()
    }

    /// Fetches the next entries from the memtable's sorted order into `portion`.
    ///
    /// `portion` holds them in reverse, so that they can be popped. Entries beyond the key range, and those added
    /// after the scan began, are left out. Each fetch is larger than the last, up to a maximum.
    fn take_portion(&mut self, entries: &Entries, order: &Order) {
        let (pieces, changes) = order.read();
        // The saved position is valid only if the sorted order has not changed since.
        let mut place = match self.place {
            Some((place, saved_changes)) if saved_changes == changes => place,
            _ => self.find(entries, &pieces),
        };

        let limit = self.portion_entries;
        let taken =
            if self.backward { pieces.back(&mut place, limit) } else { pieces.ahead(&mut place, limit) };
        self.place = Some((place, changes));
        self.portion_entries = (limit * 4).min(PORTION_ENTRIES_MAX);

        // Entries that were written consecutively, such as list elements, are left to the hardware
        // prefetcher.
        let span =
            taken.first().zip(taken.last()).map_or(0, |(first, last)| first.index.abs_diff(last.index));
        if span as usize > 2 * taken.len() {
            entries.prefetch_with_keys(taken.iter().map(|placed| placed.index));
        }

        let inside = self.within_range(entries, taken);
        self.is_over = taken.is_empty() || inside.len() < taken.len();
        let last = if self.backward { inside.first() } else { inside.last() };
        self.last = last.map(|placed| placed.index);

        let existing_at_start = inside.iter().map(|placed| placed.index).filter(|index| *index < self.end);
        if self.backward {
            self.portion.extend(existing_at_start);
        } else {
            self.portion.extend(existing_at_start.rev());
        }
    }

    /// Returns the fetched entries without those that lie beyond the end of the scan's key range. Usually there are
    /// none, which takes one comparison to check.
    #[inline]
    fn within_range<'p>(&self, entries: &Entries, fetched: &'p [SortedEntry]) -> &'p [SortedEntry] {
        if self.backward {
            let is_outside = |placed: &SortedEntry| self.is_below(entries, placed.index);
            let start = match fetched.first() {
                Some(first) if is_outside(first) => fetched.partition_point(is_outside),
                _ => 0,
            };
            fetched.get(start..).expect_or_default()
        } else {
            let is_inside = |placed: &SortedEntry| !self.is_above(entries, placed.index);
            let end = match fetched.last() {
                Some(last) if !is_inside(last) => fetched.partition_point(is_inside),
                _ => fetched.len(),
            };
            fetched.get(..end).expect_or_default()
        }
    }

    /// Finds the position in the memtable's sorted order at which the cursor continues.
    fn find(&self, entries: &Entries, pieces: &Pieces) -> SortedPosition {
        if let Some(last) = self.last.and_then(|last| entries.get(last)) {
            // Resume just past the last fetched entry in the scan's direction, so that it is not returned
            // twice.
            let highest_before = if self.backward { Ordering::Less } else { Ordering::Equal };
            return pieces.place(entries, last.key(), |entry| entry.internal_order(last) <= highest_before);
        }

        let (low_bound, high_bound) = &self.keys;
        match (self.backward, low_bound, high_bound) {
            (false, Bound::Unbounded, _) => SortedPosition::default(),
            (false, Bound::Included(low), _) => pieces.place(entries, low, |entry| entry.key() < &low[..]),
            (false, Bound::Excluded(low), _) => pieces.place(entries, low, |entry| entry.key() <= &low[..]),
            (true, _, Bound::Unbounded) => pieces.end(),
            (true, _, Bound::Included(high)) => pieces.place(entries, high, |entry| entry.key() <= &high[..]),
            (true, _, Bound::Excluded(high)) => pieces.place(entries, high, |entry| entry.key() < &high[..]),
        }
    }

    fn is_below(&self, entries: &Entries, index: u32) -> bool {
        let key = entries.get(index).map_or(&[][..], Entry::key);
        let (low_bound, _) = &self.keys;
        match low_bound {
            Bound::Included(low) => key < &low[..],
            Bound::Excluded(low) => key <= &low[..],
            Bound::Unbounded => false,
        }
    }

    fn is_above(&self, entries: &Entries, index: u32) -> bool {
        let key = entries.get(index).map_or(&[][..], Entry::key);
        let (_, high_bound) = &self.keys;
        match high_bound {
            Bound::Included(high) => key > &high[..],
            Bound::Excluded(high) => key >= &high[..],
            Bound::Unbounded => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sst::Head;
    use crate::types::Kind;
    use bytes::Bytes;
    use proptest::prelude::*;

    /// Adds an entry with this key and the next sequence.
    fn push(entries: &Entries, key: u8) -> (u8, u64) {
        let sequence = u64::from(entries.len()) + 1;
        let head =
            Head { version: sequence, sequence, kind: Kind::Value, late: false, expires_at: None, tag: 0 };
        entries.push(Entry::new(Bytes::from(vec![key]), 1, &head));
        (key, !sequence)
    }

    /// Returns a key range for a concurrent scan.
    fn around(key: u8) -> Keys {
        (Bound::Included(vec![key / 2].into()), Bound::Included(vec![key + key % 3].into()))
    }

    proptest! {
        /// Adds entries between repeated scans of the memtable, both before a cursor is created and while it
        /// is read.
        #[test]
        fn a_range_cursor_returns_the_entries_between_its_bounds(
            keys in prop::collection::vec((0..40u8, any::<bool>()), 0..1200),
            later in prop::collection::vec((0..40u8, any::<bool>()), 0..600),
            (low, high, ends, backward) in (0..42u8, 0..42u8, 0..9usize, any::<bool>()),
        ) {
            let (entries, order, mut expected) = (Entries::default(), Order::default(), Vec::new());
            for (key, is_read) in keys {
                expected.push(push(&entries, key));
                if is_read {
                    order.sort_range(&entries, &around(key), Access::Wait);
                }
            }
            let bound = |way: usize, key: u8| -> Bound<Bytes> {
                let key = Bytes::from(vec![key]);
                match way { 0 => Bound::Included(key), 1 => Bound::Excluded(key), _ => Bound::Unbounded }
            };
            let range = (bound(ends % 3, low), bound(ends / 3, high));
            expected.sort_unstable();
            let is_inside = |key: u8| {
                let from = match ends % 3 { 0 => key >= low, 1 => key > low, _ => true };
                let to = match ends / 3 { 0 => key <= high, 1 => key < high, _ => true };
                from && to
            };
            expected.retain(|(key, _)| is_inside(*key));
            if backward {
                expected.reverse();
            }
            let mut stretch = RangeCursor::new(&entries, &order, range, backward, Access::Wait).unwrap();
            let mut later = later.into_iter();
            let found = std::iter::from_fn(|| {
                if let Some((key, is_read)) = later.next() {
                    push(&entries, key);
                    is_read.then(|| order.sort_range(&entries, &around(key), Access::Cached));
                }
                stretch.next(&entries, &order)
            });
            let found = found.map(|index| {
                let head = entries.get(index).unwrap().head();
                (entries.get(index).unwrap().key()[0], !head.sequence)
            });
            prop_assert_eq!(found.collect::<Vec<_>>(), expected);
        }
    }
}

//! Sorts a memtable on demand. A scan inserts into the sorted order only the new entries of the key prefixes
//! ("sections") that it touches.

use super::entries::Entries;
use super::pieces::{Pieces, into_pieces};
use super::sort::sort;
use super::unplaced::{Section, SectionEntries, UnsortedEntries, section};
use crate::options::KeySections;
use crate::sst::Access;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use std::ops::{Bound, RangeInclusive};
use std::sync::atomic::{
    AtomicU32, AtomicU64,
    Ordering::{Acquire, Relaxed, Release},
};
use std::time::Duration;

/// The maximum number of entries that a non-blocking scan sorts. This takes at most about two milliseconds.
const BRIEF_ENTRIES: usize = 2048;
/// The maximum number of new entries that a non-blocking scan groups by key prefix ("section"). This takes
/// about as long as sorting `BRIEF_ENTRIES` entries.
const BRIEF_SEEN_ENTRIES: u32 = 32_768;
/// How long a non-blocking scan waits for a lock that another scan holds.
const BRIEF_WAIT: Duration = Duration::from_millis(1);
/// The number of entries inserted per acquisition of the write lock, so that other scans can read in between.
const AT_ONCE_ENTRIES: usize = 64;
/// The sorted order is rebuilt from scratch if the number of new entries exceeds the number of sorted entries
/// divided by this number.
const REBUILD_DIVISOR: usize = 16;
/// The minimum length of a run of new entries that is inserted in bulk. A bulk insertion rebuilds the index of one
/// group of pieces, so shorter runs are cheaper to insert one by one. Tests use small pieces and groups.
const SPLICED_ENTRIES_MIN: usize = if cfg!(test) { 4 } else { 32 };

/// A range of keys.
pub(crate) type Keys = (Bound<Bytes>, Bound<Bytes>);

#[derive(Default)]
pub(super) struct Order {
    pub(super) rule: Option<KeySections>,
    pieces: RwLock<Pieces>,
    unplaced: Mutex<UnsortedEntries>,
    /// All memtable entries below this index are sorted, whatever their key prefix.
    covered: AtomicU32,
    /// The number of changes to the sorted order in `pieces`. A cursor's position in that order stays valid
    /// while this number is unchanged.
    changes: AtomicU64,
    /// Held while entries are being sorted. Contains the number of sorted entries.
    growing: Mutex<usize>,
}

fn lock<T>(mutex: &Mutex<T>, access: Access) -> Option<MutexGuard<'_, T>> {
    if access == Access::Cached { mutex.try_lock_for(BRIEF_WAIT) } else { Some(mutex.lock()) }
}

impl Order {
    pub(super) fn new(rule: Option<KeySections>) -> Order {
        Order { rule, ..Order::default() }
    }

    /// Adds the unsorted entries of the key prefixes ("sections") that this range touches to the memtable's sorted
    /// order, so that a scan can read them. Returns the total number of entries in the memtable, or `None` if sorting
    /// would take longer than `access` allows.
    pub(super) fn sort_range(&self, entries: &Entries, keys: &Keys, access: Access) -> Option<u32> {
        let len = entries.len();
        if self.covered.load(Acquire) >= len {
            return Some(len);
        }

        let sections = self.sections(keys);
        // A scan that must not block gives up instead of grouping or sorting many entries, or waiting long for a lock.
        let is_brief = access == Access::Cached;
        {
            let mut unplaced = lock(&self.unplaced, access)?;
            if is_brief && len.saturating_sub(unplaced.grouped) > BRIEF_SEEN_ENTRIES {
                return None;
            }
            unplaced.group_new(entries, self.rule, len);
            // These sections have no unsorted entries.
            if !unplaced.exceeds(&sections, 0) {
                return Some(len);
            }
        }

        // This lock lets one thread sort at a time.
        let mut sorted_count = lock(&self.growing, access)?;
        if is_brief && self.unplaced.lock().exceeds(&sections, BRIEF_ENTRIES) {
            return None;
        }

        // Frequently scanned key prefixes have few unsorted entries. Sort those entries first, so that scans
        // of these prefixes do not wait while a long scan sorts the rest.
        let rounds: &[usize] = if is_brief { &[usize::MAX] } else { &[BRIEF_ENTRIES, usize::MAX] };
        for &entries_max in rounds {
            let taken = self.unplaced.lock().entries_of(&sections, entries_max);
            *sorted_count += self.place(entries, &taken, *sorted_count);

            let mut unplaced = self.unplaced.lock();
            unplaced.remove_sorted(&taken);
            // With everything sorted, later scans can return at the first check, without a lock.
            if unplaced.is_empty() {
                self.covered.store(unplaced.grouped, Release);
            }
        }
        Some(len)
    }

    /// Returns the sections that a range of keys touches.
    fn sections(&self, (low, high): &Keys) -> RangeInclusive<Section> {
        let section_of = |bound: &Bound<Bytes>, if_unbounded| match bound {
            Bound::Included(key) | Bound::Excluded(key) => section(self.rule, key),
            Bound::Unbounded => if_unbounded,
        };
        let low = section_of(low, Section::MIN);
        low..=section_of(high, Section::MAX).max(low)
    }

    /// Inserts the entries in `taken` into the memtable's sorted order, which already has `sorted_count` entries.
    /// Returns the number of inserted entries.
    fn place(&self, entries: &Entries, taken: &SectionEntries, sorted_count: usize) -> usize {
        let fresh = sort(entries, taken.iter().map(|(_, section)| &section[..]));
        // Long runs that fall into one gap are inserted in bulk. The scattered rest remains to be inserted.
        let scattered = self.splice_adjacent(entries, &fresh);

        let placed_count = sorted_count + fresh.len() - scattered.len();
        // Merging everything anew is cheaper than so many single insertions.
        if scattered.len() > placed_count / REBUILD_DIVISOR {
            let rebuilt = self.pieces.read().merged_with(entries, &scattered);
            *self.lock_for_change() = rebuilt;
        } else {
            // The lock is released after each chunk, so that other scans can read in between.
            for chunk in scattered.chunks(AT_ONCE_ENTRIES) {
                let mut pieces = self.lock_for_change();
                for &index in chunk {
                    pieces.insert(entries, index);
                }
            }
        }
        fresh.len()
    }

    /// Inserts in bulk each long run of new entries that falls into a single gap of the existing order, as appends to a
    /// log do. `sorted` holds the new entries in order. Returns those that were not inserted.
    fn splice_adjacent(&self, entries: &Entries, mut sorted: &[u32]) -> Vec<u32> {
        let mut scattered = Vec::new();
        while sorted.len() >= SPLICED_ENTRIES_MIN {
            let adjacent = self.pieces.read().adjacent(entries, sorted);
            // A run that is too short is set aside with the entries after it, so that each search handles a minimum
            // number.
            let (front, rest) = sorted.split_at(adjacent.max(SPLICED_ENTRIES_MIN));
            sorted = rest;

            if adjacent < SPLICED_ENTRIES_MIN {
                scattered.extend_from_slice(front);
            } else {
                let new = into_pieces(entries, front.iter().copied());
                self.lock_for_change().splice(entries, new);
            }
        }

        scattered.extend_from_slice(sorted);
        scattered
    }

    /// Locks the sorted order for a change, which invalidates the positions that cursors have saved.
    fn lock_for_change(&self) -> parking_lot::RwLockWriteGuard<'_, Pieces> {
        let pieces = self.pieces.write();
        self.changes.fetch_add(1, Relaxed);
        pieces
    }

    /// Returns the memtable's sorted entries, and the number of changes to their order so far, which shows
    /// whether a saved position is still valid. Hold the guard only briefly.
    pub(super) fn read(&self) -> (RwLockReadGuard<'_, Pieces>, u64) {
        let pieces = self.pieces.read();
        (pieces, self.changes.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::super::entries::Entry;
    use super::*;
    use crate::sst::Head;
    use crate::types::Kind;
    use proptest::prelude::*;

    fn push(entries: &Entries, key: &[u8]) {
        let sequence = u64::from(entries.len()) + 1;
        let head =
            Head { version: sequence, sequence, kind: Kind::Value, late: false, expires_at: None, tag: 0 };
        entries.push(Entry::new(Bytes::copy_from_slice(key), key.len() as u16, &head));
    }

    fn keys(low: &'static [u8], high: &'static [u8]) -> Keys {
        (Bound::Included(low.into()), Bound::Excluded(high.into()))
    }

    proptest! {
        /// Each scan is preceded by a few stretches of ascending keys, which may overlap earlier ones.
        #[test]
        fn stretches_that_are_added_at_any_position_end_up_in_order(
            scans in prop::collection::vec(prop::collection::vec((0..60u8, 0..60u8), 1..4), 1..20),
        ) {
            let entries = Entries::default();
            let order = Order::default();
            for stretches in scans {
                for (start, length) in stretches {
                    (0..length).for_each(|last| push(&entries, &[b'k', start, last]));
                }
                order.sort_range(&entries, &(Bound::Unbounded, Bound::Unbounded), Access::Wait);
            }

            let pieces = order.pieces.read();
            for index in 0..entries.len() {
                let entry = entries.get(index).unwrap();
                let is_before = |other: &Entry| other.internal_order(entry).is_lt();
                let mut place = pieces.place(&entries, entry.key(), is_before);
                prop_assert_eq!(pieces.ahead(&mut place, 1)[0].index, index);
            }
        }
    }

    // Regression test: each pop from a sorted set used to sort everything else that was written to its shard,
    // and waited for another thread if that was a lot.
    #[test]
    fn a_scan_sorts_only_the_sections_that_it_reads() {
        let (entries, order) = (Entries::default(), Order::new(Some(KeySections { first: b'e', bytes: 2 })));
        for number in 0..BRIEF_ENTRIES as u16 + 1 {
            for prefix in [&b"a"[..], b"eA", b"eC"] {
                push(&entries, &[prefix, &number.to_le_bytes()].concat());
            }
        }
        push(&entries, b"eB1");
        assert_eq!(order.sort_range(&entries, &keys(b"eB", b"eB9"), Access::Cached), Some(entries.len()));
        assert_eq!(*order.growing.lock(), 1);
        assert_eq!(
            order.sort_range(&entries, &keys(b"eB", b"eD"), Access::Cached),
            None,
            "they are too many"
        );
        {
            let _long_scan = order.growing.lock();
            assert!(order.sort_range(&entries, &keys(b"eB", b"eB9"), Access::Cached).is_some());
        }
        order.sort_range(&entries, &(Bound::Unbounded, Bound::Unbounded), Access::Wait);
        assert_eq!(
            (*order.growing.lock() as u32, order.covered.load(Acquire)),
            (entries.len(), entries.len())
        );
    }
}

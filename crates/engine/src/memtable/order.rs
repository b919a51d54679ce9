//! Order on demand: a scan brings the entries of its sections that came since the last one into their places among the others.

use super::entries::Entries;
use super::pieces::Pieces;
use super::sort::sort;
use super::unplaced::{Section, Taken, Unplaced, section};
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

/// What a scan that must not wait brings into order itself: that takes about two milliseconds at most.
const BRIEF_ENTRIES: usize = 2048;
/// In as much time it finds the sections of so many.
const BRIEF_SEEN_ENTRIES: u32 = 32_768;
/// Another scan may do so at the same moment.
const BRIEF_WAIT: Duration = Duration::from_millis(1);
/// Other scans read between so many entries.
const AT_ONCE_ENTRIES: usize = 64;
/// From this share of the entries on, all are put together anew.
const MANY: usize = 16;

/// All keys between two.
pub(crate) type Keys = (Bound<Bytes>, Bound<Bytes>);

#[derive(Default)]
pub(super) struct Order {
    pub(super) rule: Option<KeySections>,
    pieces: RwLock<Pieces>,
    unplaced: Mutex<Unplaced>,
    /// Entries below are in their places, of all sections.
    covered: AtomicU32,
    /// How often the pieces changed: places in them hold as long as this stays the same.
    changes: AtomicU64,
    /// Held while entries are brought into order; with the number of those that are.
    growing: Mutex<usize>,
}

fn lock<T>(mutex: &Mutex<T>, access: Access) -> Option<MutexGuard<'_, T>> {
    if access == Access::Cached { mutex.try_lock_for(BRIEF_WAIT) } else { Some(mutex.lock()) }
}

impl Order {
    pub(super) fn new(rule: Option<KeySections>) -> Order {
        Order { rule, ..Order::default() }
    }

    /// Brings the entries with these keys into order, and answers how many entries of any key there were; `None` if that takes longer than allowed.
    pub(super) fn cover(&self, entries: &Entries, keys: &Keys, access: Access) -> Option<u32> {
        let len = entries.len();
        if self.covered.load(Acquire) >= len {
            return Some(len);
        }
        let (sections, is_brief) = (self.sections(keys), access == Access::Cached);
        {
            let mut unplaced = lock(&self.unplaced, access)?;
            if is_brief && len.saturating_sub(unplaced.seen) > BRIEF_SEEN_ENTRIES {
                return None;
            }
            unplaced.see(entries, self.rule, len);
            if !unplaced.exceeds(&sections, 0) {
                return Some(len);
            }
        }
        let mut placed = lock(&self.growing, access)?;
        if is_brief && self.unplaced.lock().exceeds(&sections, BRIEF_ENTRIES) {
            return None;
        }
        // Sections that are scanned all the time have few entries. These come first, so that their scans need not wait while a long scan sorts the rest.
        let rounds: &[usize] = if is_brief { &[usize::MAX] } else { &[BRIEF_ENTRIES, usize::MAX] };
        for &most in rounds {
            let taken = self.unplaced.lock().of(&sections, most);
            *placed += self.place(entries, &taken, *placed);
            let mut unplaced = self.unplaced.lock();
            unplaced.placed(&taken);
            if unplaced.is_empty() {
                self.covered.store(unplaced.seen, Release);
            }
        }
        Some(len)
    }

    fn sections(&self, (low, high): &Keys) -> RangeInclusive<Section> {
        let of = |bound: &Bound<Bytes>, open| match bound {
            Bound::Included(key) | Bound::Excluded(key) => section(self.rule, key),
            Bound::Unbounded => open,
        };
        let low = of(low, Section::MIN);
        low..=of(high, Section::MAX).max(low)
    }

    /// Brings entries into their places among so many others, and answers their number.
    fn place(&self, entries: &Entries, taken: &Taken, others: usize) -> usize {
        let fresh = sort(entries, taken.iter().map(|(_, section)| &section[..]));
        if fresh.len() > others / MANY {
            let all = self.pieces.read().with(entries, &fresh);
            *self.change() = all;
        } else {
            for some in fresh.chunks(AT_ONCE_ENTRIES) {
                let mut pieces = self.change();
                some.iter().for_each(|&index| pieces.insert(entries, index));
            }
        }
        fresh.len()
    }

    fn change(&self) -> parking_lot::RwLockWriteGuard<'_, Pieces> {
        let pieces = self.pieces.write();
        self.changes.fetch_add(1, Relaxed);
        pieces
    }

    /// The entries in order, and how often that changed. To be held briefly.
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

    fn push(entries: &Entries, key: &[u8]) {
        let sequence = u64::from(entries.len()) + 1;
        let head =
            Head { version: sequence, sequence, kind: Kind::Value, late: false, expires_at: None, tag: 0 };
        entries.push(Entry::new(Bytes::copy_from_slice(key), key.len() as u16, &head));
    }

    fn keys(low: &'static [u8], high: &'static [u8]) -> Keys {
        (Bound::Included(low.into()), Bound::Excluded(high.into()))
    }

    // Each pop from a sorted set paid for the order of all else that was written to its shard, and waited for another thread if that was much.
    #[test]
    fn a_scan_has_no_other_sections_brought_into_order() {
        let (entries, order) = (Entries::default(), Order::new(Some(KeySections { first: b'e', bytes: 2 })));
        for number in 0..BRIEF_ENTRIES as u16 + 1 {
            for prefix in [&b"a"[..], b"eA", b"eC"] {
                push(&entries, &[prefix, &number.to_le_bytes()].concat());
            }
        }
        push(&entries, b"eB1");
        assert_eq!(order.cover(&entries, &keys(b"eB", b"eB9"), Access::Cached), Some(entries.len()));
        assert_eq!(*order.growing.lock(), 1);
        assert_eq!(order.cover(&entries, &keys(b"eB", b"eD"), Access::Cached), None, "they are too many");
        {
            let _long_scan = order.growing.lock();
            assert!(order.cover(&entries, &keys(b"eB", b"eB9"), Access::Cached).is_some());
        }
        order.cover(&entries, &(Bound::Unbounded, Bound::Unbounded), Access::Wait);
        assert_eq!(
            (*order.growing.lock() as u32, order.covered.load(Acquire)),
            (entries.len(), entries.len())
        );
    }
}

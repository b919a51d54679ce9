//! Memtables, which hold the newest entries of a tree in memory. They support one writer at a time, the
//! holder of the tree's lock, and any number of readers.

mod entries;
mod first_bytes;
mod hashed;
mod index;
mod order;
mod piece;
mod pieces;
mod shortcuts;
mod sort;
mod stretch;
mod survivors;
mod unplaced;

pub(crate) use entries::MemtableEntry;
pub(crate) use hashed::HashMemtable;
pub(crate) use order::Keys;
pub(crate) use stretch::RangeCursor;
pub(crate) use survivors::ShadowPredicate;

use crate::error::Result;
use crate::sst::{Access, BorrowedPayload, Head, RandomBelow};
use crate::types::{Sequence, Space, Version};
use bytes::Bytes;
use std::ops::ControlFlow;

/// The cost of a flush, measured in entries that a scan skips. This fixed part covers its files, its syncs
/// and the resulting compactions; `FLUSH_COST_EACH` is added for each flushed entry.
const FLUSH_COST_ENTRIES: u64 = 1 << 18;
const FLUSH_COST_EACH: u64 = 4;
/// A memtable counts as mostly deleted if it has this many tombstones, and they are this part of its entries.
const TOMBSTONES_MIN: u64 = 1 << 10;
const TOMBSTONES_PART: u64 = 4;

/// A callback that receives an entry, with its payload on demand, and returns whether to continue.
pub(crate) type Visit<'a> = dyn FnMut(&Head, &dyn Fn() -> Bytes) -> Result<ControlFlow<()>> + 'a;

/// A callback that receives an entry with its key and payload, and returns whether to continue.
pub(crate) type VisitWithKey<'e> = &'e mut dyn FnMut(&Head, &[u8], BorrowedPayload<'_>) -> ControlFlow<()>;

/// The interface of a memtable. Entries are never changed or removed, and each `(key, version, sequence)` is
/// unique.
pub(crate) trait Memtable: Send + Sync {
    /// Adds an entry and returns the newly allocated bytes. Only one thread may call this at a time. `hash`
    /// is the [`key_hash`](crate::checksum::key_hash) of the key.
    fn insert(&self, space: Space, head: &Head, hash: u64, key: &[u8], payload: &[u8]) -> u64;

    /// Includes an entry in the summary before it is inserted. It may be inserted after later entries of other keys, or
    /// never.
    fn cover(&self, head: &Head);

    /// Makes the summary report at least this size, which includes the entries that are yet to be inserted.
    fn reserve(&self, bytes: u64);

    /// Returns whether scans have spent more time skipping garbage than a flush would take. A flush drops old
    /// versions and lets compaction remove the tombstones.
    fn has_costly_garbage(&self) -> bool;

    /// Prefetches the index slot for a lookup or insertion of a key with this hash.
    fn prefetch(&self, hash: u64);

    /// Reads the index slot and prefetches the newest entry of the key. Returns whether there may be one.
    fn prefetch_entry(&self, hash: u64) -> bool;

    /// Reads the newest entry for this key hash, and prefetches its key and payload.
    fn prefetch_content(&self, hash: u64);

    /// Passes the entries of `key` with a version at or below `at` to `visit`, in internal order, until it
    /// breaks.
    fn lookup(&self, key: &[u8], hash: u64, at: Version, visit: &mut Visit<'_>) -> Result<()>;

    /// Returns a cursor over the current data entries in a key range, in internal order or backwards.
    /// [`Memtable::next`] advances it. Entries added since the last scan are sorted first. With
    /// [`Access::Cached`], returns `None` if that would take long.
    fn stretch(&self, keys: Keys, backward: bool, access: Access) -> Option<RangeCursor>;

    /// Returns all data entries in internal order, except most of those that are shadowed. The memtable must
    /// be sealed.
    fn survivors(&self, hides: ShadowPredicate<'_>) -> RangeCursor;

    /// Advances a cursor that this memtable created, and returns its next entry.
    fn next(&self, cursor: &mut RangeCursor) -> Option<MemtableEntry>;

    /// Advances a cursor that this memtable created, passing its entries to `visit` until that breaks. Returns
    /// the entry at which it broke; the cursor continues after that entry.
    fn run(&self, cursor: &mut RangeCursor, visit: VisitWithKey<'_>) -> Option<MemtableEntry>;

    /// Returns up to `limit` notes (the caller's opaque records) or clears (tombstones for the whole tree),
    /// by descending version or backwards. Starts after the version and sequence in `after`, or at the
    /// beginning.
    fn side_entries(
        &self,
        space: Space,
        after: Option<(Version, Sequence)>,
        backward: bool,
        limit: usize,
    ) -> Vec<MemtableEntry>;

    /// Passes the key of each data entry with a sequence above `after` and up to `upto` to `visit`, until that breaks.
    fn keys_between(
        &self,
        after: Sequence,
        upto: Sequence,
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()>;

    /// Appends every `step`-th key to `keys`, unsorted.
    fn sample(&self, step: usize, keys: &mut Vec<Bytes>);

    /// Returns the number of data entries.
    fn data_entries(&self) -> u64;

    /// Returns one of the data entries, if there is any.
    fn random_entry(&self, random_below: RandomBelow<'_>) -> Option<MemtableEntry>;

    /// Returns the number of entries whose key begins with this byte, or `None` if it is unknown.
    fn entries_with(&self, first: u8) -> Option<u64>;

    /// Records that a scan has skipped this many deleted entries or old versions.
    fn record_skipped(&self, entries: u64);

    /// Returns the memtable's statistics.
    fn summary(&self) -> Summary;
}

/// The size of a memtable and its ranges of sequences and versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Summary {
    /// The approximate memory usage in bytes.
    pub(crate) bytes: u64,
    /// The number of entries of all kinds in the memtable.
    pub(crate) entries: u64,
    /// The first and the last sequence in the memtable, or 0 if it is empty.
    pub(crate) first_sequence: Sequence,
    pub(crate) last_sequence: Sequence,
    /// The highest version of a key's value or tombstone in the memtable.
    pub(crate) largest_version: Version,
    /// The lowest version of an entry with a key in the memtable; `u64::MAX` when there is none.
    pub(crate) smallest_version: Version,
    /// Whether the memtable holds retract markers, each of which undoes the write of one key and version.
    pub(crate) has_retracts: bool,
    /// The number of tombstones of keys, and their highest version.
    pub(crate) tombstones: u64,
    pub(crate) largest_tombstone: Version,
}

impl Summary {
    /// Returns whether much of the memtable is deleted, and a flush could take all tombstones up to `floor` out of the
    /// present. Such a flush writes little, so it need not wait until scans have paid for it.
    pub(crate) fn is_mostly_deleted(&self, floor: Version) -> bool {
        self.tombstones >= TOMBSTONES_MIN.max(self.entries / TOMBSTONES_PART)
            && self.largest_tombstone <= floor
    }
}

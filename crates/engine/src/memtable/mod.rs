//! The newest entries of a tree, in memory. One writer at a time (the holder of the store's write
//! lock), any number of readers.

mod entries;
mod first_bytes;
mod hashed;
mod index;
mod order;
mod piece;
mod pieces;
mod sort;
mod stretch;
mod survivors;
mod unplaced;

pub(crate) use entries::MemtableEntry;
pub(crate) use hashed::Hashed;
pub(crate) use order::Keys;
pub(crate) use stretch::Stretch;
pub(crate) use survivors::Hides;

use crate::error::Result;
use crate::sst::{Access, Head};
use crate::types::{Sequence, Space, Version};
use bytes::Bytes;
use std::ops::ControlFlow;

/// A flush counts as much as passing so many entries, for its files, its syncs and the compactions that follow, and so many more for each of its entries.
const FLUSH_COST_ENTRIES: u64 = 1 << 18;
const FLUSH_COST_EACH: u64 = 4;

/// Is shown entries, the payload on demand; says whether to continue.
pub(crate) type Visit<'a> = dyn FnMut(&Head, &dyn Fn() -> Bytes) -> Result<ControlFlow<()>> + 'a;

/// As [`Visit`], of several keys.
pub(crate) type Each<'e> = &'e mut dyn FnMut(&Head, &[u8], &dyn Fn() -> Result<Bytes>) -> ControlFlow<()>;

/// What every memtable does. Entries are never changed or removed; no `(key, version, sequence)` comes twice.
pub(crate) trait Memtable: Send + Sync {
    /// Adds an entry and answers the memory that it takes. Called by one thread at a time.
    /// `hash` is the [`key_hash`](crate::checksum::key_hash) of the key.
    fn insert(&self, space: Space, head: &Head, hash: u64, key: &[u8], payload: &[u8]) -> u64;

    /// Begins to load what a lookup or an insertion of a key with this hash begins with.
    fn prefetch(&self, hash: u64);

    /// Waits for that, and begins to load the newest entry of the key. Answers whether there may be one.
    fn prefetch_entry(&self, hash: u64) -> bool;

    /// Waits for the entry, and begins to load its key and payload.
    fn prefetch_content(&self, hash: u64);

    /// Shows the entries of `key` with a version at or below `at`, in internal order, until `each`
    /// ends it.
    fn lookup(&self, key: &[u8], hash: u64, at: Version, visit: &mut Visit<'_>) -> Result<()>;

    /// The entries of the data space that have these keys now, in internal order or backwards: [`Memtable::next`] takes them one by one. Entries that
    /// came since the last scan are brought into order first: with [`Access::Cached`] only if that takes little time, and `None` otherwise.
    fn stretch(&self, keys: Keys, backward: bool, access: Access) -> Option<Stretch>;

    /// All entries of the data space in internal order, but for most of those that another one hides. For a memtable that is sealed.
    fn survivors(&self, hides: Hides<'_>) -> Stretch;

    /// The next entry of a stretch of this memtable.
    fn next(&self, stretch: &mut Stretch) -> Option<MemtableEntry>;

    /// Shows the next entries of a stretch of this memtable, until `each` breaks: that one is answered, and is behind the stretch.
    fn run(&self, stretch: &mut Stretch, each: Each<'_>) -> Option<MemtableEntry>;

    /// Up to `limit` notes or clears, in internal order or backwards: those behind this version and sequence, or the first ones.
    fn side_entries(
        &self,
        space: Space,
        behind: Option<(Version, Sequence)>,
        backward: bool,
        limit: usize,
    ) -> Vec<MemtableEntry>;

    /// Adds every so manieth key, in no order.
    fn sample(&self, step: usize, keys: &mut Vec<Bytes>);

    /// How many entries have a key that begins with this byte; `None` if that is not known.
    fn entries_with(&self, first: u8) -> Option<u64>;

    /// A scan has passed so many entries in vain: deleted ones, or older versions.
    fn note_crossed(&self, entries: u64);

    /// What it is worth.
    fn summary(&self) -> Summary;
}

/// A memtable's size and extremes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Summary {
    /// Memory taken, about.
    pub(crate) bytes: u64,
    /// Entries in all spaces.
    pub(crate) entries: u64,
    /// The first and the last sequence inside; 0 when empty.
    pub(crate) first_sequence: Sequence,
    pub(crate) last_sequence: Sequence,
    /// The highest version of a value or tombstone of the data space.
    pub(crate) largest_version: Version,
    /// The lowest version of the data space; `u64::MAX` when there is none.
    pub(crate) smallest_version: Version,
    /// Whether the data space holds retract markers.
    pub(crate) has_retracts: bool,
    /// Whether it holds tombstones.
    pub(crate) has_tombstones: bool,
    /// Entries that scans have passed in vain.
    pub(crate) crossed: u64,
}

impl Summary {
    /// Whether scans have lost more time to its garbage than a flush takes, which leaves the older versions out and lets compaction at the tombstones.
    pub(crate) fn is_cluttered(&self) -> bool {
        self.crossed >= FLUSH_COST_ENTRIES + self.entries * FLUSH_COST_EACH
    }
}

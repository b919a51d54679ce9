//! The memtable implementation: an append-only list of entries, a hash index from each key to its entries,
//! and a sort order that is built on demand. A write costs a copy and a hash slot, and a lookup costs a hash
//! and a comparison. Only scans and flushes pay for sorting.

use super::entries::{Entries, Entry};
use super::first_bytes::FirstBytes;
use super::index::{Index, Slot};
use super::order::Order;
use super::shortcuts::Shortcuts;
use super::survivors::survivors;
use super::{
    FLUSH_COST_EACH, FLUSH_COST_ENTRIES, Keys, Memtable, MemtableEntry, RangeCursor, ShadowPredicate,
    Summary, Visit, VisitWithKey,
};
use crate::error::Result;
use crate::options::KeySections;
use crate::prefetch::prefetch_all;
use crate::sst::{Access, Head, RandomBelow};
use crate::types::{Kind, Sequence, Space, Version};
use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Keys and values are copied into arena chunks. Each new chunk is a quarter of the arena's size, within
/// these bounds.
const ARENA_BYTES_MIN: usize = 1 << 10;
const ARENA_BYTES_MAX: usize = 256 << 10;
/// The maximum size of a value that is copied into the memtable's arena. Larger values get their own
/// allocation.
const ARENA_VALUE_BYTES_MAX: usize = 32 << 10;
/// The memory, excluding the payload, of an entry without a key: a note (an opaque record of the caller) or a
/// clear (a tombstone for the whole tree).
const SIDE_ENTRY_BYTES: u64 = 96;

#[derive(Default)]
pub(crate) struct HashMemtable {
    entries: Entries,
    index: Index,
    shortcuts: Shortcuts,
    order: Order,
    first_bytes: FirstBytes,
    arena: Mutex<Arena>,
    /// Notes (the caller's opaque records) and clears (tombstones for the whole tree) have no key, so they
    /// are stored in maps of their own.
    notes: RwLock<SideMap>,
    clears: RwLock<SideMap>,
    bytes: AtomicU64,
    reserved_bytes: AtomicU64,
    side_entries: AtomicU64,
    first_sequence: AtomicU64,
    last_sequence: AtomicU64,
    largest_version: AtomicU64,
    smallest_version: AtomicU64,
    /// The highest version of any entry with a key, including the markers that undo a write.
    highest_version: AtomicU64,
    has_retracts: AtomicBool,
    tombstones: AtomicU64,
    largest_tombstone: AtomicU64,
    crossed: AtomicU64,
}

/// Entries ordered by descending version, then descending sequence.
type SideMap = BTreeMap<(u64, u64), (Head, Bytes)>;

fn side_key(version: Version, sequence: Sequence) -> (u64, u64) {
    // Inverting the bits makes the map's ascending order a descending one.
    (!version, !sequence)
}

/// Adds to a counter that has only one writer at a time. An atomic addition would cost several times as much.
fn add(number: &AtomicU64, more: u64) {
    number.store(number.load(Relaxed) + more, Relaxed);
}

/// Like [`add`], but stores the maximum of both values.
fn raise(number: &AtomicU64, to: u64) {
    if to > number.load(Relaxed) {
        number.store(to, Relaxed);
    }
}

#[derive(Default)]
struct Arena {
    piece: BytesMut,
    total_bytes: usize,
}

impl Arena {
    /// Copies the key followed by the payload. Returns the copy and the newly allocated bytes.
    ///
    /// Small entries share a chunk of the arena, and the chunks grow with it. A large one gets its own allocation.
    fn copy_in(&mut self, key: &[u8], payload: &[u8]) -> (Bytes, u64) {
        let len = key.len() + payload.len();
        if len > ARENA_VALUE_BYTES_MAX {
            let mut buffer = BytesMut::with_capacity(len);
            buffer.extend_from_slice(key);
            buffer.extend_from_slice(payload);
            return (buffer.freeze(), len as u64);
        }

        let mut allocated_bytes = 0;
        if self.piece.capacity() < len {
            let piece_bytes = (self.total_bytes / 4).clamp(ARENA_BYTES_MIN, ARENA_BYTES_MAX).max(len);
            self.total_bytes += piece_bytes;
            self.piece = BytesMut::with_capacity(piece_bytes);
            allocated_bytes = piece_bytes as u64;
        }

        self.piece.extend_from_slice(key);
        self.piece.extend_from_slice(payload);

        // Prefetch the arena memory for the next write, assuming the same length. That write would otherwise
        // stall on a CPU cache miss when it takes its first lock.
        let next = self.piece.spare_capacity_mut();
        prefetch_all(next.get(..len).unwrap_or(next));
        (self.piece.split().freeze(), allocated_bytes)
    }
}

impl HashMemtable {
    pub(crate) fn new(sections: Option<KeySections>) -> HashMemtable {
        HashMemtable { order: Order::new(sections), ..HashMemtable::default() }
    }

    /// Adds an entry to the list of entries and links it into its key's list. Returns the newly allocated bytes.
    fn insert_data(&self, head: &Head, hash: u64, key: &[u8], payload: &[u8]) -> u64 {
        let (bytes, arena_bytes) = self.arena.lock().copy_in(key, payload);
        let mut entry = Entry::new(bytes, u16::try_from(key.len()).unwrap_or(u16::MAX), head);
        // An entry may be inserted after later ones of other keys. This lets a search by sequence know where to stop.
        entry.set_inserted_at(self.last_sequence.load(Relaxed));

        let (slot, index_bytes) = self.index.slot(hash);
        let mut previous = None;
        let mut next = slot.as_ref().and_then(Slot::first);

        // Insert after all higher versions; the new entry has the highest sequence of its key. It nearly always
        // has the highest version too, and then no other entry needs to be read.
        if head.version < self.highest_version.load(Relaxed) {
            while let Some(other) = next.and_then(|index| self.entries.get(index))
                && other.version() > head.version
            {
                previous = Some(other);
                next = other.next();
            }
        }
        raise(&self.highest_version, head.version);

        // The entry is complete before anything links to it, because readers take no lock.
        entry.set_next(next);
        let (index, list_bytes) = self.entries.push(entry);
        match (previous, slot) {
            (Some(previous), _) => previous.set_next(Some(index)),
            (None, Some(slot)) => slot.set_first(index),
            (None, None) => {}
        }
        arena_bytes + list_bytes + index_bytes
    }

    /// Includes an entry in the statistics that [`Memtable::summary`] returns.
    fn add_to_summary(&self, space: Space, head: &Head) {
        if space == Space::Data {
            if head.kind == Kind::Retract {
                self.has_retracts.store(true, Relaxed);
            } else {
                if head.kind == Kind::Tombstone {
                    add(&self.tombstones, 1);
                    raise(&self.largest_tombstone, head.version);
                }
                raise(&self.largest_version, head.version);
            }
            // The smallest version is stored inverted, so that the initial 0 means that there is none.
            raise(&self.smallest_version, !head.version);
        } else {
            add(&self.side_entries, 1);
        }

        if self.first_sequence.load(Relaxed) == 0 {
            self.first_sequence.store(head.sequence, Relaxed);
        }
        raise(&self.last_sequence, head.sequence);
    }
}

impl Memtable for HashMemtable {
    /// Adds an entry and returns the newly allocated bytes. Only one thread may call this at a time. Notes (the
    /// caller's opaque records) and clears (tombstones for the whole tree) have no key, so they go to "side" maps of
    /// their own.
    fn insert(&self, space: Space, head: &Head, hash: u64, key: &[u8], payload: &[u8]) -> u64 {
        let insert_side = |map: &RwLock<SideMap>| {
            let content = (*head, Bytes::copy_from_slice(payload));
            map.write().insert(side_key(head.version, head.sequence), content);
            SIDE_ENTRY_BYTES + payload.len() as u64
        };

        self.add_to_summary(space, head);
        let allocated_bytes = match space {
            Space::Data => {
                self.first_bytes.count(key);
                self.insert_data(head, hash, key, payload)
            }
            Space::Notes => insert_side(&self.notes),
            Space::Clears => insert_side(&self.clears),
        };
        add(&self.bytes, allocated_bytes);
        allocated_bytes
    }

    fn cover(&self, head: &Head) {
        self.add_to_summary(Space::Data, head);
    }

    fn reserve(&self, bytes: u64) {
        self.reserved_bytes.store(bytes, Relaxed);
    }

    fn has_costly_garbage(&self) -> bool {
        let entries = u64::from(self.entries.len()) + self.side_entries.load(Relaxed);
        self.crossed.load(Relaxed) >= FLUSH_COST_ENTRIES + entries * FLUSH_COST_EACH
    }

    fn prefetch(&self, hash: u64) {
        self.index.prefetch(hash);
    }

    fn prefetch_entry(&self, hash: u64) -> bool {
        let Some(index) = self.index.first(hash) else { return false };
        self.entries.prefetch(index);
        true
    }

    fn prefetch_content(&self, hash: u64) {
        if let Some(index) = self.index.first(hash)
            && let Some(entry) = self.entries.get(index)
        {
            entry.prefetch();
        }
    }

    /// Passes the entries of `key` with a version at or below `at` to `visit`, newest first, until it breaks.
    fn lookup(&self, key: &[u8], hash: u64, at: Version, visit: &mut Visit<'_>) -> Result<()> {
        // A read of an old version uses shortcuts to skip the newer entries of a long list.
        let mut next =
            self.index.first(hash).map(|first| self.shortcuts.start(&self.entries, hash, first, at));
        while let Some(entry) = next.and_then(|index| self.entries.get(index)) {
            // Keys whose hashes collide share a list, so compare the key.
            let is_match = entry.version() <= at && entry.key() == key;
            if is_match && visit(&entry.head(), &|| entry.payload())?.is_break() {
                break;
            }
            next = entry.next();
        }
        Ok(())
    }

    fn stretch(&self, keys: Keys, backward: bool, access: Access) -> Option<RangeCursor> {
        RangeCursor::new(&self.entries, &self.order, keys, backward, access)
    }

    fn survivors(&self, hides: ShadowPredicate<'_>) -> RangeCursor {
        RangeCursor::of(survivors(&self.entries, self.order.rule, hides))
    }

    fn next(&self, cursor: &mut RangeCursor) -> Option<MemtableEntry> {
        let index = cursor.next(&self.entries, &self.order)?;
        self.entries.get(index).map(Entry::share)
    }

    /// Passes the cursor's entries to `visit` until that breaks. Returns the entry at which it broke, or `None` at the
    /// end.
    fn run(&self, cursor: &mut RangeCursor, visit: VisitWithKey<'_>) -> Option<MemtableEntry> {
        while let Some(index) = cursor.next(&self.entries, &self.order)
            && let Some(entry) = self.entries.get(index)
        {
            if visit(&entry.head(), entry.key(), entry.borrow_payload()).is_break() {
                return Some(entry.share());
            }
        }
        None
    }

    /// Returns up to `limit` notes (the caller's opaque records) or clears (tombstones for the whole tree), by
    /// descending version or backwards, starting after the version and sequence in `after`. The result is empty for
    /// `Space::Data`.
    fn side_entries(
        &self,
        space: Space,
        after: Option<(Version, Sequence)>,
        backward: bool,
        limit: usize,
    ) -> Vec<MemtableEntry> {
        let map = match space {
            Space::Data => return Vec::new(),
            Space::Notes => self.notes.read(),
            Space::Clears => self.clears.read(),
        };

        let start = match after {
            Some((version, sequence)) => Bound::Excluded(side_key(version, sequence)),
            None => Bound::Unbounded,
        };
        let to_entry = |(head, payload): &(Head, Bytes)| MemtableEntry {
            head: *head,
            bytes: payload.clone(),
            key_len: 0,
        };

        if backward {
            let before = map.range((Bound::Unbounded, start));
            before.rev().take(limit).map(|(_, content)| to_entry(content)).collect()
        } else {
            map.range((start, Bound::Unbounded)).take(limit).map(|(_, content)| to_entry(content)).collect()
        }
    }

    /// Passes the key of each entry with a sequence above `after` and up to `upto` to `visit`, until that breaks.
    /// Searches from the last inserted entry backwards, and stops where no earlier entry can be above `after`.
    fn keys_between(
        &self,
        after: Sequence,
        upto: Sequence,
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let newest_first = (0..self.entries.len()).rev().filter_map(|index| self.entries.get(index));
        let later = newest_first.take_while(|entry| entry.inserted_at() > after);
        let is_between = |entry: &&Entry| after < entry.head().sequence && entry.head().sequence <= upto;
        later.filter(is_between).try_for_each(|entry| visit(entry.key()))
    }

    fn sample(&self, step: usize, keys: &mut Vec<Bytes>) {
        let indexes = (0..self.entries.len()).step_by(step);
        let sampled = indexes.filter_map(|index| self.entries.get(index));
        keys.extend(sampled.map(|entry| Bytes::copy_from_slice(entry.key())));
    }

    fn data_entries(&self) -> u64 {
        self.entries.len().into()
    }

    fn random_entry(&self, random_below: RandomBelow<'_>) -> Option<MemtableEntry> {
        let index = random_below(self.data_entries().max(1));
        self.entries.get(u32::try_from(index).ok()?).map(Entry::share)
    }

    fn entries_with(&self, first: u8) -> Option<u64> {
        self.first_bytes.of(first)
    }

    fn record_skipped(&self, entries: u64) {
        // A scan cannot have skipped more entries here than the memtable holds. Any excess was in tables,
        // where a flush would not help.
        self.crossed.fetch_add(entries.min(self.entries.len().into()), Relaxed);
    }

    /// Returns the memtable's statistics. Its size includes the memory that is reserved for entries yet to be inserted.
    fn summary(&self) -> Summary {
        Summary {
            bytes: self.bytes.load(Relaxed).max(self.reserved_bytes.load(Relaxed)),
            entries: u64::from(self.entries.len()) + self.side_entries.load(Relaxed),
            first_sequence: self.first_sequence.load(Relaxed),
            last_sequence: self.last_sequence.load(Relaxed),
            largest_version: self.largest_version.load(Relaxed),
            // This is stored inverted, so that the initial 0 means that there is none.
            smallest_version: !self.smallest_version.load(Relaxed),
            has_retracts: self.has_retracts.load(Relaxed),
            tombstones: self.tombstones.load(Relaxed),
            largest_tombstone: self.largest_tombstone.load(Relaxed),
        }
    }
}

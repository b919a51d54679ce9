//! An append-only list of entries for one writer and many readers. Entries never move. The first chunks
//! ("pieces") double in size, so that a small memtable stays small. Later ones have a fixed size, so that a
//! large memtable wastes at most one piece.

use crate::invariant::Invariant;
use crate::prefetch::{prefetch, prefetch_all};
use crate::sst::{BorrowedPayload, Head};
use crate::types::{Kind, Sequence, Version};
use bytes::Bytes;
use std::cmp::Ordering;
use std::sync::OnceLock;
use std::sync::atomic::{
    AtomicU32,
    Ordering::{Acquire, Relaxed, Release},
};

/// The number of entries in the first chunk of the entry list. Each further small chunk is twice as large as
/// the previous one.
const FIRST_PIECE_ENTRIES: usize = 16;
/// The number of initial chunks of the entry list, which double in size.
const SMALL_PIECES: usize = 8;
const SMALL_ENTRIES: usize = FIRST_PIECE_ENTRIES * ((1 << SMALL_PIECES) - 1);
const LARGE_PIECE_ENTRIES: usize = 4096;
/// The number of arrays ("shelves") that hold the fixed-size chunks of the entry list. Each array is twice as
/// large as the previous one, so this many suffice for 2^32 entries.
const SHELVES: usize = 21;
/// The entry index that marks the end of the linked list of a key's entries.
const NONE: u32 = u32::MAX;

/// An entry that a reader can keep independently of the memtable.
#[derive(Debug, Clone)]
pub(crate) struct MemtableEntry {
    pub(crate) head: Head,
    /// The key followed by the payload.
    pub(super) bytes: Bytes,
    pub(super) key_len: usize,
}

impl MemtableEntry {
    pub(crate) fn key(&self) -> &[u8] {
        self.bytes.get(..self.key_len).expect_or_default()
    }

    pub(crate) fn key_bytes(&self) -> Bytes {
        self.bytes.slice(..self.key_len)
    }

    pub(crate) fn payload(&self) -> Bytes {
        self.bytes.slice(self.key_len..)
    }

    pub(crate) fn borrow_payload(&self) -> BorrowedPayload<'_> {
        BorrowedPayload { bytes: self.bytes.get(self.key_len..).expect_or_default(), buffer: &self.bytes }
    }
}

/// A stored entry. `bytes` holds the key followed by the payload.
pub(super) struct Entry {
    bytes: Bytes,
    key_len: u16,
    kind: Kind,
    late: bool,
    tag: u8,
    version: Version,
    sequence: Sequence,
    expires_at: Option<u64>,
    /// The key's next entry in internal order.
    next: AtomicU32,
    /// By how much the memtable's last sequence was ahead of `sequence` when the entry was inserted.
    delay: u32,
}

impl Entry {
    /// Creates an entry that is not yet linked to the other entries of its key. `bytes` holds the key, which has
    /// `key_len` bytes, followed by the payload.
    pub(super) fn new(bytes: Bytes, key_len: u16, head: &Head) -> Entry {
        let &Head { version, sequence, kind, late, expires_at, tag } = head;
        Entry {
            bytes,
            key_len,
            kind,
            late,
            tag,
            version,
            sequence,
            expires_at,
            next: AtomicU32::new(NONE),
            delay: 0,
        }
    }

    pub(super) fn set_inserted_at(&mut self, last_sequence: Sequence) {
        self.delay = u32::try_from(last_sequence.saturating_sub(self.sequence)).unwrap_or(u32::MAX);
    }

    /// Returns a sequence that neither this entry nor any before it exceeds.
    pub(super) fn inserted_at(&self) -> Sequence {
        if self.delay == u32::MAX { Sequence::MAX } else { self.sequence + u64::from(self.delay) }
    }

    pub(super) fn key(&self) -> &[u8] {
        self.bytes.get(..usize::from(self.key_len)).expect_or_default()
    }

    /// Prefetches the key and payload, or their start if they are long.
    pub(super) fn prefetch(&self) {
        prefetch_all(&self.bytes);
    }

    pub(super) fn share(&self) -> MemtableEntry {
        MemtableEntry { head: self.head(), bytes: self.bytes.clone(), key_len: self.key_len.into() }
    }

    pub(super) fn payload(&self) -> Bytes {
        self.bytes.slice(usize::from(self.key_len)..)
    }

    pub(super) fn borrow_payload(&self) -> BorrowedPayload<'_> {
        let bytes = self.bytes.get(usize::from(self.key_len)..).expect_or_default();
        BorrowedPayload { bytes, buffer: &self.bytes }
    }

    pub(super) fn version(&self) -> Version {
        self.version
    }

    pub(super) fn head(&self) -> Head {
        let &Entry { version, sequence, kind, late, expires_at, tag, .. } = self;
        Head { version, sequence, kind, late, expires_at, tag }
    }

    /// Compares by ascending key, then descending version, then descending sequence.
    pub(super) fn internal_order(&self, other: &Entry) -> Ordering {
        let newest_first = || (other.version, other.sequence).cmp(&(self.version, self.sequence));
        self.key().cmp(other.key()).then_with(newest_first)
    }

    pub(super) fn next(&self) -> Option<u32> {
        Some(self.next.load(Acquire)).filter(|&next| next != NONE)
    }

    pub(super) fn set_next(&self, next: Option<u32>) {
        self.next.store(next.unwrap_or(NONE), Release);
    }
}

type Piece = Box<[OnceLock<Entry>]>;

#[derive(Default)]
pub(super) struct Entries {
    small: [OnceLock<Piece>; SMALL_PIECES],
    shelves: [OnceLock<Box<[OnceLock<Piece>]>>; SHELVES],
    len: AtomicU32,
}

/// The location of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EntryLocation {
    Small { piece: usize, offset: usize },
    Large { shelf: usize, piece: usize, offset: usize },
}

/// Returns where the entry with this index is stored.
///
/// The list consists of chunks ("pieces"). The first ones double in size. The later ones have a fixed size, and are
/// kept in arrays ("shelves"), of which shelf `n` holds `2^n` pieces.
fn locate(index: u32) -> EntryLocation {
    let index = index as usize;
    let Some(large) = index.checked_sub(SMALL_ENTRIES) else {
        // The pieces before piece `n` hold `FIRST_PIECE_ENTRIES * (2^n - 1)` entries together.
        let piece = (index / FIRST_PIECE_ENTRIES + 1).ilog2() as usize;
        return EntryLocation::Small { piece, offset: index - FIRST_PIECE_ENTRIES * ((1 << piece) - 1) };
    };

    let number = large / LARGE_PIECE_ENTRIES + 1;
    let shelf = number.ilog2() as usize;
    EntryLocation::Large { shelf, piece: number - (1 << shelf), offset: large % LARGE_PIECE_ENTRIES }
}

/// Allocates an empty chunk of the entry list, and adds its size to `allocated_bytes`.
fn allocate_piece(entries: usize, allocated_bytes: &mut u64) -> Piece {
    let piece: Piece = (0..entries).map(|_| OnceLock::new()).collect();
    *allocated_bytes += size_of_val(&*piece) as u64;
    piece
}

impl Entries {
    /// Prefetches entries, then their keys. Entries that are adjacent in key order are scattered in memory,
    /// and batching lets their cache misses overlap.
    pub(super) fn prefetch_with_keys(&self, indexes: impl Iterator<Item = u32> + Clone) {
        for index in indexes.clone() {
            self.prefetch(index);
        }
        for first_byte in indexes.filter_map(|index| self.get(index)?.bytes.first()) {
            prefetch(first_byte);
        }
    }

    /// Prefetches an entry.
    #[inline]
    pub(super) fn prefetch(&self, index: u32) {
        // Prefetching the next slot as well covers the end of this entry, which is in another cache line.
        for slot in self.slots_from(index).unwrap_or_default().iter().take(2) {
            prefetch(slot);
        }
    }

    /// Returns the number of entries that readers can access.
    pub(super) fn len(&self) -> u32 {
        self.len.load(Acquire)
    }

    #[inline]
    pub(super) fn get(&self, index: u32) -> Option<&Entry> {
        self.slots_from(index)?.first()?.get()
    }

    /// Returns the slot of an entry and the following slots in the same chunk of the list.
    #[inline]
    fn slots_from(&self, index: u32) -> Option<&[OnceLock<Entry>]> {
        match locate(index) {
            EntryLocation::Small { piece, offset } => self.small.get(piece)?.get()?.get(offset..),
            EntryLocation::Large { shelf, piece, offset } => {
                self.shelves.get(shelf)?.get()?.get(piece)?.get()?.get(offset..)
            }
        }
    }

    /// Appends an entry. Returns its index and the newly allocated bytes. Only one thread may call this at a
    /// time.
    pub(super) fn push(&self, entry: Entry) -> (u32, u64) {
        let index = self.len.load(Relaxed);
        let mut allocated_bytes = 0;
        let slot = self.slot(index, &mut allocated_bytes).expect("every index has a slot");
        let stored = slot.set(entry);
        assert!(stored.is_ok(), "a memtable has one writer at a time");

        self.len.store(index + 1, Release);
        self.prefetch(index + 1);
        (index, allocated_bytes)
    }

    /// Returns the slot for a new entry, allocating its chunk ("piece") if necessary and adding the size of that to
    /// `allocated_bytes`. The first chunks double in size. The later ones have a fixed size, and are kept in arrays
    /// ("shelves") that double instead, so that no entry ever moves.
    fn slot(&self, index: u32, allocated_bytes: &mut u64) -> Option<&OnceLock<Entry>> {
        match locate(index) {
            EntryLocation::Small { piece, offset } => {
                let slots = self
                    .small
                    .get(piece)?
                    .get_or_init(|| allocate_piece(FIRST_PIECE_ENTRIES << piece, allocated_bytes));
                slots.get(offset)
            }
            EntryLocation::Large { shelf, piece, offset } => {
                let pieces = self
                    .shelves
                    .get(shelf)?
                    .get_or_init(|| (0..1 << shelf).map(|_| OnceLock::new()).collect());
                pieces
                    .get(piece)?
                    .get_or_init(|| allocate_piece(LARGE_PIECE_ENTRIES, allocated_bytes))
                    .get(offset)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sst::Head;

    #[test]
    fn entries_keep_their_index_as_the_array_grows() {
        let entries = Entries::default();
        let count = 20_000;
        for index in 0..count {
            let head = Head {
                version: u64::from(index),
                sequence: 1,
                kind: Kind::Value,
                late: false,
                expires_at: None,
                tag: 0,
            };
            assert_eq!(entries.push(Entry::new(Bytes::new(), 0, &head)).0, index);
        }
        assert!((0..count).all(|index| entries.get(index).is_some_and(|e| e.version() == u64::from(index))));
        assert!(entries.get(count).is_none());
        assert!(
            matches!(locate(u32::MAX), EntryLocation::Large { shelf, .. } if shelf < SHELVES),
            "there is room for all"
        );
    }
}

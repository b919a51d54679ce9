//! One partition (*part*) of the row cache: an index of cache-line-sized buckets (*lines*) over a ring buffer
//! of words (the *log*).
//!
//! A bucket holds the write counter (*stamp*) of its keys and slots for up to seven rows. Rows are never
//! modified. They are overwritten when the ring buffer wraps around, which a reader detects by checking the
//! write position after it has copied the row.
//!
//! A reader that caches a result can race with a write of the key, because they share no lock. The reader
//! marks its slot as pending and then checks the stamp; the write changes the stamp and then checks the
//! slots. At least one of them sees the other and removes the row.

use super::large_pages::{self, LARGE_PAGE_BYTES};
use super::row::{Answer, ROW_WORDS_MAX, RowKey};
use super::zeroed_words::ZeroedWords;
use crate::cache::{Cache, Pinned};
use crate::invariant::Invariant;
use crate::mutations::{Mutation, is_mutated};
use crate::prefetch::prefetch;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicU64,
    Ordering::{self, Acquire, Relaxed, Release, SeqCst},
    fence,
};

/// The number of words in an index bucket, which fills one CPU cache line: a write counter and seven row
/// slots.
const LINE: usize = 8;
/// The hash index gets the partition's size divided by this number. That is one bucket per three rows of 170
/// bytes, so few buckets are ever full.
const INDEX_SHARE: u64 = 10;
/// The minimum size of the ring buffer that holds the rows, in words.
const LOG_WORDS_MIN: u64 = 2 * ROW_WORDS_MAX as u64;
/// The step in which memory is taken from the block cache while the ring buffer of rows first fills. With
/// huge pages, the step is one page.
const GROWTH_BYTES: u64 = 64 << 10;

/// The layout of an index slot: hash bits (15) · pending flag (1) · the row's ring buffer position plus one
/// (48).
const HASH_SHIFT: u32 = 49;
const PENDING: u64 = 1 << 48;
const PLACE: u64 = PENDING - 1;

type Line = [AtomicU64; LINE];

pub(super) struct Part {
    lines: ZeroedWords,
    /// The index of the first word of `lines` that is aligned to a cache line.
    aligned: usize,
    lines_count: u64,
    log: ZeroedWords,
    /// The write position of the circular log of rows, in words since the part was created. It is advanced
    /// before the words are overwritten.
    claimed: AtomicU64,
    /// Held while a row is inserted.
    filling: Mutex<Filling>,
    resident_bytes: AtomicU64,
    growth_bytes: u64,
    /// An offset that is added to the write counters of all index buckets, so that a counter that was read
    /// from a replaced partition never matches one of this partition.
    first_stamp: u64,
}

#[derive(Default)]
struct Filling {
    pinned: Vec<Pinned>,
}

/// The result of a lookup in the row cache.
pub(crate) enum RowLookup<T> {
    Answer(Answer<T>),
    /// A miss. Contains the current value of the key's write counter, which must be unchanged for the
    /// lookup's result to be cached later, or `None` if the key is being written.
    Unknown(Option<u64>),
}

fn is_of(slot: u64, hash: u64) -> bool {
    slot != 0 && slot >> HASH_SHIFT == hash & ((1 << (64 - HASH_SHIFT)) - 1)
}

impl Part {
    /// Creates a row cache partition of this size, or returns `None` if it is too small. `born` is a serial
    /// number, which must exceed that of the partition that this one replaces.
    pub(super) fn new(bytes: u64, born: u64) -> Option<Part> {
        let lines_count = (bytes / INDEX_SHARE / (LINE as u64 * 8)).max(1);
        let log = (bytes / 8).saturating_sub(lines_count * LINE as u64);
        if log < LOG_WORDS_MIN {
            return None;
        }
        let lines = ZeroedWords::new((lines_count + 1) * LINE as u64)?;
        // If the index buckets cannot be aligned to CPU cache lines, they still work, only more slowly.
        let aligned = Some(lines.as_ptr().align_offset(LINE * 8)).filter(|&at| at <= LINE).unwrap_or(0);
        let log = ZeroedWords::new(log)?;
        large_pages::advise_huge_pages(&lines);
        let growth_bytes = if large_pages::advise_huge_pages(&log) { LARGE_PAGE_BYTES } else { GROWTH_BYTES };
        Some(Part {
            lines,
            aligned,
            lines_count,
            log,
            claimed: AtomicU64::new(0),
            filling: Mutex::default(),
            resident_bytes: AtomicU64::new(0),
            growth_bytes,
            first_stamp: born << 32,
        })
    }

    #[inline]
    fn stamp_of(&self, line: &Line, order: Ordering) -> u64 {
        line[0].load(order).wrapping_add(self.first_stamp)
    }

    #[inline]
    fn line(&self, hash: u64) -> Option<&Line> {
        let index = ((hash >> 28 & 0xffff_ffff) * self.lines_count) >> 32;
        self.lines.get(self.aligned + index as usize * LINE..)?.first_chunk()
    }

    /// Returns the words of the ring buffer from position `place` on.
    #[inline]
    fn words(&self, place: u64) -> &[AtomicU64] {
        self.log.get((place % self.log.len() as u64) as usize..).expect_or_default()
    }

    /// Returns whether the row at position `place` is intact, because the ring buffer has not yet wrapped
    /// around to it.
    #[inline]
    fn stands(&self, place: u64) -> bool {
        self.claimed.load(Relaxed) <= place + self.log.len() as u64
    }

    /// Looks up a key. `take` copies the value. If the row will soon be overwritten, also returns the write
    /// counter that is needed to insert it again.
    #[inline]
    pub(super) fn read<T>(
        &self,
        key: &RowKey<'_>,
        mut take: impl FnMut(&[AtomicU64], usize) -> T,
    ) -> (RowLookup<T>, Option<u64>) {
        let Some(line) = self.line(key.hash) else { return (RowLookup::Unknown(None), None) };
        let stamp = self.stamp_of(line, Acquire);
        let stamp = (stamp & 1 == 0).then_some(stamp);
        for slot in &line[1..] {
            let slot = slot.load(Acquire);
            if !is_of(slot, key.hash) || slot & PENDING != 0 {
                continue;
            }
            let place = (slot & PLACE).wrapping_sub(1);
            if let Some(answer) = key.read(self.words(place), &mut take) {
                fence(Acquire);
                if self.stands(place) || is_mutated(Mutation::OverwrittenRowRead) {
                    let late = self.log.len() as u64 / 8 * 7;
                    let ends_soon = self.claimed.load(Relaxed) > place + late;
                    return (RowLookup::Answer(answer), stamp.filter(|_| ends_soon));
                }
            }
        }
        (RowLookup::Unknown(stamp), None)
    }

    /// Returns the write counter of the key's index bucket, or `None` while one of the bucket's keys is being
    /// written.
    pub(super) fn stamp(&self, hash: u64) -> Option<u64> {
        Some(self.stamp_of(self.line(hash)?, Acquire)).filter(|stamp| stamp & 1 == 0)
    }

    /// Caches a lookup result, unless the key's write counter has changed from `stamp`, its value before the
    /// lookup. The absence of a value is cached only on the second lookup. Returns whether the result was
    /// cached.
    pub(super) fn put(
        &self,
        key: &RowKey<'_>,
        stamp: u64,
        answer: Answer<&[u8]>,
        cache: &Arc<Cache>,
    ) -> bool {
        let (Some(line), Some(need)) = (self.line(key.hash), key.words_of(answer)) else { return false };
        let mut filling = self.filling.lock();
        let holds = || self.stamp_of(line, Relaxed) == stamp || is_mutated(Mutation::RowKeptAfterWrite);
        if !holds() {
            return false;
        }
        let Some((slot, before)) = self.slot_for(line, key.hash) else { return false };
        let mark = key.hash << HASH_SHIFT | PENDING;
        if answer.is_none_or(|(head, _)| head.kind != crate::types::Kind::Value)
            && !is_of(before, key.hash)
            && !is_mutated(Mutation::AbsentKeptAtOnce)
        {
            // On the first lookup of a missing key, record only its hash, and only in a free slot, so that
            // random reads of missing keys evict nothing.
            if self.is_free(before) {
                slot.store(mark, Relaxed);
            }
            return false;
        }
        let Some(place) = self.claim(need as u64, &mut filling, cache) else { return false };
        key.write(self.words(place), answer);
        slot.store(mark | (place + 1), Relaxed);
        fence(SeqCst);
        if !holds() {
            slot.store(0, Relaxed);
            return false;
        }
        // Publish the row by clearing the slot's pending flag. The exchange fails if a write of the key has
        // emptied the slot in the meantime.
        let shown = (mark | (place + 1)) & !PENDING;
        slot.compare_exchange(mark | (place + 1), shown, Release, Relaxed).is_ok()
    }

    fn is_free(&self, slot: u64) -> bool {
        slot & PLACE == 0 || !self.stands((slot & PLACE) - 1)
    }

    /// Chooses the bucket's slot for a new row: the slot with the same hash bits, or else a free one, or else
    /// that of the oldest row. Also returns the slot's content.
    fn slot_for<'l>(&self, line: &'l Line, hash: u64) -> Option<(&'l AtomicU64, u64)> {
        let slots = line[1..].iter().map(|slot| (slot, slot.load(Relaxed)));
        slots.min_by_key(|&(_, content)| match content {
            content if is_of(content, hash) => 0,
            content if self.is_free(content) => 1,
            content => 1 + (content & PLACE),
        })
    }

    /// Allocates `need` contiguous words in the ring buffer of rows, and returns their position.
    fn claim(&self, need: u64, filling: &mut Filling, cache: &Arc<Cache>) -> Option<u64> {
        let size = self.log.len() as u64;
        let mut place = self.claimed.load(Relaxed);
        if place % size + need > size {
            place = place.next_multiple_of(size);
        }
        // The ring buffer position overflows if this row cache partition was invalidated, or after two
        // petabytes of insertions.
        let end = place.checked_add(need).filter(|&end| end < PLACE)?;
        let grown = (end.min(size) + self.lines.len() as u64) * 8;
        let resident = self.resident_bytes.load(Relaxed);
        if grown > resident {
            let taken = self.growth_bytes.max(grown - resident);
            filling.pinned.push(cache.pin(taken));
            self.resident_bytes.store(resident + taken, Relaxed);
        }
        self.claimed.store(end, Relaxed);
        fence(Release);
        Some(place)
    }

    /// Invalidates this row cache partition, so that no row is read from it or inserted into it.
    pub(super) fn retire(&self) {
        let _filling = self.filling.lock();
        self.claimed.store(u64::MAX, Release);
    }

    /// Marks a key as being written. It is not cached until [`Part::written`] is called.
    #[inline]
    pub(super) fn writing(&self, hash: u64) {
        if let Some(line) = self.line(hash) {
            line[0].store(line[0].load(Relaxed) | 1, Relaxed);
        }
    }

    /// Removes the key's row, and that of any other key with the same hash bits.
    #[inline]
    pub(super) fn remove_row(&self, hash: u64) {
        for slot in self.line(hash).iter().flat_map(|line| &line[1..]) {
            if is_of(slot.load(Relaxed), hash) {
                slot.store(0, Relaxed);
            }
        }
    }

    /// Ends a write of the key by making its bucket's write counter even, which allows caching again. If a
    /// batch has several keys in one bucket, this happens after the first, which is safe because the whole
    /// batch is visible.
    #[inline]
    pub(super) fn written(&self, hash: u64) {
        if let Some(line) = self.line(hash) {
            line[0].store((line[0].load(Relaxed) | 1) + 1, Release);
        }
    }

    /// Prefetches the key's index bucket.
    #[inline]
    pub(super) fn prefetch_line(&self, hash: u64) {
        self.line(hash).into_iter().for_each(prefetch);
    }

    /// Reads the key's index bucket and prefetches its row.
    #[inline]
    pub(super) fn prefetch_row(&self, hash: u64) {
        for slot in self.line(hash).iter().flat_map(|line| &line[1..]) {
            let slot = slot.load(Relaxed);
            if is_of(slot, hash) && slot & PENDING == 0 {
                let words = self.words((slot & PLACE).wrapping_sub(1));
                [0, LINE, 2 * LINE].iter().filter_map(|&ahead| words.get(ahead)).for_each(prefetch);
            }
        }
    }

    /// Returns the capacity for rows in a row cache partition of this size, in bytes.
    pub(super) fn log_bytes(bytes: u64) -> u64 {
        bytes - bytes / INDEX_SHARE
    }

    pub(super) fn resident_bytes(&self) -> u64 {
        self.resident_bytes.load(Relaxed)
    }
}

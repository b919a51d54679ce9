//! One part of the row cache: an index of cache-line-sized buckets over a circular log of words.
//!
//! A line holds the write stamp of its keys and slots for up to seven rows. Rows are never modified. They are
//! overwritten when the log wraps around, which a reader detects by checking the log position after it has
//! copied the row.
//!
//! A reader that caches a result can race with a write of the key, because they share no lock. The reader
//! marks its slot as pending and then checks the stamp; the write changes the stamp and then checks the
//! slots. At least one of them sees the other and removes the row.

use super::large_pages::{self, LARGE_PAGE_BYTES};
use super::row::{Answer, ROW_WORDS_MAX, RowKey};
use crate::cache::{Cache, Pinned};
use crate::mutations::{Mutation, is_mutated};
use crate::prefetch::prefetch;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicU64,
    Ordering::{self, Acquire, Relaxed, Release, SeqCst},
    fence,
};
use zerocopy::FromZeros;

/// The number of words in a cache line: one stamp, and the slots of the rows.
const LINE: usize = 8;
/// The index gets the part's size divided by this number. That is one line per three rows of 170 bytes, so
/// few lines are ever full.
const INDEX_SHARE: u64 = 10;
/// The minimum size of the log, in words.
const LOG_WORDS_MIN: u64 = 2 * ROW_WORDS_MAX as u64;
/// The step in which memory is taken from the block cache while the log first fills. With huge pages, the
/// step is one page.
const GROWTH_BYTES: u64 = 64 << 10;

/// The layout of a slot: hash bits (15) · pending (1) · log position plus one (48).
const HASH_SHIFT: u32 = 49;
const PENDING: u64 = 1 << 48;
const PLACE: u64 = PENDING - 1;

type Line = [AtomicU64; LINE];

pub(super) struct Part {
    lines: Box<[AtomicU64]>,
    /// The index of the first word of `lines` that is aligned to a cache line.
    aligned: usize,
    lines_count: u64,
    log: Box<[AtomicU64]>,
    /// The log position, in words since the start. It is advanced before the words are overwritten.
    claimed: AtomicU64,
    /// Held while a row is inserted.
    filling: Mutex<Filling>,
    resident_bytes: AtomicU64,
    growth_bytes: u64,
    /// Added to the stamps of the lines, so that a stamp of an earlier part matches none of this one.
    first_stamp: u64,
}

#[derive(Default)]
struct Filling {
    pinned: Vec<Pinned>,
}

/// The result of a lookup in a part.
pub(crate) enum Known<T> {
    Answer(Answer<T>),
    /// A miss, with the stamp under which a result can be cached, unless the key is being written.
    Unknown(Option<u64>),
}

fn zeroed(words: u64) -> Option<Box<[AtomicU64]>> {
    // The system provides zeroed pages lazily, so the memory becomes resident only when it is used.
    Some(AtomicU64::new_vec_zeroed(usize::try_from(words).ok()?).ok()?.into_boxed_slice())
}

fn is_of(slot: u64, hash: u64) -> bool {
    slot != 0 && slot >> HASH_SHIFT == hash & ((1 << (64 - HASH_SHIFT)) - 1)
}

impl Part {
    /// Creates a part of this size, or returns `None` if it is too small. `born` must exceed that of the part
    /// that it replaces.
    pub(super) fn new(bytes: u64, born: u64) -> Option<Part> {
        let lines_count = (bytes / INDEX_SHARE / (LINE as u64 * 8)).max(1);
        let log = (bytes / 8).saturating_sub(lines_count * LINE as u64);
        if log < LOG_WORDS_MIN {
            return None;
        }
        let lines = zeroed((lines_count + 1) * LINE as u64)?;
        // If the lines cannot be aligned, they are only slower.
        let aligned = Some(lines.as_ptr().align_offset(LINE * 8)).filter(|&at| at <= LINE).unwrap_or(0);
        let log = zeroed(log)?;
        large_pages::ask_for(&lines);
        let growth_bytes = if large_pages::ask_for(&log) { LARGE_PAGE_BYTES } else { GROWTH_BYTES };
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

    /// Returns the words from a log position on.
    #[inline]
    fn words(&self, place: u64) -> &[AtomicU64] {
        self.log.get((place % self.log.len() as u64) as usize..).unwrap_or_default()
    }

    /// Returns whether the log has not yet wrapped around to this position.
    #[inline]
    fn stands(&self, place: u64) -> bool {
        self.claimed.load(Relaxed) <= place + self.log.len() as u64
    }

    /// Looks up a key. `take` copies the value. If the row will soon be overwritten, also returns the stamp
    /// under which it can be inserted again.
    #[inline]
    pub(super) fn read<T>(
        &self,
        key: &RowKey<'_>,
        mut take: impl FnMut(&[AtomicU64], usize) -> T,
    ) -> (Known<T>, Option<u64>) {
        let Some(line) = self.line(key.hash) else { return (Known::Unknown(None), None) };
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
                    return (Known::Answer(answer), stamp.filter(|_| ends_soon));
                }
            }
        }
        (Known::Unknown(stamp), None)
    }

    /// Returns the stamp of a key's line, or `None` while one of the line's keys is being written.
    pub(super) fn stamp(&self, hash: u64) -> Option<u64> {
        Some(self.stamp_of(self.line(hash)?, Acquire)).filter(|stamp| stamp & 1 == 0)
    }

    /// Caches a result that was looked up under `stamp`, unless a write has changed the stamp. The absence of
    /// a value is cached only on the second lookup. Returns whether the result was cached.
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
            // Use only a free slot, so that random reads of missing keys evict nothing.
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
        // This fails if a write has emptied the slot in the meantime.
        let shown = (mark | (place + 1)) & !PENDING;
        slot.compare_exchange(mark | (place + 1), shown, Release, Relaxed).is_ok()
    }

    fn is_free(&self, slot: u64) -> bool {
        slot & PLACE == 0 || !self.stands((slot & PLACE) - 1)
    }

    /// Returns the slot with these hash bits, or else a free one, or else that of the oldest row, together
    /// with its content.
    fn slot_for<'l>(&self, line: &'l Line, hash: u64) -> Option<(&'l AtomicU64, u64)> {
        let slots = line[1..].iter().map(|slot| (slot, slot.load(Relaxed)));
        slots.min_by_key(|&(_, content)| match content {
            content if is_of(content, hash) => 0,
            content if self.is_free(content) => 1,
            content => 1 + (content & PLACE),
        })
    }

    /// Allocates `need` contiguous words in the log.
    fn claim(&self, need: u64, filling: &mut Filling, cache: &Arc<Cache>) -> Option<u64> {
        let size = self.log.len() as u64;
        let mut place = self.claimed.load(Relaxed);
        if place % size + need > size {
            place = place.next_multiple_of(size);
        }
        // This fails if the part was released, or after two petabytes of insertions.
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

    /// Invalidates the part, so that no row is read from it or inserted into it.
    pub(super) fn give_up(&self) {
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
    pub(super) fn take_out(&self, hash: u64) {
        for slot in self.line(hash).iter().flat_map(|line| &line[1..]) {
            if is_of(slot.load(Relaxed), hash) {
                slot.store(0, Relaxed);
            }
        }
    }

    /// Marks a write as published. If a batch has several keys in one line, the stamp becomes even after the
    /// first, which is safe because the whole batch is published.
    #[inline]
    pub(super) fn written(&self, hash: u64) {
        if let Some(line) = self.line(hash) {
            line[0].store((line[0].load(Relaxed) | 1) + 1, Release);
        }
    }

    /// Prefetches the key's index line.
    #[inline]
    pub(super) fn prefetch_line(&self, hash: u64) {
        self.line(hash).into_iter().for_each(prefetch);
    }

    /// Reads the key's index line and prefetches its row.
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

    /// Returns the capacity for rows in a part of this size, in bytes.
    pub(super) fn log_bytes(bytes: u64) -> u64 {
        bytes - bytes / INDEX_SHARE
    }

    pub(super) fn resident_bytes(&self) -> u64 {
        self.resident_bytes.load(Relaxed)
    }
}

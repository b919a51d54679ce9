//! One part of the hot rows: an index of whole cache lines over a circular log of words.
//!
//! A line holds the stamp of its keys' writes and a slot for each of up to seven rows. Rows are never changed. They are overwritten when the log
//! comes round, and a reader finds out by comparing how far the log has come after it has copied the row.
//!
//! A reader that keeps an answer and a write of the key may meet: neither takes a lock that the other waits for. The reader shows its slot as
//! pending and then looks at the stamp; the write moves the stamp and then looks at the slots. One of them sees the other, and the row goes.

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

/// Words of a cache line: a stamp, and the slots of the rows.
const LINE: usize = 8;
/// One byte in so many goes to the index: a line for some three rows of 170 bytes, so that few lines are ever full.
const INDEX_SHARE: u64 = 10;
/// Fewer words than this are no log.
const LOG_WORDS_MIN: u64 = 2 * ROW_WORDS_MAX as u64;
/// Memory is taken from the blocks in steps, as the log grows for the first time; at least in those of its pages.
const GROWTH_BYTES: u64 = 64 << 10;

/// A slot: hash bits (15) · pending (1) · place in the log, plus one (48).
const HASH_SHIFT: u32 = 49;
const PENDING: u64 = 1 << 48;
const PLACE: u64 = PENDING - 1;

type Line = [AtomicU64; LINE];

pub(super) struct Part {
    lines: Box<[AtomicU64]>,
    /// Where the first whole cache line begins.
    aligned: usize,
    lines_count: u64,
    log: Box<[AtomicU64]>,
    /// How far the log has come, in words since the beginning. It says first what is overwritten next.
    claimed: AtomicU64,
    /// Held to put a row.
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

/// What a part knows of a key.
pub(crate) enum Known<T> {
    Answer(Answer<T>),
    /// Nothing: with the stamp under which an answer can be kept, unless the key is being written.
    Unknown(Option<u64>),
}

fn zeroed(words: u64) -> Option<Box<[AtomicU64]>> {
    // From the system such memory comes zeroed: it is resident once it is used.
    Some(AtomicU64::new_vec_zeroed(usize::try_from(words).ok()?).ok()?.into_boxed_slice())
}

fn is_of(slot: u64, hash: u64) -> bool {
    slot != 0 && slot >> HASH_SHIFT == hash & ((1 << (64 - HASH_SHIFT)) - 1)
}

impl Part {
    /// A part of so many bytes; none if they are too few. `born` must exceed that of the part that it replaces.
    pub(super) fn new(bytes: u64, born: u64) -> Option<Part> {
        let lines_count = (bytes / INDEX_SHARE / (LINE as u64 * 8)).max(1);
        let log = (bytes / 8).saturating_sub(lines_count * LINE as u64);
        if log < LOG_WORDS_MIN {
            return None;
        }
        let lines = zeroed((lines_count + 1) * LINE as u64)?;
        // What can't be aligned is only slower.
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

    /// The words from a place on.
    #[inline]
    fn words(&self, place: u64) -> &[AtomicU64] {
        self.log.get((place % self.log.len() as u64) as usize..).unwrap_or_default()
    }

    /// Whether the log has not come round to a place yet.
    #[inline]
    fn stands(&self, place: u64) -> bool {
        self.claimed.load(Relaxed) <= place + self.log.len() as u64
    }

    /// What is known of a key. `take` copies the value. With it comes the stamp under which the answer can be kept anew, if its row will soon be
    /// overwritten.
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

    /// The stamp of a key's line; none while one of its keys is written.
    pub(super) fn stamp(&self, hash: u64) -> Option<u64> {
        Some(self.stamp_of(self.line(hash)?, Acquire)).filter(|stamp| stamp & 1 == 0)
    }

    /// Keeps an answer that was looked for under a stamp, if no write has moved it. That a key has no value is kept only when it was asked for twice.
    /// Answers whether it is a row now.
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
            // Scattered reads of keys that don't exist displace nothing.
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
        // Unless a write has emptied the slot meanwhile.
        let shown = (mark | (place + 1)) & !PENDING;
        slot.compare_exchange(mark | (place + 1), shown, Release, Relaxed).is_ok()
    }

    fn is_free(&self, slot: u64) -> bool {
        slot & PLACE == 0 || !self.stands((slot & PLACE) - 1)
    }

    /// The slot of the hash bits, else a free one, else that of the oldest row; with what is in it.
    fn slot_for<'l>(&self, line: &'l Line, hash: u64) -> Option<(&'l AtomicU64, u64)> {
        let slots = line[1..].iter().map(|slot| (slot, slot.load(Relaxed)));
        slots.min_by_key(|&(_, content)| match content {
            content if is_of(content, hash) => 0,
            content if self.is_free(content) => 1,
            content => 1 + (content & PLACE),
        })
    }

    /// Takes words of the log, in one piece.
    fn claim(&self, need: u64, filling: &mut Filling, cache: &Arc<Cache>) -> Option<u64> {
        let size = self.log.len() as u64;
        let mut place = self.claimed.load(Relaxed);
        if place % size + need > size {
            place = place.next_multiple_of(size);
        }
        // The part was given up, or has taken in two petabytes.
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

    /// Nothing of it is read or kept from here on.
    pub(super) fn give_up(&self) {
        let _filling = self.filling.lock();
        self.claimed.store(u64::MAX, Release);
    }

    /// A key is about to be written: until [`Part::written`] nothing is kept of it.
    #[inline]
    pub(super) fn writing(&self, hash: u64) {
        if let Some(line) = self.line(hash) {
            line[0].store(line[0].load(Relaxed) | 1, Relaxed);
        }
    }

    /// Takes out the key's row. Another key's with the same bits goes as well.
    #[inline]
    pub(super) fn take_out(&self, hash: u64) {
        for slot in self.line(hash).iter().flat_map(|line| &line[1..]) {
            if is_of(slot.load(Relaxed), hash) {
                slot.store(0, Relaxed);
            }
        }
    }

    /// The write was published. A line of several keys of the batch gets even as often: no harm, as all of it is published.
    #[inline]
    pub(super) fn written(&self, hash: u64) {
        if let Some(line) = self.line(hash) {
            line[0].store((line[0].load(Relaxed) | 1) + 1, Release);
        }
    }

    /// Begins to load the key's line of the index.
    #[inline]
    pub(super) fn prefetch_line(&self, hash: u64) {
        self.line(hash).into_iter().for_each(prefetch);
    }

    /// Begins to load the cache lines of the key's row. It waits for the line of the index.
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

    /// The bytes that rows may take in a part of this size.
    pub(super) fn log_bytes(bytes: u64) -> u64 {
        bytes - bytes / INDEX_SHARE
    }

    pub(super) fn resident_bytes(&self) -> u64 {
        self.resident_bytes.load(Relaxed)
    }
}

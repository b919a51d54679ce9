//! Hot rows: whole answers for keys, in one piece of memory each. Reads of the newest state ask here first, before memtables and tables.
//!
//! A hit touches one cache line of an index and the few of the row. Readers take no lock and write nothing that is shared: they copy, and then
//! check that what they copied was not overwritten meanwhile. All words are atomics, so that this needs no `unsafe`.
//!
//! A read that finds nothing here looks into the sources and keeps what it found. These rules hold, so that no old answer is given after a reader
//! saw the new one:
//!
//! - **A write** makes its key's stamp odd and takes out the row before it enters a memtable. The stamp gets even when the whole batch is
//!   published. Writes put no rows: that costs more than the next read that does it. So a late write or a retract can bring nothing wrong.
//! - **A read** keeps its answer only if the stamp is even and the one that it saw before it loaded the sources.
//! - **Changes of a whole tree** (clears, files that come in, a drop) begin a new [`Era`]. A row is valid in its own alone.
//! - **Views** of anything but the newest state don't ask here. Nor does any read once the log is poisoned: what was published and not
//!   acknowledged is not seen then.
//! - **Sequence and expiry** are in the row: replies rest on the one, and the caller compares the other with its time.
//!
//! The memory is a number of parts. [`Rows::resize`] gives up whole parts when something else needs their memory, and makes new ones later.
//!
//! The index is touched at random, so all of it soon becomes resident. Therefore the parts start small, and [`Rows::grow`]
//! replaces them with larger ones as the store's data grows.

mod era;
mod large_pages;
mod part;
mod row;
#[cfg(test)]
mod tests;

pub(crate) use era::Era;
pub(crate) use part::Known;
pub(crate) use row::{Answer, RowKey};

use super::Cache;
use crate::mutations::{Mutation, is_mutated};
use arc_swap::{ArcSwap, Guard};
use part::Part;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicU64,
    Ordering::{Relaxed, SeqCst},
    fence,
};

const PARTS: usize = 16;
/// Parts that stay whatever else needs memory.
const PARTS_MIN: usize = PARTS / 4;

/// The size of a part in a small store. Such a part gets no huge pages.
const PART_BYTES_FIRST: u64 = 512 << 10;
/// Parts grow when they have less than this multiple of the data's size, to twice that multiple. The spare room
/// holds the rows of keys that were written and read again.
const ROOM_FACTOR: u64 = 2;

/// Adds what belongs before a value of some length.
pub(crate) type Begin<'a> = dyn Fn(&mut Vec<u8>, usize) + 'a;

type Parts = [Option<Arc<Part>>; PARTS];

/// The hot rows of a store.
pub(crate) struct Rows {
    parts: ArcSwap<Parts>,
    /// The size of each part now.
    part_bytes: AtomicU64,
    part_bytes_max: u64,
    /// How often parts were replaced.
    resized: AtomicU64,
    /// Its blocks give way as rows fill their memory.
    cache: Arc<Cache>,
}

/// A batch that is being written.
#[must_use = "nothing is kept of its keys before it is published"]
pub(crate) struct Writing<'a> {
    parts: Guard<Arc<Parts>>,
    hashes: &'a [u64],
}

#[inline]
fn part(parts: &Parts, hash: u64) -> Option<&Part> {
    parts[(hash >> 60) as usize % PARTS].as_deref()
}

impl Rows {
    /// Rows that take at most so many bytes with their index; none at all if they are too few.
    pub(crate) fn new(bytes_max: u64, cache: &Arc<Cache>) -> Option<Rows> {
        let part_bytes_max = bytes_max / PARTS as u64;
        let part_bytes = part_bytes_max.min(PART_BYTES_FIRST);
        let parts: Parts = std::array::from_fn(|_| Part::new(part_bytes, 0).map(Arc::new));
        parts.iter().all(Option::is_some).then(|| Rows {
            parts: ArcSwap::from_pointee(parts),
            part_bytes: AtomicU64::new(part_bytes),
            part_bytes_max,
            resized: AtomicU64::new(0),
            cache: Arc::clone(cache),
        })
    }

    /// The newest answer for a key.
    #[inline]
    pub(crate) fn get(&self, key: &RowKey<'_>) -> Known<Vec<u8>> {
        let parts = self.parts.load();
        let Some(part) = part(&parts, key.hash) else { return Known::Unknown(None) };
        let (known, again) = part.read(key, row::copy);
        if let (Known::Answer(Some((head, value))), Some(stamp)) = (&known, again) {
            // What is asked for stays: its copy is at the other end of the log.
            part.put(key, stamp, Some((*head, value)), &self.cache);
        }
        known
    }

    /// As [`Rows::get`], but appends the value to `out`, behind what `begin` adds for its length.
    #[inline]
    pub(crate) fn append(&self, key: &RowKey<'_>, out: &mut Vec<u8>, begin: &Begin<'_>) -> Known<()> {
        let parts = self.parts.load();
        let Some(part) = part(&parts, key.hash) else { return Known::Unknown(None) };
        let (start, mut value_at) = (out.len(), 0);
        let (known, again) = part.read(key, |words, length| {
            // What was copied before this row was overwritten meanwhile.
            out.truncate(start);
            begin(out, length);
            value_at = out.len();
            row::append(out, words, length);
        });
        match (&known, again) {
            (Known::Answer(Some((head, ()))), Some(stamp)) => {
                let value = out.get(value_at..).unwrap_or_default();
                part.put(key, stamp, Some((*head, value)), &self.cache);
            }
            (Known::Answer(Some(_)), None) => {}
            _ => out.truncate(start),
        }
        known
    }

    /// As [`Rows::get`], without the value.
    #[inline]
    pub(crate) fn get_head(&self, key: &RowKey<'_>) -> Known<()> {
        part(&self.parts.load(), key.hash).map_or(Known::Unknown(None), |part| part.read(key, |_, _| ()).0)
    }

    /// Keeps what the sources said, under the stamp that was there before. Answers whether it is a row now.
    pub(crate) fn keep(&self, key: &RowKey<'_>, stamp: u64, answer: Answer<&[u8]>) -> bool {
        part(&self.parts.load(), key.hash).is_some_and(|part| part.put(key, stamp, answer, &self.cache))
    }

    /// The stamp under which an answer for the key can be kept; none while it is written.
    pub(crate) fn stamp(&self, hash: u64) -> Option<u64> {
        part(&self.parts.load(), hash)?.stamp(hash)
    }

    /// Takes out the rows of keys that are about to be written. The caller holds the writer's lock until they are published.
    pub(crate) fn write<'a>(&self, hashes: &'a [u64]) -> Writing<'a> {
        let parts = self.parts.load();
        let keys = || hashes.iter().filter_map(|&hash| Some((part(&parts, hash)?, hash)));
        keys().for_each(|(part, hash)| part.writing(hash));
        fence(SeqCst);
        if !is_mutated(Mutation::RowOutlivesWrite) {
            keys().for_each(|(part, hash)| part.take_out(hash));
        }
        Writing { parts, hashes }
    }

    /// Loads what lookups of these keys will need into the processor's caches: all lines of the index, then all rows. The waits for memory overlap
    /// that the lookups would have one after the other.
    pub(crate) fn load_early(&self, hashes: &[u64]) {
        let parts = self.parts.load();
        let keys = || hashes.iter().filter_map(|&hash| Some((part(&parts, hash)?, hash)));
        keys().for_each(|(part, hash)| part.prefetch_line(hash));
        keys().for_each(|(part, hash)| part.prefetch_row(hash));
    }

    /// Begins to load what a write of these keys will need: no more than the index.
    pub(crate) fn prefetch_index(&self, hashes: &[u64]) {
        let parts = self.parts.load();
        for &hash in hashes {
            part(&parts, hash).into_iter().for_each(|part| part.prefetch_line(hash));
        }
    }

    /// How many parts there may be when rows may take so many bytes; none if that changes too little to lose rows or make new parts for it.
    pub(crate) fn parts_for(&self, bytes: u64) -> Option<usize> {
        let wanted =
            usize::try_from(bytes / self.part_bytes.load(Relaxed)).unwrap_or(PARTS).clamp(PARTS_MIN, PARTS);
        let count = self.count();
        (wanted < count || wanted > count + 1 || (wanted == PARTS && count < PARTS)).then_some(wanted)
    }

    /// Gives up parts or makes new ones. The caller holds the writer's lock: a batch has its marks in the parts that were there when it began.
    pub(crate) fn resize(&self, count: usize) {
        let kept = count.min(self.count());
        self.replace_parts(kept, count);
    }

    /// Whether the parts are smaller than the memory setting allows.
    pub(crate) fn can_grow(&self) -> bool {
        self.part_bytes.load(Relaxed) < self.part_bytes_max
    }

    /// The size that parts should grow to for data whose rows take `data_bytes`; `None` if they need not grow.
    pub(crate) fn part_bytes_for(&self, data_bytes: u64) -> Option<u64> {
        let (now, needed) = (self.part_bytes.load(Relaxed), data_bytes / PARTS as u64 * ROOM_FACTOR);
        (now < needed.min(self.part_bytes_max)).then(|| (2 * needed).min(self.part_bytes_max))
    }

    /// Replaces all parts with empty ones of this size. The caller holds the writer's lock, as for [`Rows::resize`].
    pub(crate) fn grow(&self, part_bytes: u64) {
        if self.part_bytes.fetch_max(part_bytes, Relaxed) < part_bytes {
            self.replace_parts(0, self.count());
        }
    }

    /// Keeps the first `kept` parts, and adds empty ones up to `count`.
    fn replace_parts(&self, kept: usize, count: usize) {
        let born = self.resized.fetch_add(1, Relaxed) + 1;
        let before = self.parts.load_full();
        let next = std::array::from_fn(|at| match &before[at] {
            _ if at >= count => None,
            Some(part) if at < kept => Some(Arc::clone(part)),
            _ => Part::new(self.part_bytes.load(Relaxed), born).map(Arc::new),
        });
        // First: a reader may hold the parts from before.
        before.iter().skip(kept).flatten().for_each(|part| part.give_up());
        self.parts.store(Arc::new(next));
    }

    fn count(&self) -> usize {
        self.parts.load().iter().flatten().count()
    }

    /// What all rows together may take now, in bytes.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.count() as u64 * Part::log_bytes(self.part_bytes.load(Relaxed))
    }

    /// Bytes of memory that are in use.
    pub(crate) fn bytes(&self) -> u64 {
        self.parts.load().iter().flatten().map(|part| part.resident_bytes()).sum()
    }
}

impl Writing<'_> {
    /// Readers see the batch: from here on answers are kept again.
    pub(crate) fn published(self) {
        for &hash in self.hashes {
            if let Some(part) = part(&self.parts, hash) {
                part.written(hash);
            }
        }
    }
}

//! The row cache. A *hot row* is the complete lookup result for a key, in contiguous memory. Reads of the
//! newest state check it before memtables and tables.
//!
//! A hit touches one cache line of the index and the few lines of the row. Readers take no lock and write no
//! shared memory: they copy the row, and then check that it was not overwritten in the meantime. All words
//! are atomics, so this needs no `unsafe`.
//!
//! On a miss, the reader searches the sources and caches the result. The following rules ensure that no stale
//! result is returned after any reader has seen the new one:
//!
//! - **A write** makes its key's stamp odd and removes the row before it is inserted into a memtable. The
//!   stamp becomes even when the whole batch is published. Writes do not insert rows, which would cost more
//!   than leaving it to the next read. A late write or a retract therefore cannot cache a wrong result.
//! - **A read** caches its result only if the stamp is even and unchanged since before it loaded the sources.
//! - **Changes of a whole tree** (a clear, an ingestion or a drop) begin a new [`Era`]. A row is valid only
//!   in its own era.
//! - **Views** of anything but the newest state bypass the rows. So do all reads once the log is poisoned,
//!   because published but unacknowledged writes are then invisible.
//! - **Sequence and expiry** are stored in the row. Replies wait for the sequence to be durable, and the
//!   caller compares the expiry with its own time.
//!
//! The memory is divided into parts. [`Rows::resize`] releases whole parts when their memory is needed
//! elsewhere, and creates new ones later.
//!
//! The index is accessed at random, so all of it soon becomes resident. Therefore the parts start small, and
//! [`Rows::grow`] replaces them with larger ones as the store's data grows.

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
/// The number of parts that are kept regardless of memory pressure.
const PARTS_MIN: usize = PARTS / 4;

/// The size of a part in a small store. Such a part gets no huge pages.
const PART_BYTES_FIRST: u64 = 512 << 10;
/// Parts grow when they have less than this multiple of the data's size, to twice that multiple. The spare room
/// holds the rows of keys that were written and read again.
const ROOM_FACTOR: u64 = 2;

/// A callback that appends the header for a value of the given length.
pub(crate) type Begin<'a> = dyn Fn(&mut Vec<u8>, usize) + 'a;

type Parts = [Option<Arc<Part>>; PARTS];

/// The hot rows of a store.
pub(crate) struct Rows {
    parts: ArcSwap<Parts>,
    /// The current size of each part.
    part_bytes: AtomicU64,
    part_bytes_max: u64,
    /// The number of times that parts were replaced.
    resized: AtomicU64,
    /// The block cache, which shrinks as rows fill their memory.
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
    /// Creates a row cache of at most `bytes_max`, including its index. Returns `None` if that is too small.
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

    /// Looks up the newest result for a key.
    #[inline]
    pub(crate) fn get(&self, key: &RowKey<'_>) -> Known<Vec<u8>> {
        let parts = self.parts.load();
        let Some(part) = part(&parts, key.hash) else { return Known::Unknown(None) };
        let (known, again) = part.read(key, row::copy);
        if let (Known::Answer(Some((head, value))), Some(stamp)) = (&known, again) {
            // The row is about to be overwritten. Copy it to the head of the log, so that rows in use stay
            // cached.
            part.put(key, stamp, Some((*head, value)), &self.cache);
        }
        known
    }

    /// Like [`Rows::get`], but appends the value to `out`, after the header that `begin` appends for its
    /// length.
    #[inline]
    pub(crate) fn append(&self, key: &RowKey<'_>, out: &mut Vec<u8>, begin: &Begin<'_>) -> Known<()> {
        let parts = self.parts.load();
        let Some(part) = part(&parts, key.hash) else { return Known::Unknown(None) };
        let (start, mut value_at) = (out.len(), 0);
        let (known, again) = part.read(key, |words, length| {
            // Discard any earlier copy, whose row was overwritten while it was being read.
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

    /// Like [`Rows::get`], but without the value.
    #[inline]
    pub(crate) fn get_head(&self, key: &RowKey<'_>) -> Known<()> {
        part(&self.parts.load(), key.hash).map_or(Known::Unknown(None), |part| part.read(key, |_, _| ()).0)
    }

    /// Caches a result from the sources, under the stamp that was read before the lookup. Returns whether it
    /// was cached.
    pub(crate) fn keep(&self, key: &RowKey<'_>, stamp: u64, answer: Answer<&[u8]>) -> bool {
        part(&self.parts.load(), key.hash).is_some_and(|part| part.put(key, stamp, answer, &self.cache))
    }

    /// Returns the stamp under which a result for the key can be cached, or `None` while the key is being
    /// written.
    pub(crate) fn stamp(&self, hash: u64) -> Option<u64> {
        part(&self.parts.load(), hash)?.stamp(hash)
    }

    /// Removes the rows of keys that are about to be written. The caller must hold the writer lock until the
    /// batch is published.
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

    /// Prefetches all index lines and then all rows for these keys, so that the cache misses of their lookups
    /// overlap.
    pub(crate) fn load_early(&self, hashes: &[u64]) {
        let parts = self.parts.load();
        let keys = || hashes.iter().filter_map(|&hash| Some((part(&parts, hash)?, hash)));
        keys().for_each(|(part, hash)| part.prefetch_line(hash));
        keys().for_each(|(part, hash)| part.prefetch_row(hash));
    }

    /// Prefetches the index lines for these keys, which is all that a write needs.
    pub(crate) fn prefetch_index(&self, hashes: &[u64]) {
        let parts = self.parts.load();
        for &hash in hashes {
            part(&parts, hash).into_iter().for_each(|part| part.prefetch_line(hash));
        }
    }

    /// Returns the number of parts that fit into `bytes`, or `None` if the change is too small to justify
    /// dropping or creating parts.
    pub(crate) fn parts_for(&self, bytes: u64) -> Option<usize> {
        let wanted =
            usize::try_from(bytes / self.part_bytes.load(Relaxed)).unwrap_or(PARTS).clamp(PARTS_MIN, PARTS);
        let count = self.count();
        (wanted < count || wanted > count + 1 || (wanted == PARTS && count < PARTS)).then_some(wanted)
    }

    /// Releases or creates parts. The caller must hold the writer lock, because a batch marks its keys only
    /// in the parts that existed when it began.
    pub(crate) fn resize(&self, count: usize) {
        let kept = count.min(self.count());
        self.replace_parts(kept, count);
    }

    /// Returns whether the parts are smaller than the memory setting allows.
    pub(crate) fn can_grow(&self) -> bool {
        self.part_bytes.load(Relaxed) < self.part_bytes_max
    }

    /// Returns the size that parts should grow to for data whose rows take `data_bytes`, or `None` if they
    /// need not grow.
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
        // Invalidate the old parts first, because a reader may still hold them.
        before.iter().skip(kept).flatten().for_each(|part| part.give_up());
        self.parts.store(Arc::new(next));
    }

    fn count(&self) -> usize {
        self.parts.load().iter().flatten().count()
    }

    /// Returns the current total capacity for rows, in bytes.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.count() as u64 * Part::log_bytes(self.part_bytes.load(Relaxed))
    }

    /// Returns the memory in use, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.parts.load().iter().flatten().map(|part| part.resident_bytes()).sum()
    }
}

impl Writing<'_> {
    /// Allows the batch's keys to be cached again. Call this once readers see the batch.
    pub(crate) fn published(self) {
        for &hash in self.hashes {
            if let Some(part) = part(&self.parts, hash) {
                part.written(hash);
            }
        }
    }
}

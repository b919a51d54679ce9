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
//! - **Changes of a whole tree** (a clear, an ingestion or a drop) begin a new [`Generation`]. A row is valid only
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
mod zeroed_words;

pub(crate) use era::Generation;
pub(crate) use part::RowLookup;
pub(crate) use row::{Answer, RowKey};

use super::Cache;
use crate::invariant::Invariant;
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
/// The number of row cache partitions that are kept regardless of memory pressure.
const PARTS_MIN: usize = PARTS / 4;

/// The size of a row cache partition in a small store. Such a partition gets no huge pages.
const PART_BYTES_FIRST: u64 = 512 << 10;
/// The ratio of the row cache's size to the data's size below which the cache grows. It then grows to twice
/// this ratio. The spare room holds the rows of keys that were written and read again.
const ROOM_FACTOR: u64 = 2;

/// A callback that appends the caller's header, such as a reply's length prefix, to an output buffer before a
/// cached value of the given length is copied there.
pub(crate) type AppendHeader<'a> = dyn Fn(&mut Vec<u8>, usize) + 'a;

type Parts = [Option<Arc<Part>>; PARTS];

/// The row cache of a store, which holds the results of recent point lookups.
pub(crate) struct Rows {
    parts: ArcSwap<Parts>,
    /// The current size of each partition of the row cache.
    part_bytes: AtomicU64,
    part_bytes_max: u64,
    /// The number of times that the row cache's partitions were replaced.
    resized: AtomicU64,
    /// The block cache, which shrinks as rows fill their memory.
    cache: Arc<Cache>,
}

/// A guard that keeps the keys of a batch out of the row cache while the batch is being written.
#[must_use = "the batch's keys cannot be cached until it is published"]
pub(crate) struct RowWriteGuard<'a> {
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
    pub(crate) fn get(&self, key: &RowKey<'_>) -> RowLookup<Vec<u8>> {
        let parts = self.parts.load();
        let Some(part) = part(&parts, key.hash) else { return RowLookup::Unknown(None) };
        let (known, again) = part.read(key, row::copy);
        if let (RowLookup::Answer(Some((head, value))), Some(stamp)) = (&known, again) {
            // The row is about to be overwritten in the cache's ring buffer. Insert it again, so that rows in
            // use stay cached.
            part.put(key, stamp, Some((*head, value)), &self.cache);
        }
        known
    }

    /// Like [`Rows::get`], but appends the value to `out`, after the header that `begin` appends for its
    /// length.
    #[inline]
    pub(crate) fn append(
        &self,
        key: &RowKey<'_>,
        out: &mut Vec<u8>,
        begin: &AppendHeader<'_>,
    ) -> RowLookup<()> {
        let parts = self.parts.load();
        let Some(part) = part(&parts, key.hash) else { return RowLookup::Unknown(None) };
        let (start, mut value_at) = (out.len(), 0);
        let (known, again) = part.read(key, |words, length| {
            // This closure runs again if the row was overwritten while it was being copied, so discard the
            // output of any earlier attempt.
            out.truncate(start);
            begin(out, length);
            value_at = out.len();
            row::append(out, words, length);
        });
        match (&known, again) {
            (RowLookup::Answer(Some((head, ()))), Some(stamp)) => {
                let value = out.get(value_at..).expect_or_default();
                part.put(key, stamp, Some((*head, value)), &self.cache);
            }
            (RowLookup::Answer(Some(_)), None) => {}
            _ => out.truncate(start),
        }
        known
    }

    /// Like [`Rows::get`], but without the value.
    #[inline]
    pub(crate) fn get_head(&self, key: &RowKey<'_>) -> RowLookup<()> {
        part(&self.parts.load(), key.hash)
            .map_or(RowLookup::Unknown(None), |part| part.read(key, |_, _| ()).0)
    }

    /// Caches the result of a lookup in the memtables and tables, unless the key's write stamp has changed
    /// from `stamp`, which was read before the lookup. Returns whether the result was cached.
    pub(crate) fn keep(&self, key: &RowKey<'_>, stamp: u64, answer: Answer<&[u8]>) -> bool {
        part(&self.parts.load(), key.hash).is_some_and(|part| part.put(key, stamp, answer, &self.cache))
    }

    /// Returns the key's write stamp, a counter that changes with every write of the key, or `None` while the
    /// key is being written. A lookup result is cached only if the stamp is still the same afterwards.
    pub(crate) fn stamp(&self, hash: u64) -> Option<u64> {
        part(&self.parts.load(), hash)?.stamp(hash)
    }

    /// Removes the rows of keys that are about to be written. The caller must hold the writer lock until the
    /// batch is published.
    pub(crate) fn write<'a>(&self, hashes: &'a [u64]) -> RowWriteGuard<'a> {
        let parts = self.parts.load();
        let keys = || hashes.iter().filter_map(|&hash| Some((part(&parts, hash)?, hash)));
        keys().for_each(|(part, hash)| part.writing(hash));
        fence(SeqCst);
        if !is_mutated(Mutation::RowOutlivesWrite) {
            keys().for_each(|(part, hash)| part.remove_row(hash));
        }
        RowWriteGuard { parts, hashes }
    }

    /// Prefetches the row cache's index buckets and then its rows for these key hashes, so that the CPU cache
    /// misses of their lookups overlap.
    pub(crate) fn load_early(&self, hashes: &[u64]) {
        let parts = self.parts.load();
        let keys = || hashes.iter().filter_map(|&hash| Some((part(&parts, hash)?, hash)));
        keys().for_each(|(part, hash)| part.prefetch_line(hash));
        keys().for_each(|(part, hash)| part.prefetch_row(hash));
    }

    /// Prefetches the row cache's index buckets for these key hashes. A write accesses only the bucket, not
    /// the row.
    pub(crate) fn prefetch_index(&self, hashes: &[u64]) {
        let parts = self.parts.load();
        for &hash in hashes {
            part(&parts, hash).into_iter().for_each(|part| part.prefetch_line(hash));
        }
    }

    /// Returns the number of row cache partitions that fit into `bytes`, or `None` if that is too close to
    /// the current number to justify a resize.
    pub(crate) fn parts_for(&self, bytes: u64) -> Option<usize> {
        let wanted =
            usize::try_from(bytes / self.part_bytes.load(Relaxed)).unwrap_or(PARTS).clamp(PARTS_MIN, PARTS);
        let count = self.count();
        (wanted < count || wanted > count + 1 || (wanted == PARTS && count < PARTS)).then_some(wanted)
    }

    /// Frees or creates row cache partitions until there are `count`. The caller must hold the writer lock,
    /// because a batch marks its keys as being written only in the partitions that existed when it began.
    pub(crate) fn resize(&self, count: usize) {
        let kept = count.min(self.count());
        self.replace_parts(kept, count);
    }

    /// Returns whether the row cache's partitions are smaller than the memory setting allows.
    pub(crate) fn can_grow(&self) -> bool {
        self.part_bytes.load(Relaxed) < self.part_bytes_max
    }

    /// Returns the size that each row cache partition should grow to for data whose rows take `data_bytes`,
    /// or `None` if the partitions need not grow.
    pub(crate) fn part_bytes_for(&self, data_bytes: u64) -> Option<u64> {
        let (now, needed) = (self.part_bytes.load(Relaxed), data_bytes / PARTS as u64 * ROOM_FACTOR);
        (now < needed.min(self.part_bytes_max)).then(|| (2 * needed).min(self.part_bytes_max))
    }

    /// Replaces all row cache partitions with empty ones of `part_bytes`, if that is larger than their
    /// current size. The caller must hold the writer lock, as for [`Rows::resize`].
    pub(crate) fn grow(&self, part_bytes: u64) {
        if self.part_bytes.fetch_max(part_bytes, Relaxed) < part_bytes {
            self.replace_parts(0, self.count());
        }
    }

    /// Keeps the first `kept` row cache partitions, and adds empty ones up to `count`.
    fn replace_parts(&self, kept: usize, count: usize) {
        let born = self.resized.fetch_add(1, Relaxed) + 1;
        let before = self.parts.load_full();
        let next = std::array::from_fn(|at| match &before[at] {
            _ if at >= count => None,
            Some(part) if at < kept => Some(Arc::clone(part)),
            _ => Part::new(self.part_bytes.load(Relaxed), born).map(Arc::new),
        });
        // Invalidate the old partitions before replacing them, because a reader may still hold them.
        before.iter().skip(kept).flatten().for_each(|part| part.retire());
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

impl RowWriteGuard<'_> {
    /// Allows the batch's keys to be cached again. Call this once readers see the batch.
    pub(crate) fn published(self) {
        for &hash in self.hashes {
            if let Some(part) = part(&self.parts, hash) {
                part.written(hash);
            }
        }
    }
}

//! The block cache and the cache of open files. The indexes and filters of tables, and hot objects, are counted
//! against the same budget as blocks.
//!
//! The block cache is sharded and scan-resistant: a block that was read once is evicted before blocks that
//! were read again (S3-FIFO, Yang et al.: *FIFO queues are all you need for cache eviction*, 2023;
//! implemented by `quick_cache`).

mod loader;
mod metadata;

pub(crate) use metadata::{Owner, PartKind, Slot, Usage};

use crate::error::{Error, Result};
use crate::fs::{File, Fs};
use crate::sst::Block;
use bytes::Bytes;
use loader::Loader;
use metadata::Registry;
use quick_cache::Weighter;
use quick_cache::sync::Cache as QuickCache;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The overhead of a cached block in bytes: its key, reference counts, and the cache's own tables.
const BLOCK_OVERHEAD_BYTES: u64 = 120;
/// The block cache gets at least the cache budget divided by this number, however much memory indexes,
/// filters and hot objects take, so that read performance does not collapse.
const BLOCKS_PART_MIN: u64 = 8;
/// Indexes and filters leave this part of the budget to blocks and hot objects. They may always take as much themselves.
const METADATA_PART: u64 = 4;
/// The share of the budget that hot objects may take, in tenths.
const OBJECTS_TENTHS: u64 = 7;
/// Writes may enlarge hot objects until they exceed their limit by the limit divided by this number.
const OBJECTS_EXCESS_PART: u64 = 16;
/// The block size, in bytes, that is assumed when sizing the cache's tables.
const BLOCK_BYTES_TYPICAL: u64 = 4096;
/// The number of hit counters. Threads that look up different blocks rarely contend for the same one.
const HIT_COUNTERS: usize = 16;
/// The change in pinned bytes after which the block cache is resized. Resizing takes the locks of all shards.
const PINNED_STEP_BYTES: u64 = 64 << 10;

/// Estimates the real size of an allocation. Allocators round up to size classes, four per doubling. Blocks
/// end slightly above their nominal size, so a fifth of their memory would otherwise go uncounted.
#[inline]
fn allocated_bytes(bytes: usize) -> u64 {
    let step = (bytes.max(16).next_power_of_two() / 8) as u64;
    (bytes as u64).next_multiple_of(step.max(8))
}

/// Limits of a [`Cache`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct CacheSettings {
    /// The memory budget of cached blocks, table indexes, filters and hot objects together, in bytes.
    pub(crate) bytes_max: u64,
    /// Files that may be open at once for reading.
    pub(crate) open_files_max: usize,
}

#[derive(Clone)]
struct ByBytes;

/// The cached data for one offset of a file.
#[derive(Clone)]
enum Cached {
    Block(Block),
    Value(Bytes),
}

impl Weighter<(u64, u64), Cached> for ByBytes {
    fn weight(&self, _: &(u64, u64), cached: &Cached) -> u64 {
        let bytes = match cached {
            Cached::Block(block) => block.len(),
            Cached::Value(value) => value.len(),
        };
        allocated_bytes(bytes) + BLOCK_OVERHEAD_BYTES
    }
}

/// The cache key of a file. Unlike the ids of tables and blob files, which may repeat between stores, it is
/// unique.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct FileKey(u64);

/// A counter with a cache line of its own.
#[derive(Default)]
#[repr(align(64))]
struct Hits(AtomicU64);

/// The caches of a store, shared by all its trees and threads.
pub(crate) struct Cache {
    /// The files in which reads have found damage. They are tracked here because every reader of a file has
    /// access to the cache.
    pub(crate) damaged: crate::damage::DamagedFiles,
    settings: CacheSettings,
    blocks: QuickCache<(u64, u64), Cached, ByBytes>,
    handles: QuickCache<u64, Arc<dyn File>>,
    next_file: AtomicU64,
    pub(crate) metadata: Arc<Registry>,
    pub(crate) index_loader: Loader,
    /// The memory that cannot be evicted by the block cache, apart from indexes and filters.
    pinned_bytes: AtomicU64,
    /// The part of `pinned_bytes` that hot objects take.
    object_bytes: AtomicU64,
    /// Whether an entry has not become a hot object for lack of room.
    has_refused_object: AtomicBool,
    /// The part of the memory budget that the store's owner uses for other purposes.
    lent_bytes: AtomicU64,
    /// The bytes that were taken from the block cache's budget at its last resize: pinned memory, plus the
    /// memory that the store's owner uses.
    settled_bytes: AtomicU64,
    misses: AtomicU64,
    hits: [Hits; HIT_COUNTERS],
}

/// Cache statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CacheStats {
    /// Bytes of cached blocks, overhead included.
    pub(crate) block_bytes: u64,
    /// The bytes of indexes, filters and hot objects.
    pub(crate) pinned_bytes: u64,
    /// Files open for reading.
    pub(crate) open_files: u64,
    /// The number of lookups of blocks and values that missed.
    pub(crate) misses: u64,
    /// The number of lookups of blocks and values that hit.
    pub(crate) hits: u64,
}

impl Cache {
    pub(crate) fn new(settings: CacheSettings) -> Cache {
        let items = (settings.bytes_max / BLOCK_BYTES_TYPICAL).max(64) as usize;
        Cache {
            damaged: Default::default(),
            settings,
            blocks: QuickCache::with_weighter(items, settings.bytes_max, ByBytes),
            handles: QuickCache::new(settings.open_files_max.max(1)),
            next_file: AtomicU64::new(1),
            metadata: Arc::default(),
            index_loader: Loader::default(),
            pinned_bytes: AtomicU64::new(0),
            object_bytes: AtomicU64::new(0),
            has_refused_object: AtomicBool::new(false),
            lent_bytes: AtomicU64::new(0),
            settled_bytes: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            hits: Default::default(),
        }
    }

    /// Allocates a key for a file that will be read through the caches.
    pub(crate) fn register(&self) -> FileKey {
        FileKey(self.next_file.fetch_add(1, Relaxed))
    }

    /// Drops the handle of a file. Its blocks are no longer read, so they are eventually evicted.
    pub(crate) fn forget(&self, file: FileKey) {
        self.handles.remove(&file.0);
        self.metadata.remove(file.0);
    }

    /// Makes the indexes and the filter of a table evictable, until its file is forgotten.
    pub(crate) fn add_table(&self, file: FileKey, table: Weak<dyn Owner>) {
        self.metadata.add(file.0, table);
    }

    /// Puts an index or a filter into its slot, evicting others if necessary.
    pub(crate) fn keep_metadata<T>(&self, slot: &Slot<T>, value: Arc<T>) {
        self.metadata.make_room(slot.usage.bytes(), self.metadata_bytes_max());
        slot.set(Some(value));
        self.resize_block_cache();
    }

    /// Reloads the evicted filters that have become worth their memory. Blocks.
    pub(crate) fn balance_metadata(&self, now: Duration) {
        self.metadata.balance(self.metadata_bytes_max(), now);
        self.resize_block_cache();
    }

    /// Returns the memory that indexes and filters may take: the budget without pinned and lent memory and without a
    /// share for blocks and hot objects, but at least as much as that share.
    fn metadata_bytes_max(&self) -> u64 {
        let budget = self.settings.bytes_max;
        let fixed_bytes = self.pinned_bytes.load(Relaxed).saturating_sub(self.object_bytes());
        let others = budget / METADATA_PART + fixed_bytes + self.lent_bytes.load(Relaxed);
        budget.saturating_sub(others).max(budget / METADATA_PART)
    }

    /// Returns the memory of everything that is counted against the budget, apart from blocks and lent memory.
    #[inline]
    fn pinned_bytes(&self) -> u64 {
        self.pinned_bytes.load(Relaxed) + self.metadata.loaded_bytes()
    }

    /// Returns a block of a table if it is cached, and counts the hit or the miss.
    #[inline]
    pub(crate) fn block(&self, file: FileKey, offset: u64) -> Option<Block> {
        match self.blocks.get(&(file.0, offset)) {
            Some(Cached::Block(block)) => {
                self.count_hit(offset);
                Some(block)
            }
            _ => {
                self.misses.fetch_add(1, Relaxed);
                None
            }
        }
    }

    /// Counts a hit in one of several counters. The offset selects it, so that threads rarely contend for the same one.
    #[inline]
    fn count_hit(&self, offset: u64) {
        self.hits[(offset / BLOCK_BYTES_TYPICAL) as usize % HIT_COUNTERS].0.fetch_add(1, Relaxed);
    }

    /// Returns a value of a blob file if it is cached.
    pub(crate) fn value(&self, file: FileKey, offset: u64) -> Option<Bytes> {
        match self.blocks.get(&(file.0, offset)) {
            Some(Cached::Value(value)) => {
                self.count_hit(offset);
                Some(value)
            }
            _ => {
                self.misses.fetch_add(1, Relaxed);
                None
            }
        }
    }

    pub(crate) fn keep_value(&self, file: FileKey, offset: u64, value: Bytes) {
        self.blocks.insert((file.0, offset), Cached::Value(value));
    }

    pub(crate) fn keep_block(&self, file: FileKey, offset: u64, block: Block) {
        self.blocks.insert((file.0, offset), Cached::Block(block));
    }

    /// Returns the handle of a file, opening it if necessary.
    pub(crate) fn handle(&self, file: FileKey, fs: &dyn Fs, path: &Path) -> Result<Arc<dyn File>> {
        self.handles
            .get_or_insert_with(&file.0, || fs.open(path, false))
            .map_err(|e| Error::io("open", path, e))
    }

    /// Returns the handle of a file if it is open.
    pub(crate) fn handle_if_open(&self, file: FileKey) -> Option<Arc<dyn File>> {
        self.handles.get(&file.0)
    }

    /// Charges `bytes` of memory that cannot be evicted, such as the state of an open table, to the cache budget until
    /// the returned guard is dropped. The block cache shrinks accordingly.
    pub(crate) fn pin(self: &Arc<Self>, bytes: u64) -> Pinned {
        self.pinned_bytes.fetch_add(bytes, Relaxed);
        self.resize_block_cache();
        Pinned { cache: Arc::clone(self), bytes }
    }

    /// Shrinks the caches by the `bytes` that the application currently uses for other purposes.
    pub(crate) fn lend(&self, bytes: u64) {
        self.lent_bytes.store(bytes, Relaxed);
        self.resize_block_cache();
    }

    /// Records that a table of hot objects has changed its size.
    pub(crate) fn resize_objects(&self, from_bytes: u64, to_bytes: u64) {
        // A negative difference wraps around, and so does its addition.
        let difference = to_bytes.wrapping_sub(from_bytes);
        self.object_bytes.fetch_add(difference, Relaxed);
        self.pinned_bytes.fetch_add(difference, Relaxed);
        self.resize_block_cache();
    }

    pub(crate) fn object_bytes(&self) -> u64 {
        self.object_bytes.load(Relaxed)
    }

    /// Returns the share of hot objects, or less if the block cache would otherwise fall below its minimum.
    pub(crate) fn object_bytes_max(&self) -> u64 {
        let budget = self.settings.bytes_max;
        let others = self.pinned_bytes().saturating_sub(self.object_bytes()) + self.lent_bytes.load(Relaxed);
        let left = (budget - budget / BLOCKS_PART_MIN).saturating_sub(others);
        left.min(budget / 10 * OBJECTS_TENTHS)
    }

    /// Returns whether another hot object fits. If not, the next eviction makes room.
    #[inline]
    pub(crate) fn request_room_for_object(&self) -> bool {
        let has_room = self.object_bytes() < self.object_bytes_max();
        if !has_room && !self.has_refused_object.load(Relaxed) {
            self.has_refused_object.store(true, Relaxed);
        }
        has_room
    }

    /// Returns whether a write may enlarge a hot object. They may exceed their limit a little, because reads keep them
    /// at that limit, and a key that is in use should not be lost whenever its value grows.
    #[inline]
    pub(crate) fn lets_objects_grow(&self) -> bool {
        let limit = self.object_bytes_max();
        self.object_bytes() < limit + limit / OBJECTS_EXCESS_PART
    }

    /// Returns whether a hot object has found no room since the last call.
    pub(crate) fn take_refused_object(&self) -> bool {
        self.has_refused_object.swap(false, Relaxed)
    }

    /// Resizes the block cache if the pinned and lent memory has changed by a whole step since the last resize.
    fn resize_block_cache(&self) {
        let pinned = self.pinned_bytes() + self.lent_bytes.load(Relaxed);
        let settled = self.settled_bytes.load(Relaxed);
        let has_changed = pinned.abs_diff(settled) >= PINNED_STEP_BYTES;
        if has_changed && self.settled_bytes.compare_exchange(settled, pinned, Relaxed, Relaxed).is_ok() {
            let capacity_min = self.settings.bytes_max / BLOCKS_PART_MIN;
            self.blocks.set_capacity(self.settings.bytes_max.saturating_sub(pinned).max(capacity_min));
        }
    }

    pub(crate) fn stats(&self) -> CacheStats {
        CacheStats {
            block_bytes: self.blocks.weight(),
            pinned_bytes: self.pinned_bytes(),
            open_files: self.handles.len() as u64,
            misses: self.misses.load(Relaxed),
            hits: self.hits.iter().map(|hits| hits.0.load(Relaxed)).sum(),
        }
    }
}

/// A guard that charges memory outside the block cache, such as the state of an open table, to the cache budget until it
/// is dropped.
pub(crate) struct Pinned {
    cache: Arc<Cache>,
    bytes: u64,
}

impl Drop for Pinned {
    fn drop(&mut self) {
        self.cache.pinned_bytes.fetch_sub(self.bytes, Relaxed);
        self.cache.resize_block_cache();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_block_cache_shrinks_for_lent_memory() {
        let cache = Cache::new(CacheSettings { bytes_max: 1 << 20, open_files_max: 1 });
        let file = cache.register();
        let fill = || (0..1000).for_each(|i| cache.keep_value(file, i, Bytes::from(vec![0; 1000])));
        fill();
        assert!(cache.stats().block_bytes > 512 << 10);
        cache.lend(768 << 10);
        assert!(cache.stats().block_bytes <= 256 << 10, "{} bytes", cache.stats().block_bytes);
        cache.lend(0);
        fill();
        assert!(cache.stats().block_bytes > 512 << 10);
    }

    #[test]
    fn allocation_sizes_are_rounded_up_to_size_classes() {
        let counted = [1, 16, 100, 400, 4096, 4097, 5120, 5121, 6145, 7169, 8193].map(allocated_bytes);
        assert_eq!(counted, [8, 16, 112, 448, 4096, 5120, 5120, 6144, 7168, 8192, 10240]);
    }
}

//! Store statistics.

use crate::blob::live_bytes;
use crate::compaction::CompactionStats;
use crate::store::{Shared, Store};
use crate::tree::{Sources, TreeState};
use crate::types::Sequence;
use crate::version::LEVELS;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The statistics of a store at one point in time. Counters start when the store is opened.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct StoreStats {
    /// The number of trees.
    pub trees: u64,
    /// The last sequence that readers see.
    pub visible: Sequence,
    /// The last sequence that survives power loss.
    pub synced: Sequence,
    /// Memory of all memtables, in bytes.
    pub memtable_bytes: u64,
    /// Memory of indexes and filters, in bytes.
    pub pinned_bytes: u64,
    /// The memory of cached blocks, cached values and hot objects, in bytes.
    pub cache_bytes: u64,
    /// The number of cache misses.
    pub cache_misses: u64,
    /// The number of cache hits for blocks and large values. Hits of hot objects, which are checked first,
    /// are not counted.
    pub cache_hits: u64,
    /// The number of tables.
    pub tables: u64,
    /// The total size of the tables, in bytes.
    pub table_bytes: u64,
    /// The part of `table_bytes` that belongs to [the past](crate::Tree::set_present_floor).
    pub past_bytes: u64,
    /// The size of the tables and blob files that are obsolete, but still have a reader or await their removal.
    pub obsolete_bytes: u64,
    /// The number of tables and blob files in which damage has been found, including those that have been removed since.
    pub damaged_files: u64,
    /// The sum of [`TreeStats::skipped_entries`](crate::TreeStats::skipped_entries).
    pub skipped_entries: u64,
    /// Tables and bytes of the present by level.
    pub levels: [LevelStats; LEVELS],
    /// The maximum number of memtables and tables that a lookup in any tree may have to search.
    pub sources_max: u64,
    /// The number of memtables and tables that a lookup may have to search, in thousandths, averaged over all
    /// entries.
    pub read_amplification_milli: u64,
    /// The size of each tree's deepest non-empty level, its past and the live values in blob files. This estimates the
    /// size of the store without garbage.
    pub settled_bytes: u64,
    /// The number of entries, including old versions and tombstones.
    pub entries: u64,
    /// Bytes of blob files.
    pub blob_bytes: u64,
    /// The bytes in blob files that no table refers to any more.
    pub dead_blob_bytes: u64,
    /// Batches written.
    pub batches: u64,
    /// The total size of the written batches, which is the denominator of write amplification.
    pub user_bytes: u64,
    /// The bytes written to the log.
    pub log_written_bytes: u64,
    /// Bytes that flushes wrote.
    pub flushed_bytes: u64,
    /// The number of flushes.
    pub flushes: u64,
    /// The bytes that await compaction: those in level 0, and those by which other levels exceed their
    /// targets.
    pub compaction_debt_bytes: u64,
    /// Compaction statistics.
    pub compaction: CompactionStats,
    /// The total time that compactions waited because of
    /// [`Settings::background_bytes_per_second`](crate::Settings::background_bytes_per_second).
    pub background_wait: Duration,
    /// The number of entries that were written out of version order: with a version not above the largest in
    /// their tree's sealed memtables and tables.
    pub late_entries: u64,
    /// The number of retract operations, each of which undoes an earlier write.
    pub retracts: u64,
    /// The number of log segments.
    pub wal_segments: u64,
    /// The total size of the log segments, in bytes.
    pub wal_bytes: u64,
    /// The size of the log segment that is allocated for later records. It is not part of `wal_bytes`.
    pub wal_next_bytes: u64,
    /// The tree that pins the oldest log segment, and the first sequence that it needs.
    pub wal_pinned_by: Option<(Arc<str>, Sequence)>,
    /// The number of writes that were rejected as `Busy`.
    pub refused_writes: u64,
    /// The rate to which writes are limited because flushes or compactions are behind, if they are.
    pub write_limit_bytes_per_second: Option<u64>,
    /// The longest delay of a write in [`Store::write_waiting`].
    pub longest_pause: Duration,
    /// The number of distinct sequences that snapshots hold.
    pub snapshots: u64,
    /// The age of the oldest snapshot.
    pub oldest_snapshot_age: Option<Duration>,
    /// The reason why the store is poisoned, if it is.
    pub poisoned: Option<String>,
}

/// The totals of one level over all trees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LevelStats {
    /// The number of tables.
    pub tables: u64,
    /// The total size of the tables, in bytes.
    pub bytes: u64,
}

impl StoreStats {
    /// Returns the bytes written by the log, flushes and compactions per byte of user data, in thousandths.
    pub fn write_amplification_milli(&self) -> u64 {
        let written = self.log_written_bytes + self.flushed_bytes + self.compaction.written_bytes;
        written.saturating_mul(1000) / self.user_bytes.max(1)
    }

    /// Returns the size of the tables and blob files relative to the estimated size without garbage, in
    /// thousandths. Returns 1000 for a store without files.
    pub fn space_amplification_milli(&self) -> u64 {
        let taken = self.table_bytes + self.blob_bytes;
        taken.saturating_mul(1000).checked_div(self.settled_bytes).unwrap_or(1000)
    }
}

impl Store {
    /// Returns the current statistics of the store.
    pub fn stats(&self) -> StoreStats {
        let shared = &self.shared;
        let mut stats = store_wide_stats(shared);

        let mut weighted_sources = 0_u128;
        for tree in shared.tree_states() {
            let entries_before = stats.entries;
            let lookup_sources = add_tree(&mut stats, &tree);
            weighted_sources += u128::from(stats.entries - entries_before) * u128::from(lookup_sources);
            stats.compaction_debt_bytes += shared.compaction_debt(&tree);
        }

        // The read amplification is the number of memtables and tables that a lookup may search, averaged over the
        // trees with their entries as weights.
        let mean = weighted_sources * 1000 / u128::from(stats.entries.max(1));
        stats.read_amplification_milli = u64::try_from(mean).unwrap_or(u64::MAX);
        stats
    }
}

/// Returns the statistics that are kept for the store as a whole. Those that are summed over the trees are left at
/// their defaults.
fn store_wide_stats(shared: &Shared) -> StoreStats {
    let usage = shared.log.usage();
    let now = shared.parts.clock.monotonic();
    let cache = shared.files.cache.stats();
    let object_bytes = shared.files.cache.object_bytes();
    let counters = &shared.counters;
    let limit = shared.stall.limit_now(&*shared.parts.clock);
    StoreStats {
        visible: shared.visible(),
        synced: shared.log.synced(),
        memtable_bytes: shared.stall.used(),
        // The cache counts hot objects (cached keys with their values) as pinned, but they are reported as cached.
        pinned_bytes: cache.pinned_bytes.saturating_sub(object_bytes),
        cache_bytes: cache.block_bytes + object_bytes,
        cache_misses: cache.misses,
        damaged_files: shared.files.cache.damaged.total(),
        cache_hits: cache.hits,
        batches: counters.batches.load(Relaxed),
        user_bytes: counters.record_bytes.load(Relaxed),
        log_written_bytes: usage.written_bytes,
        flushes: counters.flushes.load(Relaxed),
        flushed_bytes: counters.flushed_bytes.load(Relaxed),
        background_wait: shared.rate_limiter.total_waited(),
        late_entries: counters.late.load(Relaxed),
        retracts: counters.retracts.load(Relaxed),
        wal_segments: usage.segments,
        wal_bytes: usage.bytes,
        wal_next_bytes: usage.next_segment_bytes,
        obsolete_bytes: shared.files.graveyard.obsolete_bytes(),
        refused_writes: shared.stall.refused(),
        write_limit_bytes_per_second: limit.map(|limit| limit.bytes_per_second as u64),
        longest_pause: shared.stall.longest_pause(),
        snapshots: shared.snapshots.sequences().len() as u64,
        oldest_snapshot_age: shared.snapshots.oldest().map(|taken| now.saturating_sub(taken)),
        compaction: shared.compactions.stats(),
        poisoned: shared.log.poison_reason().map(|reason| reason.to_string()),
        ..StoreStats::default()
    }
}

/// Adds a tree's statistics to `stats`. Returns the number of memtables and tables that a lookup in the tree may have
/// to search.
///
/// `settled_bytes` estimates the size without garbage, as the sum of the past (tables of retained old versions), the
/// deepest level, and the live values in blob files.
fn add_tree(stats: &mut StoreStats, tree: &TreeState) -> u64 {
    let sources = tree.sources.load_full();
    stats.trees += 1;
    stats.entries += tree.memtables_summary().entries;

    for (tables, level) in sources.levels.iter().zip(&mut stats.levels) {
        level.tables += tables.len() as u64;
        level.bytes += tables.iter().map(|table| table.meta.file_bytes).sum::<u64>();
    }

    for table in sources.tables() {
        stats.tables += 1;
        stats.table_bytes += table.meta.file_bytes;
        stats.entries += table.meta.properties.entries;
    }

    let past_bytes: u64 = sources.past.runs().iter().map(|run| run.file_bytes).sum();
    stats.past_bytes += past_bytes;
    stats.settled_bytes += past_bytes;
    stats.skipped_entries += sources.skipped.load(Relaxed);

    let lookup_sources = lookup_sources_max(&sources);
    stats.sources_max = stats.sources_max.max(lookup_sources);

    let deepest = sources.levels.iter().filter(|tables| !tables.is_empty()).last();
    stats.settled_bytes += deepest.map_or(0, |level| level.iter().map(|table| table.meta.file_bytes).sum());

    let live_blob_bytes: u64 = live_bytes(sources.tables().map(|table| &table.meta)).values().sum();
    let value_bytes: u64 = sources.blobs.iter().map(|blob| blob.meta.value_bytes).sum();
    stats.blob_bytes += sources.blobs.iter().map(|blob| blob.meta.file_bytes).sum::<u64>();
    stats.dead_blob_bytes += value_bytes.saturating_sub(live_blob_bytes);
    stats.settled_bytes += live_blob_bytes;

    // The tree with the oldest unflushed write keeps the log from being freed.
    if let Some(first) = sources.first_unflushed()
        && stats.wal_pinned_by.as_ref().is_none_or(|(_, pinned)| first < *pinned)
    {
        stats.wal_pinned_by = Some((Arc::clone(&tree.name.read()), first));
    }
    lookup_sources
}

fn lookup_sources_max(sources: &Sources) -> u64 {
    let deeper = sources.levels.iter().skip(1).filter(|tables| !tables.is_empty()).count();
    (sources.memtables().count() + sources.levels.level(0).len() + deeper) as u64
}

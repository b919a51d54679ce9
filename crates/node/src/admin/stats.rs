//! Node statistics.

use crate::admin::census::Census;
use crate::backup::SaveStats;
use crate::node::Node;
use kvorum_catalog::keys::keys_estimate;
use kvorum_catalog::{NamespaceId, Result};
use kvorum_engine::StoreStats;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The statistics of a node, for `INFO` and `/metrics`.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NodeStats {
    /// The time since the node was opened.
    pub uptime: Duration,
    /// The store's id, as 32 hexadecimal digits: random, made with the store.
    pub store_id: String,
    /// The store's epoch, which increases by one each time the node starts.
    pub epoch: u64,
    /// Namespaces that were ever written to.
    pub namespaces: Vec<NamespaceStats>,
    /// Why the store rejects writes until the node is started again, if so.
    pub poisoned: Option<String>,
    /// Checkpoints and backups.
    pub saves: SaveStats,
    /// The number of keys that have expired on this node, including those of dropped namespaces.
    pub expired_keys: u64,
    /// The number of keys that this node has evicted, including those of dropped namespaces.
    pub evicted_keys: u64,
    /// The number of large collections that were purged because no key referred to them.
    pub orphans_purged: u64,
    /// The storage engine's statistics by name, for `/metrics`.
    pub engine: Vec<(&'static str, u64)>,
    /// The statistics of leaderless replication by name. Empty without a cluster.
    pub available: Vec<(&'static str, u64)>,
}

/// The statistics of a namespace.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NamespaceStats {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The namespace's name.
    pub name: String,
    /// An estimate of the number of keys that includes older versions and tombstones. `DBSIZE` counts
    /// exactly.
    pub keys_estimate: u64,
    /// The size in bytes of the namespace's tables, blob files and memtables.
    pub bytes: u64,
    /// The last result of [`Node::count_keys`], or `None` if there is none yet.
    pub census: Option<Census>,
    /// The number of expired keys that reads and the storage engine have encountered on this node.
    pub expired: u64,
    /// The number of keys that this node has evicted.
    pub evicted: u64,
    /// The bytes that counted towards `max-size` at the last measurement, or 0 without a limit.
    pub used_bytes: u64,
    /// The size of the history in bytes, and the time that it covers.
    pub history: Option<(u64, Duration)>,
}

impl Node {
    /// Counts the keys of all namespaces, unless a recent count is cached or another thread is in a long
    /// count. Blocks, for about a second if there are many keys.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn count_keys(&self) -> Result<()> {
        self.inner.censuses.count(&self.inner)
    }

    /// Like [`Node::count_keys`], but returns `false` instead of blocking.
    pub fn count_keys_quickly(&self) -> bool {
        self.inner.censuses.count_quickly(&self.inner)
    }

    /// Returns the last results of [`Node::count_keys`], with the id and name of each namespace.
    pub fn censuses(&self) -> impl Iterator<Item = (NamespaceId, String, Census)> {
        self.inner.namespaces.all().filter_map(|namespace| {
            let census = self.inner.censuses.get(namespace.id())?;
            Some((namespace.id(), namespace.name(), census))
        })
    }

    /// Resets the statistics that clients may reset: the counts of expired and evicted keys.
    pub fn reset_stats(&self) {
        self.inner.timings.expired.reset();
        self.inner.namespaces.evicted.store(0, Relaxed);
        for namespace in self.inner.namespaces.all() {
            namespace.eviction.evicted.store(0, Relaxed);
        }
    }

    /// Returns the statistics for `INFO` and `/metrics`. Namespaces that have no trees on this node are left out.
    pub fn stats(&self) -> NodeStats {
        let inner = &*self.inner;
        let used = inner.namespaces.all().filter(|namespace| inner.trees(namespace.id()).next().is_some());
        let namespaces = used.map(|namespace| NamespaceStats {
            namespace: namespace.id(),
            name: namespace.name(),
            keys_estimate: inner.trees(namespace.id()).map(|(_, tree)| keys_estimate(tree)).sum(),
            bytes: inner
                .trees(namespace.id())
                .map(|(_, tree)| tree.stats())
                .map(|tree| tree.table_bytes + tree.blob_bytes + tree.memtable_bytes)
                .sum(),
            census: inner.censuses.get(namespace.id()),
            expired: inner.timings.expired.of(namespace.id().id()),
            evicted: namespace.eviction.evicted.load(Relaxed),
            used_bytes: namespace.used_bytes(),
            history: namespace.history_extent.lock().map(|(bytes, oldest_ms)| {
                (bytes, Duration::from_millis(self.now_ms().saturating_sub(oldest_ms)))
            }),
        });

        let store = inner.store.stats();
        NodeStats {
            uptime: inner.clock.monotonic().saturating_sub(inner.opened_at),
            store_id: inner.store_id.iter().map(|byte| format!("{byte:02x}")).collect(),
            epoch: inner.epoch,
            namespaces: namespaces.collect(),
            poisoned: store.poisoned.clone(),
            saves: inner.saves.stats(inner.store.visible()),
            expired_keys: inner.timings.expired.all(),
            evicted_keys: inner.namespaces.evicted.load(Relaxed),
            orphans_purged: inner.orphans.purged(),
            engine: engine_figures(&store),
            available: inner.cluster.get().map(|cluster| cluster.available.figures()).unwrap_or_default(),
        }
    }
}

/// Returns the storage engine's statistics by name, for `/metrics`.
fn engine_figures(stats: &StoreStats) -> Vec<(&'static str, u64)> {
    let mut figures = vec![
        ("trees", stats.trees),
        ("entries", stats.entries),
        ("visible_sequence", stats.visible),
        ("synced_sequence", stats.synced),
        ("poisoned", u64::from(stats.poisoned.is_some())),
        ("batches", stats.batches),
        ("user_bytes", stats.user_bytes),
        ("late_entries", stats.late_entries),
        ("retracts", stats.retracts),
        ("refused_writes", stats.refused_writes),
        ("longest_pause_microseconds", microseconds(stats.longest_pause)),
        ("background_wait_microseconds", microseconds(stats.background_wait)),
        ("snapshots", stats.snapshots),
        ("oldest_snapshot_seconds", stats.oldest_snapshot_age.map_or(0, |age| age.as_secs())),
        ("write_amplification_milli", stats.write_amplification_milli()),
        ("read_amplification_milli", stats.read_amplification_milli),
        ("space_amplification_milli", stats.space_amplification_milli()),
        ("read_sources_max", stats.sources_max),
        ("cache_misses", stats.cache_misses),
    ];

    figures.extend(memory(stats));
    figures.extend(disk(stats));
    figures.extend(levels(stats));
    figures
}

/// Returns the memory usage, in bytes.
fn memory(stats: &StoreStats) -> [(&'static str, u64); 3] {
    [
        ("memtable_bytes", stats.memtable_bytes),
        ("pinned_bytes", stats.pinned_bytes),
        ("cache_bytes", stats.cache_bytes),
    ]
}

/// Returns the statistics of files and disk writes.
fn disk(stats: &StoreStats) -> [(&'static str, u64); 17] {
    let compaction = &stats.compaction;
    [
        ("tables", stats.tables),
        ("table_bytes", stats.table_bytes),
        ("blob_bytes", stats.blob_bytes),
        ("dead_blob_bytes", stats.dead_blob_bytes),
        ("wal_segments", stats.wal_segments),
        ("wal_bytes", stats.wal_bytes),
        ("wal_pinned_from_sequence", stats.wal_pinned_by.as_ref().map_or(0, |(_, first)| *first)),
        ("settled_bytes", stats.settled_bytes),
        ("log_written_bytes", stats.log_written_bytes),
        ("flushes", stats.flushes),
        ("flushed_bytes", stats.flushed_bytes),
        ("compactions", compaction.jobs),
        ("compaction_moves", compaction.moves),
        ("compaction_read_bytes", compaction.read_bytes),
        ("compaction_written_bytes", compaction.written_bytes),
        ("compaction_dropped_entries", compaction.dropped_entries),
        ("compaction_debt_bytes", stats.compaction_debt_bytes),
    ]
}

/// Returns the size in bytes of each LSM level.
fn levels(stats: &StoreStats) -> impl Iterator<Item = (&'static str, u64)> {
    const NAMES: [&str; 7] = [
        "level_0_bytes",
        "level_1_bytes",
        "level_2_bytes",
        "level_3_bytes",
        "level_4_bytes",
        "level_5_bytes",
        "level_6_bytes",
    ];
    NAMES.into_iter().zip(stats.levels).map(|(name, level)| (name, level.bytes))
}

fn microseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

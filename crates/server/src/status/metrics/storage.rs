//! Metrics about the storage engine and its disk.

use super::table::{Metric, counter, gauge, histogram};

pub(super) const METRICS: &[Metric] = &[
    histogram(
        "commit_duration_seconds",
        &[],
        "Time for which a batch of commands waited for its commit; in a cluster, the leaders of strong namespaces measure it",
        |from, to| to.one(from.measures.commit_times),
    ),
    histogram("wal_sync_duration_seconds", &[], "Duration of syncs of the write-ahead log", |from, to| {
        to.one(from.measures.log_sync_times);
    }),
    histogram(
        "disk_read_duration_seconds",
        &[],
        "How long commands waited for keys that were not in memory, without reads of the elements of large collections or, in a \
         cluster, of available namespaces",
        |from, to| to.one(from.measures.disk_read_times),
    ),
    gauge(
        "storage_bytes",
        &["kind"],
        "Disk space in use: tables, blobs (large values), wal, obsolete (files that are still being read or await removal), checkpoints, ballast and other; dead_blobs is the part of blobs that no table refers to",
        |from, to| {
            let store = &from.measures.store;
            to.with(["tables"], store.table_bytes);
            to.with(["blobs"], store.blob_bytes);
            to.with(["dead_blobs"], store.dead_blob_bytes);
            to.with(["wal"], store.wal_bytes + store.wal_next_bytes);
            to.with(["obsolete"], store.obsolete_bytes);

            let files = &from.measures.other_files;
            to.with(["checkpoints"], files.checkpoint_bytes);
            to.with(["ballast"], files.ballast_bytes);
            to.with(["other"], files.other_bytes);
        },
    ),
    gauge(
        "past_bytes",
        &[],
        "The part of the tables that only reads of the history and absent replicas need",
        |from, to| {
            to.one(from.measures.store.past_bytes);
        },
    ),
    counter(
        "damaged_files",
        &[],
        "Tables and blob files in which this node has found damage, including those that were replaced since",
        |from, to| to.one(from.measures.store.damaged_files),
    ),
    counter(
        "skipped_entries",
        &[],
        "Deleted, expired and overwritten entries that scans have passed over, minus one for each live key found; a scan that \
         would add less than 16 is left out; it falls when a namespace is dropped",
        |from, to| to.one(from.measures.store.skipped_entries),
    ),
    gauge(
        "level_bytes",
        &["level"],
        "Size of the tables in each level, excluding `kvorum_past_bytes`",
        |from, to| {
            for (number, level) in from.measures.store.levels.iter().enumerate() {
                to.with([&number.to_string()], level.bytes);
            }
        },
    ),
    gauge("disk_free_bytes", &[], "Free space on the disk that holds the data directory", |from, to| {
        if let Some(bytes) = from.measures.disk_free_bytes {
            to.one(bytes);
        }
    }),
    gauge(
        "memory_bytes",
        &["kind"],
        "Memory in use: memtable, cache, pinned (indexes and filters) and clients (their buffers); budget is the configured limit",
        |from, to| {
            let store = &from.measures.store;
            to.with(["memtable"], store.memtable_bytes);
            to.with(["cache"], store.cache_bytes);
            to.with(["pinned"], store.pinned_bytes);
            to.with(["clients"], from.shared.memory.held_bytes());
            to.with(["budget"], from.shared.node.settings().memory_bytes);
        },
    ),
    counter(
        "written_bytes",
        &["by"],
        "Bytes given to the store (clients, which includes replicated and internal writes), and the resulting writes by the log (wal), flushes and compactions",
        |from, to| {
            let store = &from.measures.store;
            to.with(["clients"], store.user_bytes);
            to.with(["wal"], store.log_written_bytes);
            to.with(["flushes"], store.flushed_bytes);
            to.with(["compactions"], store.compaction.written_bytes);
        },
    ),
    counter("flushes", &[], "Flushes, each of which writes one or more memtables to tables", |from, to| {
        to.one(from.measures.store.flushes);
    }),
    counter("compactions", &[], "Compactions that rewrote tables", |from, to| {
        to.one(from.measures.store.compaction.jobs);
    }),
    counter(
        "orphans_purged",
        &[],
        "Large collections that were purged because no key referred to them, for example after their key was overwritten or had expired",
        |from, to| to.one(from.node.orphans_purged),
    ),
    counter(
        "compaction_bytes",
        &["direction"],
        "Bytes that compactions have read from tables, and written to tables and blob files",
        |from, to| {
            to.with(["read"], from.measures.store.compaction.read_bytes);
            to.with(["written"], from.measures.store.compaction.written_bytes);
        },
    ),
    gauge("compaction_pending_bytes", &[], "Bytes waiting to be compacted", |from, to| {
        to.one(from.measures.store.compaction_debt_bytes);
    }),
    counter(
        "compaction_wait_seconds",
        &[],
        "Time for which compactions have waited because of their rate limit",
        |from, to| {
            to.one(from.measures.store.background_wait.as_secs_f64());
        },
    ),
    counter(
        "write_stall_seconds",
        &[],
        "Time during which writes were delayed because flushes or compactions were behind; a cluster leaves out some delays, such \
         as those in available namespaces",
        |from, to| {
            to.one(from.measures.stalled.as_secs_f64());
        },
    ),
    counter(
        "cache_requests",
        &["result"],
        "Cache lookups of blocks and large values, by hit or miss; reads served from hot objects are not counted",
        |from, to| {
            to.with(["hit"], from.measures.store.cache_hits);
            to.with(["miss"], from.measures.store.cache_misses);
        },
    ),
    counter("cache_misses", &[], "Blocks and large values not found in the cache", |from, to| {
        to.one(from.measures.store.cache_misses);
    }),
    gauge(
        "read_only",
        &["reason"],
        "1 if the store refuses writes; reason is disk_full (writes that add data) or failure (all writes)",
        |from, to| {
            to.with(["disk_full"], from.measures.is_full);
            to.with(["failure"], from.measures.has_failed);
        },
    ),
    gauge(
        "backup_last_success_timestamp_seconds",
        &[],
        "Time of the newest complete backup that this node has sent or found in `backup_to`; without that setting, checkpoints count too. Absent until the first one",
        |from, to| {
            if let Some(taken_ms) = from.node.saves.last_success_ms {
                to.one(taken_ms as f64 / 1000.0);
            }
        },
    ),
    gauge(
        "backup_unverified_age_seconds",
        &[],
        "Longest time for which an object in `backup_to` has not been read back; only at the node that takes the backups, and absent if `backup_verify_every` is off",
        |from, to| {
            if let Some(age_ms) = from.node.saves.unverified_ms {
                to.one(age_ms as f64 / 1000.0);
            }
        },
    ),
];

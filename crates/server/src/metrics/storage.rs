//! Metrics about the storage engine and its disk.

use super::table::{Metric, counter, gauge, histogram};

pub(super) const METRICS: &[Metric] = &[
    histogram(
        "commit_duration_seconds",
        &[],
        "How long writes took from their execution until they were as durable as asked; in a cluster, until a majority had them",
        |from, to| to.one(from.measures.commit_times),
    ),
    histogram("wal_sync_duration_seconds", &[], "How long the device took to sync the log", |from, to| {
        to.one(from.measures.log_sync_times);
    }),
    histogram(
        "disk_read_duration_seconds",
        &[],
        "How long commands waited for keys that were not in memory",
        |from, to| to.one(from.measures.disk_read_times),
    ),
    gauge(
        "storage_bytes",
        &["kind"],
        "Bytes on the device: tables, blobs (large values), dead_blobs (of these, what is not needed any more), wal",
        |from, to| {
            let store = &from.measures.store;
            to.with(["tables"], store.table_bytes);
            to.with(["blobs"], store.blob_bytes);
            to.with(["dead_blobs"], store.dead_blob_bytes);
            to.with(["wal"], store.wal_bytes);
        },
    ),
    gauge("level_bytes", &["level"], "Bytes of the tables of each level", |from, to| {
        let levels = from.measures.store.levels.iter().enumerate();
        levels.for_each(|(number, level)| to.with([&number.to_string()], level.bytes));
    }),
    gauge("disk_free_bytes", &[], "Bytes that the device of the data folder has left", |from, to| {
        from.measures.disk_free_bytes.into_iter().for_each(|bytes| to.one(bytes));
    }),
    gauge(
        "memory_bytes",
        &["kind"],
        "Memory in use: memtable, cache, pinned (indexes and filters), clients (what they have in hand); budget is the setting",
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
        "Bytes written: those of clients, and what became of them in the log, in flushes and in compactions",
        |from, to| {
            let store = &from.measures.store;
            to.with(["clients"], store.user_bytes);
            to.with(["wal"], store.log_written_bytes);
            to.with(["flushes"], store.flushed_bytes);
            to.with(["compactions"], store.compaction.written_bytes);
        },
    ),
    counter("flushes", &[], "Memtables that were written to tables", |from, to| {
        to.one(from.measures.store.flushes);
    }),
    counter("compactions", &[], "Compactions that rewrote tables", |from, to| {
        to.one(from.measures.store.compaction.jobs);
    }),
    counter(
        "orphans_purged",
        &[],
        "Large collections that no key led to any more (overwritten, or expired), and that were purged for it",
        |from, to| to.one(from.node.orphans_purged),
    ),
    counter(
        "compaction_bytes",
        &["direction"],
        "Bytes that compactions have read and written",
        |from, to| {
            to.with(["read"], from.measures.store.compaction.read_bytes);
            to.with(["written"], from.measures.store.compaction.written_bytes);
        },
    ),
    gauge(
        "compaction_pending_bytes",
        &[],
        "Bytes that compactions have yet to bring where they belong",
        |from, to| {
            to.one(from.measures.store.compaction_debt_bytes);
        },
    ),
    counter(
        "write_stall_seconds",
        &[],
        "Time in which writes were held back, because the device was slower",
        |from, to| {
            to.one(from.measures.stalled.as_secs_f64());
        },
    ),
    counter(
        "cache_requests",
        &["result"],
        "Lookups of blocks and large values in the cache: hit or miss; hot rows answer before it, and are not counted",
        |from, to| {
            to.with(["hit"], from.measures.store.cache_hits);
            to.with(["miss"], from.measures.store.cache_misses);
        },
    ),
    counter("cache_misses", &[], "Blocks that were not in the cache", |from, to| {
        to.one(from.measures.store.cache_misses);
    }),
    gauge(
        "read_only",
        &["reason"],
        "1 if the store takes no writes: disk_full, or failure of a write or sync",
        |from, to| {
            to.with(["disk_full"], from.measures.is_full);
            to.with(["failure"], from.measures.has_failed);
        },
    ),
    gauge(
        "backup_last_success_timestamp_seconds",
        &[],
        "When this node last finished sending a backup or made a checkpoint; absent before the first",
        |from, to| {
            if let Some(taken_ms) = from.node.saves.last_success_ms {
                to.one(taken_ms as f64 / 1000.0);
            }
        },
    ),
];

//! Metrics about the internals of the storage engine. Even those that only rise are gauges, because a counter's name must
//! end in `_total`, and renaming them would break dashboards.

use super::table::{Metric, gauge};

pub(super) const METRICS: &[Metric] = &[
    gauge("engine_batches", &[], "Batches written since the start", |from, to| {
        to.one(from.measures.store.batches);
    }),
    gauge(
        "engine_compaction_dropped_entries",
        &[],
        "Entries that compactions have dropped since the start",
        |from, to| {
            to.one(from.measures.store.compaction.dropped_entries);
        },
    ),
    gauge(
        "engine_compaction_moves",
        &[],
        "Tables that were moved to another level unchanged, or dropped unread, since the start",
        |from, to| {
            to.one(from.measures.store.compaction.moves);
        },
    ),
    gauge(
        "engine_entries",
        &[],
        "Entries in all trees, including old versions and tombstones",
        |from, to| {
            to.one(from.measures.store.entries);
        },
    ),
    gauge(
        "engine_late_entries",
        &[],
        "Entries that were written out of version order since the start",
        |from, to| {
            to.one(from.measures.store.late_entries);
        },
    ),
    gauge(
        "engine_oldest_snapshot_seconds",
        &[],
        "Age of the oldest snapshot, or 0 without one",
        |from, to| {
            to.one(from.measures.store.oldest_snapshot_age.map_or(0, |age| age.as_secs()));
        },
    ),
    gauge(
        "engine_read_amplification_milli",
        &[],
        "Memtables and tables that a lookup may have to search, in thousandths, averaged over all entries",
        |from, to| {
            to.one(from.measures.store.read_amplification_milli);
        },
    ),
    gauge(
        "engine_read_sources_max",
        &[],
        "Most memtables and tables that a lookup in any tree may have to search",
        |from, to| {
            to.one(from.measures.store.sources_max);
        },
    ),
    gauge("engine_retracts", &[], "Writes that were undone since the start", |from, to| {
        to.one(from.measures.store.retracts);
    }),
    gauge("engine_settled_bytes", &[], "Estimated size of the store without garbage", |from, to| {
        to.one(from.measures.store.settled_bytes);
    }),
    gauge("engine_snapshots", &[], "Distinct sequences that snapshots hold", |from, to| {
        to.one(from.measures.store.snapshots);
    }),
    gauge(
        "engine_space_amplification_milli",
        &[],
        "Size of the tables and blob files relative to `kvorum_engine_settled_bytes`, in thousandths",
        |from, to| {
            to.one(from.measures.store.space_amplification_milli());
        },
    ),
    gauge(
        "engine_synced_sequence",
        &[],
        "Last sequence of the write-ahead log that survives a power loss",
        |from, to| {
            to.one(from.measures.store.synced);
        },
    ),
    gauge("engine_tables", &[], "Tables in all trees", |from, to| {
        to.one(from.measures.store.tables);
    }),
    gauge("engine_trees", &[], "Trees in the store", |from, to| {
        to.one(from.measures.store.trees);
    }),
    gauge(
        "engine_visible_sequence",
        &[],
        "Last sequence of the write-ahead log that readers see",
        |from, to| {
            to.one(from.measures.store.visible);
        },
    ),
    gauge(
        "engine_wal_pinned_from_sequence",
        &[],
        "First sequence of the write-ahead log that a tree still needs, or 0",
        |from, to| {
            to.one(from.measures.store.wal_pinned_by.as_ref().map_or(0, |(_, first)| *first));
        },
    ),
    gauge("engine_wal_segments", &[], "Segments of the write-ahead log", |from, to| {
        to.one(from.measures.store.wal_segments);
    }),
    gauge(
        "engine_write_amplification_milli",
        &[],
        "Bytes written by the log, flushes and compactions for each byte given to the store, in thousandths",
        |from, to| {
            to.one(from.measures.store.write_amplification_milli());
        },
    ),
];

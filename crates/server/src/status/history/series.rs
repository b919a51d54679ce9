//! The definitions of the time series that a node keeps in its in-memory metrics history.

use super::ring::{LatestPoint, Reading, SERIES_COUNT};
use crate::base::counters::read;
use crate::base::process;
use crate::observe::command_stats::NamespaceCounts;
use crate::shared::Shared;
use kvorum_node::{Durations, NodeMetrics};
use std::collections::BTreeMap;

/// The definition of a time series in the metrics history: its name and the function that samples it.
pub(crate) struct Series {
    pub(crate) name: &'static str,
    pub(super) read: fn(&SeriesSnapshot<'_>) -> Reading,
}

/// A snapshot of the node's statistics, from which one value of every time series is read.
pub(crate) struct SeriesSnapshot<'s> {
    shared: &'s Shared,
    measures: NodeMetrics,
    /// The latencies of all commands combined.
    commands: Durations,
    totals: NamespaceCounts,
}

impl SeriesSnapshot<'_> {
    /// Takes a snapshot of the node's statistics. May block on the file system.
    pub(crate) fn of(shared: &Shared) -> SeriesSnapshot<'_> {
        let mut commands = Durations::default();
        for (_, times) in shared.command_stats.times() {
            for (sum, count) in commands.counts.iter_mut().zip(times.counts) {
                *sum += count;
            }
        }

        SeriesSnapshot {
            shared,
            measures: shared.node.measures(),
            commands,
            totals: shared.command_stats.totals(),
        }
    }

    pub(super) fn namespaces(&self) -> BTreeMap<String, NamespaceCounts> {
        let node = &self.shared.node;
        self.shared.command_stats.namespaces(node, &node.stats().namespaces)
    }

    fn peers(&self, bytes: impl Fn(&kvorum_node::PeerMetrics) -> u64) -> Reading {
        total(self.measures.peers.iter().map(bytes).sum())
    }
}

fn total(number: u64) -> Reading {
    Reading::Total(number as f64)
}

fn now(number: u64) -> Reading {
    Reading::Now(Some(number as f64))
}

fn times(durations: &Durations, permille: u64) -> Reading {
    Reading::Times(Box::new(*durations), permille)
}

const fn series(name: &'static str, read: fn(&SeriesSnapshot<'_>) -> Reading) -> Series {
    Series { name, read }
}

/// Returns the newest value of the time series with this name, if there is one.
pub(crate) fn last(latest: &LatestPoint, name: &str) -> Option<f64> {
    latest.get(SERIES.iter().position(|series| series.name == name)?)
}

/// The definitions of all time series in the metrics history.
pub(crate) const SERIES: [Series; SERIES_COUNT] = [
    // The following series are rates per second.
    series("commands", |snapshot| total(read(&snapshot.shared.counters.commands))),
    series("reads", |snapshot| total(snapshot.totals.reads)),
    series("writes", |snapshot| total(snapshot.totals.writes)),
    series("errors", |snapshot| total(snapshot.shared.command_stats.errors().values().sum())),
    series("http_requests", |snapshot| total(read(&snapshot.shared.counters.requests))),
    series("input_bytes", |snapshot| total(read(&snapshot.shared.counters.input_bytes))),
    series("output_bytes", |snapshot| total(read(&snapshot.shared.counters.output_bytes))),
    series("disk_reads", |snapshot| total(snapshot.measures.disk_read_times.count())),
    series("cache_misses", |snapshot| total(snapshot.measures.store.cache_misses)),
    series("keyspace_hits", |snapshot| total(snapshot.totals.hits)),
    series("keyspace_misses", |snapshot| total(snapshot.totals.misses)),
    series("flushes", |snapshot| total(snapshot.measures.store.flushes)),
    series("compaction_read_bytes", |snapshot| total(snapshot.measures.store.compaction.read_bytes)),
    series("compaction_written_bytes", |snapshot| total(snapshot.measures.store.compaction.written_bytes)),
    series("peer_bytes_in", |snapshot| snapshot.peers(|peer| peer.bytes_in)),
    series("peer_bytes_out", |snapshot| snapshot.peers(|peer| peer.bytes_out)),
    // Cores in use, and the fraction of time in which writes were stalled, both in seconds per second.
    series("cpu", |_| {
        process::cpu_seconds().map_or(Reading::Now(None), |(user, system)| Reading::Total(user + system))
    }),
    series("write_stalls", |snapshot| Reading::Total(snapshot.measures.stalled.as_secs_f64())),
    // The following series are latency percentiles, in microseconds.
    series("command_p50", |snapshot| times(&snapshot.commands, 500)),
    series("command_p99", |snapshot| times(&snapshot.commands, 990)),
    series("command_p999", |snapshot| times(&snapshot.commands, 999)),
    series("commit_p50", |snapshot| times(&snapshot.measures.commit_times, 500)),
    series("commit_p99", |snapshot| times(&snapshot.measures.commit_times, 990)),
    series("commit_p999", |snapshot| times(&snapshot.measures.commit_times, 999)),
    series("log_sync_p50", |snapshot| times(&snapshot.measures.log_sync_times, 500)),
    series("log_sync_p99", |snapshot| times(&snapshot.measures.log_sync_times, 990)),
    series("log_sync_p999", |snapshot| times(&snapshot.measures.log_sync_times, 999)),
    series("disk_read_p99", |snapshot| times(&snapshot.measures.disk_read_times, 990)),
    // The following series are sizes in bytes.
    series("memory_resident", |_| now(process::resident_bytes())),
    series("memory_memtable", |snapshot| now(snapshot.measures.store.memtable_bytes)),
    series("memory_cache", |snapshot| now(snapshot.measures.store.cache_bytes)),
    series("memory_clients", |snapshot| now(snapshot.shared.memory.held_bytes())),
    series("disk_free", |snapshot| Reading::Now(snapshot.measures.disk_free_bytes.map(|bytes| bytes as f64))),
    series("storage_tables", |snapshot| now(snapshot.measures.store.table_bytes)),
    series("storage_blobs", |snapshot| now(snapshot.measures.store.blob_bytes)),
    series("storage_log", |snapshot| now(snapshot.measures.store.wal_bytes)),
    series("compaction_pending_bytes", |snapshot| now(snapshot.measures.store.compaction_debt_bytes)),
    // The largest replication lag, in seconds.
    series("replication_lag", |snapshot| {
        let worst = snapshot.measures.lags.iter().map(|lag| lag.time).max();
        Reading::Now(worst.map(|lag| lag.as_secs_f64()))
    }),
    series("connections_resp", |snapshot| now(snapshot.shared.clients.list().len() as u64)),
    series("connections_http", |snapshot| now(snapshot.shared.clients.http_count() as u64)),
];

//! The table of series.

use super::ring::{Latest, Reading, SERIES_COUNT};
use crate::cores;
use crate::counters::read;
use crate::info;
use crate::shared::Shared;
use crate::tally::NamespaceCounts;
use kvorum_node::{Durations, Measures};
use std::collections::BTreeMap;

/// A series.
pub(crate) struct Series {
    pub(crate) name: &'static str,
    pub(super) read: fn(&Moment<'_>) -> Reading,
}

/// A snapshot from which all series are read.
pub(crate) struct Moment<'s> {
    shared: &'s Shared,
    measures: Measures,
    /// The latencies of all commands combined.
    commands: Durations,
    found: NamespaceCounts,
}

impl Moment<'_> {
    /// Takes a snapshot. May block on the file system.
    pub(crate) fn of(shared: &Shared) -> Moment<'_> {
        let mut commands = Durations::default();
        for (_, times) in shared.tally.times() {
            commands.counts.iter_mut().zip(times.counts).for_each(|(sum, count)| *sum += count);
        }
        Moment { shared, measures: shared.node.measures(), commands, found: shared.tally.found() }
    }

    pub(super) fn namespaces(&self) -> BTreeMap<String, NamespaceCounts> {
        self.shared.tally.namespaces(&self.shared.node.stats().namespaces).into_iter().collect()
    }

    fn peers(&self, bytes: impl Fn(&kvorum_node::PeerMeasures) -> u64) -> Reading {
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

const fn series(name: &'static str, read: fn(&Moment<'_>) -> Reading) -> Series {
    Series { name, read }
}

/// The last value of the series with this name, if there is one.
pub(crate) fn last(latest: &Latest, name: &str) -> Option<f64> {
    latest.get(SERIES.iter().position(|series| series.name == name)?)
}

/// All series.
pub(crate) const SERIES: [Series; SERIES_COUNT] = [
    // Per second.
    series("commands", |moment| total(read(&moment.shared.counters.commands))),
    series("reads", |moment| total(moment.found.reads)),
    series("writes", |moment| total(moment.found.writes)),
    series("errors", |moment| total(moment.shared.tally.errors().values().sum())),
    series("http_requests", |moment| total(read(&moment.shared.counters.requests))),
    series("input_bytes", |moment| total(read(&moment.shared.counters.input_bytes))),
    series("output_bytes", |moment| total(read(&moment.shared.counters.output_bytes))),
    series("disk_reads", |moment| total(moment.measures.disk_read_times.count())),
    series("cache_misses", |moment| total(moment.measures.store.cache_misses)),
    series("keyspace_hits", |moment| total(moment.found.hits)),
    series("keyspace_misses", |moment| total(moment.found.misses)),
    series("flushes", |moment| total(moment.measures.store.flushes)),
    series("compaction_read_bytes", |moment| total(moment.measures.store.compaction.read_bytes)),
    series("compaction_written_bytes", |moment| total(moment.measures.store.compaction.written_bytes)),
    series("peer_bytes_in", |moment| moment.peers(|peer| peer.bytes_in)),
    series("peer_bytes_out", |moment| moment.peers(|peer| peer.bytes_out)),
    // Cores in use, and the fraction of time in which writes were stalled, both in seconds per second.
    series("cpu", |_| {
        cores::cpu_seconds().map_or(Reading::Now(None), |(user, system)| Reading::Total(user + system))
    }),
    series("write_stalls", |moment| Reading::Total(moment.measures.stalled.as_secs_f64())),
    // Microseconds.
    series("command_p50", |moment| times(&moment.commands, 500)),
    series("command_p99", |moment| times(&moment.commands, 990)),
    series("command_p999", |moment| times(&moment.commands, 999)),
    series("commit_p50", |moment| times(&moment.measures.commit_times, 500)),
    series("commit_p99", |moment| times(&moment.measures.commit_times, 990)),
    series("commit_p999", |moment| times(&moment.measures.commit_times, 999)),
    series("log_sync_p50", |moment| times(&moment.measures.log_sync_times, 500)),
    series("log_sync_p99", |moment| times(&moment.measures.log_sync_times, 990)),
    series("log_sync_p999", |moment| times(&moment.measures.log_sync_times, 999)),
    series("disk_read_p99", |moment| times(&moment.measures.disk_read_times, 990)),
    // Bytes.
    series("memory_resident", |_| now(info::resident_bytes())),
    series("memory_memtable", |moment| now(moment.measures.store.memtable_bytes)),
    series("memory_cache", |moment| now(moment.measures.store.cache_bytes)),
    series("memory_clients", |moment| now(moment.shared.memory.held_bytes())),
    series("disk_free", |moment| Reading::Now(moment.measures.disk_free_bytes.map(|bytes| bytes as f64))),
    series("storage_tables", |moment| now(moment.measures.store.table_bytes)),
    series("storage_blobs", |moment| now(moment.measures.store.blob_bytes)),
    series("storage_log", |moment| now(moment.measures.store.wal_bytes)),
    series("compaction_pending_bytes", |moment| now(moment.measures.store.compaction_debt_bytes)),
    // Seconds.
    series("replication_lag", |moment| {
        let worst = moment.measures.lags.iter().map(|lag| lag.time).max();
        Reading::Now(worst.map(|lag| lag.as_secs_f64()))
    }),
    series("connections_resp", |moment| now(moment.shared.clients.list().len() as u64)),
    series("connections_http", |moment| now(moment.shared.clients.http_count() as u64)),
];

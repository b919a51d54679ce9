//! The metrics that `/metrics` reports in addition to those of `INFO`: latencies, peers and replication lag.

use super::other_files::OtherFiles;
use crate::node::{Inner, Node};
use crate::runtime::Halt;
use kvorum_control::LeaderChange;
use kvorum_engine::StoreStats;
use kvorum_execute::counters::{DurationCounter, Durations, LagSample, TransactionCounters};
use kvorum_sync::StoreId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The metrics of a node.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NodeMetrics {
    /// The storage engine's statistics.
    pub store: StoreStats,
    /// The time from executing a write until it reached the requested durability; in a cluster, on a
    /// majority.
    pub commit_times: Durations,
    /// How long the device took to sync the log.
    pub log_sync_times: Durations,
    /// The total time for which writes were delayed because flushes or compactions were behind.
    pub stalled: Duration,
    /// How long requests waited for keys that were not in memory.
    pub disk_read_times: Durations,
    /// Free bytes on the data directory's device, or `None` if the system does not report them.
    pub disk_free_bytes: Option<u64>,
    /// The space that other files than those of `store` take in the data directory.
    pub other_files: OtherFiles,
    /// The other nodes with a current or past connection.
    pub peers: Vec<PeerMetrics>,
    /// The maximum lag per namespace and node, over the shards that this node leads.
    pub lags: Vec<Lag>,
    /// The number of leader changes per namespace and reason.
    pub leader_changes: Vec<LeaderChanges>,
    /// Whether the store takes no writes because its device is full.
    pub is_full: bool,
    /// Whether the store refuses writes because a write or sync has failed.
    pub has_failed: bool,
    /// The counters of transactions across replica groups.
    pub transactions: Arc<TransactionCounters>,
}

/// The traffic to and from another node since this node started.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerMetrics {
    /// The node's name.
    pub node: String,
    /// Whether the peer is reachable.
    pub is_up: bool,
    /// The number of bytes received from the peer.
    pub bytes_in: u64,
    /// The number of bytes sent to the peer.
    pub bytes_out: u64,
    /// The number of bytes queued for sending to the peer.
    pub queued_bytes: u64,
    /// Messages that were not sent, because too many bytes waited.
    pub rejected_messages: u64,
}

/// The replication lag of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lag {
    /// The name of the namespace.
    pub namespace: String,
    /// The name of the node.
    pub node: String,
    /// How long the node has lacked more than the entries in flight.
    pub time: Duration,
    /// The number of log entries that the node has not acknowledged.
    pub entries: u64,
}

/// The number of leader changes in a namespace for one reason.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaderChanges {
    /// The name of the namespace.
    pub namespace: String,
    /// Why the leader changed: `transfer`, `timeout` or `slow_disk`.
    pub reason: &'static str,
    /// The number of leader changes.
    pub count: u64,
}

impl Inner {
    /// Samples the replication lag of the other members of each group that this node leads, and records it for the
    /// metrics. The sample replaces the previous one.
    pub(crate) fn note_lags(&self) {
        let Some(cluster) = self.cluster.get() else { return };
        let map = cluster.control.map();

        let mut members = Vec::new();
        for shard in cluster.open_shards() {
            let Some(row) = map.groups.get(&shard) else { continue };
            let others = row.acting().as_slice().iter().copied().filter(|store| *store != cluster.me);
            let samples = cluster.with_replica(shard, |replica, _, _| {
                let sample = |store| LagSample {
                    shard,
                    store,
                    is_caught_up: replica.is_caught_up(store),
                    lacks: replica.lacks(store),
                };
                if replica.leads() { others.map(sample).collect() } else { Vec::new() }
            });
            members.extend(samples.unwrap_or_default());
        }

        self.timings.lags.look(self.clock.monotonic(), &members);
    }

    /// Returns the cluster map's counts of leader changes: one for each reason, in each namespace that has replica
    /// groups in the map.
    fn leader_changes(&self) -> Vec<LeaderChanges> {
        let Some(cluster) = self.cluster.get() else { return Vec::new() };
        let map = cluster.control.map();
        let with_groups: BTreeSet<u16> = map.groups.keys().map(|shard| shard.namespace).collect();
        let known = with_groups.into_iter().filter_map(|id| Some((id, self.namespaces.get(id)?.name())));

        let changes_of = |(id, namespace): (u16, String)| {
            LeaderChange::ALL.map(|why| LeaderChanges {
                namespace: namespace.clone(),
                reason: why.word(),
                count: map.leader_changes.get(&(id, why)).copied().unwrap_or(0),
            })
        };
        known.flat_map(changes_of).collect()
    }
}

impl Node {
    /// Returns the metrics for `/metrics`.
    pub fn measures(&self) -> NodeMetrics {
        let inner = &*self.inner;
        let mut peers = Vec::new();
        let mut lags = Vec::new();
        if let Some(cluster) = inner.cluster.get() {
            let name = |store| cluster.control.name(store);
            // The transport remembers a removed node, which would count as unreachable for ever.
            let members = cluster.control.map().addresses();
            peers = cluster
                .transport
                .stats()
                .peers
                .into_iter()
                .filter(|peer| members.iter().any(|(store, _)| *store == peer.store))
                .map(|peer| PeerMetrics {
                    node: name(peer.store),
                    is_up: peer.up,
                    bytes_in: peer.bytes_in,
                    bytes_out: peer.bytes_out,
                    queued_bytes: peer.queued_bytes,
                    rejected_messages: peer.refused_full,
                })
                .collect();

            let lag = |((namespace, store), (time, entries)): (&(u16, StoreId), &(Duration, u64))| {
                let namespace = inner.namespaces.get(*namespace)?.name();
                Some(Lag { namespace, node: name(*store), time: *time, entries: *entries })
            };
            lags = inner.timings.lags.worst().iter().filter_map(lag).collect();
        }

        let halt = Halt::of(&inner.store);
        NodeMetrics {
            store: inner.store.stats(),
            commit_times: inner.timings.commits.read(),
            disk_read_times: inner.timings.disk_reads.read(),
            log_sync_times: inner.timings.log_syncs.read(),
            stalled: inner.timings.stalls.total(),
            disk_free_bytes: inner.fs.free_bytes(&inner.settings.data_dir).ok(),
            other_files: inner.other_files.latest(),
            peers,
            lags,
            leader_changes: inner.leader_changes(),
            transactions: Arc::clone(&inner.transaction_counters),
            is_full: matches!(halt, Some(Halt::DiskFull(_))),
            has_failed: matches!(halt, Some(Halt::Poisoned(_))),
        }
    }

    /// Returns the commit latency histogram, for callers that await commits themselves.
    pub fn commit_times(&self) -> &DurationCounter {
        &self.inner.timings.commits
    }
}

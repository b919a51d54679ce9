//! Collects the state of this node's replicas for its heartbeats.

use super::Cluster;
use super::check_state::ShardSizes;
use kvorum_catalog::ShardId;
use kvorum_catalog::boot_time;
use kvorum_catalog::keys::tree_name;
use kvorum_control::{Map, ReplicaReport, Report, ShardRow, Transfer};
use kvorum_replica::ShardReplica;
use std::collections::{BTreeMap, BTreeSet};

/// Sizes change slowly, and measuring them visits every table.
const MEASURE_EVERY_MICROS: u64 = 10_000_000;

impl Cluster {
    pub(super) fn report_replicas(&self, map: &Map) {
        let mut report = ReplicaReport { shard_bytes: self.shard_sizes(), ..ReplicaReport::default() };
        for shard in self.open_shards() {
            let (Some(row), Some(index)) = (map.shards.get(&shard), self.table.shard(shard)) else {
                continue;
            };
            if let Some(replica) = index.latch().replica.as_deref() {
                add_replica(&mut report, replica, row);
            }
        }
        report.damaged = self.damaged_shards(map);
        let is_member =
            |shard: &ShardId| map.shards.get(shard).is_some_and(|row| row.members().contains(self.me));
        self.control.report(&Report::Behind(report.receiving.iter().any(is_member)));
        self.control.report(&Report::Replicas(report));
    }

    /// The shards whose replica on this node has a damaged file, whether or not it could be opened.
    pub(crate) fn damaged_shards(&self, map: &Map) -> BTreeSet<ShardId> {
        if self.store.damage().is_empty() {
            return BTreeSet::new();
        }
        map.shards.keys().copied().filter(|shard| self.is_damaged(*shard)).collect()
    }

    pub(super) fn is_damaged(&self, shard: ShardId) -> bool {
        self.store.find_tree(&tree_name(shard)).is_some_and(|tree| tree.damage().is_some())
    }

    fn shard_sizes(&self) -> Vec<(u16, u64)> {
        let (mut sizes, now) = (self.shard_sizes.lock(), boot_time::now());
        if now.micros_since(sizes.measured) >= MEASURE_EVERY_MICROS {
            let mut sums: BTreeMap<u16, (u64, u64)> = BTreeMap::new();
            for shard in self.open_shards() {
                let Some(stats) = self.table.shard(shard).and_then(|index| Some(index.tree.get()?.stats()))
                else {
                    continue;
                };
                let (shards, bytes) = sums.entry(shard.namespace).or_default();
                (*shards, *bytes) = (*shards + 1, *bytes + stats.table_bytes + stats.blob_bytes);
            }
            let means = sums.into_iter().map(|(namespace, (shards, bytes))| (namespace, bytes / shards));
            let bytes = means.filter(|(_, bytes)| *bytes > ReplicaReport::SMALL_SHARD_BYTES).collect();
            *sizes = ShardSizes { measured: now, bytes };
        }
        sizes.bytes.clone()
    }
}

fn add_replica(report: &mut ReplicaReport, replica: &ShardReplica, row: &ShardRow) {
    let shard = replica.shard();
    report.rebuilding.extend(replica.is_rebuilding().then_some(shard));
    report.receiving.extend(replica.is_behind().then_some(shard));
    if replica.leads() {
        report.lagging.extend(row.acting().as_slice().iter().filter(|store| !replica.is_caught_up(**store)));
    }
    for sending in replica.transfers() {
        let millis = boot_time::now().micros_since(sending.began) / 1000;
        let (to, sent_bytes, total_bytes) = (sending.to, sending.sent_bytes, sending.total_bytes);
        report.transfers.push(Transfer { shard, to, sent_bytes, total_bytes, millis });
    }
}

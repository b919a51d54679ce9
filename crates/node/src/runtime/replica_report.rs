//! Collects the state of this node's replicas for its heartbeats.

use super::Cluster;
use super::Halt;
use kvorum_catalog::boot_time;
use kvorum_catalog::keys::tree_name;
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_control::{GroupRow, Map, ReplicaReport, Report, Transfer};
use kvorum_replica::ShardReplica;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

impl Cluster {
    /// Reports the state of the replicas and of the available namespaces to the control plane.
    pub(super) fn report_replicas(&self, map: &Map) {
        let mut report = ReplicaReport { shard_bytes: self.shard_sizes(), ..ReplicaReport::default() };
        for shard in self.open_shards() {
            let (Some(row), Some(local_shard)) = (map.groups.get(&shard), self.table.shard(shard)) else {
                continue;
            };
            if let Some(replica) = local_shard.latch().replica.as_deref() {
                add_replica(&mut report, replica, row);
            }
        }

        report.damaged_shards = self.damaged_shards(map);
        let damaged_groups = report.damaged_shards.iter().filter_map(|shard| map.group_of(*shard));
        report.damaged = damaged_groups.map(|(group, _)| group.first).collect();
        report.is_stopping = self.checks.is_stop_announced.load(Relaxed);

        let is_full = matches!(*self.halt.lock(), Some(Halt::DiskFull(_)));
        // A full disk counts as exhausted once a replica has halted, because the store has refused its record.
        report.is_full = is_full && self.replicas.halted.lock().is_empty();
        report.is_exhausted = is_full && !report.is_full;
        report.without_space_for_copy = self.replicas.refused_copies.lock().keys().copied().collect();
        // A replica whose new copy does not fit is as incomplete as one that is still receiving it.
        report.receiving.extend(&report.without_space_for_copy);

        let is_member =
            |shard: &ShardId| map.groups.get(shard).is_some_and(|row| row.members().contains(self.me));
        self.control.report(&Report::Behind(report.receiving.iter().any(is_member)));

        // Replicas that are paused after a failed assertion are listed too, so that the planner avoids them as leaders.
        report.receiving.extend(self.paused_replicas());
        self.control.report(&Report::Replicas(report));

        let mut available = self.available.report();
        if !self.store.damage().is_empty() {
            let is_damaged = |id: &u16| {
                self.table
                    .get(*id)
                    .is_some_and(|namespace| self.is_damaged(ShardRange::all_of(namespace.id())))
            };
            available.damaged = available.used.iter().copied().filter(is_damaged).collect();
        }
        self.control.report(&Report::Available(available));
    }

    pub(crate) fn announce_stop(&self) {
        self.checks.is_stop_announced.store(true, Relaxed);
    }

    /// Returns the strong shards that have a damaged file on this node, whether or not their replica could be opened.
    pub(crate) fn damaged_shards(&self, map: &Map) -> BTreeSet<ShardId> {
        if self.store.damage().is_empty() {
            return BTreeSet::new();
        }
        map.shards().map(|(shard, _)| shard).filter(|shard| self.is_damaged((*shard).into())).collect()
    }

    pub(crate) fn is_damaged(&self, shards: ShardRange) -> bool {
        shards
            .iter()
            .filter_map(|shard| self.store.find_tree(&tree_name(shard)))
            .any(|tree| tree.damage().is_some())
    }

    /// Measures the open replicas whose sizes are due, and returns the mean size in bytes of a shard in each namespace
    /// whose shards are large.
    fn shard_sizes(&self) -> Vec<(u16, u64)> {
        let groups: Vec<_> = self.replicas.open.lock().values().map(|group| group.shards).collect();
        let bytes_of = |shard| {
            let stats = self.table.shard(shard)?.tree.get()?.stats();
            Some(stats.table_bytes + stats.blob_bytes)
        };

        let mut sizes = self.checks.shard_sizes.lock();
        sizes.update(&groups, boot_time::now(), bytes_of);
        sizes.large_means()
    }
}

/// Adds the state of one replica to the report for the control plane: whether it is being rebuilt or is behind, which
/// members lag if it leads, and the transfers that it is sending.
fn add_replica(report: &mut ReplicaReport, replica: &ShardReplica, row: &GroupRow) {
    let shard = replica.shard();
    if replica.is_rebuilding() {
        report.rebuilding.insert(shard);
    }
    if replica.is_behind() {
        report.receiving.insert(shard);
    }
    if replica.leads() {
        report.lagging.extend(row.acting().as_slice().iter().filter(|store| !replica.is_caught_up(**store)));
    }

    for sending in replica.transfers() {
        let millis = boot_time::now().micros_since(sending.began) / 1000;
        report.transfers.push(Transfer {
            shard,
            to: sending.to,
            sent_bytes: sending.sent_bytes,
            total_bytes: sending.total_bytes,
            millis,
        });
    }
}

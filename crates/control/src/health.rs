//! The health of the cluster, for readiness, status pages and maintenance.

use super::{Control, safety};
use crate::replica_report::Transfer;
use kvorum_catalog::ShardId;
use kvorum_sync::StoreId;
use std::collections::BTreeSet;

/// The health of the cluster according to the heartbeats that one node has received.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// Whether a majority of the control plane's voters is running.
    pub has_majority: bool,
    /// Pairs of running nodes of which at least one has not heard the other for several seconds.
    pub broken_links: BTreeSet<(StoreId, StoreId)>,
    /// Replicas that are being rebuilt or are receiving a transfer.
    pub incomplete: BTreeSet<(ShardId, StoreId)>,
    /// The zones whose loss would stop something, with a description of what would stop.
    pub zones_at_risk: Vec<(String, String)>,
    /// Running transfers, with their sources.
    pub transfers: Vec<(StoreId, Transfer)>,
}

impl Control {
    /// The health of the cluster.
    pub fn health(&self) -> Health {
        let (map, view) = (self.map(), self.view());
        let mut health = Health {
            has_majority: safety::has_majority(&map, &view),
            zones_at_risk: safety::zones_at_risk(&map, &view),
            broken_links: view.broken_links,
            ..Health::default()
        };
        for (store, report) in view.replicas {
            let incomplete = report.rebuilding.union(&report.receiving);
            health.incomplete.extend(incomplete.map(|shard| (*shard, store)));
            health.transfers.extend(report.transfers.into_iter().map(|transfer| (store, transfer)));
        }
        health
    }

    /// Whether a majority of the voters is running, and this node hears them or a node that does.
    pub fn reaches_majority(&self) -> bool {
        safety::has_majority(&self.map(), &self.view())
    }

    /// The reasons why a node may not stop now; none if it may.
    pub fn obstacles_to_stopping(&self, store: StoreId) -> Vec<String> {
        safety::obstacles_to_stopping(&self.map(), &self.view(), store)
    }

    /// The number of replicas that this node still has to receive; `None` if it has caught up.
    pub fn catching_up(&self) -> Option<usize> {
        let (map, view, me) = (self.map(), self.view(), self.0.me);
        (!safety::has_caught_up(&map, &view, me)).then(|| safety::missing_replicas(&map, &view, me))
    }

    /// Whether the planner can be expected to move the leadership of a damaged replica away from this node.
    pub fn has_successor(&self, shard: ShardId) -> bool {
        self.0.leader().is_some() && self.reaches_majority() && self.has_sound_replica(shard)
    }

    /// Whether another member of the shard is running and has no damaged file, so that it can take over.
    pub fn has_sound_replica(&self, shard: ShardId) -> bool {
        let (map, view) = (self.map(), self.view());
        let members = map.shards.get(&shard).map(|row| row.acting().as_slice()).unwrap_or_default();
        members
            .iter()
            .any(|store| *store != self.0.me && view.is_alive(*store) && view.is_sound(shard, *store))
    }
}

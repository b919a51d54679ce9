//! Graceful transfer of leadership, which leaves no write with an unknown outcome. Used at shutdown and when
//! an operator drains the node.

use super::Cluster;
use kvorum_catalog::{ShardId, reach};
use kvorum_control::{Map, NodeState};
use kvorum_replica::{ReplicaInput, ReplicaRole};
use kvorum_sync::{StepDown, StoreId};
use std::sync::Arc;
use std::time::Duration;

/// The time that other nodes get to take over: a few elections of the control plane. After that the node
/// shuts down anyway.
const DRAIN_WITHIN: Duration = Duration::from_secs(6);

impl Cluster {
    /// Transfers this node's leadership and blocks until other nodes lead, for at most `DRAIN_WITHIN`. Groups without
    /// another possible leader are skipped.
    pub(crate) fn drain(self: &Arc<Self>) {
        reach!("drain/begins");
        let map = self.control.map();
        let can_transfer = |shard: &ShardId| self.leads(*shard) && self.has_transfer_target(&map, *shard);
        let shards: Vec<ShardId> = self.open_shards().into_iter().filter(can_transfer).collect();
        for shard in &shards {
            self.step(*shard, ReplicaInput::StepDown(StepDown::Drain));
        }

        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_time().build() else { return };
        let mut changes = self.control.changes();
        let transferred = async {
            // Other nodes may shut down meanwhile, so stop waiting for a group once no node could take over
            // its leadership.
            while shards.iter().any(can_transfer) {
                // A replica is deposed by a new nomination, which appears in the map slightly earlier.
                let _ = tokio::time::timeout(Duration::from_millis(20), changes.changed()).await;
            }
        };

        let done = runtime.block_on(async { tokio::time::timeout(DRAIN_WITHIN, transferred).await });
        if done.is_err() {
            tracing::warn!(
                event = "leaders_not_transferred",
                "leadership of all shards was not transferred within {} s: writes in flight may have an unknown outcome",
                DRAIN_WITHIN.as_secs()
            );
        }
    }

    fn leads(&self, shard: ShardId) -> bool {
        let Some(local_shard) = self.table.shard(shard) else { return false };
        let writer = local_shard.latch();
        writer.replica.as_deref().is_some_and(|replica| matches!(replica.role(), ReplicaRole::Leading { .. }))
    }

    /// If the map marks this node as draining or leaving, transfers the leadership of every group that
    /// another reachable, staying node could lead. Writes in flight are completed first.
    pub(super) fn step_down_if_draining(self: &Arc<Self>, map: &Map) {
        let state = map.state(self.me);
        if !matches!(state, NodeState::Draining | NodeState::Leaving) {
            return;
        }

        // The planner would move the leadership straight back from an unfit node.
        let is_fit = self.control.fit_leaders();
        // A lower rank means that the node's state makes it more suitable as a leader.
        let stays = |store: &StoreId| {
            map.state(*store).leader_rank() < state.leader_rank() && self.transport.is_up(*store)
        };
        let has_successor = |shard: &ShardId| {
            let Some(row) = map.groups.get(shard).filter(|row| row.is_led()) else { return false };
            // Only a node that is in both the acting replica set and the group's member list can be
            // nominated as leader. An unfit one will do only if this node is unfit too.
            row.acting().as_slice().iter().any(|store| {
                stays(store)
                    && row.members().contains(*store)
                    && (is_fit(*shard, *store) || !is_fit(*shard, self.me))
            })
        };

        for shard in self.open_shards() {
            // This node keeps running, so it can be the one member that the others lack for the successor's majority.
            let has_majority = self.members_short_of_majority(map, shard) <= 1;
            if has_successor(&shard) && has_majority && self.leads(shard) {
                self.step(shard, ReplicaInput::StepDown(StepDown::Drain));
            }
        }
    }

    /// Returns whether leadership can be transferred and another member's store accepts writes.
    pub(crate) fn has_writable_successor(&self, shard: ShardId) -> bool {
        let map = self.control.map();
        let members = map.groups.get(&shard).map(|row| row.acting().as_slice()).unwrap_or_default();
        let mut others = members.iter().filter(|store| **store != self.me);
        self.has_transfer_target(&map, shard) && others.any(|store| self.control.takes_writes(*store))
    }

    /// Returns whether the other reachable members of the group form a majority.
    pub(super) fn has_transfer_target(&self, map: &Map, shard: ShardId) -> bool {
        self.members_short_of_majority(map, shard) == 0
    }

    /// Returns how many members the other reachable members are short of a majority.
    fn members_short_of_majority(&self, map: &Map, shard: ShardId) -> usize {
        let Some(row) = map.groups.get(&shard) else { return usize::MAX };
        let members = row.acting();
        let others =
            members.as_slice().iter().filter(|store| **store != self.me && self.transport.is_up(**store));
        members.majority().saturating_sub(others.count())
    }
}

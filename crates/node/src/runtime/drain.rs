//! What a node leads goes to others, with nothing left unknown: at its end, and when an operator wants it to lead nothing.

use super::Cluster;
use kvorum_catalog::ShardId;
use kvorum_control::{Map, NodeState};
use kvorum_replica::{ReplicaInput, ReplicaRole};
use kvorum_sync::{StepDown, StoreId};
use std::sync::Arc;
use std::time::Duration;

/// How long the others may take to take over: a few elections of the control plane. Then it ends all the same.
const DRAIN_WITHIN: Duration = Duration::from_secs(6);

impl Cluster {
    /// Transfers this node's leadership, and waits until others lead. Shards without another
    /// possible leader stay. Blocks.
    pub(crate) fn drain(self: &Arc<Self>) {
        let map = self.control.map();
        let shards: Vec<ShardId> = self
            .open_shards()
            .into_iter()
            .filter(|shard| self.leads(*shard) && self.has_transfer_target(&map, *shard))
            .collect();
        for shard in &shards {
            self.step(*shard, ReplicaInput::StepDown(StepDown::Drain));
        }
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_time().build() else { return };
        let mut changes = self.control.changes();
        let transferred = async {
            // Others may shut down meanwhile, and then there is no transfer target to wait for.
            while shards.iter().any(|shard| self.leads(*shard) && self.has_transfer_target(&map, *shard)) {
                // A new nomination is what deposes: the map says so a little earlier.
                let _ = tokio::time::timeout(Duration::from_millis(20), changes.changed()).await;
            }
        };
        let done = runtime.block_on(async { tokio::time::timeout(DRAIN_WITHIN, transferred).await });
        if done.is_err() {
            tracing::warn!(
                event = "leaders_not_transferred",
                "leadership of all shards was not transferred within {} s: writes in flight may end unknown",
                DRAIN_WITHIN.as_secs()
            );
        }
    }

    fn leads(&self, shard: ShardId) -> bool {
        let index = self.table.shard(shard);
        index.is_some_and(|index| {
            let writer = index.latch();
            writer
                .replica
                .as_deref()
                .is_some_and(|replica| matches!(replica.role(), ReplicaRole::Leading { .. }))
        })
    }

    /// Transfers the leadership of every shard that another staying, reachable node could lead, if
    /// the map says that this node is to lead nothing. What is in flight is settled first.
    pub(super) fn retire(self: &Arc<Self>, map: &Map) {
        let state = map.state(self.me);
        if !matches!(state, NodeState::Draining | NodeState::Leaving) {
            return;
        }
        let stays = |store: &StoreId| {
            map.state(*store).reluctance() < state.reluctance() && self.transport.is_up(*store)
        };
        let has_stayer = |shard: &ShardId| {
            let row = map.shards.get(shard).filter(|row| row.is_led());
            row.is_some_and(|row| {
                // Nominated are those of both lists.
                row.acting().as_slice().iter().any(|store| stays(store) && row.members().contains(*store))
            })
        };
        for shard in self.open_shards() {
            // This node keeps running, so it counts in the majority that its successor needs.
            let has_majority = self.lacks_for_majority(map, shard) <= 1;
            if has_stayer(&shard) && has_majority && self.leads(shard) {
                self.step(shard, ReplicaInput::StepDown(StepDown::Drain));
            }
        }
    }

    /// Whether another member could lead whose store takes writes.
    pub(crate) fn has_emptier(&self, shard: ShardId) -> bool {
        let map = self.control.map();
        let members = map.shards.get(&shard).map(|row| row.acting().as_slice()).unwrap_or_default();
        let mut others = members.iter().filter(|store| **store != self.me);
        self.has_transfer_target(&map, shard) && others.any(|store| self.control.takes_writes(*store))
    }

    /// Whether a majority of the shard's members would be left without this node.
    pub(super) fn has_transfer_target(&self, map: &Map, shard: ShardId) -> bool {
        self.lacks_for_majority(map, shard) == 0
    }

    /// How many members a majority needs beyond the other ones that can be reached.
    fn lacks_for_majority(&self, map: &Map, shard: ShardId) -> usize {
        let Some(row) = map.shards.get(&shard) else { return usize::MAX };
        let members = row.acting();
        let others =
            members.as_slice().iter().filter(|store| **store != self.me && self.transport.is_up(**store));
        members.majority().saturating_sub(others.count())
    }
}

//! Implements the interface through which the leaderless service accesses this node.

use crate::repair::replica_digest::replica_digest;
use kvorum_catalog::clock::HybridClock;
use kvorum_catalog::replication_change::ReplicationChange;
use kvorum_catalog::{NamespaceId, Result, ShardId};
use kvorum_engine::{Durability, Store, Tree};
use kvorum_execute::LocalStore;
use kvorum_execute::disk::{Fetched, Prefetch, Work};
use kvorum_leaderless::{Host, NamespaceState};
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct LocalHost(pub(crate) Arc<LocalStore>);

impl Host for LocalHost {
    fn store(&self) -> &Store {
        &self.0.store
    }

    fn hybrid_clock(&self) -> &HybridClock {
        &self.0.hybrid
    }

    fn now_ms(&self) -> u64 {
        self.0.time.now()
    }

    fn namespace(&self, id: u16) -> Option<NamespaceState> {
        let namespace = self.0.namespaces.get(id)?;
        Some(NamespaceState {
            id: namespace.id(),
            is_dropped: namespace.is_dropped(),
            has_trees: namespace.has_trees(),
            keeps_siblings: namespace.keeps_siblings(),
        })
    }

    fn namespaces_with_trees(&self) -> Vec<u16> {
        self.0
            .namespaces
            .all()
            .filter(|namespace| namespace.has_trees())
            .map(|namespace| namespace.id().id())
            .collect()
    }

    fn grace_ms(&self, namespace: u16) -> Option<u64> {
        Some(self.0.namespaces.get(namespace)?.settings().grace_ms)
    }

    fn replication_change(&self, namespace: u16) -> Option<ReplicationChange> {
        self.0.namespaces.get(namespace)?.settings().replication_change
    }

    fn durability(&self, namespace: u16, asked: Option<Durability>) -> Durability {
        let namespace = self.0.namespaces.get(namespace);
        namespace.map_or(Durability::Synced, |namespace| namespace.durability(asked, self.0.durability()))
    }

    /// Returns the trees of a namespace, after creating them if it has none yet. Blocks.
    fn trees(self: Arc<Self>, namespace: NamespaceId) -> Result<Vec<Tree>> {
        if !self.0.has_trees(namespace) {
            let prepared = Prefetch::new(&self.0, Work::Trees(namespace), Fetched::default()).run();
            if let Some(error) = prepared.error {
                return Err(error);
            }
        }

        Ok(self.0.trees(namespace).map(|(_, tree)| tree.clone()).collect())
    }

    fn wait_for_capacity(&self, time: Duration) -> Result<()> {
        self.0.pause_for_capacity(time)
    }

    fn lower_stamp_bound(&self) -> Result<()> {
        self.0.lower_stamp_bound()
    }

    fn strong_digest(&self, shard: ShardId, at: Option<u64>, expired_ms: u64) -> Result<(u64, Option<u64>)> {
        replica_digest(&self.0, shard, at, expired_ms)
    }
}

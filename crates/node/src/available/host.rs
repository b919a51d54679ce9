//! Implements the interface through which the leaderless service accesses this node.

use crate::execute::disk::fetched::Fetched;
use crate::execute::disk::prefetch::{Prefetch, Work};
use crate::local_store::LocalStore;
use crate::node::Node;
use crate::repair::replica_digest::replica_digest;
use kvorum_catalog::clock::HybridClock;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::{Result, ShardId};
use kvorum_engine::{Durability, Store, Tree};
use kvorum_leaderless::{Host, NamespaceState};
use std::sync::Arc;
use std::time::Duration;

impl Node {
    pub(crate) fn host(&self) -> Arc<dyn Host> {
        Arc::clone(&self.inner.local) as _
    }
}

impl Host for LocalStore {
    fn store(&self) -> &Store {
        &self.store
    }

    fn hybrid_clock(&self) -> &HybridClock {
        &self.hybrid
    }

    fn now_ms(&self) -> u64 {
        self.time.now()
    }

    fn namespace(&self, id: u16) -> Option<NamespaceState> {
        let namespace = self.namespaces.get(id)?;
        Some(NamespaceState {
            id: namespace.id,
            is_dropped: namespace.is_dropped(),
            has_trees: namespace.has_trees(),
            keeps_siblings: namespace.keeps_siblings(),
        })
    }

    fn namespaces_with_trees(&self) -> Vec<u16> {
        self.namespaces
            .all()
            .filter(|namespace| namespace.has_trees())
            .map(|namespace| namespace.id.id())
            .collect()
    }

    fn grace_ms(&self, namespace: u16) -> Option<u64> {
        Some(self.namespaces.get(namespace)?.settings().grace_ms)
    }

    fn durability(&self, namespace: u16, asked: Option<Durability>) -> Durability {
        let namespace = self.namespaces.get(namespace);
        namespace
            .map_or(Durability::Synced, |namespace| namespace.durability(asked, LocalStore::durability(self)))
    }

    fn trees(self: Arc<Self>, namespace: NamespaceId) -> Result<Vec<Tree>> {
        if !self.has_trees(namespace) {
            let made = Prefetch::new(&self, Work::Trees(namespace), Fetched::default()).run();
            made.error.map_or(Ok(()), Err)?;
        }
        Ok(LocalStore::trees(&self, namespace).map(|(_, tree)| tree.clone()).collect())
    }

    fn wait_for_capacity(&self, time: Duration) -> Result<()> {
        self.pause_for_capacity(time)
    }

    fn lower_stamp_bound(&self) -> Result<()> {
        LocalStore::lower_stamp_bound(self)
    }

    fn strong_digest(&self, shard: ShardId, at: Option<u64>, expired_ms: u64) -> Result<(u64, Option<u64>)> {
        replica_digest(self, shard, at, expired_ms)
    }
}

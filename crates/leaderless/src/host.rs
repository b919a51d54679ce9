//! The interface between this crate and the node that it runs in.

use kvorum_catalog::clock::HybridClock;
use kvorum_catalog::replication_change::ReplicationChange;
use kvorum_catalog::{Mode, NamespaceId, Result, ShardId};
use kvorum_engine::{Durability, Store, Tree};
use std::sync::Arc;
use std::time::Duration;

/// The services that a node provides for available namespaces.
pub trait Host: Send + Sync + 'static {
    /// The node's store.
    fn store(&self) -> &Store;

    /// Returns the node's hybrid logical clock, which issues the versions of writes.
    fn hybrid_clock(&self) -> &HybridClock;

    /// The node's time, in Unix milliseconds. It goes backwards only after the clock was found to be wrong.
    fn now_ms(&self) -> u64;

    /// Returns the state of a namespace known to this node, even if it has been dropped.
    fn namespace(&self, id: u16) -> Option<NamespaceState>;

    /// Returns the ids of the namespaces that have trees on this node.
    fn namespaces_with_trees(&self) -> Vec<u16>;

    /// The tombstone grace period of a namespace, in milliseconds.
    fn grace_ms(&self, namespace: u16) -> Option<u64>;

    /// Returns the change of a namespace's replication factor, once the node's commands use the new factor.
    fn replication_change(&self, namespace: u16) -> Option<ReplicationChange>;

    /// Returns the durability class for a write to a namespace, given the class that the client requested.
    fn durability(&self, namespace: u16, asked: Option<Durability>) -> Durability;

    /// Returns the trees of a namespace in shard order, creating them if they are missing. Blocks.
    fn trees(self: Arc<Self>, namespace: NamespaceId) -> Result<Vec<Tree>>;

    /// Waits for the retry delay of a write that the store rejected as busy. Blocks.
    fn wait_for_capacity(&self, time: Duration) -> Result<()>;

    /// Lowers the durable upper bound on hybrid timestamps, after the clock was set back. Blocks.
    fn lower_stamp_bound(&self) -> Result<()>;

    /// Returns the applied index of this node's replica of a shard in a strong (leader-based) namespace, and
    /// the digest of its data at the version `at`, if that is available. Blocks.
    fn strong_digest(&self, shard: ShardId, at: Option<u64>, expired_ms: u64) -> Result<(u64, Option<u64>)>;
}

/// A node's local state of a namespace.
#[derive(Debug, Clone, Copy)]
pub struct NamespaceState {
    /// The id of the namespace that this state describes.
    pub id: NamespaceId,
    /// Whether the namespace was dropped since this node started.
    pub is_dropped: bool,
    /// Whether the namespace has ever been written to on this node.
    pub has_trees: bool,
    /// Whether the namespace keeps values that lost against a concurrent write.
    pub keeps_siblings: bool,
}

impl NamespaceState {
    /// Returns whether this node serves the namespace with leaderless replication (as an available
    /// namespace).
    pub(crate) fn is_served(&self) -> bool {
        !self.is_dropped && self.id.mode() == Mode::Available
    }
}

//! The node that Sentinel clients should connect to, for each namespace.
//!
//! Every node accepts every command, so any choice is correct. The leader of the namespace's first shard is
//! chosen because all nodes agree on it through the cluster map, and it already moves when a node fails or is
//! drained.

use super::topology::node_id;
use crate::node::Node;
use crate::runtime::{Cluster, store_id};
use kvorum_catalog::ShardId;
use kvorum_control::{GroupRow, Map, NodeState};
use kvorum_sync::StoreId;

/// The state of the cluster in the terms of Redis Sentinel.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Primaries {
    /// The nodes of the cluster, this one first.
    pub nodes: Vec<SentinelNode>,
    /// The primary of each namespace.
    pub primaries: Vec<Primary>,
    /// Whether this node reaches a majority. If not, the primaries may be out of date.
    pub is_current: bool,
}

/// A node, as Sentinel clients see it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SentinelNode {
    /// The node's id, as 40 hexadecimal digits.
    pub id: String,
    /// `host:port` of the node's RESP listener, or `None` if this node has no cluster.
    pub resp: Option<String>,
    /// `host:port` of another node's Sentinel listener, if it has announced one.
    pub sentinel: Option<String>,
    /// `host:port` of the node's listener that reports the role of a replica, if it has one.
    pub resp_replica: Option<String>,
    /// Whether the node's heartbeats arrive.
    pub is_running: bool,
    /// Whether the node is this one, or is connected to it. When a process dies, this is known first.
    pub is_connected: bool,
}

/// The primary of a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Primary {
    /// The name of the namespace.
    pub namespace: String,
    /// The primary's index in [`Primaries::nodes`].
    pub node: usize,
    /// The epoch of the namespace's first shard, or 0 if it has no leader.
    pub epoch: u64,
}

impl Node {
    /// Returns the nodes of the cluster, this one first, and the node that Sentinel clients should use as the primary
    /// of each namespace. Every node accepts every command, so the choice only has to be the same everywhere: the leader
    /// of the namespace's first shard, or else the first running node that is up, or else this one. Does not count as a
    /// use of the namespaces.
    pub fn primaries(&self) -> Primaries {
        let namespaces = self.namespaces().list().into_iter();
        let Some(cluster) = self.inner.cluster.get() else {
            let id = node_id(store_id(self.inner.store_id));
            return Primaries {
                nodes: vec![SentinelNode {
                    id,
                    resp: None,
                    sentinel: None,
                    resp_replica: None,
                    is_running: true,
                    is_connected: true,
                }],
                primaries: namespaces
                    .map(|info| Primary { namespace: info.name, node: 0, epoch: 0 })
                    .collect(),
                is_current: true,
            };
        };

        let map = cluster.control.map();
        let running = cluster.control.running_nodes();
        let others = map.nodes.keys().copied().filter(|store| *store != cluster.me && !map.has_left(*store));
        let stores: Vec<StoreId> = std::iter::once(cluster.me).chain(others).collect();

        let is_up = |store: &&StoreId| map.nodes.get(store).is_some_and(|row| row.state == NodeState::Up);
        let fallback = running.iter().find(is_up).map(|store| (*store, 0));
        let primary = |info: kvorum_execute::namespaces::NamespaceInfo| {
            let chosen = leader(&map, ShardId::of(info.id, 0)).or(fallback);
            let (store, epoch) = chosen.unwrap_or((cluster.me, 0));
            let node = stores.iter().position(|known| *known == store).unwrap_or_default();
            Primary { namespace: info.name, node, epoch }
        };

        let mut nodes: Vec<_> =
            stores.iter().map(|store| describe(cluster, &map, *store, running.contains(store))).collect();
        if let (Some(this_node), Some(settings)) = (nodes.first_mut(), &self.settings().cluster) {
            this_node.resp_replica =
                Some(settings.resp_replica.clone()).filter(|address| !address.is_empty());
        }

        Primaries {
            nodes,
            primaries: namespaces.map(primary).collect(),
            is_current: map.nodes.contains_key(&cluster.me)
                && self.reaches_majority()
                && !cluster.control.is_displaced(),
        }
    }
}

/// Returns the node that was last nominated to lead a shard, with its epoch, unless the cluster map lists
/// that node as down or removed.
fn leader(map: &Map, shard: ShardId) -> Option<(StoreId, u64)> {
    let (epoch, store) = map.groups.get(&shard).and_then(GroupRow::manager)?;
    let is_gone = matches!(map.nodes.get(&store)?.state, NodeState::Down | NodeState::Left);
    (!is_gone).then(|| (store, u64::from(epoch.get())))
}

fn describe(cluster: &Cluster, map: &Map, store: StoreId, is_running: bool) -> SentinelNode {
    SentinelNode {
        id: node_id(store),
        resp: map.nodes.get(&store).map(|row| row.info.resp.clone()),
        sentinel: cluster.control.sentinel_address(store).filter(|_| store != cluster.me),
        resp_replica: cluster.control.resp_replica_address(store),
        is_running,
        is_connected: store == cluster.me || cluster.transport.is_up(store),
    }
}

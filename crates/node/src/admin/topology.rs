//! The mapping of hash slots to nodes for Redis Cluster clients. It covers namespace `0`, the only one that
//! they use.

use crate::node::Node;
use crate::runtime::{Cluster, Nodes, store_id};
use bytes::Bytes;
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::{NamespaceId, Result, SLOTS, ShardId};
use kvorum_control::{GroupRow, Map, NodeState};
use kvorum_execute::keyspace::keys_in_slot;
use kvorum_sync::StoreId;

/// The nodes, and the slots that each leads.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Topology {
    /// The nodes that have not left, this one first.
    pub nodes: Vec<TopologyNode>,
    /// All slots, in order.
    pub slots: Vec<SlotRange>,
    /// The version of the cluster map, which increases with every change. Always 1 without a cluster.
    pub version: u64,
}

/// A node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopologyNode {
    /// The node's id, as 40 hexadecimal digits.
    pub id: String,
    /// The `host:port` of the node's listener for cluster clients, if it has one.
    pub address: Option<String>,
    /// Whether the node is up.
    pub is_up: bool,
}

/// Slots that one node leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SlotRange {
    /// The first slot.
    pub first: u16,
    /// The last slot.
    pub last: u16,
    /// The index in the list of nodes of the leader or, until there is one, of the node that is expected to
    /// lead.
    pub leader: Option<usize>,
    /// Whether this node reaches the leader and a majority of the replicas.
    pub is_served: bool,
}

impl Node {
    /// Returns a handle for draining and removing the cluster's nodes.
    pub fn nodes(&self) -> Nodes {
        Nodes { cluster: self.inner.cluster.get().cloned() }
    }

    /// Returns the mapping of hash slots to nodes. `own_address` is the address of this node's listener for cluster
    /// clients.
    pub fn topology(&self, own_address: &str) -> Topology {
        match self.inner.cluster.get() {
            Some(cluster) => of_cluster(cluster, self.current(NamespaceId::ZERO), own_address),
            None => {
                let node = topology_node(store_id(self.inner.store_id), own_address, true);
                let slots = SlotRange { first: 0, last: SLOTS - 1, leader: Some(0), is_served: true };
                Topology { nodes: vec![node], slots: vec![slots], version: 1 }
            }
        }
    }

    /// Returns the address to which a cluster client is redirected for a slot: the `host:port` of the
    /// leader's listener for cluster clients. Returns `None` if this node leads the slot. Also returns `None`
    /// if there is no leader or the leader has no such listener, in which case this node forwards the
    /// command.
    pub fn moved_to(&self, slot: u16) -> Option<String> {
        let cluster = self.inner.cluster.get()?;
        let map = cluster.control.map();
        let zero = self.current(NamespaceId::ZERO);
        let row =
            map.group_of(ShardId::of_slot(zero, slot)).map(|(_, row)| row).filter(|row| row.is_led())?;
        let (_, leader) = row.manager().filter(|(_, leader)| *leader != cluster.me)?;

        let address = &map.nodes.get(&leader)?.info.resp_cluster;
        (!address.is_empty()).then(|| address.clone())
    }

    /// Returns whether [`topology`](Node::topology) lists this node for a slot.
    pub fn is_primary_of(&self, slot: u16) -> bool {
        let Some(cluster) = self.inner.cluster.get() else { return true };
        let shard = ShardId::of_slot(self.current(NamespaceId::ZERO), slot);
        primary(&cluster.control.map(), shard).is_none_or(|primary| primary == cluster.me)
    }

    /// Returns up to `max` keys of a slot that are stored on this node.
    pub async fn keys_in_slot(&self, slot: u16, max: usize) -> Result<Vec<Bytes>> {
        let node = self.clone();
        let zero = self.current(NamespaceId::ZERO);
        blocking(move || keys_in_slot(&node.inner, zero, slot, max)).await
    }
}

/// Returns a node's id in the form that Redis uses.
pub(super) fn node_id(store: StoreId) -> String {
    format!("{:0<40}", format!("{:016x}", store.0))
}

fn topology_node(store: StoreId, address: &str, is_up: bool) -> TopologyNode {
    let address = (!address.is_empty()).then(|| address.to_owned());
    TopologyNode { id: node_id(store), address, is_up }
}

/// Returns the node to which cluster clients should send the commands of a shard. Clients reject a map with
/// gaps, so during an election this is the nominee or any member, which forwards commands to the next leader.
fn primary(map: &Map, shard: ShardId) -> Option<StoreId> {
    let (_, row) = map.group_of(shard)?;
    row.manager().map(|(_, nominee)| nominee).or_else(|| row.acting().as_slice().first().copied())
}

/// Returns the nodes of a cluster and the slots that each leads in `zero`, the namespace of database 0. Neighbouring
/// shards with the same leader and the same availability form one range of slots. A shard counts as served if its
/// group has a confirmed leader, and this node reaches that leader and a majority of the replicas.
fn of_cluster(cluster: &Cluster, zero: NamespaceId, own_address: &str) -> Topology {
    let map = cluster.control.map();
    let others =
        map.nodes.iter().filter(|(store, row)| **store != cluster.me && row.state != NodeState::Left);

    let mut stores = vec![cluster.me];
    let mut nodes = vec![topology_node(cluster.me, own_address, true)];
    for (store, row) in others {
        stores.push(*store);
        // Without a majority the map cannot record that a node is down, so the connection counts too.
        let is_up = row.state != NodeState::Down && cluster.transport.is_up(*store);
        nodes.push(topology_node(*store, &row.info.resp_cluster, is_up));
    }

    let mut slots: Vec<SlotRange> = Vec::new();
    for shard in ShardId::all_of(zero) {
        let group_with_leader = map.group_of(shard).map(|(_, row)| row).filter(|row| row.is_led());
        let leader = primary(&map, shard).and_then(|leader| stores.iter().position(|store| *store == leader));
        let (first, last) = slots_of(zero, shard);

        let is_up = |index: usize| nodes.get(index).is_some_and(|node| node.is_up);
        let is_reached =
            |store: &&StoreId| stores.iter().position(|known| known == *store).is_some_and(is_up);
        let has_majority = |row: &GroupRow| {
            row.acting().as_slice().iter().filter(is_reached).count() >= row.acting().majority()
        };
        let is_served = leader.is_some_and(is_up) && group_with_leader.is_some_and(has_majority);

        match slots.last_mut() {
            Some(previous) if (previous.leader, previous.is_served) == (leader, is_served) => {
                previous.last = last;
            }
            _ => slots.push(SlotRange { first, last, leader, is_served }),
        }
    }

    Topology { nodes, slots, version: map.version }
}

/// The first and the last slot of a shard.
fn slots_of(namespace: NamespaceId, shard: ShardId) -> (u16, u16) {
    let cut = |index: u32| (index * u32::from(SLOTS)).div_ceil(u32::from(namespace.shards())) as u16;
    (cut(u32::from(shard.index)), cut(u32::from(shard.index) + 1) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::namespace::Mode;

    #[test]
    fn slot_ranges_match_the_shards() {
        for shards in [1, 3, 16, 1000, 1024] {
            let namespace = NamespaceId::new(20, Mode::Strong, shards);
            let mut next = 0;
            for shard in ShardId::all_of(namespace) {
                let (first, last) = slots_of(namespace, shard);
                assert_eq!(first, next);
                assert!((first..=last).all(|slot| ShardId::of_slot(namespace, slot) == shard), "{shards}");
                next = last + 1;
            }
            assert_eq!(next, SLOTS);
        }
    }
}

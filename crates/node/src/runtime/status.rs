//! What a node knows of its cluster, for people and their tools.

use super::Cluster;
use crate::standalone::ReplicationMode;
use kvorum_catalog::ShardId;
use kvorum_catalog::problem::Problem;
use kvorum_control::{ControlStatus, Health, Leaving, Map, NodeRow, NodeState, ShardRow, Transfer};
use kvorum_replica::{self as shard, ReplicaRole};
use kvorum_sync::{OpId, StoreId};
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

/// A cluster as one of its nodes sees it.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The cluster's id; all zeros before there is a map.
    pub cluster: String,
    /// The version of the map; it rises with every change.
    pub version: u64,
    /// The id of the node that says this.
    pub me: String,
    /// The node that leads the control plane, if one does.
    pub control: Option<String>,
    /// Why this node takes no writes, if so: a failed write or sync, a full disk.
    pub halted: Option<String>,
    /// Why this node is not part of the cluster yet, or can't be.
    pub trouble: Option<String>,
    /// Whether the nodes' clocks differ while no majority of them agrees.
    pub clocks_differ: bool,
    /// Whether this node holds committed data that the other nodes have forgotten.
    pub diverged: bool,
    /// How many replicas this node still has to receive after its start; `None` once it has caught up.
    pub catching_up: Option<usize>,
    /// Pairs of running nodes that cannot reach each other.
    pub broken_links: Vec<[String; 2]>,
    /// The zones whose loss would stop something, each with a description of what would stop.
    pub zones_at_risk: Vec<[String; 2]>,
    /// The replicas that are being sent from one node to another.
    pub transfers: Vec<TransferStatus>,
    /// All nodes that have not left, by name.
    pub nodes: Vec<NodeStatus>,
    /// All shards of namespaces in use, in order.
    pub shards: Vec<ShardStatus>,
}

/// A replica on its way to another node.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct TransferStatus {
    /// The namespace and the index of the shard, such as `orders/3`.
    pub shard: String,
    /// The name of the sending node.
    pub from: String,
    /// The name of the receiving node.
    pub to: String,
    /// Bytes sent so far.
    pub sent_bytes: u64,
    /// An estimate of the bytes that remain. A transfer of recent changes ends sooner.
    pub left_bytes: u64,
    /// The time for these at the rate so far; `None` before the first byte.
    pub left_seconds: Option<u64>,
}

/// A node.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The id of its store.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its zone; empty if it has none, or if it has not been heard since this node started.
    pub zone: String,
    /// Where other nodes reach it.
    pub peer: String,
    /// Its RESP door; empty: none.
    pub resp: String,
    /// Its door for cluster clients; empty: none.
    pub resp_cluster: String,
    /// Its HTTP door; empty: none.
    pub http: String,
    /// `up`; `down`: it can't be reached; `read-only`: its store takes no writes; `draining`: it is to lead nothing; `leaving`: it is being removed;
    /// `left`: it was.
    pub state: &'static str,
    /// Whether it votes in the control plane.
    pub votes: bool,
    /// Whether the node that says this has a connection to it; it has one to itself.
    pub reachable: bool,
    /// By how many milliseconds its wall clock is ahead of that of most nodes; `None`: not known.
    pub clock_ahead_ms: Option<i64>,
    /// Whether its clock is wrong: it is to lead nothing until that is set right.
    pub clock_wrong: bool,
    /// Shards of which it has a complete replica.
    pub members: usize,
    /// Shards that it leads, or is named to lead.
    pub leads: usize,
    /// What there is still to do, if it is being removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leaving: Option<LeavingStatus>,
}

/// What there is still to do until a node is removed.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct LeavingStatus {
    /// Shards of strong namespaces that it keeps still.
    pub shards: usize,
    /// Slots of available namespaces that it has not handed off; `None`: it has not reported yet.
    pub slots: Option<u64>,
    /// What an operator has to do, if anything.
    pub waits: Option<String>,
}

/// A shard.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct ShardStatus {
    /// The name of its namespace.
    pub namespace: String,
    /// Its place in it.
    #[serde(rename = "place")]
    pub index: u16,
    /// The epoch of the last nomination.
    pub epoch: u32,
    /// The node that was nominated last.
    pub leader: Option<String>,
    /// Whether it leads, as far as this node can see: it can be reached, takes writes, and so does a majority of the members.
    pub led: bool,
    /// The nodes that keep it, by name. A store that has left keeps nothing any more, but counts
    /// until the shard's members are changed: it is listed by its id, because its name may be that
    /// of the node that replaced it.
    pub members: Vec<String>,
    /// How many of them can be reached, take writes, and are not waiting for a transfer.
    pub replicas: usize,
    /// How many there should be.
    pub wanted: usize,
    /// The nodes that are being caught up, to keep it.
    pub learners: Vec<String>,
    /// What the node that says this has of it.
    pub here: Option<ReplicaStatus>,
}

/// What a node has of a shard.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// `leader`, `manager`, `follower`, `standalone` (its leader is silent), `halted` (the store refused a record).
    pub role: &'static str,
    /// Everything up to here is final and held: epoch and serial.
    pub checkpoint: String,
    /// Everything up to here is committed, as far as is known here.
    pub committed: String,
    /// Items above the applied index that are here.
    pub tail: usize,
    /// Whether it can answer reads: its data is not being rebuilt or filled in.
    pub readable: bool,
    /// Transfers to other members that it serves.
    pub serving: usize,
    /// Whether data for it is in flight.
    pub receiving: bool,
}

impl From<shard::ReplicaStatus> for ReplicaStatus {
    fn from(status: shard::ReplicaStatus) -> ReplicaStatus {
        ReplicaStatus {
            role: match status.role {
                ReplicaRole::Leading { .. } => "leader",
                ReplicaRole::Managing { .. } => "manager",
                ReplicaRole::Following { .. } => "follower",
                ReplicaRole::Alone { .. } => "alone",
                ReplicaRole::Halted => "halted",
            },
            checkpoint: status.applied.to_string(),
            committed: status.committed.to_string(),
            tail: status.tail_items,
            readable: status.readable,
            serving: status.serving,
            receiving: status.receiving,
        }
    }
}

impl ReplicaStatus {
    /// Of a node that keeps all shards by itself: whatever it has taken is committed.
    fn standalone(last: OpId) -> ReplicaStatus {
        ReplicaStatus {
            role: "leader",
            checkpoint: last.to_string(),
            committed: last.to_string(),
            tail: 0,
            readable: true,
            serving: 0,
            receiving: false,
        }
    }
}

impl Cluster {
    /// What this node knows of its cluster.
    pub(crate) fn status(&self) -> ClusterStatus {
        let map = self.control.map();
        let control = self.control.status();
        let name = |store: StoreId| name_of(&map, store);
        let writable = self.writable(&control);
        let health = self.control.health();
        let mut nodes = self.nodes_of(&map, &control, &health);
        nodes.retain(|node| node.state != state_word(NodeState::Left));
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        ClusterStatus {
            cluster: map.cluster.to_string(),
            version: map.version,
            me: id(self.me),
            // A leader that has lost its majority still believes that it leads.
            control: control.leader.filter(|_| health.has_majority).map(name),
            diverged: self.control.is_diverged(),
            catching_up: self.catching_up(),
            broken_links: health.broken_links.iter().map(|(one, other)| [name(*one), name(*other)]).collect(),
            zones_at_risk: health.zones_at_risk.iter().cloned().map(Into::into).collect(),
            transfers: health
                .transfers
                .iter()
                .map(|(from, transfer)| transfer_status(&map, *from, transfer))
                .collect(),
            trouble: control.trouble,
            clocks_differ: self.control.clocks().is_undecided(),
            halted: self.halt.lock().as_ref().map(|halt| halt.reason().to_owned()),
            nodes,
            shards: map
                .shards
                .iter()
                .map(|(shard, row)| self.shard_status(&map, (&writable, &health), *shard, row))
                .collect(),
        }
    }

    fn catching_up(&self) -> Option<usize> {
        if self.has_caught_up.load(Relaxed)
            || self.standalone.replication_mode() == ReplicationMode::Standalone
        {
            self.has_caught_up.store(true, Relaxed);
            return None;
        }
        let missing = self.control.catching_up();
        self.has_caught_up.store(missing.is_none(), Relaxed);
        missing
    }

    /// What is wrong with the other nodes that can be reached, by their own word.
    pub(crate) fn problems_of_others(&self) -> Vec<Problem> {
        let of = |(store, node): (&StoreId, &kvorum_control::NodeStatus)| {
            let is_heard = *store != self.me && self.transport.is_up(*store);
            let with_name = |problem: &Problem| Problem {
                node: Some(node.name.clone()),
                text: format!("{}: {}", node.name, problem.text),
                ..problem.clone()
            };
            node.problems.iter().filter(|_| is_heard).map(with_name).collect::<Vec<_>>()
        };
        self.control.status().nodes.iter().flat_map(of).collect()
    }

    /// The nodes that this one can reach, and whose stores take writes: only these serve.
    fn writable(&self, control: &ControlStatus) -> BTreeSet<StoreId> {
        let takes_writes = |(store, node): &(&StoreId, &kvorum_control::NodeStatus)| {
            if **store == self.me {
                self.halt.lock().is_none()
            } else {
                !node.halted && self.transport.is_up(**store)
            }
        };
        control.nodes.iter().filter(takes_writes).map(|(store, _)| *store).collect()
    }

    /// What this node knows of a node that the map has, also if it has left.
    pub(super) fn status_of(&self, store: StoreId) -> Option<NodeStatus> {
        let control = self.control.status();
        let id = id(store);
        self.nodes_of(&control.map, &control, &self.control.health()).into_iter().find(|node| node.id == id)
    }

    fn nodes_of(&self, map: &Map, control: &ControlStatus, health: &Health) -> Vec<NodeStatus> {
        let (mut kept, managed) = (std::collections::BTreeMap::new(), map.managed());
        for (shard, row) in &map.shards {
            let complete = row
                .acting()
                .as_slice()
                .iter()
                .filter(|store| !health.incomplete.contains(&(*shard, **store)));
            complete.for_each(|store| *kept.entry(*store).or_insert(0) += 1);
        }
        let clocks = self.control.clocks();
        let wrong = clocks.off();
        let leaving = |store: &StoreId| {
            let Leaving { shards, slots, waits, .. } = control.nodes.get(store)?.leaving.clone()?;
            Some(LeavingStatus { shards, slots, waits })
        };
        let writable = self.writable(control);
        let reachable = |store: StoreId| store == self.me || self.transport.is_up(store);
        let state = |store: StoreId, state| match state {
            NodeState::Up | NodeState::Down if !reachable(store) => DOWN,
            NodeState::Up if !writable.contains(&store) => READ_ONLY,
            other => state_word(other),
        };
        let node = |(store, row): (&StoreId, &NodeRow)| NodeStatus {
            id: id(*store),
            name: row.info.name.clone(),
            zone: control.nodes.get(store).map(|node| node.zone.clone()).unwrap_or_default(),
            peer: row.info.peer.clone(),
            resp: row.info.resp.clone(),
            resp_cluster: row.info.resp_cluster.clone(),
            http: row.info.http.clone(),
            state: state(*store, row.state),
            votes: map.voters.contains(store),
            reachable: reachable(*store),
            clock_ahead_ms: clocks.ahead_ms.get(store).copied(),
            clock_wrong: wrong.contains(store),
            members: kept.get(store).copied().unwrap_or(0),
            leads: managed.get(store).copied().unwrap_or(0),
            leaving: leaving(store),
        };
        map.nodes.iter().map(node).collect()
    }

    fn shard_status(
        &self,
        map: &Map,
        (writable, health): (&BTreeSet<StoreId>, &Health),
        shard: ShardId,
        row: &ShardRow,
    ) -> ShardStatus {
        let names = |stores: &[StoreId]| stores.iter().map(|store| name_of(map, *store)).collect();
        let namespace = map.namespaces.get(&shard.namespace);
        let (acting, here) = (row.acting(), self.replica_status(shard));
        let counts =
            |store: &&StoreId| writable.contains(store) && !health.incomplete.contains(&(shard, **store));
        let replicas = acting.as_slice().iter().filter(counts).count();
        let leads = |store: StoreId| {
            let role = here.as_ref().map(|replica| replica.role);
            // A member of this node knows better than the map, which is behind: after a restart of all nodes, above all.
            let is_heard = if store == self.me { role == Some("leader") } else { role != Some("alone") };
            is_heard && writable.contains(&store)
        };
        ShardStatus {
            namespace: namespace.map(|row| row.name.clone()).unwrap_or_default(),
            index: shard.index,
            epoch: row.register.epoch().get(),
            leader: row.manager().map(|(_, store)| name_of(map, store)),
            led: row.is_led()
                && replicas >= acting.majority()
                && row.manager().is_some_and(|(_, store)| leads(store)),
            members: names(acting.as_slice()),
            replicas,
            wanted: map.wanted(shard.namespace),
            learners: names(row.learners.as_slice()),
            here,
        }
    }

    fn replica_status(&self, shard: ShardId) -> Option<ReplicaStatus> {
        let writer = self.table.shard(shard)?.latch();
        match writer.replica.as_deref() {
            Some(replica) => Some(replica.status().into()),
            None if self.standalone.replication_mode() == ReplicationMode::Standalone => {
                Some(ReplicaStatus::standalone(writer.last_op()))
            }
            None => None,
        }
    }
}

fn transfer_status(map: &Map, from: StoreId, transfer: &Transfer) -> TransferStatus {
    let Transfer { shard, to, sent_bytes, total_bytes, millis } = *transfer;
    let left_bytes = total_bytes.saturating_sub(sent_bytes);
    TransferStatus {
        shard: format!("{}/{}", map.namespace_name(shard.namespace), shard.index),
        from: name_of(map, from),
        to: name_of(map, to),
        sent_bytes,
        left_bytes,
        left_seconds: left_bytes
            .saturating_mul(millis)
            .checked_div(sent_bytes)
            .map(|millis| millis.div_ceil(1000)),
    }
}

/// Of a node that can't be reached, whether the map knows that or not.
const DOWN: &str = "down";

/// Of a node that serves reads at most.
const READ_ONLY: &str = "read-only";

pub(super) fn state_word(state: NodeState) -> &'static str {
    match state {
        NodeState::Up => "up",
        NodeState::Down => DOWN,
        NodeState::Draining => "draining",
        NodeState::Leaving => "leaving",
        NodeState::Left => "left",
    }
}

fn id(store: StoreId) -> String {
    format!("{:016x}", store.0)
}

/// The node's name; the store's id if it has left or the map does not know it any more.
fn name_of(map: &Map, store: StoreId) -> String {
    let row = map.nodes.get(&store).filter(|row| row.state != NodeState::Left);
    row.map_or_else(|| id(store), |row| row.info.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_control::{Applied, Change, NodeInfo};
    use std::collections::BTreeMap;

    /// The status called a removed store by the name of the node that had replaced it. All shards
    /// seemed to have three replicas, although the new store had none yet.
    #[test]
    fn a_store_that_was_replaced_is_not_called_by_the_name_of_the_new_one() {
        let info =
            |name: &str| NodeInfo { name: name.into(), peer: format!("{name}:1"), ..NodeInfo::default() };
        let mut map = Map::default();
        let nodes = BTreeMap::from([(StoreId(1), info("n1")), (StoreId(2), info("n2"))]);
        let found = Change::Found { cluster: map.cluster, nodes, namespaces: BTreeMap::new() };
        assert_eq!(map.apply(&found), Ok(Applied::Done));
        map.version = 1;
        assert_eq!(name_of(&map, StoreId(2)), "n2");
        let join = Change::Join { store: StoreId(3), info: info("n2"), replaces: Some(StoreId(2)) };
        assert_eq!(map.apply(&join), Ok(Applied::Done));
        let names = [StoreId(1), StoreId(2), StoreId(3)].map(|store| name_of(&map, store));
        assert_eq!(names, ["n1", "0000000000000002", "n2"]);
    }
}

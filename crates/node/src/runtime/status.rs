//! The status of the cluster as one node sees it, for operators and their tools.

use super::Cluster;
use super::available_status::FetchingStatus;
use super::group_status::GroupStatus;
use super::planner_status::PlannerStatus;
use kvorum_catalog::ShardId;
use kvorum_catalog::problem::Problem;
use kvorum_control::{ControlStatus, GroupRow, Health, Leaving, Map, NodeRow, NodeState, Transfer, Upgrade};
use kvorum_execute::namespaces::ReplicationMode;
use kvorum_replica::{self as shard, ReplicaRole};
use kvorum_sync::{OpId, StoreId};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

/// A cluster as one of its nodes sees it.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The cluster's id; all zeros before there is a map.
    pub cluster: String,
    /// The version of the map, which increases with every change.
    pub version: u64,
    /// The id of the reporting node.
    pub me: String,
    /// The leader of the control plane, if there is one.
    pub control: Option<String>,
    /// Why this node refuses writes, if it does: a failed write or sync, or a full disk.
    pub halted: Option<String>,
    /// Why this node has not joined the cluster yet, or cannot join it.
    pub trouble: Option<String>,
    /// Whether the nodes' clocks differ while no majority of them agrees.
    pub clocks_differ: bool,
    /// Whether this node holds committed data that the other nodes have forgotten.
    pub diverged: bool,
    /// The names of the other reachable nodes that report the same.
    #[serde(skip)]
    pub others_diverged: Vec<String>,
    /// Whether this node serves nothing, because another cluster has a node at its name and address.
    pub displaced: bool,
    /// The node of another cluster that expects one of its own at this node's name and address.
    pub claimed_by: Option<String>,
    /// A namespace of the claiming cluster that would lose keys if this node joined it, because only the node's former
    /// store has them.
    #[serde(skip)]
    pub claimed_only_copy_of: Option<String>,
    /// How many replicas of shards this node still has to receive after its start; `None` once it has caught up in
    /// both strong and available namespaces.
    pub catching_up: Option<usize>,
    /// Pairs of running nodes that cannot reach each other.
    pub broken_links: Vec<[String; 2]>,
    /// Pairs of nodes between which data has been queuing for seconds.
    pub congested_links: Vec<[String; 2]>,
    /// The zones whose loss would stop something, each with a description of what would stop.
    pub zones_at_risk: Vec<[String; 2]>,
    /// The replicas that are being sent from one node to another.
    pub transfers: Vec<TransferStatus>,
    /// The nodes that still have to fetch entries of available namespaces.
    pub fetching: Vec<FetchingStatus>,
    /// The available namespaces in which some keys have too few running replicas for the default quorum.
    pub without_quorum: Vec<String>,
    /// All nodes that have not left, sorted by name.
    pub nodes: Vec<NodeStatus>,
    /// All shards of namespaces in use, in order.
    pub shards: Vec<ShardStatus>,
    /// The replica groups that these shards belong to, in order.
    pub groups: Vec<GroupStatus>,
    /// The splits, merges and moves of leaders that the cluster has decided by itself.
    pub planner: PlannerStatus,
    /// The cluster version and the releases of the nodes.
    pub upgrade: Upgrade,
}

impl ClusterStatus {
    /// Fills in [`ClusterStatus::shards`] from the groups.
    pub(crate) fn with_shards(mut self) -> ClusterStatus {
        for group in &self.groups {
            self.shards
                .extend(group.indexes().map(|index| ShardStatus { index, ..group.first_shard.clone() }));
        }
        self
    }

    /// Returns the number of shards in the groups that `is_counted` accepts.
    pub fn count_shards(&self, is_counted: impl Fn(&GroupStatus) -> bool) -> usize {
        self.groups.iter().filter(|group| is_counted(group)).map(|group| usize::from(group.shards)).sum()
    }
}

/// A replica that is being sent to another node.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct TransferStatus {
    /// The name of the replica group, such as `orders/3` or `orders/0-15`.
    pub shard: String,
    /// The name of the sending node.
    pub from: String,
    /// The name of the receiving node.
    pub to: String,
    /// The number of bytes of the replica that have been sent so far.
    pub sent_bytes: u64,
    /// An estimate of the bytes that remain to be sent. A transfer of only the recent changes ends sooner.
    pub left_bytes: u64,
    /// The remaining time at the average rate so far; `None` before the first byte.
    pub left_seconds: Option<u64>,
}

/// The status of a node.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The id of the node's store.
    pub id: String,
    /// The node's name.
    pub name: String,
    /// The node's zone; empty if it has none, or has sent no heartbeat since the reporting node started.
    pub zone: String,
    /// The address for other nodes.
    pub peer: String,
    /// The address of the RESP listener; empty if there is none.
    pub resp: String,
    /// The address of the listener for Redis Cluster clients; empty if there is none.
    pub resp_cluster: String,
    /// The address of the HTTP listener; empty if there is none.
    pub http: String,
    /// One of `up`, `down` (unreachable), `read-only` (its store refuses writes), `draining` (giving up all
    /// leadership), `leaving` (being removed) and `left` (removed).
    pub state: &'static str,
    /// Whether the node is a voter of the control plane.
    pub votes: bool,
    /// Whether the reporting node has a connection to this node. Always true for the reporting node itself.
    pub reachable: bool,
    /// How many milliseconds the node's wall clock is ahead of the majority's; `None` if unknown.
    pub clock_ahead_ms: Option<i64>,
    /// Whether the node's clock is wrong. Such a node should lead no shards until its clock is corrected.
    pub clock_wrong: bool,
    /// The number of shards of which the node has a complete replica.
    pub members: usize,
    /// The number of shards that the node leads or is nominated to lead.
    pub leads: usize,
    /// The remaining work, if the node is being removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leaving: Option<LeavingStatus>,
}

/// The work that remains before a node is removed.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct LeavingStatus {
    /// The number of shards of strong namespaces that the node still stores.
    pub shards: usize,
    /// The number of slots of available namespaces that the node has not handed off; `None` before its first
    /// report.
    pub slots: Option<u64>,
    /// The action that an operator has to take, if any.
    pub waits: Option<String>,
}

/// The status of a shard.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct ShardStatus {
    /// The name of the shard's namespace.
    pub namespace: String,
    /// The index of the shard in its namespace.
    #[serde(rename = "place")]
    pub index: u16,
    /// The name of the replica group whose state the other fields show, such as `orders/0-15`.
    pub group: String,
    /// The epoch (leader term) in which the control plane last nominated a leader for the shard.
    pub epoch: u32,
    /// The node that the control plane last nominated to lead the shard.
    pub leader: Option<String>,
    /// Whether the nominated node leads, as far as the reporting node can see: both it and a majority of the
    /// members are reachable and accept writes, or at least deletes.
    pub led: bool,
    /// The names of the nodes that store the shard. A store that has left holds no data, but counts until the
    /// group's membership is changed. It is listed by id, because the node that replaced it may have the same
    /// name.
    pub members: Vec<String>,
    /// The number of members that are reachable, accept writes and are not waiting for a transfer.
    pub replicas: usize,
    #[serde(skip)]
    pub(crate) is_damaged: bool,
    /// The target number of replicas.
    pub wanted: usize,
    /// The nodes that are catching up in order to become members.
    pub learners: Vec<String>,
    /// The reporting node's replica of the shard.
    pub here: Option<ReplicaStatus>,
}

/// The status of a node's replica of a shard.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// One of `leader`, `manager` (chosen to lead, and still collecting promises from the others), `follower`,
    /// `alone` (its leader is unresponsive) and `halted` (the store refused a record).
    pub role: &'static str,
    /// The applied index, as epoch and serial number. All items up to it are committed, and durable on this
    /// node.
    pub checkpoint: String,
    /// The commit index, as far as this replica knows it.
    pub committed: String,
    /// The number of log entries after the applied index that this replica has.
    pub tail: usize,
    /// Whether the replica can serve reads, which it cannot while its data is being rebuilt or filled in.
    pub readable: bool,
    /// The number of transfers that the replica is sending to other members.
    pub serving: usize,
    /// Whether the replica is receiving a transfer of data from another replica, in order to catch up.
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
    /// Returns the status of a shard on a standalone node, where every accepted write is committed.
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
    /// Returns the status of the cluster as this node sees it, without the list of shards.
    pub(crate) fn summary(&self) -> ClusterStatus {
        let map = self.control.map();
        let control = self.control.status();
        let name = |store: StoreId| name_of(&map, store);
        let health = self.control.health();

        let mut serving = self.writable(&control);
        // A node with a full disk still serves reads and deletes.
        serving
            .extend(health.full.iter().filter(|store| **store == self.me || self.transport.is_up(**store)));
        // The keys of `relays` are the nodes that this one reaches only through another. All of them count, whatever
        // the state of their stores.
        serving.extend(self.checks.relays.lock().keys());

        let mut nodes = self.nodes_of(&map, &control, &health);
        nodes.retain(|node| node.state != state_word(NodeState::Left));
        nodes.sort_by(|a, b| a.name.cmp(&b.name));

        let group_status = |(first, row): (&ShardId, &GroupRow)| {
            GroupStatus::new(row, self.shard_status(&map, &serving, &health, *first, row))
        };
        ClusterStatus {
            cluster: map.cluster.to_string(),
            version: map.version,
            me: id(self.me),
            // A leader that has lost its majority still believes that it leads.
            control: control.leader.filter(|_| health.has_majority).map(name),
            diverged: self.control.is_diverged(),
            others_diverged: self.others_diverged(&control),
            displaced: self.control.is_displaced(),
            claimed_by: self.control.claim().map(|claim| claim.caller),
            claimed_only_copy_of: self.control.claim().and_then(|claim| claim.only_copy_of),
            catching_up: self.catching_up(),
            fetching: health
                .fetching
                .iter()
                .map(|fetching| FetchingStatus::of(&map, fetching, name))
                .collect(),
            without_quorum: health.without_quorum.iter().map(|id| map.namespace_name(*id)).collect(),
            broken_links: health.broken_links.iter().map(|(one, other)| [name(*one), name(*other)]).collect(),
            congested_links: health
                .congested_links
                .iter()
                .map(|(one, other)| [name(*one), name(*other)])
                .collect(),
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
            shards: Vec::new(),
            groups: map.groups.iter().map(group_status).collect(),
            planner: PlannerStatus::of(&map, self.checks.load_meter.lock().busy_permille),
            upgrade: self.control.upgrade(),
        }
    }

    /// Returns how many replicas of shards this node still has to receive after its start, or `None` once it has caught
    /// up, which then holds until it restarts. This is the value of [`ClusterStatus::catching_up`].
    fn catching_up(&self) -> Option<usize> {
        // This node has brought its own data into the cluster, and is not ready until another node has that data too.
        if !self.checks.has_caught_up.load(Relaxed) && self.control.holds_only_copy() {
            return Some(0);
        }

        if self.checks.has_caught_up.load(Relaxed)
            || self.standalone.replication_mode() == ReplicationMode::Standalone
        {
            self.checks.has_caught_up.store(true, Relaxed);
            return None;
        }

        let missing = self.control.catching_up();
        self.checks.has_caught_up.store(missing.is_none(), Relaxed);
        missing
    }

    /// Returns the problems that the other reachable nodes report about themselves.
    pub(crate) fn problems_of_others(&self) -> Vec<Problem> {
        let problems_of = |(store, node): (&StoreId, &kvorum_control::NodeStatus)| {
            if *store == self.me || !self.transport.is_up(*store) {
                return Vec::new();
            }

            let with_name = |problem: &Problem| Problem {
                node: Some(node.name.clone()),
                text: format!("{}: {}", node.name, problem.text),
                ..problem.clone()
            };
            node.problems.iter().map(with_name).collect::<Vec<_>>()
        };
        self.control.status().nodes.iter().flat_map(problems_of).collect()
    }

    fn others_diverged(&self, control: &ControlStatus) -> Vec<String> {
        let others =
            control.nodes.iter().filter(|(store, _)| **store != self.me && self.transport.is_up(**store));
        let diverged =
            others.filter(|(_, node)| node.problems.iter().any(|problem| problem.code == "diverged"));
        diverged.map(|(_, node)| node.name.clone()).collect()
    }

    /// Returns the reachable nodes whose stores accept writes.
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

    /// Returns the status of a node in the map, even if it has left.
    pub(super) fn status_of(&self, store: StoreId) -> Option<NodeStatus> {
        let control = self.control.status();
        let id = id(store);
        self.nodes_of(&control.map, &control, &self.control.health()).into_iter().find(|node| node.id == id)
    }

    /// Returns the status of every node in `map` as this node sees it, including those that have left.
    fn nodes_of(&self, map: &Map, control: &ControlStatus, health: &Health) -> Vec<NodeStatus> {
        let mut stored_shards = BTreeMap::new();
        let mut led_shards = BTreeMap::new();
        for (shard, row) in &map.groups {
            for store in row.acting().as_slice() {
                if !health.incomplete.contains(&(*shard, *store)) {
                    *stored_shards.entry(*store).or_insert(0) += usize::from(row.shards);
                }
            }
            // The manager is the node that was last nominated to lead.
            if let Some((_, store)) = row.manager() {
                *led_shards.entry(store).or_insert(0) += usize::from(row.shards);
            }
        }

        let clocks = self.control.clocks();
        let wrong_clocks = clocks.off();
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
            clock_wrong: wrong_clocks.contains(store),
            members: stored_shards.get(store).copied().unwrap_or(0),
            leads: led_shards.get(store).copied().unwrap_or(0),
            leaving: leaving(store),
        };
        map.nodes.iter().map(node).collect()
    }

    /// Returns the status of the first shard of a group. `serving` has the nodes that count as usable: those that this
    /// node reaches directly and whose stores have not failed, and all that it reaches only through a relay.
    fn shard_status(
        &self,
        map: &Map,
        serving: &BTreeSet<StoreId>,
        health: &Health,
        shard: ShardId,
        row: &GroupRow,
    ) -> ShardStatus {
        let names = |stores: &[StoreId]| stores.iter().map(|store| name_of(map, *store)).collect();
        let namespace = map.namespaces.get(&shard.namespace);

        let acting = row.acting();
        let local_replica = self.replica_status(shard);
        let is_usable =
            |store: &&StoreId| serving.contains(store) && !health.incomplete.contains(&(shard, **store));
        let replicas = acting.as_slice().iter().filter(is_usable).count();

        let leads = |store: StoreId| {
            let role = local_replica.as_ref().map(|replica| replica.role);
            // The local replica is more up to date than the map, especially after a restart of all nodes.
            let seems_to_lead = if store == self.me { role == Some("leader") } else { role != Some("alone") };
            // A leader behind a relay cannot be checked over the broken link, so it is assumed to lead.
            (seems_to_lead && serving.contains(&store)) || self.checks.relays.lock().contains_key(&store)
        };

        ShardStatus {
            namespace: namespace.map(|row| row.name.clone()).unwrap_or_default(),
            index: shard.index,
            group: map.group_name(shard),
            epoch: row.register.epoch().get(),
            leader: row.manager().map(|(_, store)| name_of(map, store)),
            led: row.is_led()
                && replicas >= acting.majority()
                && row.manager().is_some_and(|(_, store)| leads(store)),
            members: names(acting.as_slice()),
            replicas,
            is_damaged: health.damaged.contains(&shard),
            wanted: map.wanted(shard.namespace),
            learners: names(row.learners.as_slice()),
            here: local_replica,
        }
    }

    /// Returns the status of this node's replica of the group that begins with `shard`. A standalone node has no
    /// replicas, and is described as the leader.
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

/// Describes a transfer that the node `from` is sending, and estimates its remaining time from the average rate so far.
fn transfer_status(map: &Map, from: StoreId, transfer: &Transfer) -> TransferStatus {
    let Transfer { shard, to, sent_bytes, total_bytes, millis } = *transfer;
    let left_bytes = total_bytes.saturating_sub(sent_bytes);
    let left_millis = left_bytes.saturating_mul(millis).checked_div(sent_bytes);
    TransferStatus {
        shard: map.group_name(shard),
        from: name_of(map, from),
        to: name_of(map, to),
        sent_bytes,
        left_bytes,
        left_seconds: left_millis.map(|millis| millis.div_ceil(1000)),
    }
}

/// The state of an unreachable node, whether or not the map reflects that yet.
const DOWN: &str = "down";

/// The state of a node that can only serve reads.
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

/// Returns the node's name, or the store's id if the node has left or is no longer in the map.
fn name_of(map: &Map, store: StoreId) -> String {
    let row = map.nodes.get(&store).filter(|row| row.state != NodeState::Left);
    row.map_or_else(|| id(store), |row| row.info.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_control::{Applied, Change, NodeInfo};

    /// Regression test: a removed store was listed under the name of the node that had replaced it. All
    /// shards seemed to have three replicas, although the new store had none yet.
    #[test]
    fn a_replaced_store_is_shown_by_its_id_and_not_by_its_old_name() {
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

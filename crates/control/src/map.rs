//! The cluster map: nodes, namespaces, and the members and leader of each group. It is the state machine of
//! the control plane's log, so all nodes that have applied the same entries have the same map.

use crate::decisions::Decisions;
use crate::stop_permit::StopPermit;
pub(crate) use kvorum_catalog::ShardId;
use kvorum_catalog::ShardRange;
use kvorum_catalog::functions::Libraries;
use kvorum_catalog::namespace::{BUILT_IN, database_number};
use kvorum_catalog::settings::NamespaceSettings;
pub(crate) use kvorum_catalog::settings::REPLICATION_DEFAULT;
use kvorum_catalog::users::Users;
use kvorum_sync::{Epoch, Members, Membership, Register, StoreId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The maximum number of nodes in a map, including removed ones. The node slot of a hybrid timestamp has 10
/// bits.
pub(crate) const NODES_MAX: usize = 1024;

/// The maximum length of a node's name or address, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 255;

/// The id of a cluster, derived from the random store ids of its founders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl From<ClusterId> for String {
    fn from(id: ClusterId) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for ClusterId {
    type Error = String;

    fn try_from(text: String) -> Result<ClusterId, String> {
        u128::from_str_radix(&text, 16).map(ClusterId).map_err(|_| format!("`{text}` is not a cluster id"))
    }
}

/// The details that a node announces about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The name, unique in the cluster. A new store with the name of a node that is gone replaces that node.
    pub name: String,
    /// `host:port` at which the other nodes reach it.
    pub peer: String,
    /// `host:port` of the RESP listener, as clients reach it; empty if there is none.
    pub resp: String,
    /// `host:port` of the listener for Redis Cluster clients, as they reach it; empty if there is none.
    #[serde(default)]
    pub resp_cluster: String,
    /// `host:port` of the HTTP listener, as clients reach it; empty if there is none.
    pub http: String,
    /// The highest epoch (leader term) in which the node's store ever wrote. Groups of which it is a member
    /// get higher epochs.
    pub epoch: Epoch,
    /// The last run of the node's process that was registered in the map.
    #[serde(default)]
    pub life: Life,
    /// The node's protocol version (see `protocol`); 0 for release 0.1.0. The map does not follow later upgrades.
    #[serde(default)]
    pub protocol: u16,
    /// The node's zone; empty if it has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub zone: String,
    /// The highest cluster version at which the node may found a cluster; 0 up to release 0.2.0. It is not
    /// kept in the map.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub founding_version: u16,
}

/// One run of a node's process on a store. Used to detect copied data directories: see `lives`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Life {
    /// The random number that identifies the run; 0 if unknown, as for a node of release 0.1.0.
    pub number: u64,
    /// The id of the previous run of the node's process that was registered in the cluster map, as far as the
    /// current run knows.
    pub after: u64,
}

impl Life {
    /// Returns whether this run of the process can be registered in the map after the run `last`. Of two runs
    /// with the same predecessor, only the first can be registered.
    pub(crate) fn may_follow(self, last: Life) -> bool {
        let is_either_unknown = self.number == 0 || last.number == 0;
        is_either_unknown || self.number == last.number || self.after == last.number
    }
}

/// The state of a node in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NodeState {
    /// The node stores and leads shards.
    Up,
    /// The node has been unreachable for a while. Its replicas stay members of their groups until a longer
    /// timeout, after which they are replaced.
    Down,
    /// An operator wants the node to lead nothing. It keeps its replicas, and serves and forwards requests.
    Draining,
    /// An operator is removing the node from the cluster: it transfers its leadership and its data. This
    /// cannot be undone.
    Leaving,
    /// The node will never return with this store id.
    Left,
}

impl NodeState {
    /// Ranks the state for the choice of a leader. A node with a lower value is preferred.
    pub fn leader_rank(self) -> u8 {
        match self {
            NodeState::Up => 0,
            NodeState::Down => 1,
            NodeState::Draining => 2,
            NodeState::Leaving => 3,
            NodeState::Left => 4,
        }
    }
}

/// A node's row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRow {
    /// The details that the node announced when it joined or last restarted.
    pub info: NodeInfo,
    /// The node's 10-bit id in hybrid timestamps. Only one node has it at a time.
    pub slot: u16,
    /// The node's membership state.
    pub state: NodeState,
}

/// A namespace's row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceRow {
    /// The name, unique among the namespaces that are not dropped.
    pub name: String,
    /// The settings that all nodes use.
    pub settings: NamespaceSettings,
    /// Whether the namespace was ever used. Only then does it have replica groups.
    pub active: bool,
    /// Whether the namespace was dropped. Its data is deleted, and its id is not reused.
    pub dropped: bool,
}

impl NamespaceRow {
    /// Returns whether this is a numbered database that was recreated under the id `id`.
    pub(crate) fn is_recreated_database(&self, id: u16) -> bool {
        !self.dropped && id >= BUILT_IN && database_number(&self.name).is_some()
    }
}

/// The reason why another replica was nominated to lead a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaderChange {
    /// The leader requested the change, or leaders were rebalanced.
    #[default]
    Transfer,
    /// The leader was silent, or the replica nominated to lead failed to become leader.
    Timeout,
    /// The leader's disk was much slower than those of the other nodes.
    SlowDisk,
}

impl LeaderChange {
    /// All variants.
    pub const ALL: [LeaderChange; 3] =
        [LeaderChange::Transfer, LeaderChange::Timeout, LeaderChange::SlowDisk];

    /// Returns the label used in metrics.
    pub fn word(self) -> &'static str {
        match self {
            LeaderChange::Transfer => "transfer",
            LeaderChange::Timeout => "timeout",
            LeaderChange::SlowDisk => "slow_disk",
        }
    }

    pub(crate) fn is_transfer(&self) -> bool {
        *self == LeaderChange::Transfer
    }
}

/// The control plane's latest choice of a leader for a group. The chosen replica is called the manager.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nomination {
    pub epoch: Epoch,
    pub manager: StoreId,
    pub membership: Membership,
    /// Whether the nominated replica has reported that it leads.
    pub led: bool,
}

/// The row of a replica group: neighbouring shards of a strong namespace that share one log and one leader.
/// The control plane identifies a group by its first shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRow {
    /// The number of shards in the group.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub shards: u16,
    /// The split or merge that created the group; `None` if it began with its namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// The epoch since which the group has been sealed: it accepts no commands, because it is about to be
    /// split or merged. `None` if it is not sealed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed_in: Option<Epoch>,
    /// The group's members and epochs. `Register` ensures that two membership changes in quick succession
    /// keep overlapping majorities.
    pub register: Register,
    /// The latest nomination; `None` before the first one.
    pub nomination: Option<Nomination>,
    /// Stores that are being caught up, to become members.
    pub learners: Members,
    /// The version of the map before the group got its members, for as long as it is known to hold nothing: it began empty,
    /// and no replica has been nominated to lead it. It is not set before cluster version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub empty_after: Option<u64>,
}

/// The split or merge that created a replica group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The epoch with which the group's log begins. It is above all epochs of the groups that it has
    /// replaced.
    pub epoch: Epoch,
    /// The epoch in which the replaced groups were sealed (stopped accepting commands) for the split or
    /// merge.
    pub sealed_in: Epoch,
}

impl GroupRow {
    /// Returns the row of a group that has not had a leader yet.
    pub fn new(shards: u16, members: Members) -> GroupRow {
        let register = Register::new(members);
        let learners = Members::of(&[]);
        GroupRow {
            shards,
            origin: None,
            sealed_in: None,
            register,
            nomination: None,
            learners,
            empty_after: None,
        }
    }

    /// Returns the shards of the group, given its first one.
    pub fn range(&self, first: ShardId) -> ShardRange {
        ShardRange { first, count: self.shards }
    }

    /// Returns the current members, from which the next nominated leader gathers promises to ignore lower
    /// epochs.
    pub fn members(&self) -> &Members {
        self.register.current()
    }

    /// Returns the epoch of the last nomination and its manager: the replica chosen to lead.
    pub fn manager(&self) -> Option<(Epoch, StoreId)> {
        self.nomination.as_ref().map(|last| (last.epoch, last.manager))
    }

    /// Whether the replica that was last nominated to lead the group is known to lead it.
    pub fn is_led(&self) -> bool {
        self.nomination.as_ref().is_some_and(|last| last.led)
    }

    /// Returns the members whose acknowledgements count now: those named when the group's latest leader was
    /// nominated.
    pub fn acting(&self) -> &Members {
        self.nomination.as_ref().map_or(self.register.current(), |last| &last.membership.new)
    }

    /// Returns the stores that will hold the group's replicas if the membership changes in progress succeed.
    pub(crate) fn planned(&self) -> Vec<StoreId> {
        [self.acting().as_slice(), self.learners.as_slice()].concat()
    }

    /// Returns whether `store` is among [`GroupRow::all_replicas`].
    pub fn has_replica_on(&self, store: StoreId) -> bool {
        self.members().contains(store) || self.acting().contains(store) || self.learners.contains(store)
    }

    /// Returns, sorted, every store that holds data of the group: current, joining and departing members, and
    /// learners.
    pub fn all_replicas(&self) -> Vec<StoreId> {
        let lists = [self.members().as_slice(), self.acting().as_slice(), self.learners.as_slice()];
        Members::of(&lists.concat()).as_slice().to_vec()
    }
}

/// The cluster map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Map {
    /// The id of the cluster; zero before there is one.
    pub cluster: ClusterId,
    /// Increases with every log entry that changes the map; 0 before there is a cluster.
    pub version: u64,
    /// The nodes by store id, including removed ones.
    #[serde(with = "pairs")]
    pub nodes: BTreeMap<StoreId, NodeRow>,
    /// The namespaces by id, including dropped ones.
    #[serde(with = "pairs")]
    pub namespaces: BTreeMap<u16, NamespaceRow>,
    /// The replica groups of all active strong namespaces, by their first shard.
    #[serde(rename = "shards", with = "pairs")]
    pub groups: BTreeMap<ShardId, GroupRow>,
    /// The voters of the control plane.
    pub voters: BTreeSet<StoreId>,
    /// The function libraries.
    #[serde(default, skip_serializing_if = "Libraries::is_untouched")]
    pub functions: Libraries,
    /// The users.
    #[serde(default, skip_serializing_if = "Users::is_untouched")]
    pub users: Users,
    /// The number of leader changes, by namespace id and reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", with = "pairs")]
    pub leader_changes: BTreeMap<(u16, LeaderChange), u64>,
    /// The cluster version, or 0 for the oldest one. Read it with [`Map::cluster_version`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub finalized: u16,
    /// The cluster version that every node must record in its store, or 0 for the oldest one. It is above
    /// `finalized` until all nodes have done so.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub finalizing: u16,
    /// The planner's decisions about load and size.
    #[serde(default, skip_serializing_if = "Decisions::is_empty")]
    pub decisions: Decisions,
    /// The permission to stop.
    #[serde(default, skip_serializing_if = "StopPermit::is_unused")]
    pub stop_permit: StopPermit,
    /// An epoch that no dropped namespace has exceeded. New groups begin above it, so that no version which a client has
    /// read stands for another value in a namespace of the same name. It is not used before cluster version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped_epoch: Option<Epoch>,
}

fn one() -> u16 {
    1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_one(number: &u16) -> bool {
    *number == 1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u16) -> bool {
    *number == 0
}

impl Map {
    /// Returns the replica group that contains a shard, or `None` if its namespace is not in use.
    pub fn group_of(&self, shard: ShardId) -> Option<(ShardRange, &GroupRow)> {
        let (first, row) = self.groups.range(..=shard).next_back()?;
        let range = row.range(*first);
        range.contains(shard).then_some((range, row))
    }

    /// Returns the replica groups of a namespace, in order.
    pub fn groups_of(&self, namespace: u16) -> impl Iterator<Item = (ShardRange, &GroupRow)> + Clone {
        let all = ShardId { namespace, index: 0 }..=ShardId { namespace, index: u16::MAX };
        self.groups.range(all).map(|(first, row)| (row.range(*first), row))
    }

    /// Returns the replica groups that begin within `shards`, in order.
    pub(crate) fn groups_in(
        &self,
        shards: ShardRange,
    ) -> impl Iterator<Item = (ShardRange, &GroupRow)> + Clone {
        let end = ShardId { index: shards.end(), ..shards.first };
        self.groups.range(shards.first..end).map(|(first, row)| (row.range(*first), row))
    }

    /// Returns whether a namespace has the setting `groups auto`.
    pub(crate) fn has_automatic_groups(&self, namespace: u16) -> bool {
        self.namespaces.get(&namespace).is_some_and(|row| row.settings.groups.is_none())
    }

    /// Returns every shard of the strong namespaces in use, in order, with the row of its group.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, &GroupRow)> {
        self.groups.iter().flat_map(|(first, row)| row.range(*first).iter().map(move |shard| (shard, row)))
    }

    /// Returns the name of the replica group that contains a shard, such as `orders/0-15`.
    pub fn group_name(&self, shard: ShardId) -> String {
        let shards = self.group_of(shard).map_or(shard.into(), |(shards, _)| shards);
        format!("{}/{shards}", self.namespace_name(shard.namespace))
    }

    /// Returns whether a store was permanently removed from the cluster.
    pub fn has_left(&self, store: StoreId) -> bool {
        self.nodes.get(&store).is_some_and(|row| row.state == NodeState::Left)
    }

    /// Whether the cluster was founded.
    pub fn is_founded(&self) -> bool {
        self.version > 0
    }

    /// Returns the nodes that stay in the cluster and keep their data, including dead ones that may still
    /// return.
    pub fn eligible(&self) -> impl Iterator<Item = (StoreId, &NodeRow)> {
        let is_eligible =
            |row: &NodeRow| matches!(row.state, NodeState::Up | NodeState::Down | NodeState::Draining);
        self.nodes.iter().filter(move |(_, row)| is_eligible(row)).map(|(store, row)| (*store, row))
    }

    /// A node's state; a node that the map does not know has left.
    pub fn state(&self, store: StoreId) -> NodeState {
        self.nodes.get(&store).map_or(NodeState::Left, |row| row.state)
    }

    /// How many members a group of this namespace should have now.
    pub fn wanted(&self, namespace: u16) -> usize {
        let asked = self.namespaces.get(&namespace).and_then(|row| row.settings.replication);
        self.eligible().take(asked.unwrap_or(REPLICATION_DEFAULT).into()).count().max(1)
    }

    /// Returns the node with this name, ignoring removed nodes.
    pub fn named(&self, name: &str) -> Option<StoreId> {
        let (store, _) =
            self.nodes.iter().find(|(_, row)| row.info.name == name && row.state != NodeState::Left)?;
        Some(*store)
    }

    /// Returns the id of the namespace with this name, ignoring dropped ones.
    pub fn namespace(&self, name: &str) -> Option<u16> {
        self.namespaces.iter().find(|(_, row)| !row.dropped && row.name == name).map(|(id, _)| *id)
    }

    /// The name of a namespace, or its number if the map does not have it.
    pub fn namespace_name(&self, id: u16) -> String {
        self.namespaces.get(&id).map_or_else(|| id.to_string(), |row| row.name.clone())
    }

    /// Returns the peer addresses of all nodes that have not left.
    pub fn addresses(&self) -> Vec<(StoreId, String)> {
        let members = self.nodes.iter().filter(|(_, row)| row.state != NodeState::Left);
        members.map(|(store, row)| (*store, row.info.peer.clone())).collect()
    }

    /// Returns the number of groups that each node stores, counting joining members and learners.
    pub fn kept(&self) -> BTreeMap<StoreId, usize> {
        let mut counts: BTreeMap<StoreId, usize> = self.nodes.keys().map(|store| (*store, 0)).collect();
        for row in self.groups.values() {
            for store in row.all_replicas() {
                *counts.entry(store).or_default() += 1;
            }
        }
        counts
    }

    /// Returns, for each node, the number of groups that it was last nominated to lead.
    pub fn managed(&self) -> BTreeMap<StoreId, usize> {
        let mut managed: BTreeMap<StoreId, usize> = self.nodes.keys().map(|store| (*store, 0)).collect();
        for (_, manager) in self.groups.values().filter_map(GroupRow::manager) {
            *managed.entry(manager).or_default() += 1;
        }
        managed
    }
}

/// Serializes a `BTreeMap` as a list of pairs, so that its keys need not be strings.
pub(crate) mod pairs {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use std::collections::BTreeMap;

    pub(crate) fn serialize<K: Serialize, V: Serialize, S: Serializer>(
        map: &BTreeMap<K, V>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_seq(map)
    }

    pub(crate) fn deserialize<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<BTreeMap<K, V>, D::Error> {
        Ok(Vec::<(K, V)>::deserialize(from)?.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::namespace::Mode;

    fn row(name: &str, state: NodeState) -> NodeRow {
        let info = NodeInfo { name: name.into(), peer: format!("{name}:7000"), ..NodeInfo::default() };
        NodeRow { info, slot: 0, state }
    }

    fn map() -> Map {
        let mut map = Map { cluster: ClusterId(7), version: 3, ..Map::default() };
        map.nodes.insert(StoreId(u64::MAX), row("a", NodeState::Up));
        map.nodes.insert(StoreId(2), row("b", NodeState::Down));
        map.nodes.insert(StoreId(3), row("c", NodeState::Left));
        let namespace = NamespaceRow {
            name: "0".into(),
            settings: NamespaceSettings::new(Mode::Strong),
            active: true,
            dropped: false,
        };
        map.namespaces.insert(0, namespace);
        let mut register = Register::new(Members::of(&[StoreId(2)]));
        let above = Epoch::new(4).unwrap();
        let (epoch, membership) =
            register.nominate(above, Members::of(&[StoreId(2), StoreId(u64::MAX)])).unwrap();
        let nomination = Some(Nomination { epoch, manager: StoreId(2), membership, led: false });
        let learners = Members::of(&[StoreId(u64::MAX)]);
        map.groups.insert(
            ShardId { namespace: 0, index: 0 },
            GroupRow { register, nomination, learners, ..GroupRow::new(1, Members::of(&[])) },
        );
        map
    }

    #[test]
    fn a_map_round_trips_through_json() {
        let map = map();
        let bytes = serde_json::to_vec(&map).unwrap();
        assert_eq!(serde_json::from_slice::<Map>(&bytes).unwrap(), map);
        let strange = String::from_utf8(bytes).unwrap().replace("\"Strong\"", "\"Stronger\"");
        assert!(serde_json::from_str::<Map>(&strange).unwrap_err().to_string().contains("Stronger"));
        assert!(serde_json::from_str::<ClusterId>("\"xyz\"").is_err());
    }

    #[test]
    fn joining_members_count_as_replicas_and_removed_nodes_are_ignored() {
        let map = map();
        let shard = &map.groups[&ShardId { namespace: 0, index: 0 }];
        assert_eq!(shard.all_replicas(), [StoreId(2), StoreId(u64::MAX)]);
        assert_eq!(shard.members().as_slice(), [StoreId(2)]);
        assert_eq!(shard.acting().as_slice().len(), 2);
        assert_eq!(map.kept()[&StoreId(u64::MAX)], 1);
        assert_eq!(map.managed()[&StoreId(2)], 1);
        assert_eq!(map.eligible().count(), 2);
        assert_eq!(map.wanted(0), 2);
        assert_eq!((map.named("b"), map.named("c")), (Some(StoreId(2)), None));
        assert_eq!(map.state(StoreId(99)), NodeState::Left);
        assert_eq!(map.addresses().len(), 2);
    }
}

//! The entries of the control plane's log: changes to the cluster map, and their results.

use crate::decisions::Step;
use crate::map::{ClusterId, LeaderChange, Map, NamespaceRow, NodeInfo, NodeState, ShardId, pairs};
use crate::pieces::Pieces;
use kvorum_catalog::functions::FunctionsChange;
use kvorum_catalog::replication_change::ReplicationChange;
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings};
use kvorum_catalog::users::UsersChange;
use kvorum_catalog::version::Feature;
use kvorum_sync::{Epoch, Members, StoreId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;

/// The number of proposals whose results are kept for retries. A retry arrives within seconds, and the
/// planner proposes at most a few entries per second.
pub(crate) const ANSWERS_KEPT_MAX: usize = 1024;

/// A change to the cluster map. It is validated when it is applied, against the map that all nodes have at
/// that point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the documentation of each variant covers its fields")]
pub enum Change {
    /// The first change of a cluster.
    Found {
        cluster: ClusterId,
        #[serde(with = "pairs")]
        nodes: BTreeMap<StoreId, NodeInfo>,
        #[serde(with = "pairs")]
        namespaces: BTreeMap<u16, NamespaceRow>,
    },
    /// Adds a node or updates its addresses. `replaces` is a store that had the same name and is permanently
    /// gone.
    Join { store: StoreId, info: NodeInfo, replaces: Option<StoreId> },
    /// Sets the state of a node to `to`, if it is currently `from`.
    SetNode { store: StoreId, from: NodeState, to: NodeState },
    /// Creates a namespace. It becomes active at its first use.
    CreateNamespace { name: String, settings: NamespaceSettings },
    /// Changes the settings of a namespace.
    SetNamespace { id: u16, changes: Vec<NamespaceChange> },
    /// Drops a namespace, whose data is then deleted.
    DropNamespace { id: u16 },
    /// Recreates a numbered database with a new id and these settings, deleting its contents. `also_used`
    /// allows this even if it may hold keys.
    NewDatabase { name: String, settings: NamespaceSettings, also_used: bool },
    /// Drops the namespace `id`, and gives its name to the namespace `by`, with these settings. `revisions` are those
    /// that their links must still have.
    ReplaceNamespace { id: u16, by: u16, revisions: [u64; 2], settings: NamespaceSettings },
    /// Applies `change` if the namespace `id` still has this name and these settings. The result is
    /// [`Applied::Outdated`] only if it does not.
    IfUnchanged { id: u16, name: String, settings: NamespaceSettings, change: Box<Change> },

    /// Assigns members to the groups of a namespace at its first use.
    Activate { id: u16 },
    /// Gives a group other members, if it is still known to hold nothing.
    PlaceAgain { shard: ShardId, members: Members },
    /// Ends this change of an available namespace's replication factor, for which all nodes have copied their entries.
    EndReplicationChange { id: u16, change: ReplicationChange },
    /// Nominates a replica to lead a group in a new epoch, if `last` is still the group's latest epoch.
    Nominate {
        shard: ShardId,
        last: Epoch,
        above: Epoch,
        manager: StoreId,
        members: Members,
        #[serde(default, skip_serializing_if = "LeaderChange::is_transfer")]
        why: LeaderChange,
    },
    /// Records that the replica that was nominated last for the group has become its leader.
    Led { shard: ShardId, epoch: Epoch },
    /// Sets the replicas that are catching up to become members, if `last` is still the group's latest epoch.
    Learners { shard: ShardId, last: Epoch, learners: Members },
    /// Changes the function libraries.
    Functions(FunctionsChange),
    /// Changes the users.
    Users(UsersChange),
    /// One piece of a change to function libraries or users that is too large for one log entry. `of`
    /// identifies the change, and `at` is the piece's byte offset in its encoding.
    Piece { of: u64, at: usize, text: String },
    /// Applies a change to functions whose pieces, `bytes` in total, have all arrived.
    Whole { of: u64, bytes: usize },
    /// Applies a change to users whose pieces, `bytes` in total, have all arrived.
    WholeUsers { of: u64, bytes: usize },
    /// Makes every node record the cluster version `to` in its store, provided that the cluster has no nodes
    /// other than `nodes`, which were found to support it.
    Finalize { to: u16, nodes: Vec<StoreId> },
    /// Raises the cluster version to `to`, which every node has recorded.
    Finalized { to: u16 },
    /// Ends the logs of neighbouring replica groups with the same members, so that they can be split or
    /// merged. Each group is given by its first shard and its latest epoch, and gets a new epoch.
    Seal { groups: Vec<(ShardId, Epoch)> },
    /// Lets a sealed replica group accept commands again, because its split or merge was given up.
    Unseal { shard: ShardId },
    /// Replaces sealed groups, whose members have all applied the whole log in the given epochs, by new
    /// groups over the same shards. Each new group is given by its number of shards and its first leader.
    Regroup { groups: Vec<(ShardId, Epoch)>, into: Vec<(u16, StoreId)> },
    /// Records the beginning or the end of a decision about load or size.
    Decide(Step),
    /// Gives the process `boot` of a node the permission to stop, if `after` is still the number of the last grant.
    PermitStop { store: StoreId, boot: Option<u64>, after: u64 },
    /// Ends the permission to stop, if it is still the grant with this number.
    EndStopPermit { serial: u64 },
}

impl Change {
    /// Returns the feature that the cluster version must include before this change may be proposed.
    pub(crate) fn feature(&self) -> Option<Feature> {
        // No wildcard, so that each new change needs a decision on whether earlier releases can read it.
        match self {
            Change::CreateNamespace { settings, .. } | Change::NewDatabase { settings, .. } => {
                settings.feature()
            }
            Change::SetNamespace { changes, .. } => changes.iter().filter_map(NamespaceChange::feature).max(),
            Change::IfUnchanged { change, .. } => change.feature(),
            Change::PlaceAgain { .. } => Some(Feature::RepeatedPlacement),
            Change::EndReplicationChange { .. } => Some(Feature::StagedReplication),
            Change::Found { .. }
            | Change::Join { .. }
            | Change::SetNode { .. }
            | Change::DropNamespace { .. }
            | Change::ReplaceNamespace { .. }
            | Change::Activate { .. }
            | Change::Nominate { .. }
            | Change::Led { .. }
            | Change::Learners { .. }
            | Change::Functions(_)
            | Change::Users(_)
            | Change::Piece { .. }
            | Change::Whole { .. }
            | Change::WholeUsers { .. }
            | Change::Finalize { .. }
            | Change::Finalized { .. }
            | Change::Seal { .. }
            | Change::Unseal { .. }
            | Change::Regroup { .. }
            | Change::Decide(_)
            | Change::PermitStop { .. }
            | Change::EndStopPermit { .. } => None,
        }
    }
}

/// The result of a change that was not refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The map now reflects the change.
    Done,
    /// The id of the new namespace.
    Namespace(u16),
    /// The group's new epoch.
    Nominated(Epoch),
    /// The version of the function libraries.
    Functions(u64),
    /// The version of the users.
    Users(u64),
    /// The map has changed since the proposal was made. Nothing was changed.
    Outdated,
}

/// The human-readable reason why a change was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refused(pub(crate) String);

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Identifies a proposal. A retry carries the same id and is not applied again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct RequestId {
    /// The node that proposes.
    pub store: StoreId,
    /// A random number that the proposing node chose when its process started.
    pub boot: u64,
    /// The number of the proposal within that run of the process, starting at 1.
    pub number: u64,
}

/// An entry of the control plane's Raft log: changes to the cluster map, with an id that deduplicates
/// retries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub id: RequestId,
    pub changes: Vec<Change>,
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RequestId { store, boot, number } = self.id;
        write!(f, "{} changes of {store}/{boot:x}/{number}", self.changes.len())
    }
}

/// The results of a proposal, one for each of its changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answers(pub(crate) Vec<Result<Applied, Refused>>);

/// The state of the control plane: the map, and the recent results that deduplicate retries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    pub map: Map,
    answered: VecDeque<(RequestId, Answers)>,
    #[serde(default, skip_serializing_if = "Pieces::is_empty")]
    pieces: Pieces,
}

impl State {
    /// Applies a proposal to the map, and returns one result for each of its changes. A retry of a recent proposal
    /// only gets the earlier results. The outcome depends only on the state and the proposal.
    pub(crate) fn apply(&mut self, proposal: &Proposal) -> Answers {
        if let Some((_, answers)) = self.answered.iter().rev().find(|(id, _)| *id == proposal.id) {
            return answers.clone();
        }

        // A large change arrives in pieces, which are buffered until a `Whole` or `WholeUsers` applies them.
        let apply = |change: &Change| match change {
            Change::Piece { of, at, text } => self.pieces.add(*of, *at, text),
            Change::Whole { of, bytes } => self.pieces.apply(*of, *bytes, Change::Functions, &mut self.map),
            Change::WholeUsers { of, bytes } => self.pieces.apply(*of, *bytes, Change::Users, &mut self.map),
            change => self.map.apply(change),
        };
        let answers = Answers(proposal.changes.iter().map(apply).collect());

        let changes_map =
            |answer: &Result<Applied, Refused>| matches!(answer, Ok(done) if *done != Applied::Outdated);
        if answers.0.iter().any(changes_map) {
            self.map.version += 1;
        }

        if self.answered.len() == ANSWERS_KEPT_MAX {
            self.answered.pop_front();
        }
        self.answered.push_back((proposal.id, answers.clone()));
        answers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::namespace::Mode;
    use kvorum_catalog::users::{Text, Users};

    fn proposal(number: u64, changes: Vec<Change>) -> Proposal {
        Proposal { id: RequestId { store: StoreId(1), boot: 5, number }, changes }
    }

    fn found() -> Change {
        let info = NodeInfo { name: "a".into(), peer: "a:1".into(), ..NodeInfo::default() };
        let nodes = BTreeMap::from([(StoreId(1), info)]);
        Change::Found { cluster: ClusterId(9), nodes, namespaces: BTreeMap::new() }
    }

    fn create(name: &str) -> Change {
        Change::CreateNamespace { name: name.into(), settings: NamespaceSettings::new(Mode::Strong) }
    }

    #[test]
    fn a_retried_proposal_returns_its_first_result() {
        let mut state = State::default();
        state.apply(&proposal(1, vec![found()]));
        let create = proposal(2, vec![create("jobs")]);
        let first = state.apply(&create);
        assert_eq!(first.0, [Ok(Applied::Namespace(1))]);
        let version = state.map.version;
        assert_eq!(state.apply(&create), first);
        assert_eq!(state.map.version, version, "nothing happened twice");
        let other = proposal(3, create.changes);
        assert!(state.apply(&other).0[0].is_err(), "the name is taken by now");
    }

    // Regression test: of the changes in a cluster's founding log entry, only the first was applied and the
    // others were refused, so a new cluster had no users.
    #[test]
    fn a_cluster_has_the_users_of_its_founder_from_the_start() {
        let mut users = Users::default();
        let rows = [(Text::of(b"a"), Some(Text::of(b"on")))].into();
        users.apply(&UsersChange { seen: 0, rows, next: Some(5) }).unwrap();
        let mut state = State::default();
        let answers = state.apply(&proposal(1, vec![found(), Change::Users(users.founding())]));
        assert_eq!(answers.0, [Ok(Applied::Done), Ok(Applied::Users(5))]);
        assert_eq!((state.map.version, &state.map.users), (1, &users));
    }

    #[test]
    fn a_refused_change_does_not_increase_the_map_version() {
        let mut state = State::default();
        state.apply(&proposal(1, vec![found()]));
        state.apply(&proposal(2, vec![Change::DropNamespace { id: 7 }]));
        assert_eq!(state.map.version, 1);
        state.apply(&proposal(3, vec![Change::DropNamespace { id: 7 }, create("x")]));
        assert_eq!(state.map.version, 2);
    }

    #[test]
    fn answers_are_kept_for_a_bounded_window() {
        let mut state = State::default();
        for number in 0..2 * ANSWERS_KEPT_MAX as u64 {
            state.apply(&proposal(number, vec![]));
        }
        assert_eq!(state.answered.len(), ANSWERS_KEPT_MAX);
        let bytes = serde_json::to_vec(&state).unwrap();
        assert_eq!(serde_json::from_slice::<State>(&bytes).unwrap(), state);
    }

    #[test]
    fn every_change_round_trips_through_json() {
        let shard = ShardId { namespace: 3, index: 4 };
        let (last, members) = (Epoch::new(7).unwrap(), Members::of(&[StoreId(u64::MAX), StoreId(1)]));
        let changes = vec![
            found(),
            Change::Join { store: StoreId(2), info: NodeInfo::default(), replaces: Some(StoreId(4)) },
            Change::SetNode { store: StoreId(2), from: NodeState::Up, to: NodeState::Draining },
            create("jobs"),
            Change::SetNamespace { id: 3, changes: vec![NamespaceChange::Replication(Some(5))] },
            Change::DropNamespace { id: 3 },
            Change::NewDatabase {
                name: "5".into(),
                settings: NamespaceSettings::new(Mode::Strong),
                also_used: true,
            },
            Change::Activate { id: 3 },
            Change::PlaceAgain { shard, members: members.clone() },
            Change::EndReplicationChange {
                id: 3,
                change: ReplicationChange { former: 1, target: 3, serial: 1 },
            },
            Change::Nominate {
                shard,
                last,
                above: Epoch::ZERO,
                manager: StoreId(1),
                members: members.clone(),
                why: LeaderChange::Timeout,
            },
            Change::Led { shard, epoch: last },
            Change::Learners { shard, last, learners: members },
            Change::Functions(FunctionsChange::Delete { name: "mylib".into() }),
            Change::Piece { of: u64::MAX, at: 7, text: "{\"é".into() },
            Change::Whole { of: 1, bytes: 9 },
            Change::Users(UsersChange {
                seen: 7,
                rows: [(Text::of(b"a\xff"), None), (Text::of(b"b"), Some(Text::of(b"on")))].into(),
                next: None,
            }),
            Change::WholeUsers { of: 1, bytes: 9 },
            Change::Finalize { to: 4, nodes: vec![StoreId(1)] },
            Change::Finalized { to: 4 },
            Change::Seal { groups: vec![(shard, last)] },
            Change::Unseal { shard },
            Change::Regroup { groups: vec![(shard, last)], into: vec![(8, StoreId(1))] },
        ];
        let proposal = proposal(u64::MAX, changes);
        let bytes = serde_json::to_vec(&proposal).unwrap();
        assert_eq!(serde_json::from_slice::<Proposal>(&bytes).unwrap(), proposal);
    }
}

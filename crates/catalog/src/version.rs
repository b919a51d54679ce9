//! The cluster version, which decides what a node may store.
//!
//! A new release writes nothing that the previous release would refuse or drop until an operator has raised
//! the version. So nodes can be upgraded one at a time, and each can go back until then. A node without a
//! cluster has a version of its own and follows the same rule.

use crate::error::{Error, Result};

/// The version of a cluster or store that records none.
pub const OLDEST: u16 = 3;

/// The newest cluster version that this build can run. The cluster version decides what a node may store.
pub const NEWEST: u16 = 7;

/// Something that is stored in a form that earlier releases cannot read. Features are ordered by their version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// One replicated log for several shards, and the namespace setting `groups`.
    ReplicaGroups,
    /// The namespace setting `pipelines`.
    PipelineOrder,
    /// The namespace setting `expiry`.
    HeldExpiry,
    /// Commands that run without latches and store a collection in pieces before they publish it.
    LongCommands,
    /// The records of transactions across replica groups.
    CrossGroupTransactions,
    /// The namespace setting `eviction`.
    Eviction,
    /// The change records of a namespace with the setting `history`.
    History,
    /// The zones of nodes in the cluster map, which then determine the replicas of available namespaces.
    ZonedPlacement,
    /// Calls between nodes that run exactly once, and `MULTI` blocks as commands of such a call. Every node that may
    /// become a leader must know them.
    Calls,
    /// Forwarded reads that carry a follower's confirmation, scan several shards, or get the timeout of a long command.
    GroupReads,
    /// Cursors of `SCAN` with at most 14 digits.
    ShortCursors,
    /// Numbered databases beyond 15.
    MoreDatabases,
    /// Reads for a transaction across groups that need no lock, read ahead, or use the index of a sorted set.
    BatchQueries,
    /// The planner's trials of splits, its advice, and its moves of distant leaders.
    PlannerTrials,
    /// The namespace setting `leader-zone`.
    LeaderZone,
    /// The return of a leaving node.
    CancelledRemovals,
    /// Queries of the history for elements, causes, or several prefixes.
    FeedDetails,
    /// The namespace setting `history-size`.
    HistorySize,
    /// The roles of namespaces, and the commands that apply patches.
    Standby,
    /// Changes of the cluster map that require a namespace to be unchanged.
    ConditionalChanges,
    /// Errors in messages and records that carry their origin and outcome, and the reasons for retries.
    TypedErrors,
    /// Records of request ids that identify a script by its digest, and leave out the rules of its user.
    ScriptFingerprints,
    /// The owners of function libraries, whose total size is limited.
    LibraryOwners,
    /// Format 3 of the data directory, in which trees store their past apart from the present.
    SeparatePast,
    /// The [use of space](kvorum_model::SpaceUse) of a transaction across groups, in the messages to their leaders.
    SpaceUses,
    /// Forwarded scripts without their text. The leader refuses the whole message if it lacks one of them. A transaction
    /// has the text of a long script only once.
    ScriptDigests,
    /// The planner's advice to raise the number of shards.
    ShardAdvice,
    /// The permission to stop a node, in the cluster map.
    StopPermits,
    /// The link of a whole cluster, and the requests with which its source reads a cut through all namespaces.
    ClusterLinks,
    /// The requests that read and store idempotency records during a switch.
    CopiedRequestIds,
    /// Renewals of locks that let the history advance while a transaction across groups is evaluated.
    RisingLockStamps,
    /// Values that are JSON documents or Bloom filters.
    Documents,
    /// The definitions of search indexes, and the requests of a search.
    Search,
    /// The request for digests of an available namespace that leave out tombstones and expired values.
    LiveDigests,
    /// First replicas that avoid the nodes which are down. All nodes must derive the same placement from the log.
    PlacementOnLiveNodes,
    /// The records with which a cluster keeps one set of users.
    OneSetOfUsers,
    /// New replicas for a group that has never had a leader.
    RepeatedPlacement,
    /// Versions that keep rising when a namespace is dropped and created again.
    RisingEpochs,
    /// Changes of `replication` in an available namespace that copy the entries before the new replicas serve.
    StagedReplication,
    /// A history and a standby for a namespace with `volatile-lru`, and indexes at the standby of a single namespace.
    WholeStandbys,
    /// The definitions of the indexes that a flush has dropped, for a rewind.
    FlushedIndexes,
    /// The namespace setting `expiry import`.
    ImportHolds,
}

impl Feature {
    /// Returns the version that introduced the feature, and the feature's name in error messages.
    fn describe(self) -> (u16, &'static str) {
        match self {
            Feature::ReplicaGroups => (4, "the setting groups"),
            Feature::PipelineOrder => (4, "the setting pipelines"),
            Feature::HeldExpiry => (4, "the setting expiry"),
            Feature::LongCommands => (4, "a long command"),
            Feature::CrossGroupTransactions => (4, "an atomic operation across replica groups"),
            Feature::Eviction => (4, "the setting eviction"),
            Feature::History => (4, "reading the history"),
            Feature::ZonedPlacement => (5, "spreading available namespaces over zones"),
            Feature::Calls => (5, "running a forwarded write exactly once"),
            Feature::GroupReads => (5, "reading a replica group in one round trip"),
            Feature::ShortCursors => (5, "a short cursor"),
            Feature::MoreDatabases => (5, "a database beyond 15"),
            Feature::BatchQueries => (5, "locking only the undeclared keys that a script uses"),
            Feature::PlannerTrials => (5, "checking the result of a split"),
            Feature::LeaderZone => (5, "the setting leader-zone"),
            Feature::CancelledRemovals => (5, "cancelling a removal"),
            Feature::FeedDetails => (5, "reading the elements or the cause of a change"),
            Feature::HistorySize => (5, "the setting history-size"),
            Feature::Standby => (5, "a standby"),
            Feature::ConditionalChanges => (5, "a conditional change of a namespace"),
            Feature::TypedErrors => (6, "the type of an error between nodes"),
            Feature::ScriptFingerprints => (6, "recognizing the retry of a script in any form"),
            Feature::LibraryOwners => (6, "the owner of a function library"),
            Feature::SeparatePast => (6, "storing the history apart from the present"),
            Feature::SpaceUses => (6, "draining a full disk across replica groups"),
            Feature::ScriptDigests => (6, "forwarding a script by its digest"),
            Feature::ShardAdvice => (6, "advice about the number of shards"),
            Feature::StopPermits => (6, "reserving the permission to stop"),
            Feature::ClusterLinks => (6, "the standby of a whole cluster"),
            Feature::CopiedRequestIds => (6, "keeping request ids across a switch"),
            Feature::RisingLockStamps => (6, "replicating during a long transaction"),
            Feature::Documents => (6, "a JSON document or a Bloom filter"),
            Feature::Search => (6, "a search index"),
            Feature::LiveDigests => (6, "comparing replicas without their tombstones"),
            Feature::PlacementOnLiveNodes => (6, "placing a new namespace on live nodes"),
            Feature::OneSetOfUsers => (7, "one set of users"),
            Feature::RepeatedPlacement => (7, "placing a replica group again"),
            Feature::RisingEpochs => (7, "keeping versions rising in a recreated namespace"),
            Feature::StagedReplication => (7, "changing the replication of an available namespace"),
            Feature::WholeStandbys => (7, "a history or a standby with volatile-lru"),
            Feature::FlushedIndexes => (7, "rewinding the indexes of a flushed namespace"),
            Feature::ImportHolds => (7, "the setting expiry import"),
        }
    }

    /// Returns whether the feature may be used at cluster version `version`.
    pub fn is_in(self, version: u16) -> bool {
        version >= self.describe().0
    }

    /// Checks that the feature may be used at cluster version `version`.
    ///
    /// # Errors
    /// [`Error::Invalid`], with the steps that enable the feature.
    pub fn check(self, version: u16) -> Result<()> {
        let (needed, name) = self.describe();
        if self.is_in(version) {
            return Ok(());
        }

        Err(Error::Invalid(format!(
            "{name} needs cluster version {needed}, and the version is {version}: upgrade all nodes, then run `kvorum cluster upgrade --finalize`"
        )))
    }
}

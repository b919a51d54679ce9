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

/// Something that is stored in a form that the previous release cannot read. Features are ordered by their version.
///
/// A feature is deleted once no command can run at a version without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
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
    /// The control plane's pre-votes, and its requests to take over the leadership.
    OrderlyElections,
    /// The count with which a disaster recovery makes the cursors of a namespace invalid.
    CursorResets,
}

impl Feature {
    /// Returns the version that introduced the feature, and the feature's name in error messages.
    fn describe(self) -> (u16, &'static str) {
        match self {
            Feature::OneSetOfUsers => (7, "one set of users"),
            Feature::RepeatedPlacement => (7, "placing a replica group again"),
            Feature::RisingEpochs => (7, "keeping versions rising in a recreated namespace"),
            Feature::StagedReplication => (7, "changing the replication of an available namespace"),
            Feature::WholeStandbys => (7, "a history or a standby with volatile-lru"),
            Feature::FlushedIndexes => (7, "rewinding the indexes of a flushed namespace"),
            Feature::ImportHolds => (7, "the setting expiry import"),
            Feature::OrderlyElections => (7, "a pre-vote or a transfer of the control plane's leadership"),
            Feature::CursorResets => (7, "making cursors invalid in a recovery"),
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

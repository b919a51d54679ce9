//! The status of replica groups, for operators and their tools.

use super::status::ShardStatus;
use kvorum_control::GroupRow;
use serde::Serialize;
use std::ops::Range;

/// The status of a replica group: neighbouring shards that share one replicated log and one leader.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group's name, such as `orders/0-15`.
    pub name: String,
    /// The name of the group's namespace.
    pub namespace: String,
    /// The index of the group's first shard.
    pub first: u16,
    /// The number of shards in the group.
    pub shards: u16,
    /// The node that was last chosen to lead.
    pub leader: Option<String>,
    /// Whether that node leads and has a majority, as far as the reporting node can see.
    pub led: bool,
    /// The names of the nodes that store the group.
    pub members: Vec<String>,
    /// Whether commands wait because the group is being split or merged.
    pub sealed: bool,
    /// The status of the first shard, from which that of the others differs only in the index.
    #[serde(skip)]
    pub first_shard: ShardStatus,
}

impl GroupStatus {
    pub(super) fn new(row: &GroupRow, first_shard: ShardStatus) -> GroupStatus {
        GroupStatus {
            name: first_shard.group.clone(),
            namespace: first_shard.namespace.clone(),
            first: first_shard.index,
            shards: row.shards,
            leader: first_shard.leader.clone(),
            led: first_shard.led,
            members: first_shard.members.clone(),
            sealed: row.sealed_in.is_some(),
            first_shard,
        }
    }

    /// Returns the [role](super::ReplicaStatus::role) of the reporting node's replica, if it has one.
    pub fn local_role(&self) -> Option<&'static str> {
        self.first_shard.here.as_ref().map(|replica| replica.role)
    }

    /// Returns the indexes of the group's shards.
    pub(crate) fn indexes(&self) -> Range<u16> {
        self.first..self.first + self.shards
    }
}

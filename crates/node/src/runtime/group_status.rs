//! The status of replica groups, for operators and their tools.

use super::status::ShardStatus;
use kvorum_control::Map;
use serde::Serialize;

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
}

/// Returns the status of each group and of each of its shards. `firsts` has the status of the
/// first shard of every group in `map`, in order.
pub(super) fn list_groups(
    map: &Map,
    firsts: impl Iterator<Item = ShardStatus>,
) -> (Vec<GroupStatus>, Vec<ShardStatus>) {
    let (mut groups, mut shards) = (Vec::new(), Vec::new());
    for (row, first) in map.groups.values().zip(firsts) {
        groups.push(GroupStatus {
            name: first.group.clone(),
            namespace: first.namespace.clone(),
            first: first.index,
            shards: row.shards,
            leader: first.leader.clone(),
            led: first.led,
            members: first.members.clone(),
            sealed: row.sealed_in.is_some(),
        });
        shards.extend(
            (0..row.shards).map(|offset| ShardStatus { index: first.index + offset, ..first.clone() }),
        );
    }
    (groups, shards)
}

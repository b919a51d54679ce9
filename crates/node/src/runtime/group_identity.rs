//! Translates a row of the cluster map into the identity by which replicas know their group.

use kvorum_catalog::ShardId;
use kvorum_control::GroupRow;
use kvorum_replica::Group;

/// Returns the identity of the group with this first shard and row in the cluster map.
pub(super) fn group_of(first: ShardId, row: &GroupRow) -> Group {
    Group { shards: row.range(first), origin: row.origin.unwrap_or_default().epoch }
}

//! Splits a group whose replicas are all damaged, but in different shards. Each part then has a sound replica, from
//! which the usual repair copies it.

use crate::detector::View;
use crate::map::GroupRow;
use kvorum_catalog::{ShardId, ShardRange, has_test_mutation};

/// Returns the parts into which a group must be split before it can be repaired. That is needed only if all its
/// replicas are damaged, but in different shards: each part then has at most one damaged shard, and is repaired
/// separately.
pub(super) fn parts_for_repair(view: &View, first: ShardId, row: &GroupRow) -> Option<Vec<ShardRange>> {
    let group = row.range(first);
    let members = row.members().as_slice();
    if !members.iter().all(|store| view.is_damaged(first, *store))
        || has_test_mutation!("repair-only-whole-groups")
    {
        return None;
    }

    let sound_copies =
        |shard: &ShardId| members.iter().filter(|store| view.has_sound_copy(group, *shard, **store)).count();
    let damaged: Vec<ShardId> = group.iter().filter(|shard| sound_copies(shard) < members.len()).collect();
    let (_, all_but_last) = damaged.split_last()?;
    // A split is useless if none of the damaged shards has a sound copy.
    if damaged.iter().all(|shard| sound_copies(shard) == 0) {
        return None;
    }

    // A part ends with its damaged shard, because the log of a group is stored in its first one.
    let ends = all_but_last.iter().map(|shard| shard.index + 1).chain([group.end()]);
    let mut start = first.index;
    let part = |end: u16| {
        let index = std::mem::replace(&mut start, end);
        ShardRange { first: ShardId { index, ..first }, count: end - index }
    };
    let parts: Vec<ShardRange> = ends.map(part).collect();
    (parts.len() > 1).then_some(parts)
}

//! Replaces the stored states of replicas after their groups were split or merged. No data moves: the trees
//! stay, and only the log that writes to them changes.

use crate::group::{Group, Trees};
use crate::hard_state::{HardState, HardStates};
use kvorum_catalog::{Result, ShardId, reach};
use kvorum_engine::{Batch, Durability, Store, TreeId};
use kvorum_sync::{Epoch, Record, ReplicaState, StoreId};

/// A group in the cluster map, as far as [`HardStates::regroup`] needs it.
#[derive(Debug, Clone, Copy)]
pub struct MappedGroup {
    /// The group's shards and origin.
    pub group: Group,
    /// The epoch in which the groups that this one replaces were sealed (stopped accepting commands) for the
    /// split or merge.
    pub sealed_in: Epoch,
}

impl HardStates {
    /// Makes the stored replicas of a namespace match `groups`, which must be all its groups in the cluster
    /// map. Returns the groups that must not be opened or removed, because the store already has their
    /// successors and the map is out of date.
    ///
    /// A store that was a member of the sealed groups continues with their data. Any other store discards
    /// what it has of them. The replicas that are replaced must not be open. Blocks.
    ///
    /// # Errors
    /// Returns any error from the store, which is then unchanged.
    pub fn regroup(&self, store: &Store, namespace: u16, groups: &[MappedGroup]) -> Result<Vec<Group>> {
        let stored = self.read_all(namespace)?;

        let mut outdated = Vec::new();
        let mut successors = Vec::new();
        let mut replaced: Vec<ShardId> = Vec::new();
        for &MappedGroup { group, sealed_in } in groups {
            let former: Vec<_> = stored.iter().filter(|(old, _)| old.shards.overlaps(group.shards)).collect();
            // The origin is the epoch in which a split or merge created a group, so the higher one is the successor.
            if former.iter().any(|(old, _)| old.origin > group.origin) {
                outdated.push(group);
            } else if former.iter().any(|(old, _)| old.origin < group.origin) {
                let row = match state_with_former_data(group, sealed_in, &former) {
                    Some(row) => row,
                    None => state_with_empty_trees(store, group, &former)?,
                };
                successors.push((group.shards.first, row));
                replaced.extend(former.iter().map(|(old, _)| old.shards.first));
            }
        }

        if successors.is_empty() {
            return Ok(outdated);
        }

        // Write all changes atomically: after a split, one old replica state is the source of several new
        // ones.
        let mut batch = Batch::new();
        replaced.dedup();
        // A state is stored under its first shard, so one that a successor overwrites needs no deletion.
        replaced.retain(|shard| successors.iter().all(|(first, _)| first != shard));
        for shard in replaced {
            self.delete(&mut batch, shard);
        }
        for (first, row) in &successors {
            self.put(&mut batch, *first, row);
        }

        store.write_reserved(&batch, Durability::Synced)?.wait()?;
        Ok(outdated)
    }
}

/// Returns the first state of a replica of `group`, or `None` unless the `former` replicas hold the final
/// data of all its shards. All members compute the same state.
///
/// `former` are the stored replicas that a split or merge replaces, and `sealed_in` is the epoch in which their groups
/// stopped accepting writes.
fn state_with_former_data(
    group: Group,
    sealed_in: Epoch,
    former: &[&(Group, HardState)],
) -> Option<HardState> {
    reach!("regroup/replica-continued");

    // `basis_end` is the last item that the replica's epoch has inherited, and a sealed epoch adds none.
    let is_final = |row: &HardState| {
        row.replica_state == ReplicaState::Complete
            && row.epoch >= sealed_in
            && row.applied.op >= row.basis_end
    };
    let tree_of = |shard: ShardId| -> Option<TreeId> {
        let (offset, row) = former.iter().find_map(|(old, row)| Some((old.shards.offset(shard)?, row)))?;
        if is_final(row) { row.trees.get(usize::from(offset)).copied() } else { None }
    };
    let trees = group.shards.iter().map(tree_of).collect::<Option<_>>()?;
    let time = former.iter().map(|(_, row)| row.applied.time).max()?;

    // No replica leads the epoch in which a split or merge creates a group, so the initial promise (like a
    // Raft vote) names no store.
    let first = HardState::of_committed_data(group.origin, StoreId(0), 0, time);
    Some(HardState { trees, origin: group.origin, ..first })
}

/// Returns the state of a replica of `group` that has empty trees, and counts in no majority until it has
/// received the data. The trees of the `former` replicas are dropped when the new one is opened or removed.
fn state_with_empty_trees(store: &Store, group: Group, former: &[&(Group, HardState)]) -> Result<HardState> {
    reach!("regroup/replica-emptied");

    // Keep the highest promise (like a Raft vote), so that the replica still ignores lower epochs.
    let promise = former.iter().map(|(_, row)| row.promise).max_by_key(|promise| promise.epoch);
    let mut row =
        HardState { promise: promise.unwrap_or_default(), origin: group.origin, ..HardState::default() };
    row.apply(&Record::Rebuild);

    let suffix = format!("regrouped{}", group.origin.get());
    row.trees = Trees::create(store, group.shards, &suffix)?.ids();
    Ok(row)
}

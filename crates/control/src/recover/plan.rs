//! Plans a disaster recovery, as functions of the map and of the heartbeats.

use crate::change::Change;
use crate::decommission::{name_of, names};
use crate::detector::View;
use crate::map::{GroupRow, LeaderChange, Map, NodeState, ShardId};
use crate::placement;
use crate::safety::count_of_shards;
use kvorum_catalog::Mode;
use kvorum_catalog::settings::REPLICATION_MAX;
use kvorum_sync::{Epoch, Members, StoreId};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// A node counts as lost only after this much silence, so that a restart is not mistaken for a loss.
const SILENT_MICROS_MIN: u64 = 5_000_000;

/// The lost majority may have given out epochs that no survivor has heard of. Recovery skips this many.
const EPOCHS_SKIPPED: u32 = 1024;

/// The actions of a disaster recovery, and the data that it may lose.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Recovery {
    /// The names of the nodes that are removed.
    pub removed: Vec<String>,
    /// Whether the control plane has lost its majority.
    pub control_plane: bool,
    /// The number of shards that continue with their surviving replicas.
    pub shards_recovered: usize,
    /// The number of shards of which no complete replica survives.
    pub shards_lost: usize,
    /// Descriptions of the data that may be lost, for the operator.
    pub notes: Vec<String>,
}

impl Recovery {
    /// Describes a recovery in which only `survivors` remain: the nodes that it removes, the shards that have lost
    /// their majority, and the data that may be lost. `control_plane` is whether the control plane has lost its
    /// majority too.
    pub(super) fn of(map: &Map, view: &View, survivors: &BTreeSet<StoreId>, control_plane: bool) -> Recovery {
        let gone = map.addresses().into_iter().filter(|(store, _)| !survivors.contains(store));
        let mut removed: Vec<String> = gone.map(|(store, _)| name_of(map, store)).collect();
        removed.sort_unstable();
        let mut recovery = Recovery { removed, control_plane, ..Recovery::default() };

        if control_plane {
            let text = "the control plane continues from the newest surviving log: the last changes to users, functions and namespaces may be lost";
            recovery.notes.push(text.to_owned());
        }

        // The numbers of shards without a majority, by namespace and by whether a complete replica survives.
        let mut counts: BTreeMap<(u16, bool), usize> = BTreeMap::new();
        for (shard, row) in &map.groups {
            let needs_recovery = surviving_members(view, survivors, *shard, row).is_some();
            if needs_recovery {
                let has_copy = row
                    .acting()
                    .as_slice()
                    .iter()
                    .any(|store| survives_with_data(view, survivors, *shard, *store));
                *counts.entry((shard.namespace, has_copy)).or_default() += usize::from(row.shards);
            }
        }

        for ((namespace, has_copy), count) in counts {
            let shards = count_of_shards(count);
            let namespace = map.namespace_name(namespace);
            let (total, loss) = match has_copy {
                true => (
                    &mut recovery.shards_recovered,
                    "writes that had not reached a surviving replica are lost",
                ),
                false => (&mut recovery.shards_lost, "no complete replica survives, so ALL KEYS may be lost"),
            };
            *total += count;
            recovery.notes.push(format!("{shards} of the namespace `{namespace}`: {loss}"));
        }

        if !recovery.removed.is_empty() {
            let available =
                map.namespaces.values().filter(|row| !row.dropped && row.settings.mode == Mode::Available);
            for row in available {
                let note =
                    format!("the namespace `{}`: entries that only removed nodes had are lost", row.name);
                recovery.notes.push(note);
            }
        }
        recovery
    }
}

/// Returns the nodes that remain without those named in `lost`. Fails with a message for the operator unless every
/// named node has been silent for `SILENT_MICROS_MIN`, and every other node is running.
pub(super) fn survivors(map: &Map, view: &View, lost: &[String]) -> Result<BTreeSet<StoreId>, String> {
    if !map.is_founded() {
        return Err("this node has not joined a cluster; ask a node that survived with its data".to_owned());
    }

    // A node that an interrupted recovery has removed may be named again.
    if let Some(unknown) = lost.iter().find(|name| map.nodes.values().all(|row| row.info.name != **name)) {
        let all = names(map, map.addresses().into_iter().map(|(store, _)| store));
        return Err(format!("the cluster has no node `{unknown}`; its nodes are {all}"));
    }

    let nodes = map.nodes.iter().filter(|(_, row)| row.state != NodeState::Left).map(|(store, _)| *store);
    let (named, survivors): (BTreeSet<_>, BTreeSet<_>) =
        nodes.partition(|store| lost.contains(&name_of(map, *store)));

    let running =
        names(map, named.iter().copied().filter(|store| view.silent_micros(*store) < SILENT_MICROS_MIN));
    if !running.is_empty() {
        return Err(format!("named as lost, but running or seen in the last 5 seconds: {running}"));
    }
    let silent = names(map, survivors.iter().copied().filter(|store| !view.is_alive(*store)));
    if !silent.is_empty() {
        return Err(format!(
            "not reachable, and not named as lost: {silent}. Start these nodes or name them"
        ));
    }

    Ok(survivors)
}

/// Returns whether `store` survives, and is not rebuilding its replica of the group.
fn survives_with_data(view: &View, survivors: &BTreeSet<StoreId>, shard: ShardId, store: StoreId) -> bool {
    survivors.contains(&store) && !view.is_rebuilding(shard, store)
}

/// Returns the new members of a group that has lost its majority, or `None` if the group needs no recovery. They
/// are its surviving replicas that are not being rebuilt, members before learners. If there is none, one survivor
/// takes over the group without its data.
pub(super) fn surviving_members(
    view: &View,
    survivors: &BTreeSet<StoreId>,
    shard: ShardId,
    row: &GroupRow,
) -> Option<Vec<StoreId>> {
    let is_usable = |store: &StoreId| survives_with_data(view, survivors, shard, *store);
    let has_majority =
        |members: &Members| members.is_majority(members.as_slice().iter().copied().filter(is_usable));

    // A group whose only replica survives needs no recovery, even if that replica is being rebuilt: there is
    // no other replica to wait for.
    let is_sole_survivor = matches!(row.all_replicas().as_slice(), [only] if survivors.contains(only));
    if is_sole_survivor || has_majority(row.members()) && has_majority(row.acting()) {
        return None;
    }

    // A learner may hold writes that the surviving members lack.
    let mut members: Vec<StoreId> = row.all_replicas().into_iter().filter(is_usable).collect();
    members.sort_by_key(|store| row.learners.contains(*store));
    members.truncate(usize::from(REPLICATION_MAX));
    if members.is_empty() {
        // Prefer a survivor that is rebuilding a replica of the group. The placement weight breaks ties.
        let rank = |store: &StoreId| (!row.all_replicas().contains(store), placement::weight(shard, *store));
        members.extend(survivors.iter().copied().min_by_key(rank));
    }
    Some(members)
}

/// Returns the changes that make `target` the members of a group, and nominate the first of them as its
/// leader.
///
/// The map accepts only member lists that differ by one member from a list that has had a leader. So the
/// changes add or remove one member at a time, and claim a leader for each step. They must be in one log
/// entry, so that no replica sees the intermediate steps.
pub(super) fn force_members(map: &Map, shard: ShardId, row: &GroupRow, target: &[StoreId]) -> Vec<Change> {
    let mut list = row.members().as_slice().to_vec();
    let (Some(&leader), Some(&first)) = (target.first(), list.first()) else { return Vec::new() };
    // The nominated replica must be a member before and after each step, so one member, the anchor, is kept
    // throughout.
    let anchor = list.iter().copied().find(|store| target.contains(store)).unwrap_or(first);

    let mut steps = Vec::new();
    while let Some(index) = list.iter().position(|store| *store != anchor && !target.contains(store)) {
        list.remove(index);
        steps.push((anchor, Members::of(&list)));
    }
    while let Some(&added) = target.iter().find(|store| !list.contains(store)) {
        list.push(added);
        steps.push((anchor, Members::of(&list)));
    }

    // Nominate the leader twice with the target members. The first step removes the member that was kept
    // through all earlier steps, if its node is lost; the second is the real nomination.
    steps.extend([(leader, Members::of(target)), (leader, Members::of(target))]);

    // Each step gets the next epoch, starting far above any that the lost majority may have given out.
    let of_stores = map.nodes.values().map(|node| node.info.epoch);
    let highest_known = of_stores.chain([row.register.epoch()]).chain(map.dropped_epoch).max();
    let first_floor = highest_known.unwrap_or_default().get() + EPOCHS_SKIPPED;
    let mut last = row.register.epoch();
    let mut changes = Vec::new();
    for (above, (manager, members)) in (first_floor..).zip(steps) {
        let (Some(floor), Some(epoch)) = (Epoch::new(above), Epoch::new(above + 1)) else {
            return Vec::new();
        };
        changes.push(Change::Nominate {
            shard,
            last,
            above: floor,
            manager,
            members,
            why: LeaderChange::Timeout,
        });
        changes.push(Change::Led { shard, epoch });
        last = epoch;
    }

    // The last nomination is the real one, so its leader must report by itself that it leads.
    changes.pop();
    changes
}

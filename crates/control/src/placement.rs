//! Chooses the nodes that store a replica group, by replica count. The choice is deterministic, so all nodes
//! agree on it.

use crate::change::{Applied, Refused};
use crate::map::{GroupRow, Map, NodeState, ShardId};
use kvorum_catalog::ShardRange;
use kvorum_catalog::version::Feature;
use kvorum_sync::{Members, StoreId};
use std::collections::BTreeMap;

/// Returns the `count` candidates that store the fewest groups. Ties are broken by a hash of group and node,
/// so that neighbouring groups are placed on different nodes.
pub(crate) fn choose(
    shard: ShardId,
    candidates: impl Iterator<Item = StoreId>,
    replica_counts: &BTreeMap<StoreId, usize>,
    count: usize,
) -> Vec<StoreId> {
    let load = |store: &StoreId| replica_counts.get(store).copied().unwrap_or_default();
    let mut ranked: Vec<_> = candidates.map(|store| (load(&store), weight(shard, store), store)).collect();
    ranked.sort_unstable();
    ranked.into_iter().take(count).map(|(_, _, store)| store).collect()
}

/// Divides the `shards` shards of a namespace into `groups` groups whose sizes differ by at most one.
pub(crate) fn even_groups(namespace: u16, shards: u16, groups: u16) -> Vec<ShardRange> {
    let start = |group: u16| (u32::from(group) * u32::from(shards) / u32::from(groups)) as u16;
    let group = |number| ShardRange {
        first: ShardId { namespace, index: start(number) },
        count: start(number + 1) - start(number),
    };
    (0..groups).map(group).collect()
}

/// How suitable a node is for the first replicas of a group, best first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Suitability {
    Serving,
    Draining,
    /// A group whose first members are mostly down cannot elect a leader until it has been placed again.
    Down,
}

impl Suitability {
    fn of(map: &Map, store: StoreId) -> Suitability {
        match map.state(store) {
            NodeState::Draining => Suitability::Draining,
            NodeState::Down if map.places_on_live_nodes() => Suitability::Down,
            _ => Suitability::Serving,
        }
    }
}

/// Chooses the initial members of the replica groups of a namespace. Draining nodes, and then those that are down,
/// are used only if there are not enough others.
pub(crate) fn first_members(map: &Map, groups: Vec<ShardRange>) -> Vec<(ShardRange, Vec<StoreId>)> {
    let mut replica_counts = map.kept();

    groups
        .into_iter()
        .map(|shards| {
            let shard = shards.first;
            let wanted = map.wanted(shard.namespace);
            let mut members = Vec::new();
            for suitability in [Suitability::Serving, Suitability::Draining, Suitability::Down] {
                let eligible = map.eligible().map(|(store, _)| store);
                let candidates = eligible.filter(|store| Suitability::of(map, *store) == suitability);
                members.extend(choose(shard, candidates, &replica_counts, wanted - members.len()));
            }

            // Count the new replicas, so that the next group prefers other nodes.
            for store in &members {
                *replica_counts.entry(*store).or_default() += 1;
            }
            (shards, members)
        })
        .collect()
}

impl Map {
    /// Marks a namespace as used, and records that its groups hold nothing yet.
    pub(crate) fn activate_empty(&mut self, id: u16) -> Result<Applied, Refused> {
        let applied = self.activate(id)?;

        // The only node of a cluster accepts writes without waiting for a nomination.
        let is_empty = applied == Applied::Done && !self.is_standalone();
        if is_empty && Feature::RepeatedPlacement.is_in(self.cluster_version()) {
            for (_, row) in self.groups.iter_mut().filter(|(first, _)| first.namespace == id) {
                row.empty_after = Some(self.version);
            }
        }
        Ok(applied)
    }

    /// Replaces the members of a group. Returns `Outdated` unless it is known to hold nothing.
    pub(crate) fn place_again(&mut self, shard: ShardId, members: &Members) -> Applied {
        let Some(row) = self.groups.get_mut(&shard).filter(|row| row.empty_after.is_some()) else {
            return Applied::Outdated;
        };

        *row = GroupRow { empty_after: Some(self.version), ..GroupRow::new(row.shards, members.clone()) };
        Applied::Done
    }
}

/// A number that depends on all bits of group and store (splitmix64's finalizer).
pub(crate) fn weight(shard: ShardId, store: StoreId) -> u64 {
    let mut mixed = store.0
        ^ (u64::from(shard.namespace) << 16 | u64::from(shard.index)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::{NodeInfo, NodeRow, NodeState};

    fn map(nodes: u64) -> Map {
        let row = |slot| NodeRow { info: NodeInfo::default(), slot, state: NodeState::Up };
        let nodes = (1..=nodes).map(|n| (StoreId(n * 1_000_003), row(n as u16))).collect();
        Map { version: 1, nodes, ..Map::default() }
    }

    #[test]
    fn members_are_spread_evenly() {
        for nodes in 1..=9 {
            let map = map(nodes);
            let members = first_members(&map, even_groups(0, 16, 16));
            let mut counts: BTreeMap<StoreId, usize> = map.kept();
            for (_, members) in &members {
                assert_eq!(members.len(), 3.min(nodes as usize));
                members.iter().for_each(|store| *counts.get_mut(store).unwrap() += 1);
            }
            let (least, most) = (counts.values().min().unwrap(), counts.values().max().unwrap());
            assert!(most - least <= 1, "{nodes} nodes: {counts:?}");
        }
    }

    #[test]
    fn nodes_that_drain_get_new_shards_only_if_there_are_not_enough_others() {
        let mut map = map(4);
        let mut drain =
            |store: u64| map.nodes.get_mut(&StoreId(store * 1_000_003)).unwrap().state = NodeState::Draining;
        drain(2);
        drain(3);
        for (_, members) in first_members(&map, even_groups(0, 16, 16)) {
            let drained = members.iter().filter(|store| map.state(**store) == NodeState::Draining).count();
            assert_eq!((members.len(), drained), (3, 1));
        }
    }

    /// Regression: a group that was placed on both of them never got a leader.
    #[test]
    fn new_shards_avoid_the_two_of_five_nodes_that_are_down() {
        let most_down_members = |version| {
            let mut map = Map { finalized: version, ..map(5) };
            map.nodes.values_mut().take(2).for_each(|row| row.state = NodeState::Down);
            let count_down = |members: &[StoreId]| {
                members.iter().filter(|store| map.state(**store) == NodeState::Down).count()
            };
            first_members(&map, even_groups(0, 16, 16)).iter().map(|(_, members)| count_down(members)).max()
        };

        assert_eq!(most_down_members(6), Some(0));
        assert_eq!(
            most_down_members(5),
            Some(2),
            "nodes of release 0.4.0 derive this placement from the log"
        );
    }

    #[test]
    fn neighbouring_shards_prefer_different_nodes() {
        let map = map(5);
        let first: std::collections::BTreeSet<StoreId> = (0..64)
            .map(|index| {
                let shard = ShardId { namespace: 2, index };
                choose(shard, map.nodes.keys().copied(), &BTreeMap::new(), 1)[0]
            })
            .collect();
        assert_eq!(first.len(), 5, "each node is the first choice of some shard");
    }
}

//! Which nodes store a slot: the [`Roster`] gives each slot its preference list, a fixed order
//! of all nodes, and the replicas of an entry are the first `from` of it. So the replicas for a
//! smaller `from` are a prefix of those for a larger one, and a node that joins or leaves moves
//! only the entries that it has to.

use super::roster::{Roster, hash};
use kvorum_catalog::replication_change::ReplicationChange;
use kvorum_sync::StoreId;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A request's need for responses from `ack` of the first `from` nodes of a preference list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Quorum {
    pub(crate) ack: u8,
    pub(crate) from: u8,
}

/// The set of nodes that store available namespaces. It determines the preference list of each slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    /// The store id of each node, and the hash of its name.
    nodes: Vec<(StoreId, u64)>,
    roster: Roster,
    fingerprint: u64,
    /// The unfinished changes of replication factors, by namespace. They are no part of the fingerprint.
    pub(crate) changes: BTreeMap<u16, ReplicationChange>,
}

impl Placement {
    /// Creates a placement of nodes without zones.
    pub(crate) fn of<'a>(nodes: impl IntoIterator<Item = (StoreId, &'a str)>) -> Placement {
        Placement::in_zones(nodes.into_iter().map(|(store, name)| (store, name, "")))
    }

    /// Creates a placement from store ids, node names and zones. Ranks depend on the names, so a new store under
    /// an old name keeps its rank.
    pub(crate) fn in_zones<'a>(nodes: impl IntoIterator<Item = (StoreId, &'a str, &'a str)>) -> Placement {
        let (mut nodes, named): (Vec<_>, Vec<_>) =
            nodes.into_iter().map(|(store, name, zone)| ((store, hash(name)), (name, zone))).unzip();
        nodes.sort_unstable();
        let roster = Roster::of(&named);

        // Nodes compare fingerprints to check that they agree on the placement. Zones enter it only if some nodes share
        // one, because only then do they affect the ranks.
        let add = |sum, (store, name): &(StoreId, u64)| {
            xxh3_64_with_seed(&[store.0.to_le_bytes(), name.to_le_bytes()].concat(), sum)
        };
        let mut fingerprint = nodes.iter().fold(0, add);
        if roster.has_zones() {
            fingerprint = xxh3_64_with_seed(&roster.encode(), fingerprint);
        }
        Placement { nodes, roster, fingerprint, changes: BTreeMap::new() }
    }

    /// Returns a digest of the set of nodes. A coordinator and its replicas must agree on it. Otherwise a
    /// node could be counted as a replica without considering itself one, and a new replica could miss writes
    /// that other nodes accept in its stead.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Returns the quorum that a request needs beside its own while the namespace's replication factor is changing,
    /// because only the former replicas are known to have all entries. A request for another number of replicas than
    /// the new factor needs none.
    pub(crate) fn former_quorum(&self, namespace: u16, own: Quorum) -> Option<Quorum> {
        let change = self.changes.get(&namespace)?;
        let replicas = |from: u8| from.min(u8::try_from(self.node_count()).unwrap_or(u8::MAX));
        if replicas(own.from) != replicas(change.target) {
            return None;
        }

        let majority = replicas(change.former) / 2 + 1;
        let is_majority = own.ack > replicas(own.from) / 2;
        let ack = if is_majority { majority } else { majority.min(own.ack) };
        Some(Quorum { ack, from: change.former })
    }

    /// Returns the names and zones, which determine the ranks.
    pub(crate) fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Returns whether there are no nodes, which is the case until there is a cluster map.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the number of nodes.
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the store ids of all nodes.
    pub fn stores(&self) -> impl Iterator<Item = StoreId> {
        self.nodes.iter().map(|(store, _)| *store)
    }

    /// Returns all nodes in the preference order of `slot`.
    pub fn preference_list(&self, slot: u16) -> Vec<StoreId> {
        let store_of = |name| self.nodes.iter().find(|(_, other)| *other == name).map(|(store, _)| *store);
        self.roster.preference_list(slot).filter_map(store_of).collect()
    }

    /// Returns whether `store` is one of the nodes.
    pub(crate) fn has(&self, store: StoreId) -> bool {
        self.nodes.iter().any(|(other, _)| *other == store)
    }

    /// Returns the rank that node `of` has in a slot's preference list under `roster`, which may be an earlier one.
    /// Returns `None` if the node is not part of it.
    pub(crate) fn rank_in(&self, roster: &Roster, slot: u16, of: StoreId) -> Option<u8> {
        let (_, name) = self.nodes.iter().find(|(store, _)| *store == of)?;
        roster.rank(slot, *name)
    }

    /// Returns a node's rank in a slot's preference list, or `None` if it is not in the placement.
    pub(crate) fn rank(&self, slot: u16, of: StoreId) -> Option<u8> {
        self.rank_in(&self.roster, slot, of)
    }

    /// Returns the highest number of a slot's `from` replicas that can be on nodes for which `is_selected` holds.
    pub(crate) fn most_replicas_on(&self, from: u8, is_selected: impl Fn(StoreId) -> bool) -> usize {
        let zone_of = |name| self.roster.member(name).and_then(|member| member.zone);
        let nodes = self.nodes.iter().map(|(store, name)| (zone_of(*name), is_selected(*store)));
        kvorum_control::most_replicas_on(nodes, from.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placement(names: &[(u64, &'static str)]) -> Placement {
        Placement::of(names.iter().map(|(store, name)| (StoreId(*store), *name)))
    }

    const FIVE: [(u64, &str); 5] = [(1, "a"), (2, "b"), (3, "c"), (4, "d"), (5, "e")];

    #[test]
    fn ranks_are_indexes_into_the_preference_list() {
        let placement = placement(&FIVE);
        for slot in 0..2000 {
            for (rank, store) in (0..).zip(placement.preference_list(slot)) {
                assert_eq!(placement.rank(slot, store), Some(rank));
            }
        }
        assert_eq!((placement.node_count(), placement.rank(0, StoreId(9))), (5, None));
        assert!(placement.has(StoreId(5)) && !placement.has(StoreId(9)));
    }

    #[test]
    fn ranks_under_a_previous_placement_can_be_computed() {
        let (before, after) = (placement(&FIVE[..4]), placement(&FIVE));
        for slot in 0..2000 {
            for store in (1..=4).map(StoreId) {
                assert_eq!(after.rank_in(before.roster(), slot, store), before.rank(slot, store));
            }
            assert_eq!(after.rank_in(before.roster(), slot, StoreId(5)), None);
        }
    }

    #[test]
    fn the_fingerprint_depends_only_on_the_nodes() {
        let mut set_aware = FIVE;
        set_aware.reverse();
        assert_eq!(placement(&FIVE).fingerprint(), placement(&set_aware).fingerprint());
        for other in [&FIVE[..4], &[(1, "a"), (2, "b"), (3, "c"), (4, "d"), (6, "e")][..]] {
            assert_ne!(placement(&FIVE).fingerprint(), placement(other).fingerprint());
        }
    }

    #[test]
    fn slots_are_spread_evenly() {
        let placement = placement(&FIVE);
        let mut first = [0; 6];
        for slot in 0..16384 {
            first[placement.preference_list(slot)[0].0 as usize] += 1;
        }
        assert!(first[1..].iter().all(|count| (2900..3700).contains(count)), "{first:?}");
    }

    #[test]
    fn adding_a_node_or_replacing_a_store_preserves_the_order_of_the_others() {
        let (before, after) = (placement(&FIVE[..4]), placement(&FIVE));
        let replaced = placement(&[(1, "a"), (2, "b"), (3, "c"), (44, "d")]);
        for slot in 0..2000 {
            let mut without = after.preference_list(slot);
            without.retain(|store| store.0 != 5);
            assert_eq!(without, before.preference_list(slot));
            let renamed: Vec<_> = before
                .preference_list(slot)
                .iter()
                .map(|store| if store.0 == 4 { StoreId(44) } else { *store })
                .collect();
            assert_eq!(renamed, replaced.preference_list(slot));
        }
    }
}

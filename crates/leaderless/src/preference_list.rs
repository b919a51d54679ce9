//! Which nodes store a slot: rendezvous hashing gives each slot its preference list, a fixed order
//! of all nodes, and the replicas of an entry are the first `from` of it. So the replicas for a
//! smaller `from` are a prefix of those for a larger one, and a node that joins or leaves moves
//! only the entries that it has to.

use kvorum_sync::StoreId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The set of nodes that store available namespaces. It determines the preference list of each slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    nodes: Vec<(StoreId, u64)>,
    fingerprint: u64,
}

impl Placement {
    /// Creates a placement from store ids and node names. Ranks depend on the names, so a new store under an
    /// old name keeps its rank.
    pub(crate) fn of<'a>(nodes: impl IntoIterator<Item = (StoreId, &'a str)>) -> Placement {
        let named = |(store, name): (StoreId, &str)| (store, xxh3_64_with_seed(name.as_bytes(), 0));
        let mut nodes: Vec<_> = nodes.into_iter().map(named).collect();
        nodes.sort_unstable();
        let fingerprint = |sum, (store, name): &(StoreId, u64)| {
            xxh3_64_with_seed(&[store.0.to_le_bytes(), name.to_le_bytes()].concat(), sum)
        };
        Placement { fingerprint: nodes.iter().fold(0, fingerprint), nodes }
    }

    /// Returns a digest of the set of nodes. A coordinator and its replicas must agree on it. Otherwise a
    /// node could be counted as a replica without considering itself one, and a new replica could miss writes
    /// that other nodes accept in its stead.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Returns the sorted hashes of the node names, which determine the ranks.
    pub(crate) fn names(&self) -> Vec<u64> {
        let mut names: Vec<u64> = self.nodes.iter().map(|(_, name)| *name).collect();
        names.sort_unstable();
        names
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
        let mut weighed: Vec<_> =
            self.nodes.iter().map(|(store, name)| (weight(*name, slot), *store)).collect();
        weighed.sort_unstable_by(|one, other| other.cmp(one));
        weighed.into_iter().map(|(_, store)| store).collect()
    }

    /// Returns whether `store` is one of the nodes.
    pub(crate) fn has(&self, store: StoreId) -> bool {
        self.nodes.iter().any(|(other, _)| *other == store)
    }

    /// Returns the rank that node `of` had in a slot's preference list under another placement, given by its
    /// name hashes. Returns `None` if the node was not part of it.
    pub(crate) fn rank_in_placement(&self, names: &[u64], slot: u16, of: StoreId) -> Option<u8> {
        let (_, name) = self.nodes.iter().find(|(store, _)| *store == of)?;
        names.contains(name).then_some(())?;
        let mine = weight(*name, slot);
        u8::try_from(names.iter().filter(|other| weight(**other, slot) > mine).count()).ok()
    }

    /// Returns a node's rank in a slot's preference list, or `None` if it is not in the placement.
    pub(crate) fn rank(&self, slot: u16, of: StoreId) -> Option<u8> {
        let (_, name) = self.nodes.iter().find(|(store, _)| *store == of)?;
        let mine = (weight(*name, slot), of);
        let before = self.nodes.iter().filter(|(store, name)| (weight(*name, slot), *store) > mine).count();
        u8::try_from(before).ok()
    }
}

fn weight(name: u64, slot: u16) -> u64 {
    xxh3_64_with_seed(&slot.to_le_bytes(), name)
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
                assert_eq!(after.rank_in_placement(&before.names(), slot, store), before.rank(slot, store));
            }
            assert_eq!(after.rank_in_placement(&before.names(), slot, StoreId(5)), None);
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

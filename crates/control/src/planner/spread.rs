//! How evenly replicas are spread, and where one more or one less would be best.
//!
//! Three goals count, in this order: the replicas of a group lie in different zones, each namespace
//! is spread evenly over the nodes, and all nodes hold about the same number of bytes. Nothing here
//! depends on what a group contains or how it is numbered, beyond the namespace that it belongs to.

use super::super::detector::View;
use super::super::load_report::by_shard;
use super::super::map::{Map, ShardId};
use super::super::placement;
use super::super::replica_report::ReplicaReport;
use kvorum_sync::StoreId;
use std::cell::OnceCell;
use std::collections::BTreeMap;

/// The cost of a replica on a node; less is better. Costs are compared field by field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cost {
    /// The number of the group's other replicas in the same zone as the candidate node.
    same_zone: usize,
    /// The number of replicas of the same namespace on the candidate node, including the replica to be
    /// placed.
    of_namespace: u64,
    /// The approximate total size of the replicas on the candidate node, including the replica to be placed,
    /// in multiples of `SMALL_SHARD_BYTES`.
    weight: u64,
}

/// The replicas on each node, once the moves that have begun are finished.
pub(super) struct Spread<'a> {
    map: &'a Map,
    view: &'a View,
    /// The size of one shard of each namespace, unless it is small.
    shard_bytes: BTreeMap<u16, u64>,
    /// The largest size in MiB that a node has reported for each shard.
    shard_mib: BTreeMap<ShardId, u64>,
    /// Computed on demand, because most rounds of the planner place no replica.
    totals: OnceCell<Totals>,
}

#[derive(Default)]
struct Totals {
    of_namespace: BTreeMap<(u16, StoreId), u64>,
    weights: BTreeMap<StoreId, u64>,
}

impl Totals {
    fn add(&mut self, namespace: u16, store: StoreId, weight: u64) {
        *self.of_namespace.entry((namespace, store)).or_default() += 1;
        *self.weights.entry(store).or_default() += weight;
    }
}

impl<'a> Spread<'a> {
    /// Collects the shard sizes that the nodes have reported, taking the largest where their reports differ.
    pub(super) fn of(map: &'a Map, view: &'a View) -> Spread<'a> {
        let mut shard_bytes = BTreeMap::new();
        for (namespace, bytes) in view.replicas.values().flat_map(|report| &report.shard_bytes) {
            let known: &mut u64 = shard_bytes.entry(*namespace).or_default();
            *known = (*bytes).max(*known);
        }

        let mut shard_mib = BTreeMap::new();
        for (shard, mib) in view.loads.values().flat_map(|report| by_shard(&report.shard_mib)) {
            let known: &mut u64 = shard_mib.entry(shard).or_default();
            *known = mib.max(*known);
        }

        Spread { map, view, shard_bytes, shard_mib, totals: OnceCell::new() }
    }

    /// Returns each node's number of replicas per namespace, and the total weight (approximate size) of its
    /// replicas. They are computed on first use, from the members and learners of all groups, and then cached.
    fn totals(&self) -> &Totals {
        self.totals.get_or_init(|| {
            let mut totals = Totals::default();
            for (shard, row) in &self.map.groups {
                let weight = self.weight_of(*shard);
                for store in row.planned() {
                    totals.add(shard.namespace, store, weight);
                }
            }
            totals
        })
    }

    fn totals_mut(&mut self) -> &mut Totals {
        // Fill the cache, if this is its first use.
        self.totals();
        self.totals.get_mut().expect("the totals have just been computed")
    }

    /// Returns the approximate size of a replica of the group, in multiples of `SMALL_SHARD_BYTES`. A group of
    /// small shards weighs 1.
    fn weight_of(&self, shard: ShardId) -> u64 {
        let shards = self.map.groups.get(&shard).map_or(1, |row| u64::from(row.shards));
        // Round the shard size to a power of two, so that replicas do not move whenever a compaction changes their
        // size a little.
        let weight = |bytes: &u64| (bytes / ReplicaReport::SMALL_SHARD_BYTES).next_power_of_two() * shards;
        self.shard_bytes.get(&shard.namespace).map_or(1, weight)
    }

    /// Returns the size of a replica of the group in bytes. Until its leader has reported the load, this is estimated
    /// from the mean size of the namespace's shards.
    pub(super) fn bytes_of(&self, shard: ShardId) -> u64 {
        let Some(row) = self.map.groups.get(&shard) else { return 0 };
        let mib: u64 = row.range(shard).iter().filter_map(|shard| self.shard_mib.get(&shard)).sum();
        let mean_bytes = self.shard_bytes.get(&shard.namespace).copied().unwrap_or(0);
        mib.saturating_mul(1 << 20).max(mean_bytes * u64::from(row.shards))
    }

    pub(super) fn add(&mut self, shard: ShardId, store: StoreId) {
        let weight = self.weight_of(shard);
        self.totals_mut().add(shard.namespace, store, weight);
    }

    /// Takes the group's replica on `store` out of the totals, so that further moves are planned as if it were
    /// gone.
    pub(super) fn remove(&mut self, shard: ShardId, store: StoreId) {
        let weight = self.weight_of(shard);
        let totals = self.totals_mut();
        totals
            .of_namespace
            .entry((shard.namespace, store))
            .and_modify(|count| *count = count.saturating_sub(1));
        totals.weights.entry(store).and_modify(|total| *total = total.saturating_sub(weight));
    }

    /// Returns the placement cost of the group's replica on `store`, given that `members` store the group.
    pub(super) fn cost(&self, shard: ShardId, store: StoreId, members: &[StoreId]) -> Cost {
        let totals = self.totals();
        Cost {
            same_zone: self.view.in_same_zone(store, members),
            of_namespace: totals.of_namespace.get(&(shard.namespace, store)).copied().unwrap_or_default(),
            weight: totals.weights.get(&store).copied().unwrap_or_default(),
        }
    }

    /// Returns the lowest cost that any of `stores` has for the namespace of `shard`, disregarding zones.
    pub(super) fn lowest(&self, shard: ShardId, stores: impl Iterator<Item = StoreId>) -> Option<Cost> {
        stores.map(|store| self.cost(shard, store, &[])).min()
    }

    /// Returns what `cost` becomes when its node gets a replica of the group.
    pub(super) fn with_replica(&self, shard: ShardId, cost: Cost) -> Cost {
        Cost { of_namespace: cost.of_namespace + 1, weight: cost.weight + self.weight_of(shard), ..cost }
    }

    /// Returns the best candidate for an additional replica of a group that `members` store, and the
    /// replica's cost there.
    pub(super) fn cheapest(
        &self,
        shard: ShardId,
        candidates: impl Iterator<Item = StoreId>,
        members: &[StoreId],
    ) -> Option<(Cost, StoreId)> {
        let with_it = |store: StoreId| (self.with_replica(shard, self.cost(shard, store, members)), store);
        candidates.map(with_it).min_by_key(|(cost, store)| (*cost, placement::weight(shard, *store)))
    }
}

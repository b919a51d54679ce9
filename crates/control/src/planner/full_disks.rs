//! Moves replicas away from full disks, replaces those that have missed the deletes which would free their disk, and keeps
//! replicas from disks that they would fill.

use super::Round;
use crate::detector::View;
use crate::load_report::by_shard;
use crate::map::{GroupRow, ShardId};
use kvorum_sync::StoreId;
use std::collections::{BTreeMap, BTreeSet};

/// A disk must be full for this long without a break before its replicas move, because compaction may free it.
const FULL_FOR_MICROS: u64 = 15_000_000;
/// The free space that is not offered to replicas. It is twice the reserve of a store, so that a node that has given up
/// a replica for lack of space does not get it back.
const KEPT_BYTES: u64 = 128 << 20;
/// An outdated replica is replaced if that frees this part of it, or this much, which is the reserve of a store.
const FREED_PART: u64 = 8;
const FREED_MIB_ENOUGH: u64 = 64;

/// Nodes with full disks, and since when.
#[derive(Debug, Default)]
pub(super) struct FullDisks {
    full: BTreeMap<StoreId, u64>,
}

impl FullDisks {
    pub(super) fn observe(&mut self, view: &View) {
        self.full.retain(|store, _| view.is_full(*store));
        for store in view.replicas.keys().filter(|store| view.is_full(**store)) {
            self.full.entry(*store).or_insert(view.now);
        }
    }

    /// Returns the nodes whose disks have been full for at least `FULL_FOR_MICROS`.
    pub(super) fn lasting(&self, now: u64) -> BTreeSet<StoreId> {
        let is_lasting = |(_, since): &(&StoreId, &u64)| now.saturating_sub(**since) >= FULL_FOR_MICROS;
        self.full.iter().filter(is_lasting).map(|(store, _)| *store).collect()
    }
}

impl Round<'_> {
    /// Returns whether a node has space for a replica of the group beside those that it is receiving, with a margin of
    /// a quarter for compaction.
    pub(super) fn has_space(&self, shard: ShardId, store: StoreId) -> bool {
        let Some(free_bytes) = self.view.loads.get(&store).and_then(|report| report.free_bytes) else {
            return true;
        };

        let bytes = self.incoming_bytes.get(&store).copied().unwrap_or(0) + self.spread.bytes_of(shard);
        bytes + bytes / 4 + KEPT_BYTES < free_bytes
    }

    /// Returns whether a replica of the group is larger than the free space of a node.
    pub(super) fn exceeds_space(&self, shard: ShardId, store: StoreId) -> bool {
        let free_bytes = self.view.loads.get(&store).and_then(|report| report.free_bytes);
        free_bytes.is_some_and(|free_bytes| self.spread.bytes_of(shard) > free_bytes)
    }

    /// Returns a member that has fallen behind on a full disk, and whose replica is much larger than the leader's.
    ///
    /// It has no space to catch up, although that would free space. So it is removed like a damaged one, deletes its
    /// replica, and gets a new one. A move to another node is preferred, because it never lowers the number of replicas.
    pub(super) fn outdated_member(
        &self,
        shard: ShardId,
        row: &GroupRow,
        manager: StoreId,
    ) -> Option<StoreId> {
        let members = row.members().as_slice();
        let full = members.iter().copied().find(|store| self.full.contains(store) && *store != manager)?;
        let is_behind = self.view.replicas.get(&full)?.is_exhausted
            || self.view.replicas.get(&manager)?.lagging.contains(&full);

        let is_healthy = |store: &StoreId| {
            self.view.is_alive(*store) && self.view.is_sound(shard, *store) && !self.view.is_full(*store)
        };
        let can_spare = members.len() >= self.map.wanted(shard.namespace)
            && members.iter().filter(|store| is_healthy(store)).count() == members.len() - 1;
        let can_move =
            !row.learners.as_slice().is_empty() || self.nodes_with_space(shard, row).next().is_some();
        if !is_behind || !can_spare || can_move {
            return None;
        }

        let mib_on = |store: StoreId| {
            let sizes = by_shard(&self.view.loads.get(&store)?.shard_mib);
            Some(
                sizes.filter(|(other, _)| row.range(shard).contains(*other)).map(|(_, mib)| mib).sum::<u64>(),
            )
        };
        let own_mib = mib_on(full)?;
        let freed_mib = own_mib.checked_sub(mib_on(manager)?)?;
        (freed_mib > (own_mib / FREED_PART).min(FREED_MIB_ENOUGH)).then_some(full)
    }

    fn nodes_with_space(&self, shard: ShardId, row: &GroupRow) -> impl Iterator<Item = StoreId> {
        self.free_nodes(shard, row).filter(move |store| self.is_up(*store) && self.has_space(shard, *store))
    }

    /// Chooses a learner that will replace a member with a full disk. The group's surplus member is then removed as
    /// after any move.
    pub(super) fn relief(&mut self, shard: ShardId, row: &GroupRow) -> Option<StoreId> {
        let members = row.members().as_slice();
        let full = members.iter().copied().find(|store| self.full.contains(store))?;
        let staying = Vec::from_iter(members.iter().copied().filter(|store| *store != full));

        let (_, chosen) = self.spread.cheapest(shard, self.nodes_with_space(shard, row), &staying)?;
        self.add_learner(shard, chosen);
        Some(chosen)
    }
}

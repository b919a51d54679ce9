//! Moves replicas away from full disks, replaces outdated ones that have no space to catch up, and keeps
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
    /// Records since when each node has reported a full disk without a break.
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
    /// a quarter for compaction. A node that has not reported its free space is assumed to have enough.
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

    /// Returns a member that has fallen behind and has no space to catch up, although a new replica would fit.
    ///
    /// It is removed like a damaged one, deletes its replica, and gets a new one. That happens only while all other members
    /// are healthy.
    pub(super) fn outdated_member(
        &self,
        shard: ShardId,
        row: &GroupRow,
        manager: StoreId,
    ) -> Option<StoreId> {
        let members = row.members().as_slice();
        let is_outdated = |store: &StoreId| {
            self.has_missed_deletes(shard, row, *store, manager)
                || self.needs_space_of_copy(shard, row, *store, manager)
        };
        let outdated = members.iter().copied().filter(|store| *store != manager).find(is_outdated)?;

        let is_healthy = |store: &StoreId| {
            self.view.is_alive(*store)
                && self.view.is_sound(shard, *store)
                && !self.view.is_full(*store)
                && !self.lacks_space_for_copy(shard, *store)
        };
        let can_spare = members.len() >= self.map.wanted(shard.namespace)
            && members.iter().filter(|store| **store != outdated).all(is_healthy);
        can_spare.then_some(outdated)
    }

    /// Returns whether the member `store` has fallen behind on a full disk, and its replica is much larger than that of
    /// the leader `manager`, so that a new copy would free space. Returns `false` if the replica can move to another
    /// node instead, because a move never lowers the number of replicas.
    fn has_missed_deletes(&self, shard: ShardId, row: &GroupRow, store: StoreId, manager: StoreId) -> bool {
        let report_of = |store| self.view.replicas.get(&store);
        let is_behind = report_of(store).is_some_and(|report| report.is_exhausted)
            || report_of(manager).is_some_and(|report| report.lagging.contains(&store));
        if !self.full.contains(&store) || !is_behind {
            return false;
        }
        if !row.learners.as_slice().is_empty() || self.nodes_with_space(shard, row).next().is_some() {
            return false;
        }

        let Some(own_mib) = self.replica_mib(shard, row, store) else { return false };
        let Some(current_mib) = self.replica_mib(shard, row, manager) else { return false };
        own_mib.saturating_sub(current_mib) > (own_mib / FREED_PART).min(FREED_MIB_ENOUGH)
    }

    /// Returns whether a member needs a new copy of the group that fits only in place of its own, or on another node.
    fn needs_space_of_copy(&self, shard: ShardId, row: &GroupRow, store: StoreId, manager: StoreId) -> bool {
        if !self.lacks_space_for_copy(shard, store) {
            return false;
        }

        let free_bytes = self.view.loads.get(&store).and_then(|report| report.free_bytes);
        // The space that the member would have after deleting its replica.
        let room_mib = (free_bytes.unwrap_or(0) >> 20) + self.replica_mib(shard, row, store).unwrap_or(0);
        let fits = self.replica_mib(shard, row, manager).is_some_and(|current_mib| current_mib < room_mib);
        fits || self.nodes_with_space(shard, row).next().is_some()
    }

    fn lacks_space_for_copy(&self, shard: ShardId, store: StoreId) -> bool {
        self.view.replicas.get(&store).is_some_and(|report| report.without_space_for_copy.contains(&shard))
    }

    /// Returns the size of a node's replica of the group, if the node has reported its load.
    fn replica_mib(&self, shard: ShardId, row: &GroupRow, store: StoreId) -> Option<u64> {
        let sizes = by_shard(&self.view.loads.get(&store)?.shard_mib);
        Some(sizes.filter(|(other, _)| row.range(shard).contains(*other)).map(|(_, mib)| mib).sum())
    }

    fn nodes_with_space(&self, shard: ShardId, row: &GroupRow) -> impl Iterator<Item = StoreId> {
        self.free_nodes(shard, row)
            .filter(move |store| self.is_up_and_fit(*store) && self.has_space(shard, *store))
    }

    /// Chooses a learner that will replace a member with a full disk, and counts it for the rest of this round. The
    /// group's surplus member is then removed as after any move.
    pub(super) fn choose_relief_learner(&mut self, shard: ShardId, row: &GroupRow) -> Option<StoreId> {
        let members = row.members().as_slice();
        let full = members.iter().copied().find(|store| self.full.contains(store))?;
        let staying = Vec::from_iter(members.iter().copied().filter(|store| *store != full));

        let (_, chosen) = self.spread.cheapest(shard, self.nodes_with_space(shard, row), &staying)?;
        self.count_learner(shard, chosen);
        Some(chosen)
    }
}

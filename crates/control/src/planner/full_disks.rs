//! Moves replicas away from full disks, and keeps them from disks that they would fill.

use super::Round;
use crate::detector::View;
use crate::map::{GroupRow, ShardId};
use kvorum_sync::StoreId;
use std::collections::{BTreeMap, BTreeSet};

/// A disk must be full for this long without a break before its replicas move, because compaction may free it.
const FULL_FOR_MICROS: u64 = 15_000_000;
/// The free space that is not offered to replicas. It is twice the reserve of a store, so that a node that has given up
/// a replica for lack of space does not get it back.
const KEPT_BYTES: u64 = 128 << 20;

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

    /// Chooses a learner that will replace a member with a full disk. The group's surplus member is then removed as
    /// after any move.
    pub(super) fn relief(&mut self, shard: ShardId, row: &GroupRow) -> Option<StoreId> {
        let members = row.members().as_slice();
        let full = members.iter().copied().find(|store| self.full.contains(store))?;
        let staying = Vec::from_iter(members.iter().copied().filter(|store| *store != full));

        let candidates =
            self.free_nodes(shard, row).filter(|store| self.is_up(*store) && self.has_space(shard, *store));
        let (_, chosen) = self.spread.cheapest(shard, candidates, &staying)?;
        self.add_learner(shard, chosen);
        Some(chosen)
    }
}

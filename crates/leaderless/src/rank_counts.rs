//! Counts the slots of which a node is a replica. A node in a zone with fewer nodes has more than the others.

use crate::Placement;
use kvorum_model::SLOTS;
use kvorum_sync::StoreId;

/// The number of slots in whose preference list a node has each rank.
#[derive(Default)]
pub(crate) struct RankCounts {
    /// The fingerprint of the placement that was counted.
    placement: u64,
    slots_by_rank: Vec<u16>,
}

impl RankCounts {
    /// Returns the number of slots of which `store` is a replica if each slot has `from` replicas.
    pub(crate) fn replicated_slots(&mut self, placement: &Placement, store: StoreId, from: u8) -> u16 {
        // The counts are cached, because computing them ranks all slots, and each namespace with a size limit needs them
        // once a second.
        if self.placement != placement.fingerprint() {
            *self = RankCounts::of(placement, store);
        }

        self.slots_by_rank.iter().take(from.into()).sum()
    }

    fn of(placement: &Placement, store: StoreId) -> RankCounts {
        let mut slots_by_rank = vec![0; placement.node_count()];
        for slot in 0..SLOTS {
            if let Some(rank) = placement.rank(slot, store) {
                slots_by_rank[usize::from(rank)] += 1;
            }
        }
        RankCounts { placement: placement.fingerprint(), slots_by_rank }
    }
}

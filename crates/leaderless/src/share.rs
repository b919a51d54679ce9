//! How much of an available namespace this node stores. A node in a zone with fewer nodes stores more than the others.

use crate::Placement;
use crate::service::LeaderlessService;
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

impl LeaderlessService {
    /// Returns the number of slots of which this node is a replica if each slot has `from` replicas.
    pub fn replicated_slots(&self, from: u8) -> u16 {
        let placement = self.placement();

        // Counting ranks every slot, and each namespace with a size limit asks once a second.
        let mut counts = self.rank_counts.lock();
        if counts.placement != placement.fingerprint() {
            *counts = RankCounts::of(&placement, self.me);
        }

        counts.slots_by_rank.iter().take(from.into()).sum()
    }
}

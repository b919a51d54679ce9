//! Decides when shards are compared. Recent writes differ between replicas only because they are still in
//! flight, so a shard is compared once it is quiescent. A shard that is written continuously is still
//! compared periodically.

use kvorum_sync::StoreId;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long a shard must go without writes to count as quiescent.
const QUIESCENT_AFTER: Duration = Duration::from_secs(1);

/// The interval after which anti-entropy compares a shard with a peer even if the shard is still being
/// written to.
const COMPARE_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// A namespace id and a shard index.
pub(super) type Shard = (u16, u16);

/// The last write and the last comparison of each shard.
#[derive(Default)]
pub(super) struct RepairSchedule {
    /// The last observed change count of each shard, and when that count was first observed.
    changes: HashMap<Shard, (u64, Instant)>,
    /// When the last comparison of each shard with each peer began.
    compared_at: HashMap<(Shard, StoreId), Instant>,
}

impl RepairSchedule {
    /// Returns whether a shard should be compared with node `with` now: if it has had no recent writes, or has not been
    /// compared with that node for `COMPARE_INTERVAL_MAX`. `changes` is its change count since startup, which is
    /// remembered, so that later calls can tell for how long it has stayed the same.
    pub(super) fn is_due(&mut self, index: Shard, with: StoreId, changes: u64, now: Instant) -> bool {
        let (before, since) = self.changes.entry(index).or_insert((0, now));
        if *before != changes {
            *before = changes;
            *since = now;
        }

        let is_quiescent = changes == 0 || now.saturating_duration_since(*since) >= QUIESCENT_AFTER;
        is_quiescent
            || self
                .compared_at
                .get(&(index, with))
                .is_none_or(|at| now.saturating_duration_since(*at) >= COMPARE_INTERVAL_MAX)
    }

    /// Records that a comparison of the shard with node `with` starts now.
    pub(super) fn begin_comparison(&mut self, index: Shard, with: StoreId, now: Instant) {
        self.compared_at.insert((index, with), now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLACE: Shard = (16, 3);
    const PEERS: [StoreId; 2] = [StoreId(2), StoreId(3)];

    #[test]
    fn a_continuously_written_shard_is_still_compared_periodically() {
        let (mut schedule, begun) = (RepairSchedule::default(), Instant::now());
        let mut comparisons = 0;
        for tick in 0..1200 {
            let now = begun + tick * QUIESCENT_AFTER / 10;
            if schedule.is_due(PLACE, PEERS[0], u64::from(tick) + 1, now) {
                schedule.begin_comparison(PLACE, PEERS[0], now);
                comparisons += 1;
            }
        }
        assert_eq!(comparisons, 4, "in two minutes");
    }

    #[test]
    fn a_quiescent_shard_is_compared_and_so_is_a_node_that_was_away() {
        let (mut schedule, begun) = (RepairSchedule::default(), Instant::now());
        assert!(schedule.is_due(PLACE, PEERS[0], 0, begun), "nothing was written");
        schedule.begin_comparison(PLACE, PEERS[0], begun);
        assert!(!schedule.is_due(PLACE, PEERS[0], 1, begun));
        assert!(schedule.is_due(PLACE, PEERS[1], 1, begun), "it was never compared");
        assert!(!schedule.is_due(PLACE, PEERS[0], 1, begun + QUIESCENT_AFTER / 2));
        assert!(schedule.is_due(PLACE, PEERS[0], 1, begun + QUIESCENT_AFTER));
        assert!(!schedule.is_due(PLACE, PEERS[0], 2, begun + QUIESCENT_AFTER), "written again");
        assert!(schedule.is_due(PLACE, PEERS[0], 3, begun + COMPARE_INTERVAL_MAX));
    }
}

//! Measures how long votes take, and scales openraft's timeouts accordingly.

use super::Inner;
use crate::pace::{Pace, quorum_latency_micros};
use kvorum_sync::StoreId;
use openraft::async_runtime::WatchReceiver;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

impl Inner {
    /// Estimates how long a majority of the voters takes to make an entry durable, from their sync and round-trip
    /// times, and scales the Raft timeouts accordingly. Must run on the control plane's thread, which stores the scale.
    pub(super) fn update_raft_timeouts(&self) {
        let metrics = self.raft.metrics();
        let is_founded = self.map().is_founded();
        let now = self.now();
        let (voters, term): (Vec<StoreId>, u64) = {
            let metrics = metrics.borrow_watched();
            (metrics.membership_config.voter_ids().map(StoreId).collect(), metrics.current_term)
        };

        let other_latencies = {
            let detector = self.detector.lock();
            // Before there is a cluster map no heartbeats report the other voters' sync latencies, so assume
            // zero.
            let sync =
                |store| detector.control_sync_micros(store, now).or_else(|| (!is_founded).then_some(0));
            let latency_of = |store: &StoreId| Some(sync(*store)? + self.links.round_trip_micros(*store));
            voters.iter().filter(|store| **store != self.me).filter_map(latency_of).collect()
        };
        let latency_micros =
            quorum_latency_micros(self.log_tree.sync_micros(), other_latencies, voters.len());
        self.quorum_latency_micros.store(latency_micros, Relaxed);

        // Draw a new random factor in each term, so that a failed election does not repeat.
        let chance = xxh3_64(&[self.boot.to_le_bytes(), term.to_le_bytes()].concat());
        Pace::of(latency_micros, chance as f64 / u64::MAX as f64).make_current();
    }

    /// Returns the timeout `at_most`, extended for the current latencies. May be called from any thread.
    pub(super) fn time_limit(&self, at_most: Duration) -> Duration {
        Pace::of(self.quorum_latency_micros.load(Relaxed), 0.0).time_limit(at_most)
    }
}

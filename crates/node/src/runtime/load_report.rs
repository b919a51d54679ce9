//! Measures the load of this node for the planner.

use super::Cluster;
use super::check_state::LoadMeter;
use kvorum_catalog::{ShardId, boot_time};
use kvorum_control::{LoadReport, ShardValue};

impl Cluster {
    /// Reports the load since the last report, if the next one is due.
    pub(super) fn report_load(&self) {
        let mut meter = self.checks.load_meter.lock();
        let now = boot_time::now();
        let micros = now.micros_since(meter.measured);
        if micros < self.control.load_interval_micros() {
            return;
        }

        let threads = self.transport.shared_threads().iter();
        let busy_micros: Vec<u64> =
            threads.map(|thread| thread.metrics().worker_total_busy_duration(0).as_micros() as u64).collect();
        let busy_permille = busy_permille(&meter.busy_micros, &busy_micros, micros);
        *meter = LoadMeter { measured: now, busy_micros, busy_permille };
        drop(meter);

        // Taking the totals resets them. They are reported per second, and the time under each latch in thousandths.
        let totals = self.traffic.take();
        let shard_mib = self.checks.shard_sizes.lock().each_mib();
        self.control.report_load(LoadReport {
            busy_permille,
            free_bytes: self.fs.free_bytes(self.store.path()).ok(),
            crossings: scaled(totals.crossings(), 1_000_000, micros),
            commands: scaled(totals.commands, 1_000_000, micros),
            latch_permille: scaled(totals.latch_micros, 1000, micros),
            pipelined: scaled(totals.pipelined, 1_000_000, micros),
            majority_micros: self.majority_micros(),
            shard_mib,
        });
    }

    /// Returns the round-trip time within which this node reaches a majority of the connected nodes.
    fn majority_micros(&self) -> Option<u64> {
        let map = self.control.map();
        let others = map.nodes.keys().filter(|store| **store != self.me && self.transport.is_up(**store));
        let mut times: Vec<u64> = others.map(|store| self.transport.round_trip_micros(*store)).collect();
        times.sort_unstable();

        // This node is part of the majority, so it needs half of the others, rounded up.
        let middle = times.len().checked_sub(1)? / 2;
        times.get(middle).copied()
    }
}

/// Multiplies each total by `factor / micros`, and omits zeros.
fn scaled(totals: impl IntoIterator<Item = (ShardId, u64)>, factor: u64, micros: u64) -> Vec<ShardValue> {
    let scale = |(shard, total): (ShardId, u64)| {
        (shard.namespace, shard.index, total.saturating_mul(factor) / micros)
    };
    totals.into_iter().map(scale).filter(|(_, _, value)| *value > 0).collect()
}

/// Returns the mean utilization of the busier half of the threads. The server uses the other half only while
/// cores are free, so those threads can be idle on a saturated node.
fn busy_permille(before: &[u64], after: &[u64], micros: u64) -> u64 {
    let mut busy: Vec<u64> =
        after.iter().zip(before).map(|(after, before)| after.saturating_sub(*before)).collect();
    busy.sort_unstable();

    let half = busy.len().div_ceil(2).max(1);
    let busier_half_micros: u64 = busy.iter().rev().take(half).sum();
    (busier_half_micros * 1000 / half as u64 / micros).min(1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_busier_half_of_the_threads_counts() {
        assert_eq!(busy_permille(&[5, 5, 5, 5], &[5, 95, 15, 75], 100), 800);
        assert_eq!(busy_permille(&[0], &[40], 100), 400);
        assert_eq!(busy_permille(&[], &[40], 100), 0, "the first measurement has no interval");
    }
}

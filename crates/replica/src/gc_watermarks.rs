//! Up to which version compaction may purge a replica's tree. Invariant: a watermark never passes
//! the durable applied index, because items above it may yet be retracted.

use kvorum_sync::{Moment, OpId};
use std::collections::VecDeque;

/// The gap between two samples is at most this fraction of their age, so a watermark is late by no more than
/// this fraction of its period. The number of samples grows with the logarithm of the period: about 250 for a
/// day.
const GAP_FRACTION: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct GcWatermarks {
    /// The applied index of the last durable record of it, and the shard's time there.
    durable: OpId,
    pub(super) time_ms: u64,
    /// The durable applied index at moments gone by, the oldest first.
    samples: VecDeque<(Moment, OpId)>,
    /// What the tree's history was cut at.
    pub(super) history: OpId,
    /// Up to where the tree may have dropped tombstones.
    pub(super) tombstones: OpId,
}

impl GcWatermarks {
    pub(super) fn applied_durable(&mut self, applied: OpId, time_ms: u64) {
        if applied > self.durable {
            (self.durable, self.time_ms) = (applied, time_ms);
        }
    }

    /// What the tree's history was cut at.
    pub(super) fn history(&self) -> OpId {
        self.history
    }

    /// Up to where the tree may have dropped tombstones.
    pub(super) fn tombstones(&self) -> OpId {
        self.tombstones
    }

    /// The floors of a tree that is new here, and of which no history at or below `history` is given out: it may have been cut elsewhere, or in an
    /// earlier run.
    pub(super) fn of_tree(history: OpId) -> GcWatermarks {
        GcWatermarks { history, ..GcWatermarks::default() }
    }

    /// Records the durable applied index, and drops the samples that no period of up to `longest_micros` needs.
    pub(super) fn sample(&mut self, now: Moment, longest_micros: u64) {
        while self.samples.get(1).is_some_and(|(at, _)| now.micros_since(*at) >= longest_micros) {
            self.samples.pop_front();
        }
        if self.samples.back().is_some_and(|(_, last)| *last >= self.durable) {
            return;
        }
        self.samples.push_back((now, self.durable));
        let mut index = 1;
        while let Some(&(newer, _)) = self.samples.get(index + 1) {
            let (older, _) = self.samples[index - 1];
            if newer.micros_since(older) <= now.micros_since(newer) / GAP_FRACTION {
                self.samples.remove(index);
            } else {
                index += 1;
            }
        }
    }

    /// The applied index that was durable so long ago.
    pub(super) fn aged(&self, now: Moment, micros: u64) -> OpId {
        let old = self.samples.iter().rev().find(|(at, _)| now.micros_since(*at) >= micros);
        old.map_or(OpId::ZERO, |(_, op)| *op)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    /// The samples were halved whenever there were 128, so under steady writes only the very first one grew
    /// older than eight minutes: followers never dropped a tombstone.
    #[test]
    fn under_steady_writes_a_watermark_is_never_early_and_at_most_a_tenth_late() {
        let periods = [5, 600, 36 * 3600];
        let mut floors = GcWatermarks::default();
        for second in 1..=48 * 3600 {
            let now = Moment(second * SECOND);
            floors.applied_durable(OpId::from_version(second), second);
            floors.sample(now, periods[2] * SECOND);
            assert!(floors.samples.len() <= 320, "{} samples", floors.samples.len());
            for period in periods {
                let (watermark, due) =
                    (floors.aged(now, period * SECOND).version(), second.saturating_sub(period));
                assert!(watermark <= due, "early at {second} s with a period of {period} s");
                assert!(
                    watermark + period / 10 >= due,
                    "{watermark} at {second} s with a period of {period} s"
                );
            }
        }
    }

    #[test]
    fn the_last_write_before_a_pause_ages_and_older_samples_are_dropped() {
        let mut floors = GcWatermarks::default();
        for second in 1..=2000 {
            floors.applied_durable(OpId::from_version(second.min(1000)), second);
            floors.sample(Moment(second * SECOND), 600 * SECOND);
        }
        assert_eq!(floors.aged(Moment(2000 * SECOND), 600 * SECOND), OpId::from_version(1000));
        assert_eq!(floors.samples.len(), 1);
    }
}

//! The GC watermarks: the versions up to which compaction may purge a replica's tree. A watermark never
//! passes the durable applied index, because items above it may still be retracted.

use kvorum_history::Retention;
use kvorum_sync::{Moment, OpId};
use std::collections::VecDeque;

/// The gap between two samples of the applied index is at most `1 / GAP_FRACTION` of their age, so a
/// watermark is late by no more than that fraction of its retention period. The number of samples grows with
/// the logarithm of the period: about 250 for a day.
const GAP_FRACTION: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct GcWatermarks {
    /// The highest applied index that is durable in the store. `time_ms` is the replica group's time for key
    /// expiry at that index.
    durable: OpId,
    pub(super) time_ms: u64,
    /// Samples of the durable applied index over time, oldest first.
    samples: VecDeque<(Moment, OpId)>,
    /// The longest retention period for which samples are kept.
    pub(super) longest_micros: u64,
    /// The earliest time at which the history is trimmed again.
    pub(super) trimmed_next: Moment,
    /// The time until which tombstones have no grace period, because the disk has been full.
    pub(super) short_of_space_until: Moment,
    /// The version up to which other replicas can get no log entries or old versions from this one.
    pub(super) history: OpId,
    /// The versions that the trees keep beyond that, for reads of the past.
    pub(super) retention: Retention,
    /// The version up to which the tree may have purged tombstones.
    pub(super) tombstones: OpId,
}

impl GcWatermarks {
    pub(super) fn applied_durable(&mut self, applied: OpId, time_ms: u64) {
        if applied > self.durable {
            self.durable = applied;
            self.time_ms = time_ms;
        }
    }

    /// Returns the version up to which the tree's history may have been purged.
    pub(super) fn history(&self) -> OpId {
        self.history
    }

    /// Returns the version up to which the tree may have purged tombstones.
    pub(super) fn tombstones(&self) -> OpId {
        self.tombstones
    }

    /// Returns the watermarks for a tree that was just opened or installed. History at or below `history` is
    /// not served, because it may have been purged on another node or before a restart.
    pub(super) fn of_tree(history: OpId) -> GcWatermarks {
        GcWatermarks { history, ..GcWatermarks::default() }
    }

    /// Records the durable applied index, and drops the samples that no retention period of up to
    /// `longest_micros` needs.
    pub(super) fn sample(&mut self, now: Moment, longest_micros: u64) {
        // The oldest sample is needed only until the next one is old enough for the longest period.
        while self.samples.get(1).is_some_and(|(taken_at, _)| now.micros_since(*taken_at) >= longest_micros) {
            self.samples.pop_front();
        }

        if self.samples.back().is_some_and(|(_, last)| *last >= self.durable) {
            return;
        }
        self.samples.push_back((now, self.durable));

        // Drop each sample whose neighbours are close enough to each other for their age.
        let mut index = 1;
        while let Some(&(newer, _)) = self.samples.get(index + 1) {
            let (older, _) = self.samples[index - 1];
            let gap_micros_max = now.micros_since(newer) / GAP_FRACTION;
            if newer.micros_since(older) <= gap_micros_max {
                self.samples.remove(index);
            } else {
                index += 1;
            }
        }
    }

    /// Returns the applied index that was durable `micros` microseconds ago.
    pub(super) fn aged(&self, now: Moment, micros: u64) -> OpId {
        let sample = self.samples.iter().rev().find(|(taken_at, _)| now.micros_since(*taken_at) >= micros);
        sample.map_or(OpId::ZERO, |(_, op)| *op)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    /// Regression: the samples of the applied index were halved whenever there were 128 of them. Under steady
    /// writes only the first sample grew older than eight minutes, so the tombstone watermark stood still and
    /// followers never purged a tombstone.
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

//! Measures the size of a namespace's history as the bytes that its commits have written.

use crate::past::ShardHistory;
use crate::stamp::Stamp;
use kvorum_catalog::Result;
use kvorum_engine::{Snapshot, Tree, TreeId};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The number of change records that one update reads, so that measuring a long history after a start takes many.
const RECORDS_MAX: usize = 200_000;
/// The number of periods into which a history is divided, and their least length.
const PERIODS: u64 = 1024;
const PERIOD_MS_MIN: u64 = 250;

/// The bytes that were written to the shards on this node, by time. Each change record is read once.
#[derive(Debug, Default)]
pub struct HistoryMeter {
    /// The stamp up to which the records of each tree have been counted.
    counted: Vec<(TreeId, Stamp)>,
    /// The bytes written in each period. The key is its exclusive end, in Unix milliseconds.
    periods: BTreeMap<u64, u64>,
    horizon: Option<Stamp>,
}

impl HistoryMeter {
    /// Adds the sizes of the new change records of `trees` to the meter, and forgets the periods before the history's
    /// horizon. The sizes are scaled up from these trees to a namespace with `shards` shards. Reads at most `RECORDS_MAX`
    /// records, and starts over if the set of trees has changed. Blocks. The horizon is the oldest point of the history
    /// that can still be read.
    pub fn update(&mut self, trees: &[&Tree], shards: u16, snapshot: &Snapshot) -> Result<()> {
        let ids = trees.iter().map(|tree| tree.id());
        if !ids.clone().eq(self.counted.iter().map(|(id, _)| *id)) {
            *self = HistoryMeter {
                counted: ids.map(|id| (id, Stamp::default())).collect(),
                ..HistoryMeter::default()
            };
        }

        self.horizon = None;
        let mut records_left = RECORDS_MAX;
        for (tree, (_, counted)) in trees.iter().zip(&mut self.counted) {
            let Some(history) = ShardHistory::open(tree, snapshot)? else { continue };
            let horizon = history.window.horizon;
            self.horizon = self.horizon.max(Some(horizon));
            // The loop goes on without reading records, because the horizons of all trees are needed.
            if records_left == 0 {
                continue;
            }

            // For each period with new records: its end in Unix milliseconds, and the bytes that were written in it.
            let mut found: Vec<(u64, u64)> = Vec::new();
            let read = history.sizes_after(horizon.max(*counted), |stamp, bytes| {
                match found.last_mut() {
                    Some((end_ms, sum)) if stamp.time_ms() < *end_ms => *sum += bytes,
                    _ => found.push((end_of_period(stamp, horizon), bytes)),
                }
                *counted = stamp;
                records_left -= 1;
                if records_left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });

            // `counted` has passed these records, so they are added even if the read has failed after them.
            for (end_ms, bytes) in found {
                *self.periods.entry(end_ms).or_default() += bytes * u64::from(shards) / trees.len() as u64;
            }
            read?;
        }

        let first_end_ms = self.horizon.map_or(u64::MAX, |horizon| horizon.time_ms() + 1);
        self.periods = self.periods.split_off(&first_end_ms);
        Ok(())
    }

    /// Returns the size of the history in bytes.
    pub fn bytes(&self) -> u64 {
        self.periods.values().sum()
    }

    /// Returns the time at which the history begins, in Unix milliseconds.
    pub fn oldest_ms(&self) -> Option<u64> {
        self.horizon.map(Stamp::time_ms)
    }

    /// Returns the time at which the history would have to begin to fit into `bytes_max`, or `None` if it fits.
    pub fn oldest_ms_within(&self, bytes_max: u64) -> Option<u64> {
        let mut total = 0;
        self.periods.iter().rev().find_map(|(end_ms, bytes)| {
            total += bytes;
            (total > bytes_max).then_some(*end_ms)
        })
    }
}

/// Returns the exclusive end of the period that `stamp` falls into, in Unix milliseconds.
fn end_of_period(stamp: Stamp, horizon: Stamp) -> u64 {
    let history_ms = stamp.time_ms() - horizon.time_ms();
    let period_ms = (history_ms / PERIODS).max(PERIOD_MS_MIN).next_power_of_two();
    (stamp.time_ms() + 1).next_multiple_of(period_ms)
}

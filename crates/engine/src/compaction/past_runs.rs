//! The compactions of the past: the oldest runs are dropped whole, and small runs are merged so that a read has few
//! to search. No entry is examined for whether it is still needed.

use super::backlog::Relief;
use super::job::{Job, Outcome};
use super::replace::Removed;
use super::rewrite::{Layout, PAST_LEVEL, Rewritten, Sink, current_entry};
use super::stream::{DropSummary, KeptEntry};
use super::throttle::Throttle;
use crate::error::Result;
use crate::iter::{Bounds, Cursor, LevelCursor, Merge};
use crate::mutations::{Mutation, has_test_mutation};
use crate::sst::Reading;
use crate::store::Shared;
use crate::tree::{Sources, TreeState};
use crate::types::Space;
use crate::version::{FloorKind, Run, Until};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The number of runs that a merge takes at least.
const MERGED_RUNS_MIN: usize = 8;
/// A merged run has at most this part of the past, because it stays until its newest entry is unneeded.
const MERGED_PART: u64 = 5;
/// A merged run is at least this many times as large as each input, so that an entry is rewritten only a few times.
const GROWTH_MIN: u64 = 4;

impl Shared {
    /// Runs one compaction of a tree's past, which stores old versions as runs of tables. Drops the oldest runs if
    /// the GC watermarks and the expiry horizon have passed them, and otherwise merges adjacent small runs if there
    /// are enough.
    pub(super) fn compact_past(&self, tree: &TreeState, job: Job) -> Result<Outcome> {
        let sources = tree.sources.load_full();
        let runs = sources.past.runs();

        let floor = tree.floor(FloorKind::History).min(tree.floor(FloorKind::Tombstone));
        let horizon = if has_test_mutation(Mutation::RunDroppedBeforeHorizon) {
            u64::MAX
        } else {
            tree.expiry_horizon()
        };
        let passed = sources.past.count_passed(|until| until.version <= floor && until.time <= horizon);
        if passed > 0 {
            self.drop_runs(tree, &runs[..passed])?;
            return Ok(Outcome::Compacted);
        }

        // A merge frees nothing, so it must not use the reserve.
        let bytes_max = self.disk.spare_bytes(self.stall.used()) / 2;
        let sizes: Vec<u64> = runs.iter().map(|run| run.file_bytes).collect();
        let Some(merged) = choose_merge(&sizes, bytes_max) else { return Ok(Outcome::NotNeeded) };
        let merged = &runs[merged];

        let space = self.take_space(&Removed::Runs(merged).files(), job);
        let Some(_space) = space else { return Ok(Outcome::Postponed) };
        self.merge_runs(tree, &sources, merged)?;
        Ok(Outcome::Compacted)
    }

    fn drop_runs(&self, tree: &TreeState, runs: &[Arc<Run>]) -> Result<()> {
        let mut nothing = Rewritten::nothing(&self.files);
        // Any entry of the runs may be a deletion, so the watermark of dropped tombstones must cover all of them.
        nothing.dropped.tombstone = runs.iter().map(|run| run.largest_version).max();
        self.replace(tree, Removed::Runs(runs), nothing, PAST_LEVEL)?;

        let tables: usize = runs.iter().map(|run| run.tables.len()).sum();
        self.compactions.counters.moves.fetch_add(tables as u64, Relaxed);
        Ok(())
    }

    /// Merges adjacent runs of a tree's past, given oldest first, into one, so that reads of old versions have fewer
    /// to search. Every entry is kept.
    fn merge_runs(&self, tree: &TreeState, sources: &Sources, runs: &[Arc<Run>]) -> Result<()> {
        let inputs = Removed::Runs(runs).files();
        let properties = || inputs.iter().map(|file| &file.meta.properties);
        let layout = Layout {
            level: PAST_LEVEL,
            table_bytes: self.file_bytes_max(),
            cuts: &[],
            victims: &[],
            blobs: &sources.blobs,
            largest_sequence: properties().map(|p| p.largest_sequence).max().unwrap_or(0),
            purged_upto: properties().map(|p| p.purged_upto).min().unwrap_or(0),
        };

        // The loan accounts for the disk space of the outputs. The past is not part of the backlog, so there is no
        // relief.
        let mut loan = self.disk.lend_to_compaction();
        let mut throttle = Throttle::new(self, tree, &inputs, Relief::default());
        let mut progress = |entries, written| throttle.progress(entries, written);
        let mut sink = Sink::new(self, layout, &mut loan, &mut progress);
        let mut merge = merged(runs)?;
        while let Some(entry) = current_entry(&merge)? {
            sink.add(Space::Data, KeptEntry { keep_sequence: entry.sequence > 0, entry, is_past: true })?;
            merge.advance()?;
            sink.count_entry()?;
        }

        // The merged run is needed for as long as any of its inputs was.
        let until = runs.iter().map(|run| run.until).fold(Until::default(), Until::max);
        let mut written = sink.finish(until, DropSummary::default())?;
        // The run takes the place of the oldest input. A concurrent flush may add a run among the inputs, and its
        // tombstones must stay behind what they hide.
        written.run_number = runs[0].number;
        self.replace_rewritten(tree, Removed::Runs(runs), written, PAST_LEVEL)
    }
}

fn merged(runs: &[Arc<Run>]) -> Result<Merge> {
    let mut cursors: Vec<Box<dyn Cursor>> = Vec::new();
    for run in runs.iter().rev() {
        cursors.push(Box::new(LevelCursor::new(&run.tables, &Bounds::all(), false, Reading::Bulk)?));
    }
    Ok(Merge::new(cursors, Space::Data, false))
}

/// Chooses adjacent runs of the past to merge, given the size of each, and prefers the smallest merge. Returns `None`
/// if no range of at least `MERGED_RUNS_MIN` runs is `GROWTH_MIN` times as large as its largest run, and within both
/// `bytes_max` and a fixed part of the total size.
fn choose_merge(sizes: &[u64], bytes_max: u64) -> Option<Range<usize>> {
    let bytes_max = bytes_max.min(sizes.iter().sum::<u64>() / MERGED_PART);
    let shortest_from = |start: usize| {
        let mut sum = 0;
        let mut largest = 0;
        for (index, size) in sizes.iter().enumerate().skip(start) {
            sum += size;
            largest = largest.max(*size);
            if sum > bytes_max {
                return None;
            }
            if index + 1 - start >= MERGED_RUNS_MIN && sum >= largest * GROWTH_MIN {
                return Some((sum, start..index + 1));
            }
        }
        None
    };
    (0..sizes.len()).filter_map(shortest_from).min_by_key(|(sum, _)| *sum).map(|(_, runs)| runs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::sim::Dice;

    /// Adds 20,000 runs, of which the newest 5,000 are needed. Returns the largest number of runs, and how often each
    /// byte was rewritten.
    fn simulate(mut size: impl FnMut() -> u64) -> (usize, u64) {
        let mut sizes = Vec::new();
        let mut ends = Vec::new();
        let (mut most, mut added, mut rewritten) = (0, 0, 0);
        for now in 0..20_000 {
            let bytes = size();
            added += bytes;
            sizes.push(bytes);
            ends.push(now + 5000);

            let passed = ends.iter().take_while(|end| **end <= now).count();
            sizes.drain(..passed);
            ends.drain(..passed);
            while let Some(runs) = choose_merge(&sizes, u64::MAX) {
                let sum = sizes[runs.clone()].iter().sum();
                rewritten += sum;
                sizes.splice(runs.clone(), [sum]);
                ends.drain(runs.start..runs.end - 1);
            }
            most = most.max(sizes.len());
        }
        (most, rewritten.div_ceil(added))
    }

    #[test]
    fn runs_stay_few_and_are_rewritten_only_a_few_times() {
        let (most, rewrites) = simulate(|| 1000);
        assert!(most <= 64 && rewrites <= 4, "{most} runs, {rewrites} rewrites");

        let mut dice = Dice::new(1);
        let (most, rewrites) = simulate(|| if dice.one_in(9) { 50_000 } else { 1 + dice.below(1000) });
        assert!(most <= 160 && rewrites <= 4, "{most} runs, {rewrites} rewrites");
    }
}

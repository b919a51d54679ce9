//! The work that awaits compaction in all trees, and the rate of writes that it allows.
//!
//! The backlog has two measures: the bytes that must move down, summed over all trees, and the depth of the deepest
//! level 0. The *pressure* says how far the worse of them is between where writes begin to slow down and where they would
//! stop. The rate falls steadily with the pressure, so it settles at what compaction sustains.
//!
//! A running compaction counts by its progress. Otherwise the rate would sink during a long one and jump at its end.

use super::strategy::{Aim, LEVEL_0_TABLES_MAX};
use crate::options::Settings;
use crate::types::TreeId;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};

/// One table of depth, in the units of [`TreeBacklog::depth`].
pub(super) const TABLE: u64 = 1000;
/// The depth of level 0 at which it is compacted however small it is.
const DEPTH_DUE: u64 = LEVEL_0_TABLES_MAX as u64 * TABLE;
/// The depths at which the pressure is 0 and 1. They are far apart, because a tree gains dozens of tables while it is merged
/// downwards, and that should not decide the rate.
const DEPTH_SLOW: u64 = 12 * TABLE;
const DEPTH_SLOWEST: u64 = 60 * TABLE;
/// The depth at which the flushes of a tree wait. Only a tree whose compactions fail should reach it.
pub(super) const DEPTH_STOP: u64 = 64 * TABLE;

/// The bytes at which compaction ignores its rate limit, and at which the pressure begins, in multiples of the write
/// buffers.
const BUDGETS_URGENT: u64 = 3;
const BUDGETS_SLOW: u64 = 4;
/// The further bytes at which the pressure is 1: this multiple of the write buffers, and this part of the base levels.
/// Their size counts, because a merge into a large level is efficient only for a large level 0.
const BUDGETS_RANGE: u64 = 24;
const BASE_PART: u64 = 4;

/// The time in which writes may fill the write buffers at a pressure of about 0.4, where the rate depends least on the
/// pressure. Large stores sustain roughly that.
const FILL_SECONDS: f64 = 8.0;
/// The lowest rate, relative to that of [`Backlog::scale_bytes_per_second`].
const RATE_MIN: f64 = 1.0 / 1024.0;

/// The work that awaits compaction in one tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TreeBacklog {
    /// The bytes that must move down, each counted once for every level that it has to pass.
    pub(super) bytes: u64,
    /// The number of tables in level 0 that a lookup may have to search, in thousandths.
    pub(super) depth: u64,
    /// The size of the level into which level 0 is merged.
    pub(super) base_bytes: u64,
    /// The uncompressed size of level 0.
    pub(super) raw_bytes: u64,
}

/// What a running compaction will remove from the backlog of its tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Relief {
    pub(super) bytes: u64,
    pub(super) depth: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) waiting: TreeBacklog,
    /// The part of that which the running compaction has done.
    pub(super) done: Relief,
    /// Whether the last compaction of the tree has failed. Slowing down writes would not help it, so it does not count.
    pub(super) has_failed: bool,
}

impl Entry {
    /// Returns the tree's backlog minus what its running compaction has done. It is empty after a failed
    /// compaction, because slowing down writes would not help.
    fn remaining(&self) -> TreeBacklog {
        if self.has_failed {
            return TreeBacklog::default();
        }
        TreeBacklog {
            bytes: self.waiting.bytes.saturating_sub(self.done.bytes),
            depth: self.waiting.depth.saturating_sub(self.done.depth),
            ..self.waiting
        }
    }
}

pub(crate) struct Backlog {
    budget_bytes: u64,
    level_0_bytes: u64,
    totals: Mutex<Totals>,
}

#[derive(Default)]
struct Totals {
    trees: HashMap<TreeId, Entry>,
    bytes: u64,
    base_bytes: u64,
    raw_bytes: u64,
    by_depth: BTreeSet<(u64, TreeId)>,
    by_bytes: BTreeSet<(u64, TreeId)>,
}

impl Backlog {
    pub(crate) fn new(settings: &Settings) -> Backlog {
        Backlog {
            budget_bytes: settings.write_budget_bytes(),
            level_0_bytes: settings.level_0_bytes(),
            totals: Mutex::default(),
        }
    }

    /// Changes the entry of a tree, and passes the new limit on the rate of writes to `publish`. Both run under the lock,
    /// so that an older state never replaces a newer one. The limit is in bytes per second, or `None` if there is none.
    pub(super) fn update(
        &self,
        tree: TreeId,
        change: impl FnOnce(&mut Entry),
        publish: impl FnOnce(Option<u64>),
    ) {
        let mut totals = self.totals.lock();
        let mut entry = totals.trees.remove(&tree).unwrap_or_default();
        // Take the tree's former share out of the totals. Its new share is added after the change.
        let former = entry.remaining();
        totals.bytes -= former.bytes;
        totals.base_bytes -= former.base_bytes;
        totals.raw_bytes -= former.raw_bytes;
        totals.by_depth.remove(&(former.depth, tree));
        totals.by_bytes.remove(&(former.bytes, tree));

        change(&mut entry);
        if entry != Entry::default() {
            let remaining = entry.remaining();
            totals.trees.insert(tree, entry);
            totals.bytes += remaining.bytes;
            totals.base_bytes += remaining.base_bytes;
            totals.raw_bytes += remaining.raw_bytes;
            totals.by_depth.insert((remaining.depth, tree));
            totals.by_bytes.insert((remaining.bytes, tree));
        }

        publish(self.bytes_per_second(self.pressure(&totals)));
    }

    /// Returns how far compaction is behind, from 0 (writes are not limited) to 1 (they get the lowest rate). The
    /// worse of two measures counts: the bytes that await compaction in all trees, and the depth of the deepest level
    /// 0.
    fn pressure(&self, totals: &Totals) -> f64 {
        let excess_bytes = totals.bytes.saturating_sub(self.budget_bytes * BUDGETS_SLOW);
        let range_bytes = self.budget_bytes * BUDGETS_RANGE + totals.base_bytes / BASE_PART;
        let by_bytes = excess_bytes as f64 / range_bytes as f64;

        let depth = totals.by_depth.last().map_or(0, |(depth, _)| *depth);
        let by_depth = depth.saturating_sub(DEPTH_SLOW) as f64 / (DEPTH_SLOWEST - DEPTH_SLOW) as f64;
        // Tiny tables, such as those of flushes on request, are merged in no time. Slower writes would not help.
        let weight = totals.raw_bytes as f64 / (self.budget_bytes * BUDGETS_SLOW) as f64;

        by_bytes.max(by_depth * weight.min(1.0)).min(1.0)
    }

    /// Returns the rate that a pressure allows. It is unlimited at 0, so that it has no step where it begins. Towards 1 it
    /// flattens, so that single flushes change it little even on a slow device.
    fn bytes_per_second(&self, pressure: f64) -> Option<u64> {
        if pressure == 0.0 {
            return None;
        }

        let room = 1.0 - pressure;
        let factor = (room * room / pressure).max(RATE_MIN);
        Some((self.scale_bytes_per_second() * factor) as u64)
    }

    fn scale_bytes_per_second(&self) -> f64 {
        self.budget_bytes as f64 / FILL_SECONDS
    }

    /// Returns whether writes are slowed down by the backlog, or soon would be.
    pub(super) fn is_urgent(&self) -> bool {
        let totals = self.totals.lock();
        let is_deep = totals.by_depth.last().is_some_and(|(depth, _)| *depth >= DEPTH_SLOW);
        is_deep || totals.bytes >= self.budget_bytes * BUDGETS_URGENT
    }

    /// Returns whether so much data is waiting that writes are slowed down.
    pub(super) fn is_large(&self) -> bool {
        self.totals.lock().bytes >= self.budget_bytes * BUDGETS_SLOW
    }

    /// Returns whether the last compaction of a tree has failed.
    pub(super) fn has_failed(&self, tree: TreeId) -> bool {
        self.totals.lock().trees.get(&tree).is_some_and(|entry| entry.has_failed)
    }

    /// Returns by how much the running compaction of a tree counts as having reduced its depth.
    pub(super) fn depth_done(&self, tree: TreeId) -> u64 {
        self.totals.lock().trees.get(&tree).map_or(0, |entry| entry.done.depth)
    }

    /// Returns the trees that should be compacted before others, the most urgent first, and up to `count` for each reason.
    /// Under a large backlog, the last thread that is free only keeps level 0 shallow. If all were busy with long merges, all
    /// other trees would grow deep meanwhile, and the rate would fall until they are flat again.
    ///
    /// The reasons are a deep level 0, and many bytes that must move down. Each tree comes with the aim of its
    /// compaction, and may be listed more than once.
    pub(super) fn most_urgent(&self, count: usize, is_last_thread: bool) -> Vec<(TreeId, Aim)> {
        let is_large = self.is_large();
        let totals = self.totals.lock();
        let mut urgent = Vec::new();
        let mut add = |trees: &BTreeSet<(u64, TreeId)>, minimum: u64, aim: Aim| {
            urgent.extend(trees.range((minimum, 0)..).rev().take(count).map(|(_, tree)| (*tree, aim)));
        };

        if is_large && is_last_thread {
            add(&totals.by_depth, DEPTH_DUE, Aim::Depth);
            return urgent;
        }

        // First the trees that are so deep that they slow down writes.
        add(&totals.by_depth, DEPTH_SLOW, Aim::Depth);
        if is_large {
            // The sum over all trees slows down writes, so a tree with any waiting data qualifies.
            add(&totals.by_bytes, 1, Aim::Bytes);
        } else {
            // Otherwise only trees that have reached an ordinary threshold for compaction qualify.
            add(&totals.by_bytes, self.level_0_bytes, Aim::Any);
            add(&totals.by_depth, DEPTH_DUE, Aim::Any);
        }
        urgent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: u64 = 64 << 20;

    fn set(backlog: &Backlog, tree: TreeId, entry: Entry) -> Option<u64> {
        let mut rate = None;
        backlog.update(tree, |known| *known = entry, |limit| rate = limit);
        rate
    }

    fn waiting(bytes: u64, tables: u64) -> Entry {
        Entry {
            waiting: TreeBacklog { bytes, depth: tables * TABLE, base_bytes: 0, raw_bytes: 4 * BUDGET },
            ..Entry::default()
        }
    }

    /// Regression test: only the largest level 0 counted, so the flushes of many trees stopped without a warning.
    #[test]
    fn the_rate_falls_with_the_backlog_of_all_trees() {
        let backlog = Backlog::new(&Settings::default());
        let rates: Vec<_> = (0..16).map(|tree| set(&backlog, tree, waiting(BUDGET, 2))).collect();

        assert_eq!(rates[..4], [None; 4]);
        assert!(rates[4..].is_sorted_by(|earlier, later| earlier > later), "{rates:?}");
        assert_eq!((0..16).map(|tree| set(&backlog, tree, Entry::default())).last(), Some(None));
    }

    #[test]
    fn a_tree_whose_compaction_fails_does_not_slow_down_the_others() {
        let backlog = Backlog::new(&Settings::default());
        assert!(set(&backlog, 1, waiting(0, 30)).is_some());
        assert_eq!(backlog.most_urgent(4, false)[0], (1, Aim::Depth));

        assert_eq!(set(&backlog, 1, Entry { has_failed: true, ..waiting(0, 30) }), None);
        assert!(backlog.most_urgent(4, false).is_empty());
    }

    /// Regression test: all threads merged downwards at once, and the depth of the other trees halved the rate every minute.
    #[test]
    fn the_last_thread_only_keeps_level_0_shallow() {
        let backlog = Backlog::new(&Settings::default());
        set(&backlog, 1, waiting(5 * BUDGET, 2));
        set(&backlog, 2, waiting(BUDGET, 8));

        assert_eq!(backlog.most_urgent(4, false)[0], (1, Aim::Bytes));
        assert_eq!(backlog.most_urgent(4, true), [(2, Aim::Depth)]);
    }
}

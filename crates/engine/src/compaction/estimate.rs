//! Estimates the backlog of a tree from its tables, and keeps the store's total up to date.

use super::backlog::{DEPTH_STOP, Entry, Relief, TABLE, TreeBacklog};
use super::strategy::{LEVELS, SETTLED_PART, Shape, Targets, bytes_of};
use crate::sst::TableMeta;
use crate::store::Shared;
use crate::tree::TreeState;

/// This many tables of level 0 count as a depth of one even if they do not overlap, because a lookup compares its key
/// with the range of each.
const TABLES_PER_DEPTH: u64 = 16;

impl Shared {
    /// Updates the backlog after the tables of a tree have changed.
    pub(crate) fn note_backlog(&self, tree: &TreeState) {
        self.change_backlog(tree, |entry| entry.waiting = self.backlog_of(tree));
    }

    /// Like [`Shared::note_backlog`], at the end of a compaction.
    pub(super) fn note_outcome(&self, tree: &TreeState, has_failed: bool) {
        self.change_backlog(tree, |entry| {
            let waiting = self.backlog_of(tree);
            let has_failed = has_failed && waiting != TreeBacklog::default();
            *entry = Entry { waiting, done: Relief::default(), has_failed };
        });
    }

    /// Records how much of its tree's backlog the running compaction has removed so far. If level 0 is so deep that
    /// flushes wait for this compaction, also records that as progress, so that the device does not count as stalled.
    pub(super) fn note_relief(&self, tree: &TreeState, done: Relief) {
        let mut holds_back_flushes = false;
        self.change_backlog(tree, |entry| {
            entry.done = done;
            holds_back_flushes = entry.waiting.depth >= DEPTH_STOP;
        });
        if holds_back_flushes {
            self.stall.note_progress();
        }
    }

    fn change_backlog(&self, tree: &TreeState, change: impl FnOnce(&mut Entry)) {
        self.compactions.backlog.update(tree.id, change, |limit| self.stall.set_backlog_limit(limit));
    }

    fn backlog_of(&self, tree: &TreeState) -> TreeBacklog {
        let sources = tree.sources.load();
        let shape = Shape::of(&sources.levels);
        let raw_bytes = shape.levels[0].iter().map(|table| table.properties.raw_bytes).sum();
        let waiting = backlog(&shape.level_bytes(), depth(&shape.levels[0]), self.settings.level_0_bytes());
        TreeBacklog { raw_bytes, ..waiting }
    }

    /// Returns whether the tree's level 0 is so deep that flushes should wait until some of it is compacted.
    pub(crate) fn compaction_is_behind(&self, tree: &TreeState) -> bool {
        let sources = tree.sources.load();
        let tables: Vec<_> = sources.levels.level(0).iter().map(|file| &file.meta).collect();
        depth(&tables) >= DEPTH_STOP + self.compactions.backlog.depth_done(tree.id)
    }

    /// Returns the bytes of a tree that await compaction: all of level 0, and the excess of other levels over their
    /// targets.
    pub(crate) fn compaction_debt(&self, tree: &TreeState) -> u64 {
        let bytes = Shape::of(&tree.sources.load().levels).level_bytes();
        let targets = Targets::of(&bytes, self.settings.level_0_bytes());
        let beyond = |level: usize| bytes[level].saturating_sub(targets.bytes[level]);
        bytes[0] + (1..LEVELS - 1).map(beyond).sum::<u64>()
    }
}

/// Returns the backlog of a tree with levels of these sizes. It counts only what the strategy would compact under
/// pressure, so that writes are never slowed down by work that is not done.
fn backlog(bytes: &[u64; LEVELS], depth: u64, level_0_bytes: u64) -> TreeBacklog {
    let targets = Targets::of(bytes, level_0_bytes);
    let base_bytes = bytes[targets.base];
    // Data is rewritten once for each level below its own. Level 0 skips the empty levels above the base level.
    let levels_to_pass = |level: usize| (LEVELS - level.max(targets.base - 1) - 1) as u64;

    // A level 0 that is small compared with the base level is not worth merging, so that much does not count.
    let mut waiting = bytes[0].saturating_sub(base_bytes / SETTLED_PART) * levels_to_pass(0);
    for (level, (bytes, target)) in bytes.iter().zip(targets.bytes).enumerate().skip(1) {
        // The strategy compares sizes in thousandths.
        waiting += bytes.saturating_sub(target + target / 1000 + 1) * levels_to_pass(level);
    }
    TreeBacklog { bytes: waiting, depth, base_bytes, raw_bytes: 0 }
}

/// Returns what merging `inputs` into the level `to` will remove from the backlog.
///
/// The backlog has two measures: the bytes that must still move down, and the depth of level 0 (how many of its
/// tables a lookup may have to search, where `TABLE` stands for one).
pub(super) fn relief(shape: &Shape<'_>, inputs: &[u64], to: usize, level_0_bytes: u64) -> Relief {
    let mut bytes = shape.level_bytes();
    let before = backlog(&bytes, depth(&shape.levels[0]), level_0_bytes);

    for level in 0..to {
        let moved: Vec<_> =
            shape.levels[level].iter().copied().filter(|table| inputs.contains(&table.id)).collect();
        bytes[level] -= bytes_of(&moved);
        // What arrives in the last level may only replace older entries.
        if to < LEVELS - 1 {
            bytes[to] += bytes_of(&moved);
        }
    }
    let staying: Vec<_> =
        shape.levels[0].iter().copied().filter(|table| !inputs.contains(&table.id)).collect();
    let output_depth = if to == 0 { TABLE } else { 0 };
    let after = backlog(&bytes, depth(&staying) + output_depth, level_0_bytes);

    Relief {
        bytes: before.bytes.saturating_sub(after.bytes),
        depth: before.depth.saturating_sub(after.depth),
    }
}

/// Returns the largest number of these tables that cover one key, in thousandths. The tables of one flush do not overlap,
/// so a large flush counts like a small one.
fn depth(tables: &[&TableMeta]) -> u64 {
    let mut edges = Vec::with_capacity(2 * tables.len());
    for table in tables.iter().filter(|table| table.properties.entries > 0) {
        // At the same key, a beginning sorts before an end.
        edges.push((&table.properties.smallest_key[..], false));
        edges.push((&table.properties.largest_key[..], true));
    }
    edges.sort_unstable();

    let mut covering = 0;
    let mut deepest = 0;
    for (_, is_end) in edges {
        covering = if is_end { covering - 1 } else { covering + 1 };
        deepest = deepest.max(covering);
    }
    // Many tables slow down lookups even if they do not overlap, so their number sets a minimum.
    (deepest * TABLE).max(tables.len() as u64 * TABLE / TABLES_PER_DEPTH)
}

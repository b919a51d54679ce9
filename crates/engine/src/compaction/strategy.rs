//! Chooses the next compaction, as a pure function of the tables' properties.
//!
//! The strategy is leveled compaction (O'Neil et al.: *The Log-Structured Merge-Tree*, 1996), with levels of
//! disjoint tables as in LevelDB. Level targets are derived from the largest level, so that space usage stays
//! close to the size of the live data at any tree size.

use super::cleaning::clean;
use super::garbage::{DroppableTables, GARBAGE_MIN, GcLimits};
use super::small_tables::small_neighbours;
use super::steps::within_step;
use crate::sst::TableMeta;
use crate::version::Levels;
use bytes::Bytes;
use std::collections::HashMap;

/// The number of levels, including level 0.
pub(crate) const LEVELS: usize = crate::version::LEVELS;

/// A level is this many times larger than the one above.
const LEVEL_FACTOR: u64 = 10;
/// The number of tables in level 0 that triggers a merge however small they are, because each one costs every
/// lookup a filter probe.
pub(super) const LEVEL_0_TABLES_MAX: usize = 8;
/// Level 0 is compacted into the base level, rather than within itself, if the overlapping data there is at
/// most this multiple of its size.
pub(super) const MEETS_FACTOR_MAX: u64 = 8;
/// When the store is idle or has a backlog, level 0 is compacted unless the overlapping data in the base level
/// exceeds this multiple of its size.
pub(super) const SETTLED_PART: u64 = 16;
/// The maximum input that one compaction takes from level 0, as a multiple of that level's target size.
const LEVEL_0_TARGETS_MAX: u64 = 4;

/// What a compaction is for. Under a backlog, the scheduler decides that, because it can compare the trees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Aim {
    /// Whatever the tree needs most.
    Any,
    /// Making level 0 less deep at the lowest cost.
    Depth,
    /// Moving data down, even from a level 0 that is within its target.
    Bytes,
    /// Only removing garbage.
    Garbage,
}

/// The target sizes of a tree's levels and tables.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sizes {
    /// The size at which level 0 is compacted. This is also the minimum target of any level.
    pub(crate) level_0_bytes: u64,
    /// The size at which an output table is closed.
    pub(crate) table_bytes: u64,
    /// Whether to run compactions that are not urgent, because there have been no writes for a while or a
    /// caller requested it.
    pub(crate) idle: bool,
    pub(crate) aim: Aim,
    /// The share of garbage that justifies a rewrite, in thousandths. It falls to 0 as the disk fills up.
    pub(crate) garbage_min: u64,
    /// The size of the inputs for which the disk has space.
    pub(crate) step_bytes: u64,
}

impl Sizes {
    /// Returns whether the disk is short of space.
    pub(crate) fn is_short(&self) -> bool {
        self.garbage_min < GARBAGE_MIN
    }
}

/// The reasons to rewrite a table that its properties do not show.
#[derive(Debug, Default)]
pub(crate) struct Demands {
    /// The blob files that should be emptied.
    pub(crate) victims: Vec<u64>,
    /// The number of dead entries that scans have passed over, by table id, where that is large.
    pub(crate) skipped: HashMap<u64, u64>,
}

/// The tables of a tree by level. Level 0 is ordered newest first, and the other levels by key.
#[derive(Debug, Clone)]
pub(crate) struct Shape<'a> {
    pub(crate) levels: [Vec<&'a TableMeta>; LEVELS],
}

impl<'a> Shape<'a> {
    pub(super) fn of(levels: &'a Levels) -> Shape<'a> {
        let tables_of = |level: usize| levels.level(level).iter().map(|file| &file.meta).collect();
        Shape { levels: std::array::from_fn(tables_of) }
    }

    pub(super) fn level_bytes(&self) -> [u64; LEVELS] {
        std::array::from_fn(|level| bytes_of(&self.levels[level]))
    }

    /// Iterates over all tables with their levels, the newest first.
    pub(super) fn tables(&self) -> impl Iterator<Item = (usize, &'a TableMeta)> {
        self.levels
            .iter()
            .enumerate()
            .flat_map(|(level, tables)| tables.iter().map(move |table| (level, *table)))
    }

    /// Returns whether no table below `level` overlaps `table`.
    pub(super) fn is_bottom(&self, level: usize, table: &TableMeta) -> bool {
        !self.levels[level + 1..].iter().flatten().any(|other| overlap(other, table))
    }
}

/// A compaction to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Choice {
    /// Drop tables that contain only garbage, without reading them. Deletions up to version `collects` are
    /// lost with them, so the tree's watermark of dropped tombstones must be at least that high.
    Drop { tables: Vec<u64>, collects: u64 },
    /// Move a table to another level unchanged.
    Move { table: u64, to: usize },
    /// Merge tables into new tables in level `to`.
    Merge { inputs: Vec<u64>, to: usize },
    /// Rewrite tables within their level as smaller ones, which end before the keys in `cuts` and at `table_bytes`.
    Split { inputs: Vec<u64>, level: usize, cuts: Vec<Bytes>, table_bytes: u64 },
}

impl Choice {
    /// Returns the tables that the compaction reads and writes again.
    pub(super) fn rewritten(&self) -> &[u64] {
        match self {
            Choice::Drop { .. } | Choice::Move { .. } => &[],
            Choice::Merge { inputs, .. } | Choice::Split { inputs, .. } => inputs,
        }
    }
}

/// Returns the next compaction for a tree, or `None` if none is needed. In order of priority, it drops tables that
/// hold only garbage, shrinks the most oversized level, removes garbage, empties level 0 of an idle store, or joins
/// small tables; `sizes.aim` can override this order. A merge for which the disk has no space is cut down to its
/// first step.
pub(crate) fn choose(
    shape: &Shape<'_>,
    sizes: &Sizes,
    gc_limits: &GcLimits<'_>,
    demands: &Demands,
) -> Option<Choice> {
    if let Some(DroppableTables { tables, collects }) = gc_limits.droppable_tables(shape) {
        return Some(Choice::Drop { tables, collects });
    }

    let targets = Targets::of(&shape.level_bytes(), sizes.level_0_bytes);
    let oversized = targets.most_oversized(shape);
    // A job that only removes garbage leaves oversized levels alone.
    let oversized = if sizes.aim == Aim::Garbage { None } else { oversized };
    let choice = match oversized {
        Some(_) if sizes.aim == Aim::Depth && shape.levels[0].len() >= LEVEL_0_TABLES_MAX => {
            from_level_0(shape, sizes, targets.base)
        }
        Some(0) => from_level_0(shape, sizes, targets.base),
        Some(level) => into_next_level(shape, level, least_overlapping(shape, level)?),
        None if sizes.aim == Aim::Bytes && worth_settling(shape, targets.base) => {
            all_of_level_0(shape, targets.base)
        }
        None => match clean(shape, sizes, gc_limits, demands, targets.base) {
            Some(choice) => choice,
            None if sizes.idle && worth_settling(shape, targets.base) => all_of_level_0(shape, targets.base),
            None => join_small_tables(shape, sizes)?,
        },
    };
    Some(within_step(shape, choice, sizes.step_bytes, targets.base))
}

/// Returns a merge of small tables in the last level, unless time or space is short.
fn join_small_tables(shape: &Shape<'_>, sizes: &Sizes) -> Option<Choice> {
    let has_space = !sizes.is_short() && sizes.table_bytes <= sizes.step_bytes;
    if sizes.aim != Aim::Any || !has_space {
        return None;
    }

    let inputs = small_neighbours(&shape.levels[LEVELS - 1], sizes.table_bytes)?;
    Some(Choice::Merge { inputs: ids(inputs.iter().copied()), to: LEVELS - 1 })
}

/// The target size of each level.
pub(super) struct Targets {
    pub(super) bytes: [u64; LEVELS],
    /// The base level, into which level 0 is compacted.
    pub(super) base: usize,
}

impl Targets {
    /// Returns the targets of a tree whose levels have the sizes `actual`.
    ///
    /// The last level's target is the size of the largest level below level 0, and at least `level_0_bytes`. Each
    /// level above gets `LEVEL_FACTOR` times less, as long as that is at least `level_0_bytes`. The uppermost such
    /// level is the base, into which level 0 is merged, unless a level above it still holds data.
    pub(super) fn of(actual: &[u64; LEVELS], level_0_bytes: u64) -> Targets {
        let largest = actual[1..].iter().copied().max().unwrap_or(0);
        let mut bytes = [0; LEVELS];
        let mut base = LEVELS - 1;
        bytes[base] = largest.max(level_0_bytes);
        while base > 1 && bytes[base] / LEVEL_FACTOR >= level_0_bytes {
            bytes[base - 1] = bytes[base] / LEVEL_FACTOR;
            base -= 1;
        }

        // If the tree has shrunk, levels above the base may still hold data. Level 0 must not skip them.
        let filled = (1..LEVELS).find(|&level| actual[level] > 0).unwrap_or(base);
        bytes[0] = level_0_bytes;
        Targets { bytes, base: base.min(filled) }
    }

    /// Returns the level that most exceeds its target, or `None` if none does. For level 0, the number of tables
    /// counts too. The last level is never returned.
    fn most_oversized(&self, shape: &Shape<'_>) -> Option<usize> {
        let score = |level: usize| {
            let tables = &shape.levels[level];
            // Scores are in thousandths, to avoid floating point.
            let by_bytes = bytes_of(tables).saturating_mul(1000) / self.bytes[level].max(1);
            let by_count = if level == 0 { tables.len() * 1000 / LEVEL_0_TABLES_MAX } else { 0 };
            by_bytes.max(by_count as u64)
        };

        let last = LEVELS - 1;
        // Among equal scores, the upper level wins.
        let most =
            (0..last).map(|level| (score(level), level)).max_by_key(|&(score, level)| (score, last - level));
        // A score of 1000 means exactly the target. Level 0 is due when it reaches that, and the others when they
        // exceed it.
        most.filter(|&(score, level)| score > 1000 || level == 0 && score >= 1000).map(|(_, level)| level)
    }
}

/// Compacts level 0 into the base level, moving a single table unchanged if it overlaps nothing. If the
/// overlapping data is far larger than level 0, its smallest tables are merged with each other first.
///
/// `sizes.aim` shifts that choice: `Depth` merges within level 0 whenever that takes less than half the work, and
/// `Bytes` always moves data down.
fn from_level_0(shape: &Shape<'_>, sizes: &Sizes, base: usize) -> Choice {
    let tables = &shape.levels[0];
    let mut inputs: Vec<&TableMeta> = Vec::new();
    // Start with the oldest table, because no table may overtake an older one.
    for table in tables.iter().rev() {
        if bytes_of(&inputs) >= sizes.level_0_bytes * LEVEL_0_TARGETS_MAX {
            break;
        }
        inputs.push(table);
    }

    if let Some(oldest) = tables.last()
        && overlapping(&shape.levels[base], &[oldest]).is_empty()
        && tables[..tables.len() - 1].iter().all(|newer| !overlap(newer, oldest))
    {
        return Choice::Move { table: oldest.id, to: base };
    }

    let overlapped = overlapping(&shape.levels[base], &inputs);
    let input_bytes = bytes_of(&inputs);
    // If the disk lacks space for the whole merge, the oldest tables are split into pieces that each overlap fewer
    // tables below. Merging within the level would join those pieces again.
    let oldest_overlaps = overlapping(&shape.levels[base], &inputs[..inputs.len().min(1)]).len();
    let has_pieces =
        input_bytes + bytes_of(&overlapped) > sizes.step_bytes && oldest_overlaps < overlapped.len();

    let youngest = youngest_runs(tables, sizes.table_bytes);
    let is_cheaper_within = match sizes.aim {
        Aim::Any | Aim::Garbage => {
            bytes_of(&overlapped) > input_bytes * MEETS_FACTOR_MAX && bytes_of(tables) < sizes.level_0_bytes
        }
        Aim::Depth => 2 * bytes_of(youngest) < input_bytes + bytes_of(&overlapped),
        Aim::Bytes => false,
    };
    if is_cheaper_within && !has_pieces && !youngest.is_empty() {
        return Choice::Merge { inputs: ids(youngest.iter().copied()), to: 0 };
    }
    Choice::Merge { inputs: ids(inputs.iter().rev().copied().chain(overlapped)), to: base }
}

/// Returns whether level 0 is worth compacting although it is not urgent. Its tables shadow deeper data and
/// slow down every lookup.
fn worth_settling(shape: &Shape<'_>, base: usize) -> bool {
    let tables = &shape.levels[0];
    let overlapped = bytes_of(&overlapping(&shape.levels[base], tables));
    bytes_of(tables) * SETTLED_PART > overlapped && !tables.is_empty()
}

fn all_of_level_0(shape: &Shape<'_>, base: usize) -> Choice {
    let tables = &shape.levels[0];
    let overlapped = overlapping(&shape.levels[base], tables);
    match (&tables[..], &overlapped[..]) {
        ([only], []) => Choice::Move { table: only.id, to: base },
        _ => Choice::Merge { inputs: ids(tables.iter().copied().chain(overlapped)), to: base },
    }
}

/// Returns the tables of at least two of the newest runs of level 0, stopping at a run that is larger than all newer ones
/// together. Each entry is thus merged a logarithmic number of times. A run is the output of one job, in which all tables but
/// the newest are full.
fn youngest_runs<'t, 'a>(tables: &'t [&'a TableMeta], table_bytes: u64) -> &'t [&'a TableMeta] {
    let is_same_run = |newer: &&TableMeta, older: &&TableMeta| {
        older.file_bytes >= table_bytes / 2 && !overlap(newer, older)
    };

    let mut runs = 0;
    let mut length = 0;
    for run in tables.chunk_by(is_same_run) {
        if runs >= 2 && bytes_of(run) > bytes_of(&tables[..length]) {
            break;
        }
        runs += 1;
        length += run.len();
    }
    if runs >= 2 { &tables[..length] } else { &[] }
}

/// Returns the table of a level with the least overlap in the next level, relative to its size.
fn least_overlapping<'a>(shape: &Shape<'a>, level: usize) -> Option<&'a TableMeta> {
    let cost = |table: &&TableMeta| {
        let overlapped = bytes_of(&overlapping(&shape.levels[level + 1], &[*table]));
        (overlapped.saturating_mul(1000) / table.file_bytes.max(1), table.id)
    };
    shape.levels[level].iter().copied().min_by_key(cost)
}

/// Compacts one table into the next level.
pub(super) fn into_next_level(shape: &Shape<'_>, level: usize, table: &TableMeta) -> Choice {
    let overlapped = overlapping(&shape.levels[level + 1], &[table]);
    if overlapped.is_empty() {
        return Choice::Move { table: table.id, to: level + 1 };
    }
    Choice::Merge { inputs: ids([table].into_iter().chain(overlapped)), to: level + 1 }
}

pub(super) fn ids<'a>(tables: impl Iterator<Item = &'a TableMeta>) -> Vec<u64> {
    tables.map(|table| table.id).collect()
}

pub(super) fn bytes_of(tables: &[&TableMeta]) -> u64 {
    tables.iter().map(|table| table.file_bytes).sum()
}

/// Returns whether the key ranges of two tables overlap. A table without data has no range.
pub(super) fn overlap(a: &TableMeta, b: &TableMeta) -> bool {
    a.properties.overlaps(&b.properties)
}

/// Returns the tables of `level` that overlap the combined key range of `others`.
pub(super) fn overlapping<'a>(level: &[&'a TableMeta], others: &[&TableMeta]) -> Vec<&'a TableMeta> {
    let others: Vec<_> = others.iter().map(|t| &t.properties).filter(|p| p.entries > 0).collect();
    let smallest = others.iter().map(|p| &p.smallest_key).min();
    let largest = others.iter().map(|p| &p.largest_key).max();
    let (Some(smallest), Some(largest)) = (smallest, largest) else { return Vec::new() };

    let within = |table: &&&TableMeta| {
        let p = &table.properties;
        p.entries > 0 && p.smallest_key <= *largest && *smallest <= p.largest_key
    };
    level.iter().filter(within).copied().collect()
}

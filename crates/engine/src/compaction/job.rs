//! Finds the tree that needs a compaction, and runs the one that the strategy has chosen.

use super::context::{CompactionContext, rules_for};
use super::garbage::GARBAGE_MIN;
use super::replace::Removed;
use super::rewrite::{Layout, Rewritten, Sink};
use super::state::{ChoiceInputs, State};
use super::strategy::{Choice, Shape, Sizes, debt};
use super::throttle::Throttle;
use crate::disk::EASE_MAX;
use crate::error::{Error, Result};
use crate::iter::{Bounds, Cursor, LevelCursor, Merge, TableCursor};
use crate::sst::{Reading, TableMeta};
use crate::store::Shared;
use crate::tree::{Sources, TreeState};
use crate::types::{Space, Version};
use crate::version::{Change, FloorKind, LEVELS, Levels, TableFile};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};

/// The size at which a table or a blob file is closed, and the part of a smaller device at which it is. Writes may use half
/// of the disk's reserve without freeing anything, and the other half must have space to merge into one such table.
const FILE_BYTES: u64 = 16 << 20;
const FILE_PART: u64 = 32;
/// The maximum target size of level 0, regardless of the write buffers, because every lookup searches that
/// level.
const LEVEL_0_BYTES_MAX: u64 = 128 << 20;
/// The number of tables in level 0 at which a tree's flushes wait. Writes then slow down to the rate that
/// compaction sustains.
const LEVEL_0_TABLES_STOP: usize = 32;
/// The size of level 0 at which flushes wait, as a multiple of its target size.
const LEVEL_0_TARGETS_STOP: u64 = 12;

/// The maximum number of tables for which a garbage baseline is remembered: the estimated garbage that the
/// compaction which wrote the table could not drop. Forgetting a baseline costs a compaction that drops
/// nothing.
const BASELINES_MAX: usize = 4096;

impl Shared {
    /// Runs one compaction if a tree needs it. Returns whether there may be more to do.
    pub(crate) fn compact_some(&self) -> Result<bool> {
        self.compact_next(false)
    }

    /// Like [`Shared::compact_some`], but also runs compactions that are not urgent.
    pub(crate) fn settle_some(&self) -> Result<bool> {
        let _hurry = self.compactions.hurry.register_waiter();
        self.compact_next(true)
    }

    fn compact_next(&self, settle: bool) -> Result<bool> {
        if !self.may_compact_now()? {
            return Ok(false);
        }
        let mut state = self.compactions.state.lock();
        let idle = settle || state.is_quiet(self.published.load(Acquire), self.parts.clock.monotonic());
        let trees = self.tree_states();
        if state.in_order.len() > trees.len() * 2 + 64 {
            state.in_order.clear();
        }
        let mut full = None;
        for step in 0..trees.len() {
            let index = (state.turn + step) % trees.len();
            match self.compact_tree(&mut state, &trees[index], idle) {
                Ok(false) => {}
                Ok(true) => {
                    state.turn = index + 1;
                    return Ok(true);
                }
                // The disk is too full to compact this tree. Try the others, whose compactions may need less
                // space and free some.
                Err(error) if error.is_full() => {
                    self.ballast.want_after(&error);
                    full = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        full.map_or(Ok(false), Err)
    }

    fn sizes(&self) -> Sizes {
        // Each compaction of level 0 rewrites most of the level below, so a larger level 0 reduces write
        // amplification.
        let level_0_bytes = (self.settings.write_budget_bytes() * 2).min(LEVEL_0_BYTES_MAX);
        let unflushed = self.stall.used();
        Sizes {
            level_0_bytes,
            table_bytes: self.file_bytes_max().min(level_0_bytes),
            idle: false,
            garbage_min: GARBAGE_MIN * self.disk.ease(unflushed) / EASE_MAX,
            step_bytes: self.disk.step_bytes(unflushed),
        }
    }

    /// Returns the size at which any table or blob file is closed.
    pub(super) fn file_bytes_max(&self) -> u64 {
        FILE_BYTES.min(self.disk.total_bytes / FILE_PART)
    }

    /// Returns the number of bytes of a tree that await compaction.
    pub(crate) fn compaction_debt(&self, tree: &TreeState) -> u64 {
        let sources = tree.sources.load();
        let level = |level: usize| sources.levels.level(level).iter().map(|file| &file.meta).collect();
        debt(&Shape { levels: std::array::from_fn(level) }, &self.sizes())
    }

    /// Returns whether the tree's level 0 is so large that flushes should wait until some of it is compacted.
    pub(crate) fn compaction_is_behind(&self, tree: &TreeState) -> bool {
        let sources = tree.sources.load();
        let tables = sources.levels.level(0);
        let bytes: u64 = tables.iter().map(|file| file.meta.file_bytes).sum();
        tables.len() >= LEVEL_0_TABLES_STOP || bytes >= self.sizes().level_0_bytes * LEVEL_0_TARGETS_STOP
    }

    /// Opens new tables before readers need them, because some readers must not block.
    pub(crate) fn open_level_0(&self) {
        for tree in self.tree_states() {
            for file in tree.sources.load().levels.level(0) {
                if let Err(error) = file.table().map(drop) {
                    tracing::warn!(%error, "cannot open a new table; reads that need it will fail");
                }
            }
        }
    }

    fn compact_tree(&self, state: &mut State, tree: &Arc<TreeState>, idle: bool) -> Result<bool> {
        let sizes = Sizes { idle, ..self.sizes() };
        let stand = ChoiceInputs::of(self, tree, &sizes);
        let is_empty = stand.tables + stand.runs == 0;
        if is_empty || tree.dropped.load(Acquire) || state.in_order.get(&tree.id) == Some(&stand) {
            return Ok(false);
        }
        if self.compact_past(tree)? {
            return Ok(true);
        }

        let mut context = CompactionContext::of(self, tree, &[])?;
        let Some(choice) = context.choose(&sizes, context.tombstone_floor, &state.baseline) else {
            state.in_order.insert(tree.id, stand);
            return Ok(false);
        };
        check_order(&context.sources.levels, &choice)?;
        self.raise_gc_floor(tree, context.collects(&choice, &state.baseline))?;
        if tree.settings.newest_only {
            // Read the tree's memtables, tables and limits again, now that writes older than the deletions to be
            // dropped are rejected.
            context = CompactionContext::of(self, tree, &[])?;
        }

        let victims = context.victims(&sizes);
        let layout = |level| Layout {
            level,
            table_bytes: sizes.table_bytes,
            cuts: &[],
            victims: &victims,
            blobs: &context.sources.blobs,
            largest_sequence: 0,
            purged_upto: context.rules.purged_upto,
        };
        match &choice {
            Choice::Drop { .. } => return self.drop_unread(state, tree, &context, &sizes),
            Choice::Move { table, to } => self.shift(tree, *table, *to)?,
            Choice::Merge { inputs, to } => {
                let tables = self.merge(state, tree, &context, inputs, layout(*to))?;
                remember(state, &context, &tables, *to);
            }
            Choice::Split { inputs, level, cuts, table_bytes } => {
                let layout = Layout { cuts, table_bytes: *table_bytes, victims: &[], ..layout(*level) };
                // The pieces keep their garbage until they are merged, so they get no baseline that would excuse it.
                self.merge(state, tree, &context, inputs, layout)?;
            }
        }
        Ok(true)
    }

    /// Durably raises the watermark of dropped tombstones (the GC floor) to the highest version of a deletion that a
    /// compaction may drop. From now on, writes that such a deletion would shadow are rejected, and replicas that lack
    /// the deletion need a full copy.
    pub(super) fn raise_gc_floor(&self, tree: &TreeState, value: Version) -> Result<()> {
        if value <= tree.floor(FloorKind::Gc) {
            return Ok(());
        }
        tree.raise_floor(FloorKind::Gc, value);
        self.edit(vec![Change::Floor { tree: tree.id, floor: FloorKind::Gc, value }], || ())
    }

    /// Drops the tables that contain only garbage by the limits of `context`. Returns whether there were any.
    fn drop_unread(
        &self,
        state: &mut State,
        tree: &TreeState,
        context: &CompactionContext,
        sizes: &Sizes,
    ) -> Result<bool> {
        let choice = context.choose(sizes, context.rules.drop_upto, &state.baseline);
        let Some(Choice::Drop { tables, .. }) = choice else { return Ok(false) };

        state.baseline.retain(|table, _| !tables.contains(table));
        let inputs = files(&context.sources.levels, &tables);
        self.report_expired_tables(tree, &inputs, context.rules.expiry_floor)?;
        self.replace(tree, Removed::Tables(&inputs), Rewritten::nothing(&self.files), 0)?;
        self.compactions.counters.moves.fetch_add(inputs.len() as u64, Relaxed);
        Ok(true)
    }

    fn shift(&self, tree: &TreeState, table: u64, to: usize) -> Result<()> {
        let edit = vec![Change::TableMoved { tree: tree.id, table, level: to as u8 }];
        self.edit(edit, || {
            tree.sources.rcu(|sources| {
                let mut levels = Levels::clone(&sources.levels);
                if let Some((_, file)) = levels.remove(table) {
                    levels.add(to, file);
                }
                Sources { levels: Arc::new(levels), ..Sources::clone(sources) }
            });
        })?;
        self.compactions.counters.moves.fetch_add(1, Relaxed);
        Ok(())
    }

    /// Rewrites the tables `inputs`, and returns the new tables of the present.
    fn merge(
        &self,
        state: &mut State,
        tree: &TreeState,
        context: &CompactionContext,
        inputs: &[u64],
        mut layout: Layout<'_>,
    ) -> Result<Vec<TableMeta>> {
        let levels = &context.sources.levels;
        let rules = rules_for(context, inputs, layout.level);
        let input_files = files(levels, inputs);
        let sequences = input_files.iter().map(|file| file.meta.properties.largest_sequence);
        layout.largest_sequence = sequences.max().unwrap_or(0);

        let mut loan = self.disk.lend_to_compaction();
        let mut throttle = Throttle::new(self, &input_files);
        let mut progress = |entries, written| throttle.progress(entries, written);
        let sink = Sink::new(self, layout, &mut loan, &mut progress);
        let merged = |space| Ok(Merge::new(cursors(levels, inputs, space)?, space, false));
        let written = self.rewrite(tree, &rules, merged, sink)?;

        let tables = written.present.tables.clone();
        self.replace_rewritten(tree, Removed::Tables(&input_files), written, layout.level)?;
        state.baseline.retain(|table, _| !inputs.contains(table));
        Ok(tables)
    }
}

/// Refuses a compaction that would reorder level 0: reads would then return old values.
fn check_order(levels: &Levels, choice: &Choice) -> Result<()> {
    let keeps_order = match choice {
        Choice::Drop { .. } => true,
        Choice::Move { table, to } => levels.keeps_order(&[*table], *to),
        Choice::Merge { inputs, to } | Choice::Split { inputs, level: to, .. } => {
            levels.keeps_order(inputs, *to)
        }
    };
    debug_assert!(keeps_order, "{choice:?} would reorder level 0");
    keeps_order.then_some(()).ok_or_else(|| Error::Invalid(format!("{choice:?} would reorder level 0")))
}

fn files(levels: &Levels, ids: &[u64]) -> Vec<Arc<TableFile>> {
    levels.tables().filter(|file| ids.contains(&file.id())).cloned().collect()
}

/// Returns cursors over the inputs, the newest first.
fn cursors(levels: &Levels, inputs: &[u64], space: Space) -> Result<Vec<Box<dyn Cursor>>> {
    let mut cursors: Vec<Box<dyn Cursor>> = Vec::new();
    for level in 0..LEVELS {
        let chosen: Vec<_> =
            levels.level(level).iter().filter(|file| inputs.contains(&file.id())).cloned().collect();
        if level > 0 && space == Space::Data {
            cursors.push(Box::new(LevelCursor::new(
                &Arc::new(chosen),
                &Bounds::all(),
                false,
                Reading::Bulk,
            )?));
            continue;
        }
        for file in chosen.iter().filter(|file| file.meta.properties.entries_of(space) > 0) {
            cursors.push(Box::new(TableCursor::new(file, space, &Bounds::all(), false, Reading::Bulk)?));
        }
    }
    Ok(cursors)
}

/// Records the estimated garbage in a compaction's output tables as their baseline. The compaction could not
/// drop this garbage, so it must not trigger another compaction.
fn remember(state: &mut State, context: &CompactionContext, tables: &[TableMeta], level: usize) {
    if state.baseline.len() > BASELINES_MAX {
        state.baseline.clear();
    }
    let none = HashMap::new();
    let gc_limits = context.rules.gc_limits(context.tombstone_floor, &none);
    for table in tables {
        let baseline = gc_limits.baseline_of(&table.properties, level);
        if baseline.entries > 0 || level == 0 {
            state.baseline.insert(table.id, baseline);
        }
    }
}

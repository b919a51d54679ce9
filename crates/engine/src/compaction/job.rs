//! Runs the compaction that the strategy has chosen for a tree.

use super::context::{CompactionContext, rules_for};
use super::estimate::relief;
use super::garbage::GARBAGE_MIN;
use super::replace::Removed;
use super::rewrite::{Layout, Rewritten, Sink};
use super::state::{ChoiceInputs, TreeCompactions};
use super::strategy::{Aim, Choice, Sizes};
use super::throttle::Throttle;
use crate::blob::small_files;
use crate::disk::EASE_MAX;
use crate::error::{Error, Result};
use crate::iter::{Bounds, Cursor, LevelCursor, Merge, TableCursor};
use crate::sst::{Reading, TableMeta};
use crate::store::Shared;
use crate::tree::{Sources, TreeState};
use crate::types::{Space, Version};
use crate::version::{Change, FloorKind, LEVELS, Levels, TableFile};
use parking_lot::{RwLockReadGuard, RwLockWriteGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};

/// The size at which a table or a blob file is closed, and the part of a smaller device at which it is. Writes may use half
/// of the disk's reserve without freeing anything, and the other half must have space to merge into one such table.
const FILE_BYTES: u64 = 16 << 20;
const FILE_PART: u64 = 32;

/// A tree is not compacted merely because the store is idle, if it has at most this many tables and bytes and the store has
/// more than this many trees. The jobs would mostly create and sync files, thousands of times over.
const TINY_TABLES_MAX: usize = 3;
const TINY_BYTES_MAX: u64 = 64 << 10;
const SETTLED_TREES_MAX: usize = 256;

/// The circumstances of a compaction.
#[derive(Clone, Copy)]
pub(super) struct Job {
    /// See [`Sizes::idle`].
    pub(super) idle: bool,
    pub(super) aim: Aim,
    /// Whether to wait for the compactions of other threads, instead of postponing this one.
    pub(super) waits: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    NotNeeded,
    /// Another compaction has the tree, or the disk space. Its thread looks for more work when it ends.
    Postponed,
    Compacted,
}

/// The right to use the free disk space, together with other compactions or alone.
pub(super) enum SpaceGuard<'s> {
    Shared { _guard: RwLockReadGuard<'s, ()> },
    Exclusive { _guard: RwLockWriteGuard<'s, ()> },
}

impl Shared {
    /// Returns the size limits for a compaction of this tree. As the disk fills up, less garbage justifies a rewrite,
    /// and a compaction may take less space.
    fn sizes(&self, tree: &TreeState, job: Job) -> Sizes {
        let level_0_bytes = self.settings.level_0_bytes();
        let unflushed = self.stall.used();
        Sizes {
            level_0_bytes,
            table_bytes: self.file_bytes_max().min(level_0_bytes),
            idle: job.idle && (job.waits || !self.is_one_of_many_tiny(tree)),
            aim: job.aim,
            // `ease` falls from `EASE_MAX`, if there is plenty of space, to 0 on a full disk.
            garbage_min: GARBAGE_MIN * self.disk.ease(unflushed) / EASE_MAX,
            step_bytes: self.disk.step_bytes(unflushed),
        }
    }

    /// Returns whether the tree has very little data and the store has many trees. Such a tree is not compacted
    /// merely because the store is idle, since the job would mostly create and sync files.
    fn is_one_of_many_tiny(&self, tree: &TreeState) -> bool {
        let sources = tree.sources.load();
        let level_0 = sources.levels.level(0);
        let bytes: u64 = sources.levels.tables().map(|file| file.meta.file_bytes).sum();

        let is_tiny = level_0.len() <= TINY_TABLES_MAX
            && bytes <= TINY_BYTES_MAX
            && sources.blobs.iter().next().is_none();
        is_tiny && self.trees.read().by_id.len() > SETTLED_TREES_MAX
    }

    /// Takes the disk space for rewriting `inputs`. Compactions run together only if each needs a small part of it,
    /// so that they cannot fill the disk and then all give up. Returns `None` if other compactions have the space and
    /// `job` does not wait for them.
    pub(super) fn take_space(&self, inputs: &[Arc<TableFile>], job: Job) -> Option<SpaceGuard<'_>> {
        let bytes: u64 = inputs.iter().map(|file| file.meta.file_bytes).sum();
        let share_bytes = self.disk.spare_bytes(self.stall.used()) / 2 / (self.jobs as u64 + 1);

        let lock = &self.compactions.disk_space;
        if bytes < share_bytes {
            let guard = if job.waits { lock.read() } else { lock.try_read()? };
            Some(SpaceGuard::Shared { _guard: guard })
        } else {
            let guard = if job.waits { lock.write() } else { lock.try_write()? };
            Some(SpaceGuard::Exclusive { _guard: guard })
        }
    }

    /// Returns the size at which any table or blob file is closed.
    pub(super) fn file_bytes_max(&self) -> u64 {
        FILE_BYTES.min(self.disk.total_bytes / FILE_PART)
    }

    /// Runs one compaction in a tree, if it needs one. The tree's past (its files of old versions) comes first.
    /// Returns `Postponed` if other compactions have the disk space that this one needs.
    pub(super) fn compact_tree(
        &self,
        state: &mut TreeCompactions,
        tree: &TreeState,
        job: Job,
    ) -> Result<Outcome> {
        let sizes = self.sizes(tree, job);
        let choice_inputs = ChoiceInputs::of(self, tree, &sizes);
        let is_empty = choice_inputs.tables + choice_inputs.runs == 0;
        // `in_order` summarizes the tree as it was when it last needed no compaction.
        if is_empty || tree.dropped.load(Acquire) || state.in_order.as_deref() == Some(&choice_inputs) {
            return Ok(Outcome::NotNeeded);
        }

        let past_outcome = self.compact_past(tree, job)?;
        if past_outcome != Outcome::NotNeeded {
            return Ok(past_outcome);
        }

        let mut context = CompactionContext::of(self, tree, &[])?;
        let Some(choice) = context.choose(&sizes, context.tombstone_floor, &state.baseline) else {
            state.in_order = Some(Box::new(choice_inputs));
            return Ok(Outcome::NotNeeded);
        };

        check_order(&context.sources.levels, &choice)?;
        let space = self.take_space(&files(&context.sources.levels, choice.rewritten()), job);
        let Some(_space) = space else { return Ok(Outcome::Postponed) };
        // Each compaction wakes one more thread, until they run out of urgent trees.
        self.signals.help_wanted();

        self.raise_gc_floor(tree, context.required_gc_floor(&choice, &state.baseline))?;
        if tree.settings.newest_only {
            // Read the tree's memtables, tables and limits again, now that writes older than the deletions to be
            // dropped are rejected.
            context = CompactionContext::of(self, tree, &[])?;
        }

        // The victims are the blob files whose live values this compaction moves into new ones.
        let mut victims = context.victims(&sizes);
        // Without those, it joins small blob files. It does not in a damaged tree, because a damaged value must not
        // keep the tables around it from being merged.
        if victims.is_empty() && !sizes.is_short() && self.damage_of(tree).is_none() {
            victims =
                small_files(&context.sources, choice.rewritten(), sizes.table_bytes, sizes.step_bytes / 2);
        }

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
            Choice::Move { table, to } => self.move_table(tree, *table, *to)?,
            Choice::Merge { inputs, to } => {
                let tables = self.merge(state, tree, &context, inputs, layout(*to))?;
                record_baselines(state, &context, &tables, *to);
            }
            Choice::Split { inputs, level, cuts, table_bytes } => {
                let layout = Layout { cuts, table_bytes: *table_bytes, victims: &[], ..layout(*level) };
                // The pieces keep their garbage until they are merged, so they get no baseline that would excuse it.
                self.merge(state, tree, &context, inputs, layout)?;
            }
        }
        Ok(Outcome::Compacted)
    }

    /// Durably raises the watermark of dropped tombstones (the GC floor) to the highest version of a deletion that a
    /// compaction may drop. From now on, writes that such a deletion would shadow are rejected, and replicas that lack
    /// the deletion need a full copy.
    pub(super) fn raise_gc_floor(&self, tree: &TreeState, value: Version) -> Result<()> {
        if value <= tree.floor(FloorKind::Gc) {
            return Ok(());
        }

        self.raise_floor(tree, FloorKind::Gc, value);
        self.edit(vec![Change::Floor { tree: tree.id, floor: FloorKind::Gc, value }], || ())
    }

    /// Drops the tables that contain only garbage by the limits of `context`, without rewriting anything. The
    /// tables are chosen anew, because `context` may be newer than the caller's choice. Returns `NotNeeded` if none
    /// qualify.
    fn drop_unread(
        &self,
        state: &mut TreeCompactions,
        tree: &TreeState,
        context: &CompactionContext,
        sizes: &Sizes,
    ) -> Result<Outcome> {
        let choice = context.choose(sizes, context.rules.drop_upto, &state.baseline);
        let Some(Choice::Drop { tables, .. }) = choice else { return Ok(Outcome::NotNeeded) };

        state.baseline.retain(|table, _| !tables.contains(table));
        let inputs = files(&context.sources.levels, &tables);
        self.report_expired_tables(tree, &inputs, context.rules.expiry_floor)?;
        self.replace(tree, Removed::Tables(&inputs), Rewritten::nothing(&self.files), 0)?;
        // The statistics count a table that is dropped unread as a move.
        self.compactions.counters.moves.fetch_add(inputs.len() as u64, Relaxed);
        Ok(Outcome::Compacted)
    }

    /// Moves a table to the level `to` without rewriting it.
    fn move_table(&self, tree: &TreeState, table: u64, to: usize) -> Result<()> {
        let edit = vec![Change::TableMoved { tree: tree.id, table, level: to as u8 }];
        // The closure shows the move to readers once the manifest edit is durable.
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

    /// Merges the tables `inputs` into new ones as `layout` describes, and replaces them in the tree and the
    /// manifest. Returns the new tables of the levels, without those of the past (old entries that only reads of
    /// earlier states need). May sleep for the limit on background I/O.
    fn merge(
        &self,
        state: &mut TreeCompactions,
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

        // The loan accounts for the disk space of the outputs. The relief is what this merge takes off the backlog.
        let mut loan = self.disk.lend_to_compaction();
        let relief = relief(&context.shape(), inputs, layout.level, self.settings.level_0_bytes());
        let mut throttle = Throttle::new(self, tree, &input_files, relief);
        let mut progress = |entries, written| throttle.progress(entries, written);
        let sink = Sink::new(self, layout, &mut loan, &mut progress);
        let backward = false;
        let merged = |space| Ok(Merge::new(cursors(levels, inputs, space)?, space, backward));
        let written = self.rewrite(tree, &rules, merged, sink)?;

        let tables = written.present.tables.clone();
        self.replace_rewritten(tree, Removed::Tables(&input_files), written, layout.level)?;
        state.baseline.retain(|table, _| !inputs.contains(table));
        Ok(tables)
    }
}

/// Refuses a compaction that would reorder level 0: reads would then return old values. That would be a bug in the
/// strategy, so debug builds panic.
fn check_order(levels: &Levels, choice: &Choice) -> Result<()> {
    let keeps_order = match choice {
        Choice::Drop { .. } => true,
        Choice::Move { table, to } => levels.keeps_order(&[*table], *to),
        Choice::Merge { inputs, to } | Choice::Split { inputs, level: to, .. } => {
            levels.keeps_order(inputs, *to)
        }
    };
    debug_assert!(keeps_order, "{choice:?} would reorder level 0");
    if !keeps_order {
        return Err(Error::Invalid(format!("{choice:?} would reorder level 0")));
    }
    Ok(())
}

fn files(levels: &Levels, ids: &[u64]) -> Vec<Arc<TableFile>> {
    levels.tables().filter(|file| ids.contains(&file.id())).cloned().collect()
}

/// Returns cursors over the inputs, the newest first.
fn cursors(levels: &Levels, inputs: &[u64], space: Space) -> Result<Vec<Box<dyn Cursor>>> {
    let backward = false;
    let mut cursors: Vec<Box<dyn Cursor>> = Vec::new();
    for level in 0..LEVELS {
        let chosen: Vec<_> =
            levels.level(level).iter().filter(|file| inputs.contains(&file.id())).cloned().collect();
        // Below level 0, the tables of a level have disjoint keys, so one cursor reads them in turn. Notes and
        // clears are not divided by key, and need a cursor for each table.
        if level > 0 && space == Space::Data {
            cursors.push(Box::new(LevelCursor::new(
                &Arc::new(chosen),
                &Bounds::all(),
                backward,
                Reading::Bulk,
            )?));
            continue;
        }

        for file in chosen.iter().filter(|file| file.meta.properties.entries_of(space) > 0) {
            cursors.push(Box::new(TableCursor::new(file, space, &Bounds::all(), backward, Reading::Bulk)?));
        }
    }
    Ok(cursors)
}

/// Records the estimated garbage in a compaction's output tables as their baseline. The compaction could not
/// drop this garbage, so it must not trigger another compaction.
fn record_baselines(
    state: &mut TreeCompactions,
    context: &CompactionContext,
    tables: &[TableMeta],
    level: usize,
) {
    let no_baselines = HashMap::new();
    let gc_limits = context.rules.gc_limits(context.tombstone_floor, &no_baselines);
    for table in tables {
        let baseline = gc_limits.baseline_of(&table.properties, level);
        // In level 0, even an empty baseline shows that the table comes from a compaction and not from a flush.
        if baseline.entries > 0 || level == 0 {
            state.baseline.insert(table.id, baseline);
        }
    }
}

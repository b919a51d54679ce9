//! Runs a chosen compaction: reads the inputs, filters them through the stream, writes the outputs, and
//! commits the manifest edit.
//!
//! Crash safety depends on the order of the steps. The GC floor is durable before anything depends on it, new
//! tables and their directory entries are durable before the edit, and the inputs are removed after it.

use super::context::{CompactionContext, rules_for};
use super::output::{BlobOptions, OutputFiles, Outputs, sync_dirs};
use super::rules::Rules;
use super::state::{ChoiceInputs, State};
use super::strategy::{Choice, Shape, Sizes, debt};
use super::stream::{DropSummary, Stream};
use super::throttle::{Progress, Throttle};
use crate::blob::{BlobSet, BlobStore, live_bytes};
use crate::error::{Error, Result};
use crate::iter::{Bounds, Clears, Cursor, LevelCursor, Merge, TableCursor};
use crate::mutations::{Mutation, is_mutated};
use crate::options::Settings;
use crate::sst::{ALL_SPACES, Head, Reading, TableMeta, TableOptions};
use crate::store::Shared;
use crate::tree::{Sources, TreeState};
use crate::types::{InternalEntry, Sequence, Space, Version};
use crate::version::{Change, FloorKind, LEVELS, Levels, StoreState, TableFile};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};

/// The size at which an output table is closed.
const TABLE_BYTES: u64 = 32 << 20;
/// The maximum target size of level 0, regardless of the write buffers, because every lookup searches that
/// level.
const LEVEL_0_BYTES_MAX: u64 = 128 << 20;
/// The number of tables in level 0 at which a tree's flushes wait. Writes then slow down to the rate that
/// compaction sustains.
const LEVEL_0_TABLES_STOP: usize = 32;
/// The size of level 0 at which flushes wait, as a multiple of its target size.
const LEVEL_0_TARGETS_STOP: u64 = 12;
/// On a full disk, one compaction may use the free space divided by this number.
const RESERVE_PART: u64 = 4;
/// The number of entries after which a job checks whether the store is being closed.
const ENTRIES_PER_LOOK: u64 = 1024;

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
        Sizes {
            level_0_bytes,
            table_bytes: TABLE_BYTES.min(level_0_bytes),
            idle: false,
            is_disk_full: self.stall.is_out_of_space(),
        }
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
        let stand = ChoiceInputs::of(self, tree, idle);
        if stand.tables == 0 || tree.dropped.load(Acquire) || state.in_order.get(&tree.id) == Some(&stand) {
            return Ok(false);
        }
        let sizes = Sizes { idle, ..self.sizes() };
        let context = CompactionContext::of(self, tree, &[]);
        let Some(choice) = context.choose(&sizes, context.tombstone_floor, &state.baseline) else {
            state.in_order.insert(tree.id, stand);
            return Ok(false);
        };
        check_order(&context.sources.levels, &choice)?;
        let collects = context.collects(&choice, &state.baseline);
        if collects > tree.floor(FloorKind::Gc) {
            // Durably raise the watermark of dropped tombstones (the GC floor) to `collects`, the highest
            // version of a deletion that this compaction may drop. From now on, writes that such a deletion
            // would shadow are rejected, and replicas that lack the deletion need a full copy.
            tree.raise_floor(FloorKind::Gc, collects);
            self.edit(vec![Change::Floor { tree: tree.id, floor: FloorKind::Gc, value: collects }], || ())?;
        }
        // Read the tree's memtables, tables and limits again, now that writes older than the deletions to be
        // dropped are rejected.
        let context = CompactionContext::of(self, tree, &[]);
        match choice {
            Choice::Drop { .. } => {
                let choice = context.choose(&sizes, context.rules.drop_upto, &state.baseline);
                let Some(Choice::Drop { tables, .. }) = choice else { return Ok(false) };
                state.baseline.retain(|table, _| !tables.contains(table));
                let inputs = files(&context.sources.levels, &tables);
                self.report_expired_tables(tree, &inputs, context.rules.expiry_floor)?;
                self.replace(tree, &inputs, None, 0, &DropSummary::default())?;
                self.compactions.counters.moves.fetch_add(inputs.len() as u64, Relaxed);
            }
            Choice::Move { table, to } => self.shift(tree, table, to)?,
            Choice::Merge { inputs, to } => self.merge(state, tree, &context, &inputs, to)?,
        }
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

    fn merge(
        &self,
        state: &mut State,
        tree: &Arc<TreeState>,
        context: &CompactionContext,
        inputs: &[u64],
        to: usize,
    ) -> Result<()> {
        let levels = &context.sources.levels;
        let rules = rules_for(context, inputs, to);
        let input_files = files(levels, inputs);
        let read: u64 = input_files.iter().map(|file| file.meta.file_bytes).sum();
        let victims = context.victims();
        let pointers = input_files.iter().flat_map(|file| file.meta.blobs());
        let moved: u64 = pointers.filter(|blob| victims.contains(&blob.file)).map(|blob| blob.bytes).sum();
        self.check_room(read + moved)?;
        let mut throttle = Throttle::new(self, &input_files);
        let largest_sequence = input_files.iter().map(|file| file.meta.properties.largest_sequence).max();
        let new_id = || self.versions.new_file_id();
        let blobs = &context.sources.blobs;
        let apart = self.apart(&victims, blobs);
        let options = TableOptions { purged_upto: rules.purged_upto, ..self.table_options(to as u8) };
        let table_bytes = self.sizes().table_bytes;
        let age = largest_sequence.unwrap_or(0);
        let mut outputs = Outputs::new(&self.files, &new_id, options, apart, table_bytes, age);
        let mut dropped = DropSummary::default();
        for space in ALL_SPACES {
            let merge = Merge::new(cursors(levels, inputs, space)?, space, false);
            let mut progress = |entries, written| throttle.progress(entries, written);
            let part = self.judge(tree, &rules, space, merge, &mut outputs, &mut progress)?;
            dropped.entries += part.entries;
            dropped.tombstone = dropped.tombstone.max(part.tombstone);
            dropped.clears.extend(part.clears);
        }
        let mut written = outputs.finish()?;
        sync_dirs(&self.files, std::iter::once(&written))?;
        let replaced = self.replace(tree, &input_files, Some(&written), to, &dropped);
        if replaced.is_ok() || self.versions.has_failed() {
            written.keep();
        }
        replaced?;
        remember(state, context, &written.tables, inputs);
        let counters = &self.compactions.counters;
        let bytes = written.tables.iter().map(|table| table.file_bytes).sum::<u64>()
            + written.blobs.iter().map(|blob| blob.file_bytes).sum::<u64>();
        counters.jobs.fetch_add(1, Relaxed);
        counters.read_bytes.fetch_add(read, Relaxed);
        counters.written_bytes.fetch_add(bytes, Relaxed);
        counters.dropped_entries.fetch_add(dropped.entries, Relaxed);
        tracing::debug!(tree = tree.id, inputs = inputs.len(), to, read, bytes, dropped.entries, "compacted");
        Ok(())
    }

    /// Checks that a compaction of `needed` bytes leaves the disk reserve free, which flushes need. A small
    /// compaction may use a part of the reserve, so that deleting data on a full disk frees space.
    fn check_room(&self, needed: u64) -> Result<()> {
        let available_bytes = self.parts.fs.free_bytes(&self.path).unwrap_or(u64::MAX);
        let needed_bytes = needed + self.settings.disk_reserve_bytes;
        if available_bytes < needed_bytes && needed > available_bytes / RESERVE_PART {
            return Err(Error::DiskFull { path: self.path.clone(), available_bytes, needed_bytes });
        }
        Ok(())
    }

    /// Reads all of `merge` and writes the entries that must be kept. `progress` receives the number of
    /// entries read since its last call and the total bytes written.
    pub(super) fn judge(
        &self,
        tree: &TreeState,
        rules: &Rules,
        space: Space,
        mut merge: Merge,
        outputs: &mut Outputs<'_, '_>,
        progress: Progress<'_>,
    ) -> Result<DropSummary> {
        let mut stream = Stream::new(rules, space);
        let mut kept = Vec::new();
        let mut seen = 0_u64;
        while let Some(&head) = merge.head() {
            let Head { version, sequence, kind, late, expires_at, tag } = head;
            let (key, payload) = (merge.key_bytes(), merge.payload()?);
            stream.offer(
                InternalEntry { key, version, sequence, kind, late, expires_at, tag, payload },
                &mut kept,
            );
            for entry in kept.drain(..) {
                outputs.add(space, entry)?;
            }
            merge.advance()?;
            seen += 1;
            if seen.is_multiple_of(ENTRIES_PER_LOOK) {
                if self.closed.load(Acquire) {
                    return Err(Error::Closed);
                }
                self.report_expired(tree, stream.expired());
                progress(ENTRIES_PER_LOOK, outputs.bytes())?;
            }
        }
        progress(seen % ENTRIES_PER_LOOK, outputs.bytes())?;
        let mut dropped = stream.finish(&mut kept);
        self.report_expired(tree, &mut dropped.expired);
        kept.into_iter().try_for_each(|entry| outputs.add(space, entry))?;
        Ok(dropped)
    }

    /// Returns the settings for storing the output's values in blob files.
    pub(super) fn apart<'a>(&self, victims: &'a [u64], blobs: &'a BlobSet) -> BlobOptions<'a> {
        let Settings { blob_threshold_bytes: threshold_bytes, compression: compress, .. } = self.settings;
        BlobOptions { threshold_bytes, compress, victims, blobs }
    }

    /// Commits and publishes the manifest edit that replaces the inputs with the outputs. The edit also
    /// removes blob files that no table refers to any more.
    fn replace(
        &self,
        tree: &TreeState,
        inputs: &[Arc<TableFile>],
        outputs: Option<&OutputFiles<'_>>,
        to: usize,
        dropped: &DropSummary,
    ) -> Result<()> {
        if is_mutated(Mutation::InputsRemovedEarly) {
            inputs.iter().for_each(|file| drop(self.parts.fs.remove(&self.files.table_path(file.id()))));
        }
        let id = tree.id;
        let (tables, blobs) = outputs.map_or((&[][..], &[][..]), |written| (&written.tables, &written.blobs));
        let unreferenced_blobs = unreferenced_blobs(&tree.sources.load(), inputs, tables);
        let mut changes: Vec<Change> =
            inputs.iter().map(|file| Change::TableRemoved { tree: id, table: file.id() }).collect();
        changes.extend(tables.iter().map(|meta| Change::TableAdded {
            tree: id,
            level: to as u8,
            meta: Box::new(meta.clone()),
            foreign: None,
        }));
        changes.extend(blobs.iter().map(|blob| Change::BlobAdded { tree: id, blob: *blob }));
        changes.extend(
            unreferenced_blobs.iter().map(|blob| Change::BlobRemoved { tree: id, blob: blob.meta.id }),
        );
        // Open the tables here, so that non-blocking readers find them open, and so that an unreadable table
        // never replaces its inputs.
        let added: Vec<_> =
            tables.iter().map(|meta| TableFile::new(&self.files, meta.clone(), None)).collect();
        added.iter().try_for_each(|file| file.table().map(drop))?;
        let added_blobs: Vec<_> = blobs.iter().map(|blob| BlobStore::new(&self.files, *blob)).collect();
        let removed_blobs: Vec<u64> = unreferenced_blobs.iter().map(|blob| blob.meta.id).collect();
        let input_ids: Vec<u64> = inputs.iter().map(|file| file.id()).collect();
        let in_place = to == 0 && !added.is_empty() && !is_mutated(Mutation::OutputBecomesNewest);
        // The moves that preserve the order of level 0 are computed under the manifest's lock, because a
        // flush or an ingest may add tables until then.
        let moves =
            |state: &StoreState| if in_place { state.moves_after(id, &input_ids) } else { Vec::new() };
        self.edit_with(changes, moves, || {
            tree.sources.rcu(|sources| {
                let mut levels = Levels::clone(&sources.levels);
                levels.replace(&input_ids, &added, to);
                let clears = sources.clears.as_ref().map(|clears| without(clears, &dropped.clears));
                let blobs = Arc::new(sources.blobs.changed(&added_blobs, &removed_blobs));
                Sources { levels: Arc::new(levels), clears, blobs, ..Sources::clone(sources) }
            });
        })?;
        debug_assert!(self.manifest_agrees(tree), "the order of level 0 differs from the manifest");
        inputs.iter().for_each(|file| file.remove_when_unused());
        unreferenced_blobs.iter().for_each(|blob| blob.remove_when_unused());
        Ok(())
    }

    /// Returns whether level 0 has the same order in memory and in the manifest.
    fn manifest_agrees(&self, tree: &TreeState) -> bool {
        self.versions.read(|state| {
            let sources = tree.sources.load();
            let oldest_first = sources.levels.level(0).iter().rev().map(|file| file.id());
            let stored = state.trees.get(&tree.id).map(|record| &record.levels[0]);
            stored.is_none_or(|stored| oldest_first.eq(stored.iter().map(|(meta, _)| meta.id)))
        })
    }
}

/// Refuses a compaction that would reorder level 0: reads would then return old values.
fn check_order(levels: &Levels, choice: &Choice) -> Result<()> {
    let keeps_order = match choice {
        Choice::Drop { .. } => true,
        Choice::Move { table, to } => levels.keeps_order(&[*table], *to),
        Choice::Merge { inputs, to } => levels.keeps_order(inputs, *to),
    };
    debug_assert!(keeps_order, "{choice:?} would reorder level 0");
    keeps_order.then_some(()).ok_or_else(|| Error::Invalid(format!("{choice:?} would reorder level 0")))
}

/// Returns the blob files that no table refers to once the outputs have replaced the inputs.
fn unreferenced_blobs(
    sources: &Sources,
    inputs: &[Arc<TableFile>],
    outputs: &[TableMeta],
) -> Vec<Arc<BlobStore>> {
    let stays = |file: &&Arc<TableFile>| inputs.iter().all(|input| input.id() != file.id());
    let tables = sources.levels.tables().filter(stays).map(|file| &file.meta).chain(outputs);
    let live = live_bytes(tables);
    sources.blobs.iter().filter(|blob| !live.contains_key(&blob.meta.id)).cloned().collect()
}

/// Returns `clears` without those in `gone`.
fn without(clears: &Arc<Clears>, gone: &[(Version, Sequence)]) -> Arc<Clears> {
    if gone.is_empty() {
        return Arc::clone(clears);
    }
    let mut marks = clears.marks.clone();
    marks.retain(|mark| !gone.contains(&(mark.cleared.version, mark.cleared.sequence)));
    Arc::new(Clears { marks })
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
fn remember(state: &mut State, context: &CompactionContext, tables: &[TableMeta], inputs: &[u64]) {
    state.baseline.retain(|table, _| !inputs.contains(table));
    if state.baseline.len() > BASELINES_MAX {
        state.baseline.clear();
    }
    let none = HashMap::new();
    let gc_limits = context.rules.gc_limits(context.tombstone_floor, &none);
    for table in tables {
        let baseline = gc_limits.baseline_of(&table.properties);
        if baseline.entries > 0 {
            state.baseline.insert(table.id, baseline);
        }
    }
}

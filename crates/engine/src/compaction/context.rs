//! Captures the state of a tree that determines what its compactions and flushes may drop.

use super::cleaning::SKIPPED_ENTRIES_MIN;
use super::garbage::{Baseline, GcLimits};
use super::purge::{PurgeCollector, Purges};
use super::rules::{MemorySpan, Present, Rules, Span, spans};
use super::state::ChoiceInputs;
use super::strategy::{Choice, Demands, Shape, Sizes, choose};
use crate::blob::victims;
use crate::error::Result;
use crate::iter::{Bounds, Cursor, MemoryCursor, Merge, TableCursor};
use crate::memtable::Memtable;
use crate::options::PurgeKeys;
use crate::sst::{Access, Reading};
use crate::store::Shared;
use crate::tree::{Sources, TreeState};
use crate::types::{Durability, Kind, Space, Version};
use crate::version::{FloorKind, LEVELS, TableFile};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

impl ChoiceInputs {
    /// Summarizes the state on which the choice of a tree's next compaction depends. While the summary is unchanged,
    /// a tree that needed no compaction is not examined again.
    pub(super) fn of(shared: &Shared, tree: &TreeState, sizes: &Sizes) -> ChoiceInputs {
        let sources = tree.sources.load();
        ChoiceInputs {
            tables: sources.levels.tables().count(),
            newest_table: sources.levels.tables().map(|file| file.id()).max().unwrap_or(0),
            level_0: sources.levels.level(0).len(),
            floors: FloorKind::ALL.map(|floor| tree.floor(floor)),
            oldest_view: shared.snapshots.sequences().first().copied(),
            memory: memory_of(sources.memtables()),
            clears: sources.clears.as_ref().map_or(0, |clears| clears.marks.len()),
            runs: sources.past.runs().len(),
            present: [tree.present_floor(), tree.expired_by(), tree.expiry_horizon()],
            // Rounded down, so that the summary changes only when scans have skipped many more dead entries.
            skipped: sources
                .levels
                .tables()
                .map(|file| file.skipped.load(Relaxed) / SKIPPED_ENTRIES_MIN)
                .sum(),
            idle: sizes.idle,
            aim: sizes.aim,
            garbage_min: sizes.garbage_min,
        }
    }
}

/// The state of a tree that a compaction is based on.
pub(super) struct CompactionContext {
    pub(super) sources: Arc<Sources>,
    pub(super) rules: Rules,
    pub(super) tombstone_floor: Version,
}

impl CompactionContext {
    /// Captures a tree's memtables and tables, and the rules for what may be dropped from them. `flushed` has the
    /// memtables of a flush, newest first, and is empty for a compaction. May wait for a sync of the log.
    pub(super) fn of(
        shared: &Shared,
        tree: &TreeState,
        flushed: &[Arc<dyn Memtable>],
    ) -> Result<CompactionContext> {
        // Read the garbage collection limits ("floors") first, so that any write that was admitted before
        // they rose is in the memtables that are read afterwards.
        let floor = (!tree.settings.newest_only).then(|| tree.floor(FloorKind::History));
        let tombstone_floor = tree.floor(FloorKind::Tombstone);
        let expiry_floor = tree.floor(FloorKind::Expiry);
        let notes_floor = tree.floor(FloorKind::Notes);
        let gc_floor = tree.floor(FloorKind::Gc);
        let present = present_of(shared, tree, floor);

        // Taking the writer lock waits for such a write if it is still being inserted.
        drop(crate::schedule::lock(&shared.writer));
        let sources = tree.sources.load_full();
        // The rest of the log was written under lower floors, so a flush during its replay ignores them.
        if shared.is_replaying() {
            let rules =
                Rules::of_replay(sources.clears.clone().unwrap_or_default(), shared.snapshots.sequences());
            return Ok(CompactionContext { rules, sources, tombstone_floor: 0 });
        }

        // Clears take effect on tables while they are still in a memtable, so a crash must not lose them.
        let marks = sources.clears.iter().flat_map(|clears| &clears.marks);
        if let Some(last) = marks.map(|mark| mark.retracted.unwrap_or(mark.cleared.sequence)).max() {
            shared.log.commit(last, Durability::Synced).wait()?;
        }

        let views = shared.snapshots.sequences();
        let others = sources.memtables().filter(|m| !flushed.iter().any(|flushed| Arc::ptr_eq(flushed, m)));
        let mut rules = Rules {
            views,
            floor,
            present,
            // Only the GC floor keeps a tree without history from accepting what a dropped tombstone would hide.
            drop_upto: if floor.is_some() { tombstone_floor } else { tombstone_floor.min(gc_floor) },
            expiry_floor,
            notes_floor,
            clears: sources.clears.clone().unwrap_or_default(),
            purges: Arc::default(),
            purged_upto: 0,
            older: Vec::new(),
            newer: Vec::new(),
            past: sources.past.runs().iter().map(|run| Span::of_run(run)).collect(),
            memory: memory_of(others),
        };

        if let Some(keys) = shared.settings.purge.filter(|keys| tree.name.read().starts_with(keys.trees)) {
            match gather_purge_markers(keys, &sources, flushed, &rules) {
                Ok((purges, known_upto)) => {
                    // Record purge markers (range deletions) as applied only up to the floor, the version at
                    // or below which writes are rejected. Above it, further markers can still be written.
                    rules.purged_upto = known_upto.min(floor.unwrap_or(gc_floor));
                    // Whether a marker itself can be dropped is judged as if the GC floor had already risen.
                    let all = [spans(sources.levels.tables()), rules.past.clone()].concat();
                    let future_rules = Rules { drop_upto: tombstone_floor, ..rules.clone() };
                    rules.purges = Arc::new(purges.mark_droppable(&future_rules, &all));
                }
                // Unreadable purge markers must not fail a flush. A compaction of the damaged tables fails
                // anyway.
                Err(error) => {
                    tracing::warn!(%error, "cannot read the purge markers: their garbage is kept for now");
                }
            }
        }

        Ok(CompactionContext { sources, rules, tombstone_floor })
    }

    pub(super) fn shape(&self) -> Shape<'_> {
        Shape::of(&self.sources.levels)
    }

    /// Returns the tree's next compaction, or `None` if it needs none. Tombstones up to `tombstone_floor` count as
    /// garbage. `baseline` has the garbage of each table that an earlier compaction could not drop.
    pub(super) fn choose(
        &self,
        sizes: &Sizes,
        tombstone_floor: Version,
        baseline: &HashMap<u64, Baseline>,
    ) -> Option<Choice> {
        let gc_limits = self.rules.gc_limits(tombstone_floor, baseline);
        // The dead entries that scans have passed over in each table, if they reach a compaction's minimum cost.
        let skipped = self.sources.levels.tables().map(|file| (file.id(), file.skipped.load(Relaxed)));
        let skipped = skipped.filter(|(_, entries)| *entries >= SKIPPED_ENTRIES_MIN).collect();
        choose(&self.shape(), sizes, &gc_limits, &Demands { victims: self.victims(sizes), skipped })
    }

    /// Returns the blob files whose live values should be moved out.
    pub(super) fn victims(&self, sizes: &Sizes) -> Vec<u64> {
        victims(&self.sources, sizes.is_short().then_some(sizes.garbage_min), sizes.step_bytes / 2)
    }

    /// Returns the version to which the GC floor (the watermark of dropped tombstones) must rise before the
    /// compaction `choice`: an upper bound on the versions of the deletions that it would drop. Those are
    /// tombstones, expired values, clears of the whole tree, and purge markers (range deletions). Returns 0 for a
    /// move, and for a merge in a tree with history, which raises the floor afterwards by what it has really
    /// dropped.
    pub(super) fn required_gc_floor(&self, choice: &Choice, baseline: &HashMap<u64, Baseline>) -> Version {
        let inputs = match choice {
            Choice::Drop { collects, .. } => return *collects,
            // Only a tree without history has no history floor.
            Choice::Merge { inputs, .. } | Choice::Split { inputs, .. } if self.rules.floor.is_none() => {
                inputs
            }
            _ => return 0,
        };

        let GcLimits { settled_clear, expiry_floor, .. } =
            self.rules.gc_limits(self.tombstone_floor, baseline);
        // The rules as they will be once the GC floor has risen.
        let future_rules = Rules { drop_upto: self.tombstone_floor, ..self.rules.clone() };
        let purges = purges_for(&self.sources, &future_rules, &inputs.iter().copied().collect());
        let tables = self.sources.levels.tables().filter(|file| inputs.contains(&file.id()));

        let highest = tables.map(|file| {
            let properties = &file.meta.properties;
            let marker = purges.highest_in(properties);
            let expired = properties
                .expiry
                .filter(|(earliest, _)| *earliest <= expiry_floor)
                .map(|_| properties.largest_version);
            let cleared = settled_clear.filter(|&clear| properties.smallest_version <= clear);
            properties.largest_tombstone.max(expired).max(cleared).max(marker).unwrap_or(0)
        });
        highest.max().unwrap_or(0).min(self.tombstone_floor)
    }
}

/// Returns the limits of a tree's present, if it has any. `floor` is its history floor.
fn present_of(shared: &Shared, tree: &TreeState, floor: Option<Version>) -> Option<Present> {
    let present_floor = Some(tree.present_floor()).filter(|floor| *floor > 0)?;
    let past_keys = shared.settings.past_keys;
    Some(Present { floor: present_floor.max(floor?), expired_by: tree.expired_by(), past_keys })
}

/// Finds the purge markers (range deletions) that compaction may apply. Only tables and the memtables being flushed
/// are searched, so that all of the markers are durable. Also returns the version up to which the tree has no other
/// markers.
///
/// The key of every marker begins with the byte `keys.marker`, so sources without such a key are skipped.
fn gather_purge_markers(
    keys: PurgeKeys,
    sources: &Sources,
    flushed: &[Arc<dyn Memtable>],
    rules: &Rules,
) -> Result<(Purges, Version)> {
    let bounds = Bounds::prefix(&[keys.marker]);
    let backward = false;
    let mut cursors: Vec<Box<dyn Cursor>> = Vec::new();
    for memtable in flushed.iter().filter(|memtable| memtable.entries_with(keys.marker) != Some(0)) {
        let memtable = Arc::clone(memtable);
        cursors.push(Box::new(MemoryCursor::new(memtable, Space::Data, &bounds, backward, Access::Wait)?));
    }

    for table in sources.levels.tables() {
        let properties = &table.meta.properties;
        if properties.first_bytes.of(keys.marker) != Some(0)
            && bounds.overlaps(&properties.smallest_key, &properties.largest_key)
        {
            cursors.push(Box::new(TableCursor::new(table, Space::Data, &bounds, backward, Reading::Cache)?));
        }
    }

    let mut merge = Merge::new(cursors, Space::Data, backward);
    let mut collector = PurgeCollector::new(keys, rules);
    while let Some(head) = merge.head().copied() {
        let key = merge.key_bytes();
        let value = || match head.kind {
            Kind::BlobPointer => sources.blobs.read_waiting(&merge.payload()?, &key, head.version),
            _ => merge.payload(),
        };
        collector.offer(&key, &head, value)?;
        merge.advance()?;
    }
    Ok(collector.finish())
}

/// Returns the purge markers for a compaction of `inputs`, or for a flush. Whether a marker may be dropped
/// depends on the other tables.
pub(super) fn purges_for(sources: &Sources, rules: &Rules, inputs: &HashSet<u64>) -> Purges {
    if rules.purges.is_empty() {
        return Purges::default();
    }
    let others = sources.levels.tables().filter(|file| !inputs.contains(&file.id()));
    Purges::clone(&rules.purges).mark_droppable(rules, &[spans(others), rules.past.clone()].concat())
}

/// Summarizes the contents of these memtables.
pub(super) fn memory_of<'a>(memtables: impl Iterator<Item = &'a Arc<dyn Memtable>>) -> MemorySpan {
    memtables.fold(MemorySpan::EMPTY, |memory, memtable| {
        let summary = memtable.summary();
        MemorySpan {
            smallest_version: memory.smallest_version.min(summary.smallest_version),
            has_retracts: memory.has_retracts || summary.has_retracts,
        }
    })
}

/// Returns the rules for a compaction of `inputs` into level `to`, including the tables that are older and
/// newer than the inputs.
pub(super) fn rules_for(context: &CompactionContext, inputs: &[u64], to: usize) -> Rules {
    let inputs: HashSet<u64> = inputs.iter().copied().collect();
    let levels = &context.sources.levels;
    let is_other = |file: &&Arc<TableFile>| !inputs.contains(&file.id());

    let mut older = Vec::new();
    let mut newer = Vec::new();
    for level in 0..LEVELS {
        let tables = levels.level(level);
        if level < to {
            newer.extend(spans(tables.iter().filter(is_other)));
        } else if level > to {
            older.extend(spans(tables.iter()));
        } else if level == 0 {
            // Level 0 is ordered newest first, so its tables before the first input are newer.
            let first = tables.iter().position(|file| inputs.contains(&file.id())).unwrap_or(0);
            newer.extend(spans(tables[..first].iter()));
            older.extend(spans(tables[first..].iter().filter(is_other)));
        } else {
            // The other tables of the output level share no keys with the inputs, but still count as older,
            // because a tombstone for the whole tree (a "clear") applies to all keys.
            let disjoint = spans(tables.iter().filter(is_other));
            older.extend(disjoint.into_iter().map(|span| Span { has_data: false, ..span }));
        }
    }

    let purges = Arc::new(purges_for(&context.sources, &context.rules, &inputs));
    Rules { older, newer, purges, ..context.rules.clone() }
}

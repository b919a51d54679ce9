//! Captures the state of a tree that determines what its compactions and flushes may drop.

use super::garbage::{Baseline, GcLimits, spans};
use super::purge::{PurgeCollector, Purges};
use super::rules::{MemorySpan, Rules, Span};
use super::state::ChoiceInputs;
use super::strategy::{Choice, Shape, Sizes, choose};
use crate::blob::{live_bytes, victims};
use crate::error::Result;
use crate::iter::{Bounds, Cursor, MemoryCursor, Merge, TableCursor};
use crate::memtable::Memtable;
use crate::options::PurgeKeys;
use crate::sst::{Access, Reading};
use crate::store::Shared;
use crate::tree::{Sources, TreeState};
use crate::types::{Kind, Space, Version};
use crate::version::{FloorKind, LEVELS, TableFile};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

impl ChoiceInputs {
    pub(super) fn of(shared: &Shared, tree: &TreeState, idle: bool) -> ChoiceInputs {
        let sources = tree.sources.load();
        ChoiceInputs {
            tables: sources.levels.tables().count(),
            newest_table: sources.levels.tables().map(|file| file.id()).max().unwrap_or(0),
            level_0: sources.levels.level(0).len(),
            floors: FloorKind::ALL.map(|floor| tree.floor(floor)),
            oldest_view: shared.snapshots.sequences().first().copied(),
            memory: memory_of(sources.memtables()),
            clears: sources.clears.as_ref().map_or(0, |clears| clears.marks.len()),
            idle,
            is_disk_full: shared.stall.is_out_of_space(),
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
    /// Captures the state for a compaction of tables, or for a flush of the memtables in `flushed`, newest
    /// first.
    pub(super) fn of(shared: &Shared, tree: &TreeState, flushed: &[Arc<dyn Memtable>]) -> CompactionContext {
        // Read the garbage collection limits ("floors") first, so that any write that was admitted before
        // they rose is in the memtables that are read afterwards.
        let floor = (!tree.settings.newest_only).then(|| tree.floor(FloorKind::History));
        let tombstone_floor = tree.floor(FloorKind::Tombstone);
        let (expiry_floor, notes_floor) = (tree.floor(FloorKind::Expiry), tree.floor(FloorKind::Notes));
        let collected = tree.floor(FloorKind::Gc);
        drop(shared.writer.lock());
        let sources = tree.sources.load_full();
        if shared.is_replaying() {
            return CompactionContext {
                rules: Rules::of_replay(&sources, shared.snapshots.sequences()),
                sources,
                tombstone_floor: 0,
            };
        }
        let views = shared.snapshots.sequences();
        let others = sources.memtables().filter(|m| !flushed.iter().any(|flushed| Arc::ptr_eq(flushed, m)));
        let mut rules = Rules {
            views,
            floor,
            drop_upto: tombstone_floor.min(collected),
            expiry_floor,
            notes_floor,
            clears: sources.clears.clone().unwrap_or_default(),
            purges: Arc::default(),
            purged_upto: 0,
            older: Vec::new(),
            newer: Vec::new(),
            memory: memory_of(others),
        };
        if let Some(keys) = shared.settings.purge.filter(|keys| tree.name.read().starts_with(keys.trees)) {
            match gather(keys, &sources, flushed, &rules) {
                Ok((purges, known_upto)) => {
                    // Record purge markers (range deletions) as applied only up to the floor, the version at
                    // or below which writes are rejected. Above it, further markers can still be written.
                    rules.purged_upto = known_upto.min(floor.unwrap_or(collected));
                    let all = spans(sources.levels.tables().map(|file| &file.meta));
                    let to_come = Rules { drop_upto: tombstone_floor, ..rules.clone() };
                    rules.purges = Arc::new(purges.judged(&to_come, &all));
                }
                // Unreadable purge markers must not fail a flush. A compaction of the damaged tables fails
                // anyway.
                Err(error) => {
                    tracing::warn!(%error, "cannot read the purge markers: their garbage is kept for now");
                }
            }
        }
        CompactionContext { sources, rules, tombstone_floor }
    }

    pub(super) fn shape(&self) -> Shape<'_> {
        let level = |level: usize| self.sources.levels.level(level).iter().map(|file| &file.meta).collect();
        Shape { levels: std::array::from_fn(level) }
    }

    pub(super) fn choose(
        &self,
        sizes: &Sizes,
        tombstone_floor: Version,
        baseline: &HashMap<u64, Baseline>,
    ) -> Option<Choice> {
        let gc_limits = self.rules.gc_limits(tombstone_floor, baseline);
        choose(&self.shape(), sizes, &gc_limits, &self.victims())
    }

    /// Returns the blob files whose live values should be moved out.
    pub(super) fn victims(&self) -> Vec<u64> {
        let tables = self.sources.levels.tables().map(|file| &file.meta);
        victims(&self.sources.blobs, &live_bytes(tables))
    }

    /// Returns an upper bound on the versions of the deletions that the compaction `choice` would drop.
    pub(super) fn collects(&self, choice: &Choice, baseline: &HashMap<u64, Baseline>) -> Version {
        let inputs = match choice {
            Choice::Drop { collects, .. } => return *collects,
            Choice::Move { .. } => return 0,
            Choice::Merge { inputs, .. } => inputs,
        };
        let GcLimits { settled_clear, expiry_floor, .. } =
            self.rules.gc_limits(self.tombstone_floor, baseline);
        let to_come = Rules { drop_upto: self.tombstone_floor, ..self.rules.clone() };
        let purges = purges_for(&self.sources, &to_come, &inputs.iter().copied().collect());
        let tables = self.sources.levels.tables().filter(|file| inputs.contains(&file.id()));
        let highest = tables.map(|file| {
            let p = &file.meta.properties;
            let marker = purges.highest_in(p);
            let expired =
                p.expiry.filter(|(earliest, _)| *earliest <= expiry_floor).map(|_| p.largest_version);
            let cleared = settled_clear.filter(|&clear| p.smallest_version <= clear);
            p.largest_tombstone.max(expired).max(cleared).max(marker).unwrap_or(0)
        });
        let upto = self.rules.floor.map_or(self.tombstone_floor, |floor| floor.min(self.tombstone_floor));
        highest.max().unwrap_or(0).min(upto)
    }
}

/// Finds the purge markers (range deletions) that compaction may apply. Only tables and the memtables being
/// flushed are searched, so that all of the markers are durable.
fn gather(
    keys: PurgeKeys,
    sources: &Sources,
    flushed: &[Arc<dyn Memtable>],
    rules: &Rules,
) -> Result<(Purges, Version)> {
    let bounds = Bounds::prefix(&[keys.marker]);
    let mut cursors: Vec<Box<dyn Cursor>> = Vec::new();
    for memtable in flushed.iter().filter(|memtable| memtable.entries_with(keys.marker) != Some(0)) {
        let memtable = Arc::clone(memtable);
        cursors.push(Box::new(MemoryCursor::new(memtable, Space::Data, &bounds, false, Access::Wait)?));
    }
    for table in sources.levels.tables() {
        let p = &table.meta.properties;
        if p.first_bytes.of(keys.marker) != Some(0) && bounds.overlaps(&p.smallest_key, &p.largest_key) {
            cursors.push(Box::new(TableCursor::new(table, Space::Data, &bounds, false, Reading::Cache)?));
        }
    }
    let mut merge = Merge::new(cursors, Space::Data, false);
    let mut gathering = PurgeCollector::new(keys, rules);
    while let Some(head) = merge.head().copied() {
        let key = merge.key_bytes();
        let value = || match head.kind {
            Kind::BlobPointer => sources.blobs.read_waiting(&merge.payload()?, &key, head.version),
            _ => merge.payload(),
        };
        gathering.offer(&key, &head, value)?;
        merge.advance()?;
    }
    Ok(gathering.finish())
}

/// Returns the purge markers for a compaction of `inputs`, or for a flush. Whether a marker may be dropped
/// depends on the other tables.
pub(super) fn purges_for(sources: &Sources, rules: &Rules, inputs: &HashSet<u64>) -> Purges {
    if rules.purges.is_empty() {
        return Purges::default();
    }
    let others = sources.levels.tables().filter(|file| !inputs.contains(&file.id()));
    Purges::clone(&rules.purges).judged(rules, &spans(others.map(|file| &file.meta)))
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
    let other = |file: &&Arc<TableFile>| !inputs.contains(&file.id());
    let (mut older, mut newer) = (Vec::new(), Vec::new());
    for level in 0..LEVELS {
        let tables = levels.level(level);
        if level < to {
            newer.extend(spans(tables.iter().filter(other).map(|file| &file.meta)));
        } else if level > to {
            older.extend(spans(tables.iter().map(|file| &file.meta)));
        } else if level == 0 {
            let first = tables.iter().position(|file| inputs.contains(&file.id())).unwrap_or(0);
            newer.extend(spans(tables[..first].iter().map(|file| &file.meta)));
            older.extend(spans(tables[first..].iter().filter(other).map(|file| &file.meta)));
        } else {
            // The other tables of the output level share no keys with the inputs, but still count as older,
            // because a tombstone for the whole tree (a "clear") applies to all keys.
            let apart = spans(tables.iter().filter(other).map(|file| &file.meta));
            older.extend(apart.into_iter().map(|span| Span { has_data: false, ..span }));
        }
    }
    let purges = Arc::new(purges_for(&context.sources, &context.rules, &inputs));
    Rules { older, newer, purges, ..context.rules.clone() }
}

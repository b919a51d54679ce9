//! Installs the files that were ingested from another store.

use super::{Sources, TreeState};
use crate::blob::BlobStore;
use crate::error::Result;
use crate::iter::Cleared;
use crate::mutations::{Mutation, has_test_mutation};
use crate::sst::TableMeta;
use crate::store::Shared;
use crate::types::{Sequence, Version};
use crate::version::{Change, IngestedMeta, LEVELS, Levels, Run, RunRecord, TableFile};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

/// The files and metadata ingested from another store.
pub(super) struct IngestedFiles {
    /// The tables of the present, oldest first.
    pub(super) tables: Vec<(TableMeta, IngestedMeta)>,
    /// The runs of the past with their numbers, oldest first.
    pub(super) runs: Vec<(u64, RunRecord)>,
    pub(super) blobs: Vec<Arc<BlobStore>>,
    pub(super) clears: Vec<Cleared>,
    /// The highest version that is admitted.
    pub(super) ceiling: Version,
    pub(super) blobs_added: Vec<Change>,
}

impl IngestedFiles {
    /// Returns an upper bound on the visible versions in the files.
    fn largest_version(&self) -> Version {
        let present =
            self.tables.iter().map(|(meta, foreign)| meta.properties.largest_version.min(foreign.ceiling));
        present.fold(self.present_floor().min(self.ceiling), Version::max)
    }

    /// Returns the version from which no run is needed.
    fn present_floor(&self) -> Version {
        self.runs.iter().map(|(_, run)| run.until.version).max().unwrap_or(0)
    }

    /// Turns the tables of the runs into the oldest tables of the present.
    fn dissolve_runs(&mut self) {
        let tables = self.runs.drain(..).flat_map(|(_, run)| run.tables);
        self.tables.splice(0..0, tables.filter_map(|(meta, foreign)| Some((meta, foreign?))));
    }
}

impl Shared {
    /// Installs ingested tables. They rank as newer than all flushed data and older than all later writes. The tree
    /// is flushed first. The source's runs of the past (its old versions) stay runs only if the tree can take them,
    /// and otherwise become ordinary tables. The caller holds the flush lock.
    pub(super) fn install_foreign(&self, tree: &Arc<TreeState>, mut foreign: IngestedFiles) -> Result<()> {
        let sealed = self.flush_held(std::slice::from_ref(tree), || {
            // Lookups search later writes before the ingested tables. Raise `sealed_largest`, the highest version
            // outside the active memtable, so that a lookup stops at such a write only if its version is above
            // all ingested versions.
            tree.sealed_largest.fetch_max(foreign.largest_version(), Relaxed);

            if self.can_take_runs(tree, &foreign) {
                // Adopt the version up to which the source has moved dead entries, including tombstones, into the runs.
                tree.raise_present_floor(foreign.present_floor());
                tree.moved_deletions.fetch_max(foreign.present_floor(), Release);
            } else {
                foreign.dissolve_runs();
            }
        })?;
        self.publish_foreign(tree, foreign, sealed)?;

        // Existing snapshots see the ingested data too, so comparisons between them must learn that it has changed.
        tree.unlogged_changes.fetch_add(1, Release);
        self.note_backlog(tree);
        self.signals.compaction_wanted();
        Ok(())
    }

    /// Returns whether the ingested runs of the past (tables of old entries that reads of the newest state skip)
    /// can stay runs. The store's format must support them, and the tree must keep history. The tree must also be
    /// empty, because their tombstones could not hide its entries, and the ceiling of the ingestion must not hide
    /// the newer versions that shadow their entries.
    fn can_take_runs(&self, tree: &TreeState, foreign: &IngestedFiles) -> bool {
        let sources = tree.sources.load();
        let is_empty = sources.memtables().next().is_none() && sources.tables().next().is_none();
        let rules_hold = is_empty && foreign.present_floor() <= foreign.ceiling;
        self.may_store_past()
            && !tree.settings.newest_only
            && (rules_hold || has_test_mutation(Mutation::AnyRunIngested))
    }

    /// Adds ingested ("foreign") files to the manifest and shows them to readers, as if written at the sequence
    /// `sealed`. The tables go to level 0, unless the tree has no others. The tree's hot objects are removed, because
    /// any key may have changed.
    fn publish_foreign(&self, tree: &TreeState, foreign: IngestedFiles, sealed: Sequence) -> Result<()> {
        let IngestedFiles { tables, runs: records, blobs, clears, blobs_added: mut changes, .. } = foreign;
        let arrive = |(meta, foreign): (TableMeta, IngestedMeta)| {
            TableFile::new(&self.files, meta.arrived(sealed), Some(foreign))
        };
        let tables: Vec<_> = tables.into_iter().map(arrive).collect();

        let is_empty = tree.sources.load().levels.tables().next().is_none();
        let table_levels =
            if is_empty { levels_for(&tables, self.settings.level_0_bytes()) } else { vec![0; tables.len()] };
        changes.extend(tables.iter().zip(&table_levels).map(|(file, level)| {
            let meta = Box::new(file.meta.clone());
            Change::TableAdded { tree: tree.id, level: *level as u8, meta, foreign: file.foreign }
        }));

        let mut runs = Vec::new();
        for (number, RunRecord { until, tables }) in records {
            let tables = tables.into_iter().map(|(meta, foreign)| (meta.arrived(sealed), foreign)).collect();
            let run = RunRecord { until, tables };
            runs.push(Run::new(&self.files, number, &run));
            changes.push(Change::RunAdded { tree: tree.id, number, run });
        }

        self.edit(changes, || {
            let mut locked = self.lock(tree);
            if !has_test_mutation(Mutation::ObjectOutlivesArrival) {
                locked.forget_objects();
            }

            tree.sources.rcu(|sources| {
                let mut next = Sources::clone(sources);
                let mut levels = Levels::clone(&next.levels);
                for (table, level) in tables.iter().zip(&table_levels) {
                    levels.add(*level, Arc::clone(table));
                }

                next.levels = Arc::new(levels);
                next.past = Arc::new(next.past.changed(&[], &runs));
                next.blobs = Arc::new(next.blobs.changed(&blobs, &[]));

                // Add the ingested clears, which are tombstones for the whole tree. An empty list is stored as `None`.
                let existing = next.clears.as_deref().cloned().unwrap_or_default();
                let all = clears.iter().fold(existing, |all, cleared| all.with(*cleared));
                next.clears = Some(Arc::new(all)).filter(|all| !all.marks.is_empty());
                next
            });
        })
    }
}

/// Returns the level of each table, oldest first, in a tree that has no others. The deep levels of the source keep their
/// places. In level 0 they would be rewritten, and as a backlog they would slow down all writes of the store.
fn levels_for(tables: &[Arc<TableFile>], level_0_bytes: u64) -> Vec<usize> {
    let mut levels = Vec::with_capacity(tables.len());
    // Fill the levels from the deepest up, each with as many of the oldest remaining tables as do not overlap.
    for level in (1..LEVELS).rev() {
        let disjoint = leading_disjoint(&tables[levels.len()..]);
        let bytes: u64 = disjoint.iter().map(|file| file.meta.file_bytes).sum();
        // A small level would be merged into the next one at once, which costs more than merging all of level 0.
        if level < LEVELS - 1 && bytes < level_0_bytes {
            break;
        }
        levels.resize(levels.len() + disjoint.len(), level);
    }
    levels.resize(tables.len(), 0);
    levels
}

/// Returns the leading tables whose order does not matter, because neither their keys nor their notes overlap, and they
/// have no clears.
fn leading_disjoint(tables: &[Arc<TableFile>]) -> &[Arc<TableFile>] {
    // The smallest key of each accepted table, by its largest key.
    let mut ranges = BTreeMap::<Bytes, Bytes>::new();
    let mut notes = Vec::<(Version, Version)>::new();
    for (index, file) in tables.iter().enumerate() {
        let properties = &file.meta.properties;
        // The accepted ranges are disjoint, so it suffices to check the first that does not end before this table
        // begins.
        let following = ranges.range(properties.smallest_key.clone()..).next();
        let overlaps = following.is_some_and(|(_, smallest)| *smallest <= properties.largest_key);
        let notes_overlap = properties
            .note_versions
            .is_some_and(|(first, last)| notes.iter().any(|&(low, high)| low <= last && first <= high));
        if overlaps || notes_overlap || properties.clears > 0 {
            return &tables[..index];
        }

        notes.extend(properties.note_versions);
        if properties.entries > 0 {
            ranges.insert(properties.largest_key.clone(), properties.smallest_key.clone());
        }
    }
    tables
}

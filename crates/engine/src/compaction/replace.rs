//! Replaces the inputs of a compaction with its outputs.
//!
//! Crash safety depends on the order of the steps. New files and their directory entries are durable before the
//! manifest edit, the floors that the compaction has relied on become durable with it, and the inputs are removed
//! after it.

use super::output::sync_dirs;
use super::rewrite::{Added, Rewritten};
use crate::blob::{BlobStore, live_bytes};
use crate::error::Result;
use crate::mutations::{Mutation, has_test_mutation};
use crate::store::Shared;
use crate::tree::{Sources, TreeState};
use crate::types::TreeId;
use crate::version::{Change, Levels, Run, StoreState, TableFile};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The inputs of a compaction.
#[derive(Clone, Copy)]
pub(super) enum Removed<'a> {
    /// Tables of the present.
    Tables(&'a [Arc<TableFile>]),
    Runs(&'a [Arc<Run>]),
}

impl Removed<'_> {
    pub(super) fn files(self) -> Vec<Arc<TableFile>> {
        match self {
            Removed::Tables(tables) => tables.to_vec(),
            Removed::Runs(runs) => runs.iter().flat_map(|run| run.tables.iter().cloned()).collect(),
        }
    }

    /// Returns the ids of the tables of the present, and the numbers of the runs.
    fn ids(self) -> (Vec<u64>, Vec<u64>) {
        match self {
            Removed::Tables(tables) => (tables.iter().map(|file| file.id()).collect(), Vec::new()),
            Removed::Runs(runs) => (Vec::new(), runs.iter().map(|run| run.number).collect()),
        }
    }

    fn changes(self, tree: TreeId) -> Vec<Change> {
        let (tables, runs) = self.ids();
        let tables = tables.into_iter().map(|table| Change::TableRemoved { tree, table });
        tables.chain(runs.into_iter().map(|number| Change::RunRemoved { tree, number })).collect()
    }
}

impl Shared {
    /// Commits and publishes the manifest edit that replaces the inputs with the outputs, whose tables of the present
    /// belong to the level `to`. The edit also removes blob files that no table refers to any more.
    ///
    /// The present is the tree's levels. Outputs may also form a run of the past, which holds old entries that only
    /// reads of earlier states need. The inputs are deleted once their last reader is done.
    pub(super) fn replace(
        &self,
        tree: &TreeState,
        removed: Removed<'_>,
        mut written: Rewritten<'_>,
        to: usize,
    ) -> Result<()> {
        sync_dirs(&self.files, written.files().into_iter())?;
        let inputs = removed.files();
        if has_test_mutation(Mutation::InputsRemovedEarly) {
            for file in &inputs {
                drop(self.parts.fs.remove(&file.path()));
            }
        }

        // Open the tables here, so that non-blocking readers find them open, and so that an unreadable table
        // never replaces its inputs. The past is rarely read, so its tables do not stay open.
        let added = written.added(&self.files);
        // These are separate handles of the past's tables, which are closed again on return.
        let past = written.added(&self.files).run;
        let outputs = added.tables.iter().chain(past.iter().flat_map(|run| run.tables.iter()));
        for file in outputs {
            file.table()?;
        }

        let unreferenced = unreferenced_blobs(&tree.sources.load(), &inputs, &written);
        let edited = self.commit_replacement(tree, removed, &written, &added, &unreferenced, to);
        // A failed edit may still have reached the disk, so the new files must stay in that case too.
        if edited.is_ok() || self.versions.has_failed() {
            written.keep();
        }
        edited?;

        debug_assert!(self.manifest_agrees(tree), "the order of level 0 differs from the manifest");
        for file in &inputs {
            file.remove_when_unused();
        }
        for blob in &unreferenced {
            blob.remove_when_unused();
        }
        Ok(())
    }

    /// Replaces the inputs of a compaction with its outputs in the manifest and the tree, like [`Shared::replace`], and
    /// adds the job to the statistics. `to` is the level of the outputs.
    pub(super) fn replace_rewritten(
        &self,
        tree: &TreeState,
        removed: Removed<'_>,
        written: Rewritten<'_>,
        to: usize,
    ) -> Result<()> {
        let inputs = removed.files();
        let read: u64 = inputs.iter().map(|file| file.meta.file_bytes).sum();
        let bytes = written.bytes();
        let dropped = written.dropped.entries;
        self.replace(tree, removed, written, to)?;

        let counters = &self.compactions.counters;
        counters.jobs.fetch_add(1, Relaxed);
        counters.read_bytes.fetch_add(read, Relaxed);
        counters.written_bytes.fetch_add(bytes, Relaxed);
        counters.dropped_entries.fetch_add(dropped, Relaxed);
        tracing::debug!(tree = tree.id, inputs = inputs.len(), to, read, bytes, dropped, "compacted");
        Ok(())
    }

    /// Makes the manifest edit of a compaction durable, and then shows its result to readers: the outputs replace the
    /// inputs, and the `unreferenced` blob files leave the tree. No file is deleted here.
    fn commit_replacement(
        &self,
        tree: &TreeState,
        removed: Removed<'_>,
        written: &Rewritten<'_>,
        added: &Added,
        unreferenced: &[Arc<BlobStore>],
        to: usize,
    ) -> Result<()> {
        let (tables, runs) = removed.ids();
        let blobs: Vec<u64> = unreferenced.iter().map(|blob| blob.meta.id).collect();
        let mut changes = removed.changes(tree.id);
        changes.extend(written.changes(tree.id, to));
        changes.extend(blobs.iter().map(|&blob| Change::BlobRemoved { tree: tree.id, blob }));

        // The moves that preserve the order of level 0 are computed under the manifest's lock, because a
        // flush or an ingest may add tables until then.
        let is_within_level_0 =
            to == 0 && !added.tables.is_empty() && !has_test_mutation(Mutation::OutputBecomesNewest);
        let moves = |state: &StoreState| {
            if is_within_level_0 { state.moves_after(tree.id, &tables) } else { Vec::new() }
        };

        self.edit_with(changes, moves, || {
            // Readers must learn that deletions were dropped or moved before they can see the tables that lack them.
            written.raise_watermarks(tree);
            tree.sources.rcu(|sources| {
                let mut levels = Levels::clone(&sources.levels);
                levels.replace(&tables, &added.tables, to);
                Sources {
                    levels: Arc::new(levels),
                    past: Arc::new(sources.past.changed(&runs, added.run.as_slice())),
                    clears: written.remaining_clears(sources.clears.as_ref()),
                    blobs: Arc::new(sources.blobs.changed(&added.blobs, &blobs)),
                    ..Sources::clone(sources)
                }
            });
        })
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

/// Returns the blob files that no table refers to once the outputs have replaced the inputs.
fn unreferenced_blobs(
    sources: &Sources,
    inputs: &[Arc<TableFile>],
    written: &Rewritten<'_>,
) -> Vec<Arc<BlobStore>> {
    let inputs: HashSet<u64> = inputs.iter().map(|file| file.id()).collect();
    let staying = sources.tables().filter(|file| !inputs.contains(&file.id())).map(|file| &file.meta);
    let live = live_bytes(staying.chain(written.files().into_iter().flat_map(|files| &files.tables)));
    sources.blobs.iter().filter(|blob| !live.contains_key(&blob.meta.id)).cloned().collect()
}

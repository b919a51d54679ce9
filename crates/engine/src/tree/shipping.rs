//! Exports and ingests several trees together.
//!
//! Both operations wait for the flush that is running. In a store that flushes all the time, waiting once for each
//! tree would take far longer than linking the files.

use super::Tree;
use super::ingest::{Exported, IngestProgress, create_empty_directory};
use crate::error::{Error, Result};
use crate::store::{Shared, Store};
use crate::types::Version;
use std::iter::zip;
use std::path::Path;
use std::sync::Arc;

impl Store {
    /// Like [`Tree::export`] for each tree with its directory, but with a single flush. Returns the exports in the
    /// order of `targets`. They need not show the trees at the same moment.
    ///
    /// # Errors
    /// Those of [`Tree::export`]; `Invalid` if a tree belongs to another store.
    pub fn export_trees(&self, targets: &[(&Tree, &Path)]) -> Result<Vec<Exported>> {
        self.shared.prepare_export(targets)?;
        targets.iter().map(|(tree, dir)| tree.export_flushed(dir)).collect()
    }

    /// Like [`Tree::ingest`] for each tree with its files, but waits for a running flush only once. Each tree takes
    /// its files atomically. After an error or a crash, only some of the trees may have taken theirs.
    ///
    /// # Errors
    /// Those of [`Tree::ingest`]; `Invalid` if a tree belongs to another store.
    pub fn ingest_trees(&self, sources: &[(&Tree, Vec<&Path>)], ceiling: Version) -> Result<()> {
        self.shared.ingest(sources, ceiling)
    }
}

impl Shared {
    /// Creates the directories of an export, and flushes its trees.
    pub(super) fn prepare_export(&self, targets: &[(&Tree, &Path)]) -> Result<()> {
        self.check_open()?;
        for (tree, dir) in targets {
            self.check_has(tree)?;
            create_empty_directory(&*self.parts.fs, dir)?;
        }

        let trees: Vec<_> = targets.iter().map(|(tree, _)| Arc::clone(&tree.state)).collect();
        self.flush_trees(&trees)
    }

    /// Ingests files into trees. After a failure, removes the links to those that no tree has taken.
    pub(super) fn ingest(&self, sources: &[(&Tree, Vec<&Path>)], ceiling: Version) -> Result<()> {
        self.check_open()?;
        for (tree, _) in sources {
            self.check_has(tree)?;
        }

        let mut progress: Vec<_> = sources.iter().map(|_| IngestProgress::up_to(ceiling)).collect();
        let result = self.link_and_install(sources, &mut progress);

        // A manifest update that reported a failure may still have reached the disk. The manifest would then
        // refer to the ingested files, so they are kept in that case.
        if result.is_err() && !self.versions.has_failed() {
            for path in progress.iter().flat_map(|of_tree| &of_tree.paths) {
                // If the removal fails, the file is removed as an orphan when the store is next opened.
                let _ = self.parts.fs.remove(path);
            }
        }
        result
    }

    /// Links the files into this store, makes their names durable, and installs them in their trees. `progress` has
    /// an element for each tree.
    fn link_and_install(
        &self,
        sources: &[(&Tree, Vec<&Path>)],
        progress: &mut [IngestProgress],
    ) -> Result<()> {
        let mut installations = Vec::new();
        for ((tree, files), of_tree) in zip(sources, &mut *progress) {
            tree.take_files(files, of_tree)?;
            installations.push((tree, tree.prepare_installation(of_tree)?));
        }

        for dir in [&self.files.tables_dir, &self.files.blobs_dir] {
            let mut new_paths = progress.iter().flat_map(|of_tree| &of_tree.paths);
            if new_paths.any(|path| path.starts_with(dir)) {
                self.parts.fs.sync_dir(dir).map_err(|error| Error::io("sync", dir, error))?;
            }
        }

        let _flushing = self.flushing.lock();
        for ((tree, files), of_tree) in zip(installations, progress) {
            self.install_foreign(&tree.state, files)?;
            // The tree now uses these files, so they must stay if a later tree fails.
            of_tree.paths.clear();
        }
        Ok(())
    }

    /// Fails unless `tree` is a tree of this store that has not been dropped.
    fn check_has(&self, tree: &Tree) -> Result<()> {
        if !std::ptr::eq(&raw const *tree.shared, self) {
            return Err(Error::Invalid(format!("the tree {} belongs to another store", tree.name())));
        }
        tree.state.check_exists()
    }
}

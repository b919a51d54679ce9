//! Checkpoints: independent copies of a store in another directory. The files are hard links, so a checkpoint
//! is cheap and takes no space until compaction removes the originals.

use super::Store;
use crate::error::{Error, Result};
use crate::recovery::write_format;
use crate::tree::{create_empty_directory, link};
use crate::types::{Sequence, TreeId};
use crate::version::Manifest;
use std::collections::HashSet;
use std::path::{Path, PathBuf};

/// A description of a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Checkpoint {
    /// The checkpoint contains all writes up to this sequence.
    pub sequence: Sequence,
    /// The tables and blob files, each with its length and the hash (XXH3, 128 bits) recorded in the
    /// manifest.
    pub files: Vec<(PathBuf, u64, u128)>,
}

impl Store {
    /// Creates a checkpoint in a new directory. It can be opened as a store with the current contents of this
    /// one.
    ///
    /// # Errors
    /// `Invalid` if the directory is not empty; `Io` and `DiskFull` from writing files; `Poisoned`, `Closed`.
    pub fn checkpoint(&self, dir: impl AsRef<Path>) -> Result<Checkpoint> {
        self.checkpoint_where(dir.as_ref(), &|_| true)
    }

    /// Like [`Store::checkpoint`], but includes only the given trees, except those that have been dropped in
    /// the meantime.
    ///
    /// # Errors
    /// As [`Store::checkpoint`].
    pub fn checkpoint_of(&self, dir: impl AsRef<Path>, trees: &[TreeId]) -> Result<Checkpoint> {
        let trees: HashSet<_> = trees.iter().copied().collect();
        self.checkpoint_where(dir.as_ref(), &|tree| trees.contains(&tree))
    }

    /// Like [`Store::checkpoint`], but leaves out the existing trees whose names begin with `prefix`.
    ///
    /// # Errors
    /// As [`Store::checkpoint`].
    pub fn checkpoint_without(&self, dir: impl AsRef<Path>, prefix: &str) -> Result<Checkpoint> {
        let names = self.tree_names_with(prefix);
        let trees: HashSet<_> = names.iter().filter_map(|name| Some(self.find_tree(name)?.id())).collect();
        self.checkpoint_where(dir.as_ref(), &|tree| !trees.contains(&tree))
    }

    /// Creates a store in the empty directory `dir` with the trees that `is_wanted` accepts. They are flushed and
    /// their files hard-linked where possible, so the copy needs no log.
    fn checkpoint_where(&self, dir: &Path, is_wanted: &dyn Fn(TreeId) -> bool) -> Result<Checkpoint> {
        let shared = &self.shared;
        shared.check_open()?;
        let fs = &*shared.parts.fs;
        create_empty_directory(fs, dir)?;

        // Flush the trees to the same sequence, and pin them before another flush advances any of them. The pins keep
        // compaction from deleting the files before they are linked.
        let (sequence, mut state, _pins) = shared.flush_then(is_wanted, |sequence| {
            let sources =
                || shared.tree_states().iter().map(|tree| tree.sources.load_full()).collect::<Vec<_>>();
            shared.versions.read(|state| (sequence, state.clone(), sources()))
        })?;
        state.trees.retain(|tree, _| is_wanted(*tree));

        let mut checkpoint = Checkpoint { sequence, files: Vec::new() };
        let tables = dir.join("tables");
        let blobs = dir.join("blobs");
        for folder in [&tables, &blobs] {
            fs.create_dir_all(folder).map_err(|e| Error::io("create", folder, e))?;
        }

        for record in state.trees.values() {
            for (meta, _) in record.tables() {
                let to = tables.join(format!("{:012}.sst", meta.id));
                link(fs, &shared.files.table_path(meta.id), &to)?;
                checkpoint.files.push((to, meta.file_bytes, meta.hash));
            }

            for blob in record.blobs.values() {
                let to = blobs.join(format!("{:012}.blob", blob.id));
                link(fs, &shared.files.blob_path(blob.id), &to)?;
                checkpoint.files.push((to, blob.file_bytes, blob.hash));
            }
        }

        for folder in [&tables, &blobs, dir] {
            fs.sync_dir(folder).map_err(|e| Error::io("sync", folder, e))?;
        }

        let state = state.without_log(sequence);
        // The checkpoint's first manifest describes the whole state. Nothing is appended to it here.
        drop(Manifest::create(fs, dir, 1, &state.to_changes())?);
        // Write the `FORMAT` file last: without it, an incomplete checkpoint is not recognized as a store.
        write_format(fs, dir, self.format())?;
        Ok(checkpoint)
    }
}

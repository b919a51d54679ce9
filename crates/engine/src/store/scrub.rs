//! Scrubbing: finds damaged files before a reader does, and reports the affected trees.

use super::{Shared, Store};
use crate::error::{Error, Result};
use crate::sst::hash_file_paced;
use crate::tree::TreeState;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// A table or blob file as the manifest describes it.
struct ManifestFile {
    path: PathBuf,
    bytes: u64,
    hash: u128,
}

impl Store {
    /// Reads all tables and blob files and verifies their checksums. Findings are reported by
    /// [`Store::damage`] and [`Tree::damage`](crate::Tree::damage).
    ///
    /// `pace` is called with the number of bytes after each read of at most 1 MiB. It may wait, or end the
    /// scrub.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64) -> ControlFlow<()>) {
        let shared = &self.shared;
        let trees: Vec<_> = shared.tree_states().iter().map(Arc::downgrade).collect();
        for tree in trees {
            // Files are not pinned, because a slow scrub would keep compaction from freeing them.
            let files = tree.upgrade().map(|tree| shared.files_of(&tree)).unwrap_or_default();
            for file in files {
                let checked = shared.check_file(&file, pace);
                if shared.closed.load(Acquire) || matches!(checked, Ok(ControlFlow::Break(()))) {
                    return;
                }

                // A file that a compaction has removed meanwhile is not damage.
                let is_live =
                    |tree: Arc<TreeState>| shared.files_of(&tree).iter().any(|live| live.path == file.path);
                match checked {
                    // The file is intact, so any earlier report of damage is withdrawn.
                    Ok(_) => shared.files.cache.damaged.forget(&file.path),
                    Err(error) if tree.upgrade().is_some_and(is_live) => {
                        drop(shared.files.cache.damaged.note(error));
                    }
                    Err(_) => {}
                }
            }
        }
    }

    /// Returns the name and error of each tree in whose files a read, compaction or scrub has found damage
    /// since the store was opened.
    pub fn damage(&self) -> Vec<(Arc<str>, Error)> {
        let shared = &self.shared;
        if shared.files.cache.damaged.is_empty() {
            return Vec::new();
        }

        let of_tree = |tree: &Arc<TreeState>| Some((Arc::clone(&tree.name.read()), shared.damage_of(tree)?));
        shared.tree_states().iter().filter_map(of_tree).collect()
    }
}

impl Shared {
    /// Returns the recorded error of one of the tree's current files in which damage has been found, if any. Reads no
    /// file.
    pub(crate) fn damage_of(&self, tree: &TreeState) -> Option<Error> {
        let damaged = &self.files.cache.damaged;
        if damaged.is_empty() {
            None
        } else {
            damaged.among(self.files_of(tree).into_iter().map(|file| file.path))
        }
    }

    /// Lists the tree's current tables and blob files, each with its expected length and hash.
    fn files_of(&self, tree: &TreeState) -> Vec<ManifestFile> {
        let sources = tree.sources.load_full();
        let tables = sources.tables().map(|table| (table.path(), table.meta.file_bytes, table.meta.hash));
        let blobs = sources
            .blobs
            .iter()
            .map(|blob| (self.files.blob_path(blob.meta.id), blob.meta.file_bytes, blob.meta.hash));
        tables.chain(blobs).map(|(path, bytes, hash)| ManifestFile { path, bytes, hash }).collect()
    }

    /// Reads a whole file, and fails with `Damaged` if its length or hash differs from the manifest's. Returns
    /// `Break` if `pace` has ended the reading early.
    fn check_file(
        &self,
        file: &ManifestFile,
        pace: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>> {
        let ManifestFile { path, bytes, hash } = file;
        let open = self.parts.fs.open(path, false).map_err(|error| Error::io("open", path, error))?;
        match hash_file_paced(&*open, path, pace)? {
            None => Ok(ControlFlow::Break(())),
            Some(found) if found == (*bytes, *hash) => Ok(ControlFlow::Continue(())),
            Some((found_bytes, found_hash)) => Err(Error::damaged(
                path,
                0,
                format!("{bytes} bytes with hash {hash:032x}"),
                format!("{found_bytes} bytes with hash {found_hash:032x}"),
            )),
        }
    }
}

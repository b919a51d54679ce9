//! The sending side of a file transfer. The tree's files are hard-linked into a separate directory and read
//! chunk by chunk.

use super::chunk::PieceBuilder;
use super::{disk, folder_of_tree, remove_folders};
use crate::group::Trees;
use bytes::Bytes;
use kvorum_catalog::{Invariant, Result, reach};
use kvorum_engine::fs::{File, Fs};
use kvorum_engine::{Store, Tree};
use std::iter::zip;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The files of a replica's trees, as they were when the transfer began.
pub(super) struct OutgoingFiles {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    shards: usize,
    /// Each file with the offset of its shard within the group, and its length.
    files: Vec<(u16, PathBuf, u64)>,
    /// The index of the current file. The next fields hold its handle, the read offset and the hash so far.
    file_index: usize,
    open: Option<Arc<dyn File>>,
    offset: u64,
    hasher: disk::Hasher,
    listed: bool,
}

impl OutgoingFiles {
    /// Links the files of each tree into a directory named after `dir`. Blocks.
    pub(super) fn export(
        fs: &Arc<dyn Fs>,
        store: &Store,
        trees: &Trees,
        dir: &Path,
    ) -> Result<OutgoingFiles> {
        reach!("transfer/files-exported");

        let shards = trees.as_slice().len();
        let folders: Vec<PathBuf> = trees.iter().map(|(shard, _)| folder_of_tree(dir, shard)).collect();
        let targets: Vec<(&Tree, &Path)> =
            zip(trees.as_slice(), folders.iter().map(PathBuf::as_path)).collect();
        // If linking the files fails, remove the links made so far. If that fails too, they are removed at the
        // next start.
        let exports =
            store.export_trees(&targets).inspect_err(|_| drop(remove_folders(&**fs, dir, shards)))?;

        let mut files = Vec::new();
        for (shard, export) in (0..).zip(exports) {
            files.extend(export.files.into_iter().map(|(path, bytes)| (shard, path, bytes)));
        }

        Ok(OutgoingFiles {
            fs: Arc::clone(fs),
            dir: dir.to_owned(),
            shards,
            files,
            file_index: 0,
            open: None,
            offset: 0,
            hasher: disk::Hasher::new(),
            listed: false,
        })
    }

    /// Reads the next chunk of the file transfer, of about `bytes` bytes. Returns it, and whether it is the
    /// last one. The first also lists all files with their sizes. Blocks.
    pub(super) fn next(&mut self, bytes: usize) -> Result<(Bytes, bool)> {
        let mut out = PieceBuilder::new();
        if !self.listed {
            self.listed = true;
            out.list(self.files.iter().map(|(shard, path, bytes)| {
                let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
                (*shard, name, *bytes)
            }));
        }

        let mut buffer = vec![0; bytes];
        while out.bytes() < bytes && self.file_index < self.files.len() {
            let capacity = buffer.len().min(bytes.saturating_sub(out.bytes()).max(1));
            self.read_chunk(&mut out, buffer.get_mut(..capacity).expect_or_default())?;
        }

        let last = self.file_index >= self.files.len();
        Ok((out.finish(last), last))
    }

    /// Adds the next chunk of the current file to `out`, and moves on to the next file at its end. A file's last chunk
    /// carries the hash of the whole file. Blocks.
    fn read_chunk(&mut self, out: &mut PieceBuilder, buffer: &mut [u8]) -> Result<()> {
        let Some((_, path, length)) = self.files.get(self.file_index) else { return Ok(()) };
        let writable = false;
        let file = match &self.open {
            Some(file) => Arc::clone(file),
            None => self.fs.open(path, writable).map_err(|error| disk::failed("open", path, error))?,
        };

        let read = file.read_at(buffer, self.offset).map_err(|error| disk::failed("read", path, error))?;
        let bytes = buffer.get(..read).expect_or_default();
        self.hasher.update(bytes);
        let end = self.offset + read as u64;
        if read == 0 && end < *length {
            return Err(disk::damaged(path, end, format!("{length} bytes"), "its end"));
        }

        let done = end >= *length;
        let hash = done.then(|| self.hasher.finish());
        out.chunk(self.file_index, self.offset, bytes, hash);

        if done {
            self.file_index += 1;
            self.open = None;
            self.offset = 0;
            self.hasher = disk::Hasher::new();
        } else {
            self.open = Some(file);
            self.offset = end;
        }
        Ok(())
    }

    /// Removes the hard links to the trees' files that were created for the transfer. Blocks.
    pub(super) fn remove(&self) -> Result<()> {
        remove_folders(&*self.fs, &self.dir, self.shards)
    }
}

//! The receiving side of a file transfer. Files are written to a directory and hashed as they arrive, then
//! ingested together into a new tree. That tree replaces the replica's tree with the record that advances the
//! applied index, so until then the replica keeps all its data.

use super::chunk::{Chunk, FilesPiece};
use super::{disk, remove_folder, write};
use crate::log_entry;
use kvorum_catalog::Result;
use kvorum_engine::fs::{File, Fs};
use kvorum_engine::{Batch, Durability, Error, Store, Tree, TreeSettings};
use kvorum_sync::{OpId, TransferId};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The approximate size of a batch that copies items, in bytes.
const BATCH_BYTES: usize = 1 << 20;

/// The files received in one transfer.
pub(crate) struct FilesIn {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    pub(crate) transfer: TransferId,
    pub(crate) ceiling: OpId,
    /// The new tree into which the files are ingested.
    pub(crate) tree: Tree,
    files: Vec<Incoming>,
}

struct Incoming {
    path: PathBuf,
    length: u64,
    written: u64,
    file: Option<Arc<dyn File>>,
    hasher: disk::Hasher,
    done: bool,
}

impl FilesIn {
    /// Creates the directory and the tree. Blocks.
    pub(super) fn begin(
        (fs, store): (&Arc<dyn Fs>, &Store),
        (dir, name): (&Path, &str),
        (transfer, ceiling): (TransferId, OpId),
    ) -> Result<FilesIn> {
        fs.create_dir_all(dir).map_err(|error| disk::failed("create", dir, error))?;
        let tree = store.tree(name, TreeSettings::with_history())?;
        Ok(FilesIn { fs: Arc::clone(fs), dir: dir.to_owned(), transfer, ceiling, tree, files: Vec::new() })
    }

    /// Writes the chunks of a piece to their files. Blocks.
    pub(super) fn take(&mut self, piece: FilesPiece) -> Result<()> {
        let FilesPiece { list, chunks } = piece;
        if let Some(list) = list.filter(|_| self.files.is_empty()) {
            let incoming = |(name, length): (String, u64)| Incoming {
                path: self.dir.join(name),
                length,
                written: 0,
                file: None,
                hasher: disk::Hasher::new(),
                done: false,
            };
            self.files = list.into_iter().map(incoming).collect();
        }
        for chunk in &chunks {
            let file = self.files.get_mut(chunk.file);
            let file =
                file.ok_or_else(|| Error::Invalid(format!("file {} is not in the list", chunk.file)))?;
            file.take(&*self.fs, chunk)?;
        }
        Ok(())
    }

    /// Completes the transfer: ingests the files into the new tree, and copies the items above the ceiling
    /// from the replica's tree `own`. Blocks.
    pub(super) fn finish(&mut self, store: &Store, own: &Tree, tail: &[OpId]) -> Result<()> {
        if let Some(file) = self.files.iter().find(|file| !file.done) {
            return Err(Error::Invalid(format!("{} did not come whole", file.path.display())).into());
        }
        self.fs.sync_dir(&self.dir).map_err(|error| disk::failed("sync", &self.dir, error))?;
        let paths: Vec<&Path> = self.files.iter().map(|file| file.path.as_path()).collect();
        self.tree.ingest(&paths, self.ceiling.version())?;
        let snapshot = store.snapshot();
        let mut batch = Batch::new();
        let notes = log_entry::of_items(own, tail)?;
        for op in tail {
            let lacks = || Error::Invalid(format!("item {op} of the own tail can't be read back"));
            let bytes = notes.get(op).ok_or_else(lacks)?;
            let note = log_entry::decode(*op, bytes).map_err(|_| lacks())?;
            let payload = note.read_back(own, &snapshot)?.ok_or_else(lacks)?;
            payload.add_to(&mut batch, &self.tree, *op);
            batch.note(&self.tree, op.version(), bytes);
            if batch.bytes() >= BATCH_BYTES {
                written(store, &std::mem::take(&mut batch))?;
            }
        }
        if !batch.is_empty() {
            written(store, &batch)?;
        }
        remove_folder(&*self.fs, &self.dir)
    }

    /// Removes the directory and the tree. Blocks.
    pub(super) fn remove(&self, store: &Store) -> Result<()> {
        store.drop_tree(&self.tree.name())?;
        remove_folder(&*self.fs, &self.dir)
    }
}

/// Writes `batch` without a sync. The record that installs the tree comes later in the log, so it cannot
/// become durable without this batch.
fn written(store: &Store, batch: &Batch) -> Result<()> {
    let _later = write(store, batch, Durability::Buffered)?;
    Ok(())
}

impl Incoming {
    fn take(&mut self, fs: &dyn Fs, chunk: &Chunk) -> Result<()> {
        let path = &self.path;
        let end = chunk.offset + chunk.bytes.len() as u64;
        if self.done || chunk.offset != self.written || end > self.length {
            let (offset, length) = (chunk.offset, self.length);
            return Err(Error::Invalid(format!(
                "a part of {} at {offset} to {end}, of {length} bytes, does not follow {}",
                path.display(),
                self.written
            ))
            .into());
        }
        let file = match &self.file {
            Some(file) => Arc::clone(file),
            None => fs.create(path).map_err(|error| disk::failed("create", path, error))?,
        };
        file.write_at(&chunk.bytes, chunk.offset).map_err(|error| disk::failed("write", path, error))?;
        self.hasher.update(&chunk.bytes);
        self.written = end;
        if let Some(hash) = chunk.hash {
            let found = self.hasher.finish();
            if found != hash || end != self.length {
                let (expected, found) = (format!("hash {hash:032x}"), format!("{found:032x}"));
                return Err(disk::damaged(path, 0, expected, found));
            }
            file.sync().map_err(|error| disk::failed("sync", path, error))?;
            self.done = true;
        }
        self.file = Some(file).filter(|_| !self.done);
        Ok(())
    }
}

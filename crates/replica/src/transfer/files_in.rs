//! The receiving side of a file transfer. Files are written to a directory and hashed as they arrive, then
//! ingested together into a new tree. The durable record that advances the applied index also switches the
//! replica to that tree, so until then the replica keeps all its data.

use super::chunk::{Chunk, FilesPiece, ListedFile};
use super::{disk, folder_of_tree, remove_folders, write};
use crate::group::Trees;
use crate::log_entry;
use kvorum_catalog::{Result, ShardRange, reach};
use kvorum_engine::fs::{File, Fs};
use kvorum_engine::{Batch, Durability, Error, SpaceClaim, Store};
use kvorum_sync::{OpId, TransferId};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The approximate size in bytes of each batch that copies the replica's newest log items into a tree built
/// from transferred files.
const BATCH_BYTES: usize = 1 << 20;

/// The files received in one transfer.
pub(crate) struct IncomingFiles {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    pub(crate) transfer: TransferId,
    pub(crate) ceiling: OpId,
    /// The new trees into which the files are ingested.
    pub(crate) trees: Trees,
    files: Vec<Incoming>,
    claim: Option<SpaceClaim>,
    /// Set if the disk is too full for files of this size, so that another source would not help.
    pub(super) lacks_space: Option<(u64, Error)>,
}

struct Incoming {
    /// The offset within the group of the shard whose tree the file belongs to.
    shard: u16,
    path: PathBuf,
    length: u64,
    written: u64,
    file: Option<Arc<dyn File>>,
    hasher: disk::Hasher,
    done: bool,
}

impl IncomingFiles {
    /// Creates the directory that receives the files, and the empty tree into which they will be ingested.
    /// Blocks.
    pub(super) fn begin(
        fs: &Arc<dyn Fs>,
        store: &Store,
        dir: &Path,
        shards: ShardRange,
        suffix: &str,
        transfer: TransferId,
        ceiling: OpId,
    ) -> Result<IncomingFiles> {
        for dir in (0..shards.count).map(|shard| folder_of_tree(dir, shard)) {
            fs.create_dir_all(&dir).map_err(|error| disk::failed("create", &dir, error))?;
        }

        let trees = Trees::create(store, shards, suffix)?;
        Ok(IncomingFiles {
            fs: Arc::clone(fs),
            dir: dir.to_owned(),
            transfer,
            ceiling,
            trees,
            files: Vec::new(),
            claim: None,
            lacks_space: None,
        })
    }

    /// Writes the file chunks in one message of the transfer to their files. The first message lists all files, for
    /// which disk space is claimed then. Blocks.
    pub(super) fn write_piece(&mut self, store: &Store, piece: FilesPiece) -> Result<()> {
        let FilesPiece { list, chunks } = piece;
        if self.files.is_empty()
            && let Some(list) = list
        {
            let bytes = list.iter().map(|file| file.bytes).fold(0, u64::saturating_add);
            // A lack of space is recorded apart from other errors, because another source would not help.
            let claim = store
                .claim_space(bytes)
                .inspect_err(|error| self.lacks_space = Some((bytes, error.clone())))?;
            self.claim = Some(claim);

            let incoming = |ListedFile { shard, name, bytes }| Incoming {
                shard,
                path: folder_of_tree(&self.dir, shard).join(name),
                length: bytes,
                written: 0,
                file: None,
                hasher: disk::Hasher::new(),
                done: false,
            };
            self.files = list.into_iter().map(incoming).collect();
        }

        for chunk in &chunks {
            let Some(file) = self.files.get_mut(chunk.file) else {
                return Err(Error::Invalid(format!("file {} is not in the list", chunk.file)).into());
            };

            file.append(&*self.fs, chunk)?;
            if let Some(claim) = &mut self.claim {
                claim.written(chunk.bytes.len() as u64);
            }
        }
        Ok(())
    }

    /// Completes the transfer: ingests the files into the new tree, and copies the items above the transfer's
    /// target (the ceiling), which `tail` lists, from the replica's `current_trees`. Then removes the transfer's
    /// directories. Blocks.
    pub(super) fn finish(&mut self, store: &Store, current_trees: &Trees, tail: &[OpId]) -> Result<()> {
        reach!("transfer/files-received");
        if let Some(file) = self.files.iter().find(|file| !file.done) {
            return Err(Error::Invalid(format!("{} is incomplete", file.path.display())).into());
        }

        let mut sources = Vec::new();
        for (shard, tree) in self.trees.iter() {
            let files = self.files.iter().filter(|file| file.shard == shard);
            let paths: Vec<_> = files.map(|file| file.path.as_path()).collect();
            if !paths.is_empty() {
                sources.push((tree, paths));
            }
        }
        // The directory of the transfer needs no sync: the store links the files into its own, and syncs those.
        store.ingest_trees(&sources, self.ceiling.version())?;

        self.copy_tail(store, current_trees, tail)?;
        remove_folders(&*self.fs, &self.dir, self.trees.as_slice().len())
    }

    /// Copies the values and log entries (notes) of the items in `tail` from `current_trees` into the new trees.
    /// These are the replica's own items above the transfer's target, which the received files do not provide.
    /// Blocks.
    fn copy_tail(&self, store: &Store, current_trees: &Trees, tail: &[OpId]) -> Result<()> {
        let snapshot = store.snapshot();
        let mut batch = Batch::new();
        let notes = log_entry::of_items(current_trees.log(), tail)?;

        for op in tail {
            let unreadable = || Error::Invalid(format!("cannot read back item {op} of the local tail"));
            let bytes = notes.get(op).ok_or_else(unreadable)?;
            let note = log_entry::decode(*op, bytes).map_err(|_| unreadable())?;
            let payload = note.read_back(current_trees, &snapshot)?.ok_or_else(unreadable)?;

            payload.add_to(&mut batch, &self.trees, *op);
            batch.note(self.trees.log(), op.version(), bytes);
            if batch.bytes() >= BATCH_BYTES {
                write_unsynced(store, &std::mem::take(&mut batch))?;
            }
        }

        if !batch.is_empty() {
            write_unsynced(store, &batch)?;
        }
        Ok(())
    }

    /// Removes the received files and the trees that were being built from them. Blocks.
    pub(super) fn remove(&self, store: &Store) -> Result<()> {
        self.trees.remove(store)?;
        remove_folders(&*self.fs, &self.dir, self.trees.as_slice().len())
    }
}

/// Writes `batch` without a sync. The record that switches the replica to the newly built tree comes later in
/// the write-ahead log, so it cannot become durable without this batch.
fn write_unsynced(store: &Store, batch: &Batch) -> Result<()> {
    let _later = write(store, batch, Durability::Buffered)?;
    Ok(())
}

impl Incoming {
    /// Appends `chunk` to the file. After the last chunk, verifies the file's hash and syncs it. Blocks.
    fn append(&mut self, fs: &dyn Fs, chunk: &Chunk) -> Result<()> {
        let path = &self.path;
        let end = chunk.offset + chunk.bytes.len() as u64;
        if self.done || chunk.offset != self.written || end > self.length {
            let offset = chunk.offset;
            let length = self.length;
            return Err(Error::Invalid(format!(
                "the chunk of {} from {offset} to {end} (file size {length}) does not continue at offset {}",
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
                let expected = format!("hash {hash:032x}");
                let found = format!("{found:032x}");
                return Err(disk::damaged(path, 0, expected, found));
            }
            file.sync().map_err(|error| disk::failed("sync", path, error))?;
            self.done = true;
        }

        self.file = if self.done { None } else { Some(file) };
        Ok(())
    }
}

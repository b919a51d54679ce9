//! Exports a tree as hard links to its files, and ingests such files from another store.

use super::Tree;
use super::arrival::IngestedFiles;
use super::sidecar::{ExportedRun, ORIGIN, Origin, RUN};
use super::state::with_operation;
use crate::blob::BlobStore;
use crate::error::{Error, Result};
use crate::fs::Fs;
use crate::iter::{Cleared, Clears};
use crate::sst::{TableIter, TableMeta};
use crate::types::{Space, Version};
use crate::version::{BlobFile, Change, Files, IngestedMeta, RunRecord, TableFile};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The buffer size for copying a file that cannot be linked.
const COPY_BYTES: usize = 1 << 20;

/// The files written by [`Tree::export`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exported {
    /// The path and length of each file.
    pub files: Vec<(PathBuf, u64)>,
    /// The largest version in the files.
    pub largest_version: Version,
}

impl Tree {
    /// Exports the tree, with all earlier writes, into a new directory, using hard links where possible.
    /// Pending versions are included; the ceiling of [`Tree::ingest`] can exclude them.
    ///
    /// # Errors
    /// `Io` and `DiskFull` from writing files, `Poisoned`, `Invalid` if the directory is not empty; `Damaged`
    /// if a file does not match its checksum.
    pub fn export(&self, dir: impl AsRef<Path>) -> Result<Exported> {
        let dir = dir.as_ref();
        self.shared.prepare_export(&[(self, dir)])?;
        self.export_flushed(dir)
    }

    /// Links the files of the tree into the empty directory `dir`, without the contents of its memtables.
    pub(crate) fn export_flushed(&self, dir: &Path) -> Result<Exported> {
        let shared = &self.shared;

        // Pin under the manifest lock, so that the tables and blob files are consistent.
        let (pin, record) = shared
            .versions
            .read(|state| (self.state.sources.load_full(), state.trees.get(&self.state.id).cloned()));
        let record = record.ok_or_else(|| Error::Invalid(format!("tree {} was dropped", self.state.id)))?;

        // Verify the files first: the receiver computes new checksums, so damage that is passed on would
        // never be found.
        for table in pin.tables() {
            table.table()?.verify_hash()?;
        }
        for blob in record.blobs.values() {
            let verified = blob.verify(&*shared.parts.fs, &shared.files.blob_path(blob.id));
            shared.files.cache.damaged.watch(verified)?;
        }

        let mut exported = Exported { files: Vec::new(), largest_version: 0 };
        for table in pin.tables() {
            let to = dir.join(format!("{:012}.sst", table.id()));
            link(&*shared.parts.fs, &table.path(), &to)?;
            exported.files.push((to, table.meta.file_bytes));
            // A table that was itself ingested gets a second file, with the metadata that only the manifest has.
            exported.files.extend(Origin::write(&*shared.parts.fs, dir, table)?);
            exported.largest_version = exported.largest_version.max(table.meta.properties.largest_version);
        }

        // Each run of the past (a sorted list of tables with old versions) gets a file that names its tables.
        for run in pin.past.runs() {
            exported.files.push(ExportedRun::write(&*shared.parts.fs, dir, run)?);
        }

        for blob in record.blobs.values() {
            let to = dir.join(format!("{:012}.blob", blob.id));
            link(&*shared.parts.fs, &shared.files.blob_path(blob.id), &to)?;
            exported.files.push((to, blob.file_bytes));
        }

        shared.parts.fs.sync_dir(dir).map_err(|e| Error::io("sync", dir, e))?;
        Ok(exported)
    }

    /// Atomically ingests the files of another store's tree, which must be in the order that [`Tree::export`]
    /// returned. Entries with a version above `ceiling` are invisible and are eventually dropped. Unlike
    /// ordinary writes, the entries are not checked against the tree's GC watermarks. The ingested data is
    /// visible to every snapshot, so the tree should not be read in the meantime; see `docs/decisions/015`.
    ///
    /// The source's past becomes that of this tree if the tree is empty, the store has format 3, and the source's
    /// present floor was not above `ceiling`. This tree then has that present floor. Otherwise all entries join the
    /// present.
    ///
    /// The source files are not moved. They are linked, or copied if that is not possible.
    ///
    /// # Errors
    /// `Damaged` and `UnknownFormat` from the files, `Invalid` if a blob file that a table refers to is
    /// missing; `Io`, `DiskFull`, `Poisoned`.
    pub fn ingest(&self, files: &[impl AsRef<Path>], ceiling: Version) -> Result<()> {
        let files = files.iter().map(AsRef::as_ref).collect();
        self.shared.ingest(&[(self, files)], ceiling)
    }

    /// Links the files of another store's export into this store. `progress` records the new paths, so that the
    /// caller can remove them after a failure.
    pub(super) fn take_files(&self, files: &[&Path], progress: &mut IngestProgress) -> Result<()> {
        let shared = &self.shared;
        let with_extension = |extension: &'static str| {
            files.iter().copied().filter(move |file| file.extension().is_some_and(|found| found == extension))
        };

        // The order matters: a table needs its blob files and its origin file, which has the metadata of an earlier
        // ingestion, and a run of old versions needs its tables.
        for path in with_extension("blob") {
            self.take_blob(path, progress)?;
        }
        for path in with_extension(ORIGIN) {
            progress.origins.insert(path.with_extension("sst"), Origin::read(&*shared.parts.fs, path)?);
        }
        for path in with_extension("sst") {
            self.take_table(path, progress.ceiling, progress)?;
        }
        for path in with_extension(RUN) {
            self.take_run(path, progress)?;
        }
        Ok(())
    }

    /// Moves the linked files out of `progress` into the form in which they are installed, and reads the clears
    /// (tombstones for the whole tree) from the tables. The tables were given newest first, and are returned oldest
    /// first.
    pub(super) fn prepare_installation(&self, progress: &mut IngestProgress) -> Result<IngestedFiles> {
        let files = &self.shared.files;
        let tree = self.state.id;

        let added = |&blob: &BlobFile| Change::BlobAdded { tree, blob };
        let blobs_added = progress.blobs_added.iter().map(added).collect();
        let blobs = progress.blobs_added.iter().map(|&blob| BlobStore::new(files, blob)).collect();

        let tables: Vec<_> =
            progress.tables.drain(..).rev().map(|(_, meta, foreign)| (meta, foreign)).collect();
        let clears = foreign_clears(files, &tables)?;
        let runs = std::mem::take(&mut progress.runs);
        Ok(IngestedFiles { tables, runs, blobs, clears, ceiling: progress.ceiling, blobs_added })
    }

    /// Reads the exported description of a run of the past (tables of old versions), and moves the tables that it
    /// lists from `progress.tables` into a new run. Runs must be taken oldest first.
    fn take_run(&self, path: &Path, progress: &mut IngestProgress) -> Result<()> {
        let run = ExportedRun::read(&*self.shared.parts.fs, path)?;
        let mut tables = Vec::new();
        for source_id in run.tables {
            let missing =
                || Error::Invalid(format!("{} lists table {source_id}, which was not given", path.display()));
            let index =
                progress.tables.iter().position(|(id, ..)| *id == Some(source_id)).ok_or_else(missing)?;
            let (_, meta, foreign) = progress.tables.remove(index);
            tables.push((meta, Some(foreign)));
        }

        progress.runs.push((self.shared.versions.new_file_id()?, RunRecord { until: run.until, tables }));
        Ok(())
    }

    /// Links an exported blob file into this store under a new id, and records which id it had in the source, because
    /// the exported tables refer to that one.
    fn take_blob(&self, from: &Path, progress: &mut IngestProgress) -> Result<()> {
        let shared = &self.shared;
        let source_id = id_in_name(from)
            .ok_or_else(|| Error::Invalid(format!("{} is not a valid blob file name", from.display())))?;

        let id = shared.versions.new_file_id()?;
        let to = shared.files.blob_path(id);
        progress.paths.push(to.clone());
        link(&*shared.parts.fs, from, &to)?;

        let blob = BlobFile::of_file(&*shared.parts.fs, &to, id)?;
        progress.blobs.insert(source_id, id);
        progress.blobs_added.push(blob);
        Ok(())
    }

    /// Links an exported table into this store under a new id, and translates its references to blob files, which
    /// must have been taken before. If the source had itself ingested the table, its origin file gives the ids of
    /// those blob files and may lower `ceiling`, the highest visible version.
    fn take_table(&self, from: &Path, ceiling: Version, progress: &mut IngestProgress) -> Result<()> {
        let shared = &self.shared;
        let id = shared.versions.new_file_id()?;
        let to = shared.files.table_path(id);
        progress.paths.push(to.clone());
        link(&*shared.parts.fs, from, &to)?;

        let mut meta = TableMeta::of_file(&*shared.parts.fs, &to, id)?;
        let blobs = &mut meta.properties.blobs;
        let origin = progress.origins.remove(from);
        let ceiling = origin.as_ref().map_or(ceiling, |origin| origin.ceiling.min(ceiling));
        let source_ids = match origin.map(|origin| origin.blobs) {
            Some(ids) if ids.len() == blobs.len() => ids,
            Some(ids) => {
                return Err(Error::Invalid(format!(
                    "{} refers to {} blob files, but {} names were given for them",
                    from.display(),
                    blobs.len(),
                    ids.len()
                )));
            }
            None => blobs.iter().map(|blob| blob.file).collect(),
        };

        for (blob, source_id) in blobs.iter_mut().zip(source_ids) {
            let missing = || {
                Error::Invalid(format!(
                    "{} refers to blob file {source_id}, which was not given",
                    from.display()
                ))
            };
            blob.file = *progress.blobs.get(&source_id).ok_or_else(missing)?;
        }

        progress.tables.push((id_in_name(from), meta, IngestedMeta { ceiling }));
        Ok(())
    }
}

/// The progress of an ingestion.
#[derive(Default)]
pub(super) struct IngestProgress {
    /// The metadata of earlier ingestions, for tables that the source store had itself ingested. It is read
    /// from the origin files that accompany such tables.
    origins: HashMap<PathBuf, Origin>,
    /// Maps the source's blob file ids to this store's.
    blobs: HashMap<u64, u64>,
    blobs_added: Vec<BlobFile>,
    /// The highest version that is admitted.
    ceiling: Version,
    /// The tables that belong to no run, each with its id in the source.
    tables: Vec<(Option<u64>, TableMeta, IngestedMeta)>,
    runs: Vec<(u64, RunRecord)>,
    /// The new files of this store that no tree uses yet.
    pub(super) paths: Vec<PathBuf>,
}

impl IngestProgress {
    pub(super) fn up_to(ceiling: Version) -> IngestProgress {
        IngestProgress { ceiling, ..IngestProgress::default() }
    }
}

fn id_in_name(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}

/// Returns the clears (tombstones for the whole tree) in the ingested tables, with sequence 0 so that they
/// precede all writes of this store.
fn foreign_clears(files: &Arc<Files>, tables: &[(TableMeta, IngestedMeta)]) -> Result<Vec<Cleared>> {
    let mut clears = Clears::default();
    let mut operations = Vec::new();
    for (meta, foreign) in tables.iter().filter(|(meta, _)| meta.properties.clears > 0) {
        let file = TableFile::new(files, meta.clone(), None);
        let mut iter = TableIter::bulk(Arc::clone(file.table()?), Space::Clears)?;
        iter.seek_first()?;
        while let Some(head) = iter.head().copied() {
            if head.version <= foreign.ceiling {
                operations.push(head);
            }
            iter.next()?;
        }
    }

    // Replay the clears and the markers that undo them in the order in which the source wrote them.
    operations.sort_by_key(|head| head.sequence);
    for head in &operations {
        clears = with_operation(&clears, head, &[]);
    }

    match clears.marks.iter().find(|mark| mark.retracted.is_some()) {
        // Reject a clear (a tombstone for the whole tree) that was undone: the undoing depends on the source
        // store's sequences, which are meaningless here. A compaction at the source removes both entries.
        Some(mark) => Err(Error::Invalid(format!(
            "the files still contain a retracted clear at version {}: compact the source first",
            mark.cleared.version
        ))),
        None => Ok(clears
            .marks
            .iter()
            .map(|mark| Cleared { version: mark.cleared.version, sequence: 0, batch: 0 })
            .collect()),
    }
}

/// Creates a directory, and fails if it exists and is not empty.
pub(crate) fn create_empty_directory(fs: &dyn Fs, dir: &Path) -> Result<()> {
    fs.create_dir_all(dir).map_err(|e| Error::io("create", dir, e))?;
    match fs.list(dir).map_err(|e| Error::io("list", dir, e))?.first() {
        Some(entry) => {
            Err(Error::Invalid(format!("{} is not empty: it holds {}", dir.display(), entry.name)))
        }
        None => Ok(()),
    }
}

/// Hard-links an immutable file, or makes a durable copy if links are not possible.
pub(crate) fn link(fs: &dyn Fs, from: &Path, to: &Path) -> Result<()> {
    match fs.hard_link(from, to) {
        Ok(()) => Ok(()),
        Err(error)
            if matches!(
                error.kind(),
                std::io::ErrorKind::CrossesDevices | std::io::ErrorKind::Unsupported
            ) =>
        {
            copy(fs, from, to)
        }
        Err(error) => Err(Error::io("link", from, error)),
    }
}

/// Copies a file to the new file `to`, and syncs the copy but not its directory.
fn copy(fs: &dyn Fs, from: &Path, to: &Path) -> Result<()> {
    let source = fs.open(from, false).map_err(|e| Error::io("open", from, e))?;
    let target = fs.create(to).map_err(|e| Error::io("create", to, e))?;

    let mut buffer = vec![0; COPY_BYTES];
    let mut offset = 0;
    loop {
        let read = source.read_at(&mut buffer, offset).map_err(|e| Error::io("read", from, e))?;
        if read == 0 {
            break;
        }

        target.write_at(&buffer[..read], offset).map_err(|e| Error::io("write", to, e))?;
        offset += read as u64;
    }

    target.sync().map_err(|e| Error::io("sync", to, e))
}

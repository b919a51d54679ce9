//! The new tables and blob files of a flush or a compaction.

use super::stream::KeptEntry;
use crate::blob::{BlobSet, BlobWriter};
use crate::error::{Error, Result};
use crate::sst::{BlobPointer, TableMeta, TableOptions, TableWriter};
use crate::types::{InternalEntry, Kind, Sequence, Space};
use crate::version::{BlobFile, Files, VersionSet};
use bytes::Bytes;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The settings for storing values in blob files.
#[derive(Clone, Copy)]
pub(crate) struct BlobOptions<'a> {
    /// Values of at least this size are stored in blob files.
    pub(crate) threshold_bytes: u64,
    /// The size at which a blob file is closed.
    pub(crate) file_bytes: u64,
    pub(crate) compress: bool,
    /// The blob files that are being emptied. Their values are rewritten.
    pub(crate) victims: &'a [u64],
    /// The blob files from which rewritten values are read.
    pub(crate) blobs: &'a BlobSet,
}

/// Writes entries into as many tables as their size requires. Dropping it before [`Outputs::finish`] removes
/// all its files.
pub(crate) struct Outputs<'f, 'a> {
    files: &'f Files,
    versions: &'f VersionSet,
    options: TableOptions,
    blob_options: BlobOptions<'a>,
    table_bytes: u64,
    /// The keys that must begin a table, or at least not continue one, in ascending order.
    cuts: &'a [Bytes],
    /// The size of the keys and values that were added, including those that were read from blob files.
    raw_bytes: u64,
    /// The largest sequence number in the input tables. The output tables record it, although their entries
    /// no longer store their own sequence numbers.
    largest_sequence: Sequence,
    writer: Option<TableWriter>,
    values: Option<BlobWriter>,
    last_key: Bytes,
    done: OutputFiles<'f>,
}

impl<'f, 'a> Outputs<'f, 'a> {
    /// Creates a writer that has no files yet. It closes each table at `table_bytes`, and takes the ids of new files
    /// from `versions`. `largest_sequence` is the last sequence of the job's inputs, which every table records.
    pub(crate) fn new(
        files: &'f Files,
        versions: &'f VersionSet,
        options: TableOptions,
        blob_options: BlobOptions<'a>,
        table_bytes: u64,
        largest_sequence: Sequence,
    ) -> Outputs<'f, 'a> {
        let done = OutputFiles::none(files);
        Outputs {
            files,
            versions,
            options,
            blob_options,
            table_bytes,
            cuts: &[],
            raw_bytes: 0,
            largest_sequence,
            writer: None,
            values: None,
            last_key: Bytes::new(),
            done,
        }
    }

    /// Closes the current table before each of these ascending keys.
    pub(crate) fn cut_at(self, cuts: &'a [Bytes]) -> Outputs<'f, 'a> {
        Outputs { cuts, ..self }
    }

    /// Returns the uncompressed size of the keys and values that were added. Unlike [`Outputs::bytes`], it is cheap
    /// enough to be asked for after each entry.
    pub(crate) fn raw_bytes(&self) -> u64 {
        self.raw_bytes
    }

    /// Returns the number of bytes written so far.
    pub(crate) fn bytes(&self) -> u64 {
        let open = self.writer.as_ref().map_or(0, TableWriter::estimated_bytes)
            + self.values.as_ref().map_or(0, BlobWriter::bytes);
        self.done.bytes() + open
    }

    /// Adds an entry. A table is closed only between keys, because below level 0 all entries of a key must be
    /// in one table. That happens once the table is full, or the key has reached one of the `cuts`. A large value is
    /// written to a blob file, and the table gets a pointer to it.
    pub(crate) fn add(&mut self, space: Space, kept: KeptEntry) -> Result<()> {
        let KeptEntry { mut entry, keep_sequence, .. } = kept;
        self.separate_value(&mut entry)?;
        self.raw_bytes += (entry.key.len() + entry.payload.len()) as u64;

        let passed_cuts = self.cuts.partition_point(|cut| *cut <= entry.key);
        self.cuts = &self.cuts[passed_cuts..];
        if let Some(writer) = &self.writer
            && (writer.estimated_bytes() >= self.table_bytes || passed_cuts > 0)
            && space == Space::Data
            && entry.key != self.last_key
        {
            self.close_table()?;
        }

        if self.writer.is_none() {
            let id = self.versions.new_file_id()?;
            let path = self.files.table_path(id);
            let options = self.options.clone();
            self.writer = Some(TableWriter::new(Arc::clone(&self.files.fs), &path, id, options)?);
        }
        if let Some(writer) = &mut self.writer {
            writer.add(space, &entry, keep_sequence)?;
        }

        if space == Space::Data && entry.key != self.last_key {
            self.last_key = entry.key;
        }
        Ok(())
    }

    /// Writes the value to a blob file and replaces the payload with a pointer, if the value is large or its
    /// blob file is being emptied.
    fn separate_value(&mut self, entry: &mut InternalEntry) -> Result<()> {
        let value = match entry.kind {
            Kind::Value if entry.payload.len() as u64 >= self.blob_options.threshold_bytes => {
                entry.payload.clone()
            }
            Kind::BlobPointer if self.points_into_victim(&entry.payload) => {
                self.blob_options.blobs.read_waiting(&entry.payload, &entry.key, entry.version)?
            }
            _ => return Ok(()),
        };

        if self.values.as_ref().is_some_and(|values| values.bytes() >= self.blob_options.file_bytes) {
            self.close_blob_file()?;
        }
        if self.values.is_none() {
            let id = self.versions.new_file_id()?;
            let path = self.files.blob_path(id);
            self.values = Some(BlobWriter::new(&self.files.fs, &path, id, self.blob_options.compress)?);
        }

        if let Some(values) = &mut self.values {
            entry.payload = values.add(&entry.key, entry.version, &value)?.encode();
            entry.kind = Kind::BlobPointer;
            self.raw_bytes += value.len() as u64;
        }
        Ok(())
    }

    fn points_into_victim(&self, payload: &[u8]) -> bool {
        !self.blob_options.victims.is_empty()
            && BlobPointer::decode(payload)
                .is_some_and(|pointer| self.blob_options.victims.contains(&pointer.file))
    }

    fn close_table(&mut self) -> Result<()> {
        if let Some(mut writer) = self.writer.take() {
            writer.cover_sequence(self.largest_sequence);
            self.done.tables.push(writer.finish()?);
        }
        Ok(())
    }

    fn close_blob_file(&mut self) -> Result<()> {
        if let Some(values) = self.values.take() {
            self.done.blobs.push(values.finish()?);
        }
        Ok(())
    }

    /// Closes the last files. The directories are synced later by [`sync_dirs`], because there may be more
    /// files.
    pub(crate) fn finish(mut self) -> Result<OutputFiles<'f>> {
        self.close_blob_file()?;
        self.close_table()?;
        Ok(self.done)
    }
}

/// Syncs the directories that contain new files.
pub(crate) fn sync_dirs<'a>(files: &Files, written: impl Iterator<Item = &'a OutputFiles<'a>>) -> Result<()> {
    let mut has_tables = false;
    let mut has_blobs = false;
    for output in written {
        has_tables |= !output.tables.is_empty();
        has_blobs |= !output.blobs.is_empty();
    }

    let sync = |dir: &Path| files.fs.sync_dir(dir).map_err(|e| Error::io("sync", dir, e));
    if has_blobs {
        sync(&files.blobs_dir)?;
    }
    if has_tables { sync(&files.tables_dir) } else { Ok(()) }
}

/// Complete and durable files. They are removed on drop unless they were installed.
pub(crate) struct OutputFiles<'a> {
    files: &'a Files,
    pub(crate) tables: Vec<TableMeta>,
    pub(crate) blobs: Vec<BlobFile>,
    installed: bool,
}

impl<'a> OutputFiles<'a> {
    pub(crate) fn none(files: &'a Files) -> OutputFiles<'a> {
        OutputFiles { files, tables: Vec::new(), blobs: Vec::new(), installed: false }
    }

    /// Returns the total size of the files.
    pub(crate) fn bytes(&self) -> u64 {
        let tables: u64 = self.tables.iter().map(|table| table.file_bytes).sum();
        tables + self.blobs.iter().map(|blob| blob.file_bytes).sum::<u64>()
    }

    /// Keeps the files, because the manifest refers to them or may do so: a failed edit may still have
    /// reached the disk.
    pub(crate) fn keep(&mut self) {
        self.installed = true;
    }
}

impl Drop for OutputFiles<'_> {
    /// Removes the files of a job that has failed. Files that the manifest refers to, or may refer to, are kept.
    fn drop(&mut self) {
        if self.installed {
            return;
        }

        let tables = self.tables.iter().map(|table| self.files.table_path(table.id));
        let paths: Vec<PathBuf> =
            tables.chain(self.blobs.iter().map(|blob| self.files.blob_path(blob.id))).collect();
        for path in paths {
            if let Err(error) = self.files.fs.remove(&path) {
                tracing::warn!(path = %path.display(), %error, "cannot remove an unused file; it will be removed at the next start");
            }
        }
    }
}

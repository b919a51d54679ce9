//! The tables of a tree, by level. Tables in level 0 may overlap; tables in a deeper level do not.
//!
//! Level 0 is an ordered list, newest first. A flush or an ingest adds tables at the front, and the outputs
//! of a compaction take the position of its inputs. The order is never derived from table properties: tables
//! that were ingested together have the same sequence number.

use super::edit::IngestedMeta;
use super::state::{LEVELS, TreeRecord};
use crate::cache::{Cache, Pinned};
use crate::error::Result;
use crate::fs::Fs;
use crate::mutations::{Mutation, has_test_mutation};
use crate::sst::{LateBits, Table, TableMeta};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

/// The directories of a store's tables and blob files, and the file system and cache that are used to read
/// them.
pub(crate) struct Files {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) cache: Arc<Cache>,
    pub(crate) tables_dir: PathBuf,
    pub(crate) blobs_dir: PathBuf,
    pub(crate) graveyard: Graveyard,
}

impl Files {
    pub(crate) fn table_path(&self, id: u64) -> PathBuf {
        self.tables_dir.join(format!("{id:012}.sst"))
    }

    pub(crate) fn blob_path(&self, id: u64) -> PathBuf {
        self.blobs_dir.join(format!("{id:012}.blob"))
    }
}

/// Obsolete files that await removal. Dropping the last reference only adds the path here; a background
/// thread removes the file.
#[derive(Default)]
pub(crate) struct Graveyard {
    /// The path and the size of each file.
    dead: Mutex<Vec<(PathBuf, u64)>>,
    obsolete_bytes: AtomicU64,
}

impl Graveyard {
    /// Counts a file that has left the manifest, and that will be buried when its last reader is done.
    pub(crate) fn expect_file(&self, bytes: u64) {
        self.obsolete_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn bury(&self, path: &Path, bytes: u64) {
        self.dead.lock().push((path.to_owned(), bytes));
    }

    /// Returns the size of the files that have left the manifest and have not been removed yet.
    pub(crate) fn obsolete_bytes(&self) -> u64 {
        self.obsolete_bytes.load(Relaxed)
    }

    /// Removes the queued files. A file that cannot be removed now is found as an orphan at the next start.
    pub(crate) fn sweep(&self, fs: &dyn Fs) {
        let dead = std::mem::take(&mut *self.dead.lock());
        for (path, bytes) in dead {
            if let Err(error) = fs.remove(&path) {
                tracing::warn!(path = %path.display(), %error, "cannot remove an obsolete file");
            }
            self.obsolete_bytes.fetch_sub(bytes, Relaxed);
        }
    }
}

/// A table of the file set. It is opened on its first read, and its file is removed once it has left the set
/// and the last reader is done.
pub(crate) struct TableFile {
    pub(crate) meta: TableMeta,
    pub(crate) foreign: Option<IngestedMeta>,
    files: Arc<Files>,
    open: OnceLock<Arc<Table>>,
    removed: AtomicBool,
    /// The number of dead entries that scans have passed over and that may be in this table.
    pub(crate) skipped: AtomicU64,
    /// The memory of this value, and of the manifest's copy of `meta`.
    _pinned: Pinned,
}

impl TableFile {
    pub(crate) fn new(files: &Arc<Files>, meta: TableMeta, foreign: Option<IngestedMeta>) -> Arc<TableFile> {
        Arc::new(TableFile {
            meta,
            foreign,
            files: Arc::clone(files),
            open: OnceLock::new(),
            removed: AtomicBool::new(false),
            skipped: AtomicU64::new(0),
            _pinned: files.cache.pin((size_of::<TableFile>() + size_of::<TableMeta>()) as u64),
        })
    }

    pub(crate) fn id(&self) -> u64 {
        self.meta.id
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.files.table_path(self.meta.id)
    }

    /// Returns whether a lookup that finds its key in this table must always search older tables for a higher
    /// version. Otherwise a flag in each entry (the late bit) says whether that is necessary.
    pub(crate) fn is_all_late(&self) -> bool {
        self.foreign.is_some() || self.meta.properties.late_bits == LateBits::Ignored
    }

    /// Returns the table, opening it if necessary. Damage that the opening finds is also recorded for the store's
    /// reports.
    pub(crate) fn table(&self) -> Result<&Arc<Table>> {
        if let Some(table) = self.open.get() {
            return Ok(table);
        }

        let table =
            Table::open(Arc::clone(&self.files.fs), &self.path(), self.meta.clone(), &self.files.cache);
        let table = self.files.cache.damaged.watch(table)?;
        Ok(self.open.get_or_init(|| table))
    }

    /// Returns the table if it is already open.
    pub(crate) fn table_if_open(&self) -> Option<&Arc<Table>> {
        self.open.get()
    }

    /// Records that the table was durably removed from the manifest. Its file is deleted after the last
    /// reference is dropped.
    pub(crate) fn remove_when_unused(&self) {
        if !self.removed.swap(true, Relaxed) {
            self.files.graveyard.expect_file(self.meta.file_bytes);
        }
    }
}

impl Drop for TableFile {
    /// Queues the file for deletion by a background thread, if the table has left the manifest.
    fn drop(&mut self) {
        if self.removed.load(Relaxed) {
            // Close the table first, so that the cache releases it.
            self.open.take();
            self.files.cache.damaged.forget(&self.path());
            self.files.graveyard.bury(&self.path(), self.meta.file_bytes);
        }
    }
}

/// Returns the table that may hold the key, among tables with disjoint keys in their order.
pub(crate) fn covering<'t>(tables: &'t [Arc<TableFile>], key: &[u8]) -> Option<&'t Arc<TableFile>> {
    let index = tables.partition_point(|t| *t.meta.properties.largest_key < *key);
    tables.get(index).filter(|t| t.meta.properties.covers(key))
}

/// The tables of a tree's present. The value is never modified, only replaced.
#[derive(Clone, Default)]
pub(crate) struct Levels {
    levels: [Arc<Vec<Arc<TableFile>>>; LEVELS],
}

impl Levels {
    /// Builds the levels from a tree's manifest record.
    pub(crate) fn of(record: &TreeRecord, files: &Arc<Files>) -> Levels {
        let mut levels = Levels::default();
        for (level, tables) in record.levels.iter().enumerate() {
            for (meta, foreign) in tables {
                levels.add(level, TableFile::new(files, meta.clone(), *foreign));
            }
        }
        levels
    }

    /// Returns the tables of a level: newest first for level 0, and by key for the others.
    pub(crate) fn level(&self, level: usize) -> &[Arc<TableFile>] {
        self.levels.get(level).map_or(&[], |tables| tables)
    }

    /// Iterates over all levels, starting with level 0.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Vec<Arc<TableFile>>>> {
        self.levels.iter()
    }

    /// Iterates over all tables, the newest source first.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<TableFile>> {
        self.levels.iter().flat_map(|tables| tables.iter())
    }

    /// Returns the table that may hold the key, in a level other than 0.
    pub(crate) fn covering(&self, level: usize, key: &[u8]) -> Option<&Arc<TableFile>> {
        covering(self.level(level), key)
    }

    /// Adds a table to a level. In level 0 it becomes the newest table, and in the others it is inserted by its keys.
    pub(crate) fn add(&mut self, level: usize, table: Arc<TableFile>) {
        let Some(tables) = self.levels.get_mut(level).map(Arc::make_mut) else { return };
        let position = match level {
            0 => 0,
            _ => tables
                .partition_point(|t| t.meta.properties.smallest_key < table.meta.properties.smallest_key),
        };
        tables.insert(position, table);
    }

    /// Returns whether these tables can be merged or moved into level `to` without passing another table of
    /// level 0. The inputs from level 0 must be adjacent, and they must be its oldest tables if they leave
    /// it.
    pub(crate) fn keeps_order(&self, inputs: &[u64], to: usize) -> bool {
        let is_input = |table: &&Arc<TableFile>| inputs.contains(&table.id());
        // Level 0 is ordered newest first, so these are the tables after the first group of adjacent inputs.
        let mut older = self.level(0).iter().skip_while(|table| !is_input(table)).skip_while(is_input);
        if to == 0 { !older.any(|table| is_input(&table)) } else { older.next().is_none() }
    }

    /// Replaces the inputs of a compaction with its outputs, which belong to level `to`.
    pub(crate) fn replace(&mut self, inputs: &[u64], outputs: &[Arc<TableFile>], to: usize) {
        let newest_input = self.level(0).iter().position(|table| inputs.contains(&table.id()));
        for &id in inputs {
            self.remove(id);
        }

        if let Some(index) = newest_input
            && to == 0
            && !has_test_mutation(Mutation::OutputBecomesNewest)
        {
            // Within level 0, the outputs take the position of the newest input. The last output comes first,
            // as in the manifest; the key ranges of the outputs do not overlap.
            drop(Arc::make_mut(&mut self.levels[0]).splice(index..index, outputs.iter().rev().cloned()));
        } else {
            for table in outputs {
                self.add(to, Arc::clone(table));
            }
        }
    }

    /// Removes a table and returns it with its level.
    pub(crate) fn remove(&mut self, id: u64) -> Option<(usize, Arc<TableFile>)> {
        for (level, tables) in self.levels.iter_mut().enumerate() {
            if let Some(index) = tables.iter().position(|t| t.id() == id) {
                return Some((level, Arc::make_mut(tables).remove(index)));
            }
        }
        None
    }
}

//! Checks a closed store for damage, and salvages its intact data. The store's directory is never modified.

mod order;
mod salvage;
mod trees;

use crate::cache::{Cache, CacheSettings};
use crate::error::{Error, Result};
use crate::fs::Fs;
use crate::log_owner;
use crate::options::{Parts, Settings};
use crate::record::Operations;
use crate::recovery;
use crate::sst::{Space, Table, TableIter};
use crate::types::{Sequence, TreeId};
use crate::version::{Files, Graveyard, StoreState, TreeRecord, rescue};
use crate::wal;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use order::Misordered;
pub use salvage::{Salvaged, rebuild, salvage};
pub use trees::{empty_trees, files_by_tree};

/// The maximum number of errors that are listed. Further ones are only counted.
const LISTED_MAX: usize = 100;
/// The size of the block cache.
const CACHE_BYTES: u64 = 8 << 20;
/// The maximum number of open files.
const OPEN_FILES_MAX: usize = 64;
const SPACES: [Space; 3] = [Space::Clears, Space::Data, Space::Notes];

/// The result of [`check`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Checked {
    /// Tables and blob files read.
    pub files: u64,
    /// The total size of the tables and blob files that were read, in bytes.
    pub bytes: u64,
    /// Records read in the log.
    pub log_records: u64,
    /// The length of the torn tail that a crash left in the log. It is not damage: opening the store discards
    /// it.
    pub torn_bytes: u64,
    /// The number of operations that can still be counted in the torn tail.
    pub torn_operations: u64,
    /// The first 100 errors that indicate damage.
    pub damages: Vec<Error>,
    /// The total number of errors that indicate damage, including those beyond the first 100, which are not
    /// listed.
    pub damage_count: u64,
    /// Trees whose tables a release up to 0.2.0 left in the wrong order. They are not counted as damage: the files
    /// are intact, and the store opens.
    pub misordered: Vec<Misordered>,
}

impl Checked {
    /// Returns whether no damage was found.
    pub fn is_clean(&self) -> bool {
        self.damage_count == 0
    }

    fn add_damage(&mut self, error: Error) {
        self.damage_count += 1;
        if self.damages.len() < LISTED_MAX {
            self.damages.push(error);
        }
    }

    /// Returns the value of a successful read of the store's files. If the read found damage, a missing file or an
    /// I/O error, records that and returns `None`. Any other error is returned, and ends the check.
    fn ok_or_record_damage<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(Error::Io { source, path, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
                self.add_damage(Error::damaged(&path, 0, "a file listed in the manifest", "no file"));
                Ok(None)
            }
            Err(damage @ (Error::Damaged { .. } | Error::Invalid(_) | Error::Io { .. })) => {
                self.add_damage(damage);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// Reads every file of the store in `path` and verifies its checksums, continuing after damage. The store
/// must not be open.
///
/// # Errors
/// `Locked` if the store is open; `UnknownFormat`; `Damaged` if nothing is left of the manifest, without
/// which nothing else can be checked; `Io`.
pub fn check(path: impl AsRef<Path>, settings: &Settings, parts: &Parts) -> Result<Checked> {
    check_showing(path, settings, parts, &mut |_| ())
}

/// Like [`check`], which verifies every file of a closed store, but reports progress after each file.
///
/// # Errors
/// As [`check`].
pub fn check_showing(
    path: impl AsRef<Path>,
    settings: &Settings,
    parts: &Parts,
    show: &mut dyn FnMut(CheckProgress),
) -> Result<Checked> {
    let source = Source::open(path.as_ref(), settings, parts)?;
    let mut checked = source.initial_result();
    let of_bytes = source.state.trees.values().map(file_bytes).sum();

    for record in source.state.trees.values() {
        let damages_before = checked.damage_count;
        source.check_tree(record, &mut checked, &mut |bytes| show(CheckProgress { bytes, of_bytes }))?;
        // Releases up to 0.2.0 could leave tables in the wrong order. Finding that out needs an intact tree.
        if checked.damage_count == damages_before {
            let misordered = checked.ok_or_record_damage(order::check(record, &source.files))?;
            checked.misordered.extend(misordered.flatten());
        }
    }

    // The log's records are only verified, and not replayed.
    source.read_log(&mut checked, &mut |_, _| Ok(()))?;
    Ok(checked)
}

/// The progress of [`check_showing`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckProgress {
    /// Bytes of tables and blob files that were read.
    pub bytes: u64,
    /// The total size of the tables and blob files. The log is read after them.
    pub of_bytes: u64,
}

fn file_bytes(record: &TreeRecord) -> u64 {
    let tables = record.tables().map(|(meta, _)| meta.file_bytes);
    tables.chain(record.blobs.values().map(|blob| blob.file_bytes)).sum()
}

/// A closed store that is accessed read-only.
struct Source {
    path: PathBuf,
    settings: Settings,
    files: Arc<Files>,
    state: StoreState,
    /// The damage to the manifest, if any. `state` is then what could still be read.
    damage: Option<Error>,
    wal_dir: PathBuf,
    _lock: Option<Box<dyn Send + Sync>>,
}

impl Source {
    fn open(path: &Path, settings: &Settings, parts: &Parts) -> Result<Source> {
        let lock = recovery::lock_closed(&*parts.fs, path)?;
        let (state, damage) = state_around_damage(&*parts.fs, path)?;
        let source = Source::of(path, settings, parts, lock, state, settings.log_dir(path));
        Ok(Source { damage, ..source })
    }

    /// Opens a store of which only the log is left.
    fn of_log(wal_dir: &Path, settings: &Settings, parts: &Parts) -> Result<Source> {
        let lock = recovery::lock_closed(&*parts.fs, wal_dir)?;
        let mut state = wal::read_catalog(&*parts.fs, wal_dir)?;
        state.needed_from = 1;
        Ok(Source::of(wal_dir, settings, parts, lock, state, wal_dir.to_owned()))
    }

    /// Creates read-only access to the store in `path`, with a small cache of its own. `state` describes its files, and
    /// `lock` keeps it from being opened meanwhile. `wal_dir` overrides the log directory of `settings`.
    fn of(
        path: &Path,
        settings: &Settings,
        parts: &Parts,
        lock: Option<Box<dyn Send + Sync>>,
        state: StoreState,
        wal_dir: PathBuf,
    ) -> Source {
        let cache = CacheSettings { bytes_max: CACHE_BYTES, open_files_max: OPEN_FILES_MAX };
        let files = Arc::new(Files {
            fs: Arc::clone(&parts.fs),
            cache: Arc::new(Cache::new(cache)),
            tables_dir: path.join("tables"),
            blobs_dir: path.join("blobs"),
            graveyard: Graveyard::default(),
        });
        let settings = Settings { wal_dir: Some(wal_dir.clone()), ..settings.clone() };
        Source { path: path.to_owned(), settings, files, state, damage: None, wal_dir, _lock: lock }
    }

    /// Fails if the log belongs to another store, whose records would replace intact data, or if the store's own log is
    /// elsewhere. Damage is ignored here, because reading the log reports it.
    fn refuse_other_log(&self) -> Result<()> {
        let fs = &*self.files.fs;
        let log = recovery::log_settings(fs, &self.path, &self.settings, &self.state)?;
        let assume_log_has_records = true;
        let ownership = log_owner::check(fs, &self.path, &self.wal_dir, assume_log_has_records);
        let place = self.refuse_hidden_log(&log);

        for result in [ownership, place] {
            if matches!(result, Err(Error::Invalid(_))) {
                return result;
            }
        }
        Ok(())
    }

    /// Fails if the store's default directory has a log that the given one would hide. If the given log has an owner, the
    /// other one is only an old copy.
    fn refuse_hidden_log(&self, log: &wal::LogSettings) -> Result<()> {
        let fs = &*self.files.fs;
        if log_owner::has_owner(fs, &self.wal_dir)? {
            return Ok(());
        }
        recovery::refuse_abandoned_log(fs, &self.path, &self.wal_dir, log)
    }

    /// Returns the initial result, which contains any damage to the manifest.
    fn initial_result(&self) -> Checked {
        let mut checked = Checked::default();
        if let Some(damage) = &self.damage {
            checked.add_damage(damage.clone());
        }
        checked
    }

    /// Verifies all tables and blob files of a tree, and records their damage in `checked`. `show` receives the
    /// progress, as the number of bytes checked so far.
    fn check_tree(
        &self,
        record: &TreeRecord,
        checked: &mut Checked,
        show: &mut dyn FnMut(u64),
    ) -> Result<()> {
        for (meta, _) in record.tables() {
            checked.files += 1;
            show(checked.bytes);
            checked.bytes += meta.file_bytes;
            let path = self.files.table_path(meta.id);
            let table = Table::open(Arc::clone(&self.files.fs), &path, meta.clone(), &self.files.cache);
            let Some(table) = checked.ok_or_record_damage(table)? else { continue };

            let damages_before = checked.damage_count;
            each_block(&table, checked, &mut |_, _| Ok(()))?;
            if checked.damage_count == damages_before {
                // The file hash covers the parts outside the blocks: the filter, the index and any gaps.
                checked.ok_or_record_damage(table.verify_hash())?;
            }
        }

        for blob in record.blobs.values() {
            checked.files += 1;
            checked.bytes += blob.file_bytes;
            checked.ok_or_record_damage(blob.verify(&*self.files.fs, &self.files.blob_path(blob.id)))?;
            show(checked.bytes);
        }
        show(checked.bytes);
        Ok(())
    }

    /// Passes every intact record of the log to `replay`, in order, and records any damage. Returns the
    /// number of missing operations, as inferred from gaps in the sequences, plus those on trees that the manifest does
    /// not know.
    ///
    /// Also checks that the log belongs to this store. If no damage has been found at all, reads the log again as
    /// strictly as opening the store would, and records a tail that a crash has torn.
    fn read_log(
        &self,
        checked: &mut Checked,
        replay: &mut dyn FnMut(Sequence, &[u8]) -> Result<()>,
    ) -> Result<u64> {
        let fs = &*self.files.fs;
        let dir = &self.wal_dir;
        let log = recovery::log_settings(fs, &self.path, &self.settings, &self.state)?;
        let mut next_sequence = log.needed_from.max(log.begins_at);
        let mut missing = 0;
        let mut of_unknown_trees = 0;
        let mut replayed = Ok(());

        let has_log = fs.exists(dir).map_err(|e| Error::io("look for", dir, e))?;
        if has_log {
            let mut on_record = |first: Sequence, record: &[u8]| {
                checked.log_records += 1;
                missing += first.saturating_sub(next_sequence);
                let mut operations = 0;
                for operation in Operations::new(record).map_while(|operation| operation.ok()) {
                    operations += 1;
                    of_unknown_trees += u64::from(operation.tree >= self.state.next_tree);
                }
                next_sequence = next_sequence.max(first + operations);
                if replayed.is_ok() {
                    replayed = replay(first, record);
                }
            };
            let damages = wal::read_intact_records(fs, dir, log.needed_from, log.reaches, &mut on_record)?;
            for damage in damages {
                checked.add_damage(damage);
            }
        }

        replayed?;
        // The log is known to have been durable up to `reaches`, so an earlier end has lost operations too.
        missing += (log.reaches + 1).saturating_sub(next_sequence);

        // A log from which a store is rebuilt has no store to belong to.
        if self.path != *dir {
            let is_used = has_log && next_sequence > log.begins_at;
            checked.ok_or_record_damage(log_owner::check(fs, &self.path, dir, is_used))?;

            // The default directory looks damaged once its files have been moved to the log that is in use.
            let hidden = self.refuse_hidden_log(&log);
            if !is_used || matches!(hidden, Err(Error::Invalid(_))) {
                checked.ok_or_record_damage(hidden)?;
            }

            if of_unknown_trees > 0 {
                let found = format!("{of_unknown_trees} operations on newer trees");
                checked.add_damage(Error::damaged(dir, 0, "only trees that the manifest knows", found));
                missing += of_unknown_trees;
            }
        }

        if checked.is_clean() {
            // Anything that would keep the store from opening is damage, even if the lenient read found none.
            let found = recovery::inspect(&self.path, &self.settings, &self.files, &self.state);
            if let Some(torn) = checked.ok_or_record_damage(found)?.and_then(|found| found.torn) {
                checked.torn_bytes = torn.bytes;
                checked.torn_operations = torn.operations;
            }
        }
        Ok(missing)
    }

    fn trees(&self) -> impl Iterator<Item = (TreeId, &TreeRecord)> {
        self.state.trees.iter().map(|(&id, record)| (id, record))
    }
}

/// Returns the state of a store. If its manifest is damaged, returns what is left of the state, and the
/// error.
fn state_around_damage(fs: &dyn Fs, path: &Path) -> Result<(StoreState, Option<Error>)> {
    let is_new_store = false;
    let read = || match recovery::read_format(fs, path)? {
        None => Err(recovery::format_is_missing(path)),
        Some(_) => recovery::read_state(fs, path, is_new_store).map(|(_, state)| state),
    };
    match read() {
        Ok(state) => Ok((state, None)),
        Err(damage @ (Error::Damaged { .. } | Error::Io { .. })) => match rescue(fs, path) {
            Ok(Some(state)) => Ok((state, Some(damage))),
            _ => Err(damage),
        },
        Err(error) => Err(error),
    }
}

/// Visits all readable entries of a table, block by block. A damaged block is recorded and skipped.
fn each_block(
    table: &Arc<Table>,
    checked: &mut Checked,
    visit: &mut dyn FnMut(Space, &TableIter) -> Result<()>,
) -> Result<()> {
    for space in SPACES {
        let Some(mut iter) = checked.ok_or_record_damage(TableIter::new(Arc::clone(table), space))? else {
            continue;
        };
        for block in 0..iter.blocks() {
            if checked.ok_or_record_damage(iter.seek_block(block))?.is_none() {
                continue;
            }
            while iter.head().is_some() && iter.block() == block {
                visit(space, &iter)?;
                if iter.next().is_err() {
                    // Either the next block is damaged, which is recorded in its own iteration, or the rest
                    // of this block cannot be parsed.
                    break;
                }
            }
        }
    }
    Ok(())
}

//! Opens a store: takes the lock, then checks the format, the manifest, the files and the log, in this order.
//! No file is removed before the recovered manifest state is durable.

use crate::ballast;
use crate::cache::{Cache, CacheSettings};
use crate::closed;
use crate::error::{Error, Result};
use crate::fs::{Fs, replace_file};
use crate::log_owner::{self, abandoned_log};
use crate::make_dir::make_dir;
use crate::mutations::{Mutation, has_test_mutation};
use crate::options::{Parts, Settings, WalRetention};
use crate::record::Operations;
use crate::store::{Recovered, Shared, Trees};
use crate::tree::TreeState;
use crate::types::Sequence;
use crate::version::{
    Files, Graveyard, StoreState, VersionSet, current_is_missing, read_manifest, read_whole,
    repair_legacy_order, rescue, sort_legacy_level_0,
};
use crate::wal::{self, Log, LogSettings, Recovered as LogFound, Torn, UnreplayedLog, write_catalog};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

const LOCK: &str = "LOCK";
const FORMAT: &str = "FORMAT";
/// The format of a new store, which release 0.1.0 can also read.
const FORMAT_FIRST: u32 = 1;
/// The format that adds purge markers and the keys that they cover.
pub(crate) const FORMAT_WITH_PURGES: u32 = 2;
/// The format that adds past runs.
pub(crate) const FORMAT_WITH_PAST: u32 = 3;
pub(crate) const FORMAT_NEWEST: u32 = FORMAT_WITH_PAST;
const FORMATS: &str = "1 to 3";
/// The space in the log buffer in addition to the largest batch.
const LOG_BUFFER_SLACK_BYTES: u64 = 1 << 20;

/// Recovers the store in a directory, or creates an empty one. Locks the directory, reads the manifest and checks its
/// files, begins a new manifest, removes the unreferenced files, and replays the log into the memtables.
pub(crate) fn open(path: &Path, settings: Settings, parts: Parts) -> Result<Shared> {
    let fs = Arc::clone(&parts.fs);
    let files = files_in(path, &settings, &parts);

    refuse_log_without_manifest(&*fs, path, &settings)?;
    make_dir(&*fs, path)?;
    let lock = take_lock(&*fs, path)?;

    let stored_format = read_format(&*fs, path)?;
    let is_new = stored_format.is_none();
    let format = stored_format.unwrap_or(FORMAT_FIRST);
    if is_new {
        let names = fs.list(path).map_err(|e| Error::io("list", path, e))?;
        if names.iter().all(|entry| entry.name == LOCK) {
            // The directory is empty, so it was created for this store and can be made private. If that
            // fails, the warning below reports it.
            drop(fs.close_to_others(path));
        }
        write_format(&*fs, path, format)?;
    }

    warn_if_open_to_others(&*fs, path);
    make_dir(&*fs, &files.tables_dir)?;
    make_dir(&*fs, &files.blobs_dir)?;

    let (manifest_number, mut state) = read_state(&*fs, path, is_new)?;
    repair_legacy_order(&mut state);
    check_files(&files, &state, Orphans::Left)?;

    let mut trees = Trees::default();
    for (&id, record) in &state.trees {
        trees.insert(Arc::new(TreeState::new(id, record, &files)?));
    }

    let log_settings = log_settings(&*fs, path, &settings, &state)?;
    let log_dir = settings.log_dir(path);
    let (log, unreplayed) = open_log(&fs, path, &settings, &log_settings)?;
    let is_log_used = unreplayed.next_sequence() > log_settings.begins_at;

    // On a full disk, a new manifest needs the space of the ballast file (an emergency reserve) and of the
    // unused log segments.
    ballast::release_if_short(&*fs, path, settings.disk_reserve_bytes);
    let versions = VersionSet::begin(Arc::clone(&fs), path, manifest_number + 1, state)?;
    // Unreferenced files can be removed only now that the new manifest is durable, because the last edit of
    // the old one may never have been synced. A power failure would then restore the previous state, which
    // refers to the files that the edit removed.
    versions.read(|state| check_files(&files, state, Orphans::Removed))?;

    let eager = true;
    log.prepare_next_segment(eager);

    let published = unreplayed.before_first();
    let path_owned = path.to_owned();
    let shared = Shared::new(Recovered {
        path: path_owned,
        settings,
        parts,
        files,
        log,
        versions,
        trees,
        published,
        lock,
        format,
    });

    let begun = shared.parts.clock.monotonic();
    let (replayed, operations) = shared.replay(&unreplayed)?;
    // After a clean shutdown the log ends at the recorded sequence, and there is no recovery to report.
    if operations > 0 && replayed.next_sequence - 1 > log_settings.reaches {
        let took = shared.parts.clock.monotonic().saturating_sub(begun).as_millis();
        tracing::info!(event = "recovered", "recovered {operations} operations from the log in {took} ms");
    }

    if let Some(torn) = &replayed.torn {
        log_torn_tail(torn, replayed.next_sequence - 1);
    }

    update_log_metadata(&shared, &log_dir, is_log_used)?;
    ballast::allocate_ballast_from_free_space(&*fs, path, shared.settings.disk_reserve_bytes);
    shared.disk.measure();
    Ok(shared)
}

/// Opens the log of the store in `path`, and returns it with the records that are still to be replayed. Fails if the
/// log directory holds another log than the store's own, or if a new log in `wal_dir` would replace one that is still
/// in the default directory.
fn open_log(
    fs: &Arc<dyn Fs>,
    path: &Path,
    settings: &Settings,
    log_settings: &LogSettings,
) -> Result<(Arc<Log>, UnreplayedLog)> {
    let log_dir = settings.log_dir(path);
    if settings.wal_dir.is_some() && fs.exists(&log_dir).unwrap_or(false) {
        warn_if_open_to_others(&**fs, &log_dir);
    }
    match settings.wal_dir {
        Some(_) => log_owner::check_separate_dir(&**fs, path, &log_dir)?,
        None => log_owner::check_default_dir(&**fs, path)?,
    }

    let opened = Log::open(Arc::clone(fs), &log_dir, log_settings);
    let (log, stored) =
        opened.map_err(|error| explain_log_error(&**fs, path, &log_dir, log_settings, error))?;

    let has_had_records = stored.next_sequence() > log_settings.begins_at;
    log_owner::check(&**fs, path, &log_dir, has_had_records)?;
    if settings.wal_dir.is_some() && !has_had_records {
        refuse_abandoned_log(&**fs, path, &log_dir, log_settings)?;
    }
    Ok((log, stored))
}

/// Returns the error for a log that could not be opened. A wrong directory usually looks like a damaged log, but must be
/// reported as a mistake in the settings, or a node of a cluster would replace its intact store.
fn explain_log_error(
    fs: &dyn Fs,
    path: &Path,
    log_dir: &Path,
    log_settings: &LogSettings,
    error: Error,
) -> Error {
    if !matches!(error, Error::Damaged { .. }) {
        return error;
    }

    // The log could not be read, so it is assumed to have had records.
    let is_used = true;
    if let Err(foreign @ Error::Invalid(_)) = log_owner::check(fs, path, log_dir, is_used) {
        return foreign;
    }

    // `wal_dir` may have been set without moving the files: no store has claimed that directory, and the default one
    // still holds the store's current and intact log.
    let own_dir = Settings::default().log_dir(path);
    let is_left_behind = !fs.is_same_dir(&own_dir, log_dir)
        && log_owner::has_owner(fs, log_dir).is_ok_and(|has_owner| !has_owner)
        && log_owner::check_default_dir(fs, path).is_ok()
        && wal::inspect(fs, &own_dir, log_settings, &mut |_, _| Ok(())).is_ok();
    if is_left_behind { abandoned_log(&own_dir, log_dir) } else { error }
}

/// Fails if there is a log with records, but no store. Nothing may be written before this check, because the next start
/// would take the log for that of the new store.
fn refuse_log_without_manifest(fs: &dyn Fs, path: &Path, settings: &Settings) -> Result<()> {
    let exists = |path: &Path| fs.exists(path).map_err(|e| Error::io("look for", path, e));
    let log_dir = settings.log_dir(path);
    // If there are data files, the missing manifest gets a more specific error later.
    let has_store = exists(&path.join("CURRENT"))? || exists(path)? && holds_data(fs, path)?;
    if has_store || !exists(&log_dir)? {
        return Ok(());
    }

    let log_settings = log_settings(fs, path, settings, &StoreState::default())?;
    let refusal = || log_without_manifest(path, &log_dir);
    // The callback is called for each record, so the first one ends the inspection with the refusal.
    match wal::inspect(fs, &log_dir, &log_settings, &mut |_, _| Err(refusal())) {
        // The first segments of an older log have been reused, which a new store takes for damage.
        Err(Error::Damaged { .. }) => Err(refusal()),
        inspected => inspected.map(drop),
    }
}

/// Fails if the store's own directory has a log with records, which the new log in `log_dir` would replace.
pub(crate) fn refuse_abandoned_log(
    fs: &dyn Fs,
    path: &Path,
    log_dir: &Path,
    log_settings: &LogSettings,
) -> Result<()> {
    let own_dir = Settings::default().log_dir(path);
    if fs.is_same_dir(&own_dir, log_dir)
        || !fs.exists(&own_dir).map_err(|e| Error::io("look for", &own_dir, e))?
    {
        return Ok(());
    }

    // The callback is called for each record, so this succeeds only if there is none.
    wal::inspect(fs, &own_dir, log_settings, &mut |_, _| Err(abandoned_log(&own_dir, log_dir))).map(drop)
}

/// Brings the files beside the log's segments up to date: the store that owns the log, the count of openings that
/// reveals outdated copies of it, and the names of the trees if the whole log is retained. `is_used` says whether the log
/// has ever had a record.
fn update_log_metadata(shared: &Shared, log_dir: &Path, is_used: bool) -> Result<()> {
    let recorded = match log_owner::claim(&shared.parts, &shared.path, log_dir, is_used) {
        Ok(()) => log_owner::count_opening(&*shared.parts.fs, &shared.path, log_dir),
        Err(error) if is_used => Err(error),
        Err(error) => return Err(error),
    };
    // A full disk must not keep a store from opening. The next opening tries again.
    if let Err(error) = recorded {
        tracing::warn!("cannot record which log belongs to the store: {error}");
    }

    if shared.settings.wal_retention == WalRetention::All {
        // A crash may have occurred between a change of tree names and the update of the catalog.
        shared.versions.read(|state| write_catalog(&*shared.parts.fs, log_dir, state))?;
    }
    Ok(())
}

/// Creates the context for the tables and blob files of the store in `path`: their directories, a new cache, and an
/// empty queue of obsolete files. Does no I/O.
fn files_in(path: &Path, settings: &Settings, parts: &Parts) -> Arc<Files> {
    let cache = CacheSettings { bytes_max: settings.cache_bytes(), open_files_max: settings.open_files_max };
    Arc::new(Files {
        fs: Arc::clone(&parts.fs),
        cache: Arc::new(Cache::new(cache)),
        tables_dir: path.join("tables"),
        blobs_dir: path.join("blobs"),
        graveyard: Graveyard::default(),
    })
}

fn log_torn_tail(torn: &Torn, last: Sequence) {
    tracing::warn!(
        event = "log_end_dropped",
        segment = %torn.path.display(),
        offset = torn.offset,
        bytes = torn.bytes,
        operations = torn.operations,
        "the log ends with a torn write, as after a crash: everything after sequence {last} is dropped. \
         None of it was acknowledged as synced, unless the disk has corrupted it since"
    );
}

/// Checks the directories and the log for problems that would prevent opening a store with this state.
/// Modifies nothing. Returns what a replay of the log would find, such as its end.
pub(crate) fn inspect(
    path: &Path,
    settings: &Settings,
    files: &Files,
    state: &StoreState,
) -> Result<LogFound> {
    let fs = &*files.fs;
    check_files(files, state, Orphans::Left)?;

    let log_dir = settings.log_dir(path);
    let log_settings = log_settings(fs, path, settings, state)?;
    if !fs.exists(&log_dir).map_err(|e| Error::io("look for", &log_dir, e))? {
        // Opening would create an empty log. That is correct for a checkpoint, which has no log until it is
        // first opened.
        if !log_settings.may_be_empty() {
            return Err(Error::damaged(&log_dir, 0, "the log directory", "no directory"));
        }
        return Ok(LogFound { next_sequence: log_settings.begins_at, ..LogFound::default() });
    }

    // Every manifest records the next file id, so 0 means that there is no manifest.
    let is_fresh = state.next_file == 0;
    wal::inspect(fs, &log_dir, &log_settings, &mut |first, record| {
        if is_fresh {
            Err(log_without_manifest(path, &log_dir))
        } else {
            check_record(&log_dir, first, record)
        }
    })
}

/// Checks that a log record can be decoded completely.
fn check_record(log_dir: &Path, first: Sequence, record: &[u8]) -> Result<()> {
    Operations::new(record)
        .try_for_each(|operation| operation.map(drop))
        .map_err(|what| bad_record(log_dir, first, what))
}

pub(crate) fn bad_record(log_dir: &Path, first: Sequence, what: &str) -> Error {
    Error::damaged(log_dir, 0, format!("{what} in the record at sequence {first}"), "other bytes")
}

/// Returns the error for a store that has a log but no manifest.
fn log_without_manifest(path: &Path, log_dir: &Path) -> Error {
    Error::damaged(
        &path.join("CURRENT"),
        0,
        format!(
            "the manifest of the store that wrote the log in {0} (if wal_retention = all kept the whole log, \
             `kvorum check {0} --rebuild TARGET` rebuilds the store from it; to start with a new store instead, empty \
             that directory)",
            log_dir.display()
        ),
        "no file",
    )
}

/// Logs a warning, with the remedy, if other users can access the directory. It contains data and passwords.
pub(crate) fn warn_if_open_to_others(fs: &dyn Fs, dir: &Path) {
    if fs.is_open_to_others(dir).unwrap_or(false) {
        let dir = dir.display();
        tracing::warn!(
            event = "folder_open_to_others",
            "other users of this machine may read {dir}: chmod -R go= {dir}"
        );
    }
}

fn take_lock(fs: &dyn Fs, path: &Path) -> Result<Box<dyn Send + Sync>> {
    let file = path.join(LOCK);
    fs.lock(&file).map_err(|error| lock_refused(path, &file, error))
}

/// Prevents other processes from opening a store while it is being read. Does not create the lock file: a
/// store without one was never opened or is on read-only storage.
pub(crate) fn lock_closed(fs: &dyn Fs, path: &Path) -> Result<Option<Box<dyn Send + Sync>>> {
    let file = path.join(LOCK);
    fs.lock_existing(&file).map_err(|error| lock_refused(path, &file, error))
}

fn lock_refused(path: &Path, file: &Path, error: std::io::Error) -> Error {
    match error.kind() {
        std::io::ErrorKind::WouldBlock => Error::Locked { path: path.to_owned() },
        _ => Error::io("lock", file, error),
    }
}

fn format_content(format: u32) -> String {
    format!("kvorum store\nformat {format}\n")
}

/// Marks a directory as a store of this format.
pub(crate) fn write_format(fs: &dyn Fs, path: &Path, format: u32) -> Result<()> {
    replace_file(fs, &path.join(FORMAT), format_content(format).as_bytes())
}

/// Returns the format of a store's directory, or `None` if it contains no store yet. Fails if the format is
/// unknown.
pub(crate) fn read_format(fs: &dyn Fs, path: &Path) -> Result<Option<u32>> {
    let file = path.join(FORMAT);
    if !fs.exists(&file).map_err(|e| Error::io("look for", &file, e))? {
        let current = path.join("CURRENT");
        let is_store = fs.exists(&current).map_err(|e| Error::io("look for", &current, e))?;
        return if is_store || holds_data(fs, path)? { Err(format_is_missing(path)) } else { Ok(None) };
    }

    let content = read_whole(fs, &file, 1 << 10)?;
    let content = String::from_utf8_lossy(&content);
    let number = content.strip_prefix("kvorum store\nformat ").and_then(|rest| rest.split_once('\n'));
    let Some((number, _)) = number.filter(|(number, _)| number.parse::<u32>().is_ok()) else {
        let found = if content.is_empty() { "an empty file".to_owned() } else { format!("{content:?}") };
        return Err(Error::damaged(&file, 0, "the format of the store", found));
    };

    // A known format must match the whole file. Anything else with a valid number counts as an unknown format.
    let known = (FORMAT_FIRST..=FORMAT_NEWEST).find(|&format| content == format_content(format));
    let unknown =
        || Error::UnknownFormat { path: path.to_owned(), found: number.to_owned(), supported: FORMATS };
    known.map(Some).ok_or_else(unknown)
}

pub(crate) fn format_is_missing(path: &Path) -> Error {
    Error::damaged(&path.join(FORMAT), 0, "the format of the store", "no file")
}

/// Returns the manifest's number and the state that it describes. The number is 0 if there is no manifest
/// yet. With `is_new`, which means that the store has just been created, nothing is read.
pub(crate) fn read_state(fs: &dyn Fs, path: &Path, is_new: bool) -> Result<(u64, StoreState)> {
    let mut state = StoreState::default();
    if is_new {
        return Ok((0, state));
    }

    let Some(stored) = read_manifest(fs, path)? else {
        // A crash may have occurred between writing `FORMAT` and the first manifest. In that case there are
        // no trees or data files yet.
        return if holds_data(fs, path)? { Err(current_is_missing(path)) } else { Ok((0, state)) };
    };

    for change in stored.changes {
        let applied = state.apply(change);
        applied.map_err(|what| {
            Error::damaged(&path.join("CURRENT"), 0, "a manifest with consistent edits", what)
        })?;
    }

    sort_legacy_level_0(&mut state);
    Ok((stored.number, state))
}

/// Returns whether a directory without `CURRENT` contains files that are only created after `CURRENT`.
fn holds_data(fs: &dyn Fs, path: &Path) -> Result<bool> {
    for (folder, extension) in [("tables", ".sst"), ("blobs", ".blob")] {
        let dir = path.join(folder);
        if !fs.exists(&dir).map_err(|e| Error::io("look for", &dir, e))? {
            continue;
        }

        let entries = fs.list(&dir).map_err(|e| Error::io("list", &dir, e))?;
        if entries.iter().any(|entry| entry.name.ends_with(extension)) {
            return Ok(true);
        }
    }

    // Without data files, a leftover manifest that lists a tree also proves that there was a store. `rescue` only
    // reads.
    Ok(rescue(fs, path)?.is_some())
}

/// The treatment of files that the manifest does not refer to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Orphans {
    Removed,
    Left,
}

/// Checks that every file in the manifest exists. With `Orphans::Removed`, also removes unreferenced files
/// whose id was allocated by this store.
fn check_files(files: &Files, state: &StoreState, orphans: Orphans) -> Result<()> {
    let tables = state.tables().map(|meta| meta.id).collect();
    let blobs = state.trees.values().flat_map(|tree| tree.blobs.keys().copied()).collect();
    let removed_below = if orphans == Orphans::Removed { state.next_file } else { 0 };
    check_dir(files, &files.tables_dir, "sst", &tables, removed_below)?;
    check_dir(files, &files.blobs_dir, "blob", &blobs, removed_below)
}

/// Checks that `dir` has a file with this extension for every id in `live`, and fails with `Damaged` otherwise.
/// Removes the other files whose id is below `removed_below`, and warns about the rest. With 0, it neither removes
/// nor warns.
fn check_dir(
    files: &Files,
    dir: &Path,
    extension: &str,
    live: &BTreeSet<u64>,
    removed_below: u64,
) -> Result<()> {
    let mut missing = live.clone();
    // Opening the store creates the directory if it is missing.
    let exists = files.fs.exists(dir).map_err(|e| Error::io("look for", dir, e))?;
    let entries = if exists { files.fs.list(dir) } else { Ok(Vec::new()) };

    for entry in entries.map_err(|e| Error::io("list", dir, e))? {
        let path = dir.join(&entry.name);
        let (stem, rest) = entry.name.split_once('.').unwrap_or((&entry.name, ""));
        let id = if entry.is_dir { None } else { stem.parse::<u64>().ok() };
        match id {
            Some(id) if rest == extension && live.contains(&id) => drop(missing.remove(&id)),
            Some(id) if id < removed_below && !has_test_mutation(Mutation::OrphansStay) => {
                files.fs.remove(&path).map_err(|e| Error::io("remove", &path, e))?;
            }
            _ if removed_below == 0 => {}
            _ => {
                tracing::warn!(path = %path.display(), "ignoring a file that this store did not create");
            }
        }
    }

    match missing.first() {
        Some(id) => Err(Error::damaged(
            &dir.join(format!("{id:012}.{extension}")),
            0,
            "a file listed in the manifest",
            "no file",
        )),
        None => Ok(()),
    }
}

/// Derives the log's settings from the configuration, the manifest and the clean-shutdown marker.
pub(crate) fn log_settings(
    fs: &dyn Fs,
    path: &Path,
    settings: &Settings,
    state: &StoreState,
) -> Result<LogSettings> {
    let batch_bytes = settings.batch_limit_bytes();
    let buffer_bytes = batch_bytes + batch_bytes.min(LOG_BUFFER_SLACK_BYTES);
    let flushed = state.trees.values().map(|tree| tree.flushed).max().unwrap_or(0);
    Ok(LogSettings {
        segment_bytes: settings.wal_segment_bytes,
        buffer_bytes_max: usize::try_from(buffer_bytes).unwrap_or(usize::MAX),
        retention: settings.wal_retention,
        needed_from: state.needed_from.max(1),
        // Records that were flushed or preceded a clean shutdown were durable, so a log that ends earlier is damaged.
        reaches: flushed.max(closed::read_mark(fs, path)?),
        begins_at: state.log_begins.unwrap_or(1),
        reserve_bytes: settings.disk_reserve_bytes,
    })
}

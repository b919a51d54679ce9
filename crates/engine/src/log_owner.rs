//! Ties a log in a separate directory to its store.
//!
//! The records of a log do not name their store, so a store would replay another one's log, or start without its
//! own. Both directories therefore have a file with the same id. A copy of the log has that id too, so they also count
//! how often the store has been opened, which shows that a copy has fallen behind. Releases up to 0.4.0 ignore these
//! files.

use crate::error::{Error, Result};
use crate::fs::{Fs, replace_file};
use crate::options::{Parts, Settings};
use crate::version::{is_manifest_file, read_whole};
use crate::wal::segment_id;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64;

/// The file in the store's directory.
const IN_STORE: &str = "LOG_ID";
/// The file in the log's directory.
const IN_LOG: &str = "OWNER";

/// The files that count how often the store has been opened, in its own directory and in that of the log.
const OPENINGS_IN_STORE: &str = "LOG_OPENINGS";
const OPENINGS_IN_LOG: &str = "OPENINGS";

const FILE_BYTES_MAX: u64 = 1 << 10;

/// Fails if the log belongs to another store, or if the store's log is elsewhere. `is_used` says whether the log has
/// ever had a record.
///
/// A store and a log in a separate directory each have a file with the same id. An older copy of the store's own log
/// has that id too, but a lower count of openings, and is reported as damage.
pub(crate) fn check(fs: &dyn Fs, path: &Path, log_dir: &Path, is_used: bool) -> Result<()> {
    let id_file = path.join(IN_STORE);
    let owner_file = log_dir.join(IN_LOG);

    let is_foreign = match (read_id(fs, &id_file)?, read_id(fs, &owner_file)?) {
        (Some(id), Some(owner)) => id != owner,
        // A crash while the ids were first written leaves one of them missing: the store's if the log was still empty,
        // and the log's if it already had records.
        (None, Some(_)) => is_used,
        (Some(_), None) if !is_used => {
            let expected =
                "the log that this store has written to a separate directory (see the setting wal_dir)";
            return Err(Error::damaged(log_dir, 0, expected, "an empty log"));
        }
        (_, None) if is_default_log_of_other_store(fs, path, log_dir)? => {
            return Err(Error::Invalid(format!(
                "{} is in the directory of another store than {}: use the store's own log directory. If you are sure that \
                 they belong together, move the log out of that directory",
                log_dir.display(),
                path.display()
            )));
        }
        (_, None) => false,
    };
    if is_foreign {
        return Err(foreign_log(path, log_dir, &owner_file));
    }

    if is_outdated(fs, path, log_dir)? {
        let in_store = path.join(OPENINGS_IN_STORE);
        let expected = "the log with which this store was last opened (see the setting wal_dir)";
        let found =
            format!("an older one. If you are sure that it is complete, delete {}", in_store.display());
        return Err(Error::damaged(log_dir, 0, expected, found));
    }
    Ok(())
}

/// Fails if the store was last opened with another log than the one in its default directory. That is a mistake in the
/// settings, and must not be reported as damage, after which a node of a cluster would replace its intact store.
pub(crate) fn check_default_dir(fs: &dyn Fs, path: &Path) -> Result<()> {
    let log_dir = Settings::default().log_dir(path);
    if !is_outdated(fs, path, &log_dir)? {
        return Ok(());
    }

    Err(Error::Invalid(format!(
        "{} does not hold the log with which the store was last opened: mount its device, or set wal_dir to the \
         directory of that log. If that log is lost, or if you are sure that this one is complete, delete {}",
        log_dir.display(),
        path.join(OPENINGS_IN_STORE).display()
    )))
}

/// Fails if `log_dir` is the store's own directory. Also fails if the store has used a separate log directory, and `log_dir`
/// does not exist, has only other files, or has an older log. A wrong path is more likely than a lost log, so this is not
/// reported as damage either.
pub(crate) fn check_separate_dir(fs: &dyn Fs, path: &Path, log_dir: &Path) -> Result<()> {
    // Both directories have a lock file and a manifest with the same names.
    if fs.is_same_dir(path, log_dir) {
        return Err(Error::Invalid(format!(
            "{} is the directory of the store: set wal_dir to another one, or leave it unset",
            log_dir.display()
        )));
    }

    let Some(id) = read_id(fs, &path.join(IN_STORE))? else { return Ok(()) };

    let mistake = |finding: &str| {
        Err(Error::Invalid(format!(
            "{} {finding}: set wal_dir to the directory of the store's log. If that log is lost, create an empty \
             directory in its place",
            log_dir.display()
        )))
    };
    if !fs.exists(log_dir).map_err(|e| Error::io("look for", log_dir, e))? {
        return mistake("does not exist");
    }

    let entries = fs.list(log_dir).map_err(|e| Error::io("list", log_dir, e))?;
    let has_log = entries.iter().any(|entry| entry.name == IN_LOG || segment_id(&entry.name).is_some());
    // An earlier attempt to open an empty directory has left the lock file.
    let has_other_files = entries.iter().any(|entry| !["LOCK", "lost+found"].contains(&entry.name.as_str()));
    if has_other_files && !has_log {
        return mistake("holds no log, but other files");
    }

    if !has_log || !is_outdated(fs, path, log_dir)? {
        return Ok(());
    }
    match read_id(fs, &log_dir.join(IN_LOG))? {
        Some(owner) if owner == id => mistake("holds an older copy of the log"),
        // The log names another store, which `check` reports once the log is open.
        Some(_) => Ok(()),
        None => mistake("holds an older copy of the log, or the log of another store"),
    }
}

/// Returns whether a file in a log directory is a part of the log: a segment, the catalog of its trees, or a file that ties
/// it to its store. That includes their temporary files.
pub fn is_log_file(name: &str) -> bool {
    let name = name.strip_suffix(".tmp").unwrap_or(name);
    segment_id(name).is_some() || is_manifest_file(name) || [IN_LOG, OPENINGS_IN_LOG].contains(&name)
}

/// Returns whether the store has been opened with a later log than the one in `log_dir`.
fn is_outdated(fs: &dyn Fs, path: &Path, log_dir: &Path) -> Result<bool> {
    // The log's count is the higher one after a crash between the two writes, and beside an older copy of the store.
    let in_log = read_count(fs, &log_dir.join(OPENINGS_IN_LOG))?;
    let in_store = read_count(fs, &path.join(OPENINGS_IN_STORE))?;
    Ok(in_log < in_store)
}

/// Returns whether some store has claimed the log. [`check`] then finds out whether it is the right one.
pub(crate) fn has_owner(fs: &dyn Fs, log_dir: &Path) -> Result<bool> {
    Ok(read_id(fs, &log_dir.join(IN_LOG))?.is_some())
}

/// Returns whether `log_dir` is where another store than the one in `path` keeps its log by default. Such a log has no
/// owner file.
fn is_default_log_of_other_store(fs: &dyn Fs, path: &Path, log_dir: &Path) -> Result<bool> {
    let Some(parent) = log_dir.parent() else { return Ok(false) };
    let defaults = Settings::default();
    if defaults.log_dir(parent) != log_dir || fs.is_same_dir(&defaults.log_dir(path), log_dir) {
        return Ok(false);
    }

    let manifest = parent.join("CURRENT");
    fs.exists(&manifest).map_err(|e| Error::io("look for", &manifest, e))
}

/// Returns the error for another store's log. `objection` is the file without which the log would be accepted.
fn foreign_log(path: &Path, log_dir: &Path, objection: &Path) -> Error {
    Error::Invalid(format!(
        "{} holds the log of another store than {}: use the store's own log directory. If you are sure that they belong \
         together, delete {}",
        log_dir.display(),
        path.display(),
        objection.display()
    ))
}

/// Records that the log belongs to the store, by writing the same id into both directories, unless it is already there.
/// `is_used` says whether the log has ever had a record.
pub(crate) fn claim(parts: &Parts, path: &Path, log_dir: &Path, is_used: bool) -> Result<()> {
    let fs = &*parts.fs;
    let id_file = path.join(IN_STORE);
    let owner_file = log_dir.join(IN_LOG);
    let id = read_id(fs, &id_file)?.unwrap_or_else(|| new_id(parts, path));

    // In this order, `check` accepts the state that a crash between the two writes leaves.
    let files = if is_used { [id_file, owner_file] } else { [owner_file, id_file] };
    for file in files {
        if read_id(fs, &file)?.as_ref() != Some(&id) {
            replace_file(fs, &file, &id)?;
        }
    }
    Ok(())
}

/// Increments the count of openings in both directories, if the store has ever claimed a log. From then on, [`check`]
/// refuses copies of the log that were made before this opening.
pub(crate) fn count_opening(fs: &dyn Fs, path: &Path, log_dir: &Path) -> Result<()> {
    if read_id(fs, &path.join(IN_STORE))?.is_none() {
        return Ok(());
    }

    let in_log = log_dir.join(OPENINGS_IN_LOG);
    let count = read_count(fs, &in_log)?.saturating_add(1);
    // The log's count is written first, so that a crash in between does not make the log look like an older copy.
    for file in [in_log, path.join(OPENINGS_IN_STORE)] {
        replace_file(fs, &file, format!("{count}\n").as_bytes())?;
    }
    Ok(())
}

/// Returns the number in a file, or 0 if there is none.
fn read_count(fs: &dyn Fs, file: &Path) -> Result<u64> {
    let text = read_id(fs, file)?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&text).trim().parse().unwrap_or(0))
}

/// Returns an id that differs between stores. It only has to detect mistakes, so it need not be unpredictable.
fn new_id(parts: &Parts, path: &Path) -> Vec<u8> {
    let origin = format!("{} {:?} {}", parts.clock.unix_ms(), parts.clock.boot(), path.display());
    format!("{:016x}\n", xxh3_64(origin.as_bytes())).into_bytes()
}

fn read_id(fs: &dyn Fs, file: &Path) -> Result<Option<Vec<u8>>> {
    if !fs.exists(file).map_err(|e| Error::io("look for", file, e))? {
        return Ok(None);
    }
    read_whole(fs, file, FILE_BYTES_MAX).map(Some)
}

//! Ties a log in a separate directory to its store.
//!
//! The records of a log do not name their store, so a store would replay another one's log, or start without its
//! own. Both directories therefore have a file with the same id. Releases up to 0.4.0 ignore these files.

use crate::error::{Error, Result};
use crate::fs::{Fs, replace_file};
use crate::options::{Parts, Settings};
use crate::version::read_whole;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64;

/// The file in the store's directory.
const IN_STORE: &str = "LOG_ID";
/// The file in the log's directory, which may be the same one.
const IN_LOG: &str = "OWNER";

const FILE_BYTES_MAX: u64 = 1 << 10;

/// Fails if the log belongs to another store, or if the store's log is elsewhere. `is_used` says whether the log has
/// ever had a record.
pub(crate) fn check(fs: &dyn Fs, path: &Path, log_dir: &Path, is_used: bool) -> Result<()> {
    let id_file = path.join(IN_STORE);
    let owner_file = log_dir.join(IN_LOG);

    let is_foreign = match (read_id(fs, &id_file)?, read_id(fs, &owner_file)?) {
        (Some(id), Some(owner)) => id != owner,
        (None, Some(_)) => is_used,
        (Some(_), None) if !is_used => return Err(missing_log(log_dir, "an empty log")),
        (Some(_), None) if is_default_log(fs, path, log_dir) => {
            let found = "an older log (if you have moved the current one here, also move the file OWNER)";
            return Err(missing_log(log_dir, found));
        }
        (Some(_), None) if is_default_log_of_other_store(fs, path, log_dir)? => {
            return Err(foreign_log(path, log_dir, &id_file));
        }
        (_, None) => false,
    };
    if is_foreign { Err(foreign_log(path, log_dir, &owner_file)) } else { Ok(()) }
}

/// Returns whether some store has claimed the log. [`check`] then finds out whether it is the right one.
pub(crate) fn has_owner(fs: &dyn Fs, log_dir: &Path) -> Result<bool> {
    Ok(read_id(fs, &log_dir.join(IN_LOG))?.is_some())
}

/// Returns whether `log_dir` is where the store in `path` keeps its log by default.
fn is_default_log(fs: &dyn Fs, path: &Path, log_dir: &Path) -> bool {
    let default = Settings::default().log_dir(path);
    default == log_dir || fs.is_same_dir(&default, log_dir)
}

/// Returns whether `log_dir` is where another store than the one in `path` keeps its log by default. Such a log has no
/// owner file.
fn is_default_log_of_other_store(fs: &dyn Fs, path: &Path, log_dir: &Path) -> Result<bool> {
    let Some(parent) = log_dir.parent() else { return Ok(false) };
    if Settings::default().log_dir(parent) != log_dir || is_default_log(fs, path, log_dir) {
        return Ok(false);
    }

    let manifest = parent.join("CURRENT");
    fs.exists(&manifest).map_err(|e| Error::io("look for", &manifest, e))
}

/// Returns the error for a store whose log is in another directory.
fn missing_log(log_dir: &Path, found: &str) -> Error {
    let expected = "the log that this store has written to a separate directory (see the setting wal_dir)";
    Error::damaged(log_dir, 0, expected, found)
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

/// Records that a log in a separate directory belongs to the store, unless that is already recorded.
pub(crate) fn claim(parts: &Parts, path: &Path, log_dir: &Path, is_used: bool) -> Result<()> {
    let fs = &*parts.fs;
    if is_default_log(fs, path, log_dir) {
        return Ok(());
    }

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

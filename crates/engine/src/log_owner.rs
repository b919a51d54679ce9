//! Ties a log to its store. Even the default directory may be a mount point, which no system call reliably shows.
//!
//! The records of a log do not name their store, so a store would replay another one's log, or start without its
//! own. Both directories therefore have a file with the same id. A copy of the log has that id too, so they also count
//! how often the store has been opened, which shows that a copy has fallen behind. A file that fails its own check
//! counts as missing.
//!
//! Releases up to 0.4.0 ignore these files. Release 0.5.0 creates them only for a log that it knows to be separate, and
//! without checks, but keeps them up to date wherever they exist.

use crate::error::{Error, Result};
use crate::fs::{Fs, replace_file};
use crate::options::{Parts, Settings};
use crate::version::{is_manifest_file, read_whole};
use crate::wal::{recorded_id, segment_id};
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

/// The number of hexadecimal digits in an id, without its checksum.
const ID_DIGITS: usize = 16;

/// A count is written as a multiple of this prime, so that it is still a plain number, but a wrong digit shows.
const COUNT_STEP: u64 = 97;
/// The width to which such a count is padded with zeros, which tells it from a count without a check.
const COUNT_DIGITS: usize = 20;

/// Fails if the log belongs to another store, or if the store's log is elsewhere. `is_used` says whether the log has
/// ever had a record.
///
/// A store and its log each have a file with the same id. An older copy of the store's own log
/// has that id too, but a lower count of openings, and is reported as damage.
pub(crate) fn check(fs: &dyn Fs, path: &Path, log_dir: &Path, is_used: bool) -> Result<()> {
    let id_file = path.join(IN_STORE);
    let owner_file = log_dir.join(IN_LOG);

    let is_foreign = match (read_id(fs, &id_file)?, read_id(fs, &owner_file)?) {
        (Some(id), Some(owner)) => id != owner,
        // A crash while the ids were first written leaves one of them missing: the store's if the log was still empty,
        // and the log's if it already had records.
        // A store that has counted an opening has had an id, and has only lost that file.
        (None, Some(_)) => is_used && read_count(fs, &path.join(OPENINGS_IN_STORE))? == 0,
        (Some(_), None) if !is_used => {
            let expected = "the log that this store has written (see the setting wal_dir)";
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
    if !is_superseded(fs, path, &log_dir)? {
        return Ok(());
    }

    Err(Error::Invalid(format!(
        "{} does not hold the log with which the store was last opened: mount its device, or set wal_dir to the \
         directory of that log. If that log is lost, or if you are sure that this one is complete, delete {}",
        log_dir.display(),
        path.join(OPENINGS_IN_STORE).display()
    )))
}

/// Fails if `log_dir` is the store's own directory. Also fails if the store has had a log, and that is still in the
/// default directory, or `log_dir` does not exist, has no log, or has an older one. A wrong path is more likely
/// than a lost log, so this is not reported as damage either.
pub(crate) fn check_separate_dir(fs: &dyn Fs, path: &Path, log_dir: &Path) -> Result<()> {
    // Both directories have a lock file and a manifest with the same names.
    if fs.is_same_dir(path, log_dir) {
        return Err(Error::Invalid(format!(
            "{} is the directory of the store: set wal_dir to another one, or leave it unset",
            log_dir.display()
        )));
    }

    let Some(id) = read_id(fs, &path.join(IN_STORE))? else { return Ok(()) };

    let own_dir = Settings::default().log_dir(path);
    let is_in_own_dir =
        read_id(fs, &own_dir.join(IN_LOG))?.as_ref() == Some(&id) && !is_outdated(fs, path, &own_dir)?;
    if is_in_own_dir && !has_owner(fs, log_dir)? {
        return Err(abandoned_log(&own_dir, log_dir));
    }

    let mistake = |finding: &str| {
        Err(Error::Invalid(format!(
            "{} {finding}: set wal_dir to the directory of the store's log. If that log is lost, create an empty \
             directory in its place, and delete {}",
            log_dir.display(),
            path.join(OPENINGS_IN_STORE).display()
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

    if !is_superseded(fs, path, log_dir)? {
        return Ok(());
    }
    if !has_log {
        return mistake("is empty, as if its device were not mounted");
    }

    match read_id(fs, &log_dir.join(IN_LOG))? {
        Some(owner) if owner == id => mistake("holds an older copy of the log"),
        // The log names another store, which `check` reports once the log is open.
        Some(_) => Ok(()),
        None => mistake("holds an older copy of the log, or the log of another store"),
    }
}

/// Returns whether a file in a log directory is a part of the log: a segment, the record of the newest one, the catalog
/// of its trees, or a file that ties it to its store. That includes their temporary files.
pub fn is_log_file(name: &str) -> bool {
    let name = name.strip_suffix(".tmp").unwrap_or(name);
    segment_id(name).or(recorded_id(name)).is_some()
        || is_manifest_file(name)
        || [IN_LOG, OPENINGS_IN_LOG].contains(&name)
}

/// Returns a number that rises whenever the store in `path` is opened for writing. The store need not be open.
///
/// # Errors
/// Fails if the file with that number exists, but cannot be read.
pub fn opening_mark(fs: &dyn Fs, path: &Path) -> Result<u64> {
    read_count(fs, &path.join(OPENINGS_IN_STORE))
}

/// Returns whether the store has been opened with a later log than the one in `log_dir`.
fn is_outdated(fs: &dyn Fs, path: &Path, log_dir: &Path) -> Result<bool> {
    // The log's count is the higher one after a crash between the two writes, and beside an older copy of the store.
    let in_log = read_count(fs, &log_dir.join(OPENINGS_IN_LOG))?;
    let in_store = read_count(fs, &path.join(OPENINGS_IN_STORE))?;
    Ok(in_log < in_store)
}

/// Like [`is_outdated`], but is false for a log that has an owner and no count. That is damage, not a wrong directory.
fn is_superseded(fs: &dyn Fs, path: &Path, log_dir: &Path) -> Result<bool> {
    let in_log = read_count(fs, &log_dir.join(OPENINGS_IN_LOG))?;
    if in_log == 0 && has_owner(fs, log_dir)? {
        return Ok(false);
    }
    Ok(in_log < read_count(fs, &path.join(OPENINGS_IN_STORE))?)
}

/// Returns whether some store has claimed the log. [`check`] then finds out whether it is the right one.
pub(crate) fn has_owner(fs: &dyn Fs, log_dir: &Path) -> Result<bool> {
    Ok(read_id(fs, &log_dir.join(IN_LOG))?.is_some())
}

/// Returns whether `log_dir` is where another store than the one in `path` keeps its log by default. Up to release
/// 0.5.0, such a log has no owner file.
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

/// Returns the error for a log that is still in the store's default directory, although the settings name another one.
pub(crate) fn abandoned_log(own_dir: &Path, log_dir: &Path) -> Error {
    Error::Invalid(format!(
        "the log is still in {}: move its files to {}, or do not set wal_dir",
        own_dir.display(),
        log_dir.display()
    ))
}

/// Records that the log belongs to the store, by writing the same id into both directories, unless it is already there.
/// `is_used` says whether the log has ever had a record. If it has not, it must get none until this has succeeded.
pub(crate) fn claim(parts: &Parts, path: &Path, log_dir: &Path, is_used: bool) -> Result<()> {
    let fs = &*parts.fs;
    let id_file = path.join(IN_STORE);
    let owner_file = log_dir.join(IN_LOG);
    let id = match (read_id(fs, &id_file)?, read_id(fs, &owner_file)?) {
        (Some(id), _) => id,
        (None, Some(owner)) if is_used => owner,
        (None, _) => new_id(parts, path),
    };

    // Until the first opening has been counted, a file may be left by an attempt that could not make it durable.
    let is_durable = read_count(fs, &path.join(OPENINGS_IN_STORE))? > 0;
    // In this order, `check` accepts the state that a crash between the two writes leaves.
    let files = if is_used { [id_file, owner_file] } else { [owner_file, id_file] };
    for file in files {
        if !is_durable || read_id(fs, &file)?.as_ref() != Some(&id) {
            replace_file(fs, &file, id.as_bytes())?;
        }
    }
    Ok(())
}

/// Raises the count of openings in both directories of a store that has claimed its log. From then on, [`check`]
/// refuses copies of the log that were made before this opening.
pub(crate) fn count_opening(fs: &dyn Fs, path: &Path, log_dir: &Path) -> Result<()> {
    let in_log = log_dir.join(OPENINGS_IN_LOG);
    let in_store = path.join(OPENINGS_IN_STORE);
    let last = read_count(fs, &in_log)?.max(read_count(fs, &in_store)?);
    let count = (last / COUNT_STEP + 1).saturating_mul(COUNT_STEP);

    // The log's count is written first, so that a crash in between does not make the log look like an older copy.
    for file in [in_log, in_store] {
        replace_file(fs, &file, format!("{count:0COUNT_DIGITS$}\n").as_bytes())?;
    }
    Ok(())
}

/// Returns the count in a file, or 0 if there is no intact one.
fn read_count(fs: &dyn Fs, file: &Path) -> Result<u64> {
    let text = read_text(fs, file)?;
    let digits = text.strip_suffix('\n').unwrap_or_default();
    let is_intact = |count: &u64| digits.len() < COUNT_DIGITS || count.is_multiple_of(COUNT_STEP);
    Ok(digits.parse().ok().filter(is_intact).unwrap_or(0))
}

/// Returns an id that differs between stores. It only has to detect mistakes, so it need not be unpredictable.
fn new_id(parts: &Parts, path: &Path) -> String {
    let origin = format!("{} {:?} {}", parts.clock.unix_ms(), parts.clock.boot(), path.display());
    with_checksum(&format!("{:0ID_DIGITS$x}", xxh3_64(origin.as_bytes())))
}

fn with_checksum(digits: &str) -> String {
    format!("{digits} {:08x}\n", crc32c::crc32c(digits.as_bytes()))
}

/// Returns the id in a file, which is all of its text, or `None` if there is no intact one.
fn read_id(fs: &dyn Fs, file: &Path) -> Result<Option<String>> {
    let text = read_text(fs, file)?;
    let is_intact = text
        .split_at_checked(ID_DIGITS)
        .is_some_and(|(digits, rest)| rest == "\n" || text == with_checksum(digits));
    Ok(is_intact.then_some(text))
}

/// Returns the text of a file, which is empty if the file does not exist.
fn read_text(fs: &dyn Fs, file: &Path) -> Result<String> {
    if !fs.exists(file).map_err(|e| Error::io("look for", file, e))? {
        return Ok(String::new());
    }
    Ok(String::from_utf8_lossy(&read_whole(fs, file, FILE_BYTES_MAX)?).into_owned())
}

//! Records which files of Redis a store has loaded or written. Any other one may have data that the store lacks.

use kvorum_engine::fs::{Fs as _, StdFs, replace_file};
use kvorum_node::backup::Hasher;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// The file in the data directory, with a fingerprint on each line.
pub(super) const RECORD: &str = "REDIS_FILES";

/// The file in the data directory that lists the files which have all data of the store, each with its fingerprint. It
/// exists from a stop that has written them until the next start. Release 0.5.0 does not remove it, so its first line says
/// which opening of the store it belongs to.
const SAVED: &str = "REDIS_FILES_SAVED";

/// The beginning of the name of an empty file, which ends with the number of the store's last opening. An older copy of the
/// directory that is extracted over it replaces all other records, but not this one.
const OPENED: &str = "REDIS_FILES_OPENED.";

/// A snapshot ends with its checksum and a log only grows, so the length and both ends identify a file. Its time does not,
/// because copying a volume changes that.
const END_BYTES: u64 = 64 << 10;

/// The names of the files that make up a snapshot or a log, with the paths of their contents.
type Parts = BTreeMap<OsString, PathBuf>;

/// Returns whether the store in `data` has loaded or written this snapshot, append-only file or manifest.
pub(super) fn is_known(data: &Path, path: &Path) -> Result<bool, String> {
    let fingerprint = fingerprint(path)?;
    Ok(recorded(data)?.contains(&fingerprint))
}

/// Returns whether a file was written after the record. It may then have been put back in order to restore it, or the whole
/// volume may have been copied.
pub(super) fn is_newer_than_record(data: &Path, path: &Path) -> bool {
    let time_of = |path: &Path| path.metadata().and_then(|metadata| metadata.modified()).ok();
    time_of(path) > time_of(&data.join(RECORD))
}

pub(super) fn recorded(data: &Path) -> Result<Vec<String>, String> {
    read_lines(&data.join(RECORD))
}

/// Records that these files, and no others, are known.
pub(super) fn record(data: &Path, files: &[&Path]) -> Result<(), String> {
    let fingerprints: Result<Vec<_>, _> = files.iter().copied().map(fingerprint).collect();
    write_lines(&data.join(RECORD), &fingerprints?)
}

/// Makes a file of another program known, so that it may be replaced.
pub(super) fn adopt(data: &Path, file: &Path) -> Result<(), String> {
    let mut fingerprints = recorded(data)?;
    fingerprints.push(fingerprint(file)?);
    write_lines(&data.join(RECORD), &fingerprints)
}

/// Records that these files have all data of the store. This must be revoked before the store takes another write.
pub(super) fn record_saved(data: &Path, files: &[&Path]) -> Result<(), String> {
    let line = |path: &&Path| Ok(format!("{} {}", fingerprint(path)?, name_of(path).display()));
    let first = opening(data).map(|number| number.to_string());
    let lines: Result<Vec<_>, String> = [first].into_iter().chain(files.iter().map(line)).collect();
    write_lines(&data.join(SAVED), &lines?)
}

pub(super) fn revoke_saved(data: &Path) -> Result<(), String> {
    let path = data.join(SAVED);
    match fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed
            .and_then(|()| StdFs.sync_dir(data))
            .map_err(|error| format!("cannot remove {}: {error}", path.display())),
    }
}

/// If the last stop has written all data of the store to `path`, returns the fingerprint that the file had then.
pub(super) fn saved_fingerprint(data: &Path, path: &Path) -> Result<Option<String>, String> {
    let ending = format!(" {}", name_of(path).display());
    let lines = read_lines(&data.join(SAVED))?;
    if lines.first() != Some(&opening(data)?.to_string()) {
        return Ok(None);
    }
    Ok(lines.iter().find_map(|line| line.strip_suffix(&ending)).map(str::to_owned))
}

/// Records the present opening of the store, in place of the earlier ones.
pub(super) fn record_opening(data: &Path) -> Result<(), String> {
    let failed = |error: io::Error| format!("cannot write in {}: {error}", data.display());
    for number in recorded_openings(data).map_err(failed)? {
        fs::remove_file(data.join(format!("{OPENED}{number}"))).map_err(failed)?;
    }
    write_lines(&data.join(format!("{OPENED}{}", opening(data)?)), &[])
}

/// Returns whether an older copy of the store has been put over its files. The store is then a mixture of both.
pub(super) fn has_older_copy_on_top(data: &Path) -> Result<bool, String> {
    let present = opening(data)?;
    let recorded =
        recorded_openings(data).map_err(|error| format!("cannot read {}: {error}", data.display()))?;
    // An operator who confirms the loss of the log deletes the count.
    Ok(present > 0 && recorded.iter().any(|number| *number > present))
}

fn recorded_openings(data: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(data)? {
        let name = entry?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_prefix(OPENED)?.parse::<u64>().ok()));
    }
    Ok(numbers)
}

fn opening(data: &Path) -> Result<u64, String> {
    kvorum_engine::opening_mark(&StdFs, data).map_err(|error| error.to_string())
}

/// Renames `replacement` to `part`, or without one removes `part`. That is `file` itself, or a part of the log whose
/// manifest is `file`. After a crash at any step, `file` is known. Refuses to change a file that another program has
/// written.
pub(super) fn change(
    data: &Path,
    file: &Path,
    part: &Path,
    replacement: Option<&Path>,
) -> Result<(), String> {
    let failed = |error: io::Error| format!("cannot write {}: {error}", part.display());
    let mut parts = parts_of(file).map_err(failed)?;
    let mut fingerprints = recorded(data)?;

    let former = hash(&parts).map_err(failed)?;
    if file.exists() && !fingerprints.contains(&former) {
        return Err(format!("another program has written {}: move it away first", file.display()));
    }

    match replacement {
        Some(replacement) => parts.insert(name_of(part), replacement.to_owned()),
        None => parts.remove(&name_of(part)),
    };
    fingerprints.push(hash(&parts).map_err(failed)?);
    write_lines(&data.join(RECORD), &fingerprints)?;

    match replacement {
        Some(replacement) => StdFs.rename(replacement, part).map_err(failed)?,
        None => StdFs.remove(part).map_err(failed)?,
    }
    StdFs.sync_dir(&part.with_file_name(".")).map_err(failed)?;

    // Only one entry for the former state is removed, because the new one may have the same fingerprint.
    if let Some(index) = fingerprints.iter().position(|known| *known == former) {
        fingerprints.remove(index);
    }
    write_lines(&data.join(RECORD), &fingerprints)
}

pub(super) fn fingerprint(path: &Path) -> Result<String, String> {
    let hashed = parts_of(path).and_then(|parts| hash(&parts));
    hashed.map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn read_lines(path: &Path) -> Result<Vec<String>, String> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

fn write_lines(path: &Path, lines: &[String]) -> Result<(), String> {
    replace_file(&StdFs, path, lines.join("\n").as_bytes()).map_err(|error| error.to_string())
}

fn name_of(path: &Path) -> OsString {
    path.file_name().unwrap_or_default().to_owned()
}

/// Returns the file itself if it exists, or for `NAME.manifest` the files `NAME` and `NAME.*`.
fn parts_of(path: &Path) -> io::Result<Parts> {
    let mut parts = Parts::new();
    let name = name_of(path);
    let text = name.to_string_lossy();
    let Some(prefix) = text.strip_suffix(".manifest") else {
        if path.try_exists()? {
            parts.insert(name_of(path), path.to_owned());
        }
        return Ok(parts);
    };

    for entry in fs::read_dir(path.with_file_name("."))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.strip_prefix(prefix).is_some_and(|ending| ending.is_empty() || ending.starts_with('.')) {
            parts.insert(entry.file_name(), entry.path());
        }
    }
    Ok(parts)
}

fn hash(parts: &Parts) -> io::Result<String> {
    let mut hasher = Hasher::new();
    for path in parts.values() {
        hash_ends(path, &mut hasher)?;
    }
    Ok(format!("{:032x}", hasher.finish()))
}

/// Adds a file's length and its first and last bytes to a hash, which identifies the file without reading all of it.
fn hash_ends(path: &Path, hasher: &mut Hasher) -> io::Result<()> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    hasher.update(&length.to_le_bytes());

    let mut bytes = vec![0; length.min(END_BYTES) as usize];
    for offset in [0, length.saturating_sub(END_BYTES)] {
        file.read_exact_at(&mut bytes, offset)?;
        hasher.update(&bytes);
    }
    Ok(())
}

//! Records which files of Redis a store has loaded or written. Any other one may have data that the store lacks.

use kvorum_engine::fs::{StdFs, replace_file};
use kvorum_node::backup::Hasher;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// The file in the data directory, with a fingerprint on each line.
const RECORD: &str = "REDIS_FILES";

/// A snapshot ends with its checksum and a log only grows, so the length and both ends identify a file. Its time does not,
/// because copying a volume changes that.
const END_BYTES: u64 = 64 << 10;

/// Returns whether the store in `data` has the contents of this snapshot, append-only file or manifest.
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
    let path = data.join(RECORD);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

pub(super) fn record(data: &Path, fingerprints: &[String]) -> Result<(), String> {
    replace_file(&StdFs, &data.join(RECORD), fingerprints.join("\n").as_bytes())
        .map_err(|error| error.to_string())
}

pub(super) fn fingerprint(path: &Path) -> Result<String, String> {
    let mut hasher = Hasher::new();
    let hashed =
        parts_of(path).and_then(|parts| parts.iter().try_for_each(|part| hash_ends(part, &mut hasher)));
    hashed.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    Ok(format!("{:032x}", hasher.finish()))
}

/// Returns the file itself, or for `NAME.manifest` all files whose names begin with `NAME`.
fn parts_of(path: &Path) -> io::Result<Vec<PathBuf>> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let Some(prefix) = name.strip_suffix(".manifest") else { return Ok(vec![path.to_owned()]) };

    let mut parts = Vec::new();
    for entry in fs::read_dir(path.with_file_name("."))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            parts.push(entry.path());
        }
    }
    parts.sort();
    Ok(parts)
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

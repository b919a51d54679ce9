//! Small JSON files that let a transfer continue after a crash.

use crate::error::{Context as _, Result, fail};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{self, File, TryLockError};
use std::io::{BufRead, BufReader, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::Xxh3;

/// The interval at which the position of a transfer is saved.
pub(crate) const SAVE_EVERY_SECONDS: u64 = 2;

const STATE_BYTES_MAX: u64 = 16 << 20;

/// A state file that only this process may use.
pub(crate) struct StateFile {
    pub(crate) path: PathBuf,
    _lock: File,
}

impl StateFile {
    pub(crate) fn lock(path: PathBuf) -> Result<StateFile> {
        let lock = open_private(&with_suffix(&path, ".lock"))?;
        match lock.try_lock() {
            Ok(()) => Ok(StateFile { path, _lock: lock }),
            Err(TryLockError::WouldBlock) => fail!("another process is using {}", path.display()),
            Err(TryLockError::Error(error)) => Err(error).context(path.display()),
        }
    }

    pub(crate) fn load<T: DeserializeOwned>(&self) -> Result<Option<T>> {
        let file = match File::open(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file.context(self.path.display())?,
        };
        serde_json::from_reader(BufReader::new(file.take(STATE_BYTES_MAX)))
            .context(format_args!("{} is damaged", self.path.display()))
    }

    /// Replaces the state atomically and durably.
    pub(crate) fn save(&self, state: &impl Serialize) -> Result<()> {
        let path = with_suffix(&self.path, ".new");
        let mut file = open_at(&path, 0)?;
        let bytes = serde_json::to_vec(state).context(path.display())?;
        file.write_all(&bytes).and_then(|()| file.sync_all()).context(path.display())?;
        rename_durably(&path, &self.path)
    }

    pub(crate) fn remove(&self) -> Result<()> {
        remove_if_present(&self.path)
    }
}

impl Drop for StateFile {
    fn drop(&mut self) {
        // A leftover file is harmless, because the lock ends with the process.
        let _ = fs::remove_file(with_suffix(&self.path, ".lock"));
    }
}

pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.components().as_path().as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Opens or creates a file for appending. Only its owner may read it, because it may contain all data.
pub(crate) fn open_private(path: &Path) -> Result<File> {
    File::options().create(true).append(true).mode(0o600).open(path).context(path.display())
}

/// Like [`open_private`], and discards all but the first `length` bytes.
pub(crate) fn open_at(path: &Path, length: u64) -> Result<File> {
    let file = open_private(path)?;
    if file.metadata()?.len() < length {
        fail!("{} is shorter than the interrupted run left it: pass --restart", path.display());
    }
    file.set_len(length).context(path.display())?;
    Ok(file)
}

pub(crate) fn rename_durably(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).context(to.display())?;
    let directory = to.parent().filter(|path| !path.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(directory).and_then(|file| file.sync_all()).context(directory.display())
}

pub(crate) fn remove_if_present(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.context(path.display()),
    }
}

/// Adds the rest of `input` to a hash, by which a later run recognizes a file.
pub(crate) fn hash_all(hasher: &mut Xxh3, mut input: impl BufRead) -> Result<()> {
    loop {
        let bytes = input.fill_buf()?;
        if bytes.is_empty() {
            return Ok(());
        }
        hasher.update(bytes);
        let length = bytes.len();
        input.consume(length);
    }
}

//! Tracks the files in which reads have found damage. A failed read reports the error only to its own caller;
//! this record lets the owner of the store report the damage and replace the tree.

use crate::error::{Error, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// The maximum number of recorded files. Damage in further files is recorded when it is found again.
const FILES_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct DamagedFiles {
    /// Whether any damaged file is recorded. Lets a store without damage skip locking `first_errors`.
    has_any: AtomicBool,
    first_errors: Mutex<BTreeMap<PathBuf, Error>>,
    /// The number of files that have been recorded, including those that were forgotten since.
    total: AtomicU64,
}

impl DamagedFiles {
    /// Records the error if it means that a file is damaged, and returns it. Only the first error of each file is kept,
    /// for up to `FILES_MAX` files.
    pub(crate) fn note(&self, error: Error) -> Error {
        let path = match &error {
            Error::Damaged { path, .. } => path,
            // Other errors, such as too many open files, say nothing about the file.
            Error::Io { path, source, .. }
                if source.kind() == ErrorKind::NotFound || is_device_error(source) =>
            {
                path
            }
            _ => return error,
        };

        let mut files = self.first_errors.lock();
        if files.len() < FILES_MAX
            && let Entry::Vacant(entry) = files.entry(path.clone())
        {
            entry.insert(error.clone());
            self.total.fetch_add(1, Relaxed);
            self.has_any.store(true, Relaxed);
        }
        error
    }

    /// [`DamagedFiles::note`] for a result.
    pub(crate) fn watch<T>(&self, result: Result<T>) -> Result<T> {
        result.map_err(|error| self.note(error))
    }

    /// Forgets a file that has been deleted, or has been read again without an error.
    pub(crate) fn forget(&self, path: &Path) {
        if !self.is_empty() {
            let mut files = self.first_errors.lock();
            files.remove(path);
            self.has_any.store(!files.is_empty(), Relaxed);
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.has_any.load(Relaxed)
    }

    /// Returns the first recorded error of the first damaged file in `paths`.
    pub(crate) fn among(&self, mut paths: impl Iterator<Item = PathBuf>) -> Option<Error> {
        let files = self.first_errors.lock();
        paths.find_map(|path| files.get(&path).cloned())
    }
}

fn is_device_error(error: &std::io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

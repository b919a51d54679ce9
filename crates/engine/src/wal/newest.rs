//! Records which segment is the newest, in the name of an empty file: `NEWEST-000000000007`.
//!
//! Every other segment is named by the header of its successor. Without this file, a log that has lost its newest
//! segment would look like one that ended earlier. A name needs no space and cannot be torn. It may lag behind, because
//! releases up to 0.5.0 ignore it, but it never names a segment whose header is not durable.

use super::segments::sync_names;
use crate::error::{Error, Result};
use crate::fs::Fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const PREFIX: &str = "NEWEST-";

/// Returns the id of the segment that a file of this name records as the newest.
pub(crate) fn recorded_id(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

/// The file that names the newest segment of a log.
pub(super) struct Newest {
    dir: PathBuf,
    /// The id in the file's name, or 0 if there is no file.
    id: u64,
}

impl Newest {
    pub(super) fn new(dir: &Path, id: u64) -> Newest {
        Newest { dir: dir.to_owned(), id }
    }

    /// Durably records segment `id` as the newest. Its header must be durable.
    pub(super) fn record(&mut self, fs: &dyn Fs, id: u64) -> Result<()> {
        let path = self.path(id);
        let named = match fs.rename(&self.path(self.id), &path) {
            Err(error) if error.kind() == ErrorKind::NotFound => fs.create(&path).map(drop),
            renamed => renamed,
        };

        match named.map_err(|error| Error::io("create", &path, error)) {
            Ok(()) => {
                self.id = id;
                sync_names(fs, &self.dir)
            }
            // A full disk must still take the deletions that free it. The next segment is recorded again.
            Err(error) if error.is_full() => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn path(&self, id: u64) -> PathBuf {
        self.dir.join(format!("{PREFIX}{id:012}"))
    }
}

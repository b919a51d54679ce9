//! A file that gets a name of Redis only when it is complete.

use super::known;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Is removed on drop, unless it has been installed.
pub(super) struct PartialFile {
    pub(super) file: File,
    path: PathBuf,
}

impl PartialFile {
    /// Creates an empty file for reading and writing, with the permissions of `model` if that exists.
    pub(super) fn create(path: &Path, model: &Path) -> Result<PartialFile, String> {
        let file = File::options().read(true).write(true).create(true).truncate(true).open(path);
        let partial =
            PartialFile { file: file.map_err(|error| failed(path, &error))?, path: path.to_owned() };

        if let Ok(metadata) = model.metadata() {
            partial.file.set_permissions(metadata.permissions()).map_err(|error| failed(path, &error))?;
        }
        Ok(partial)
    }

    /// Durably renames the file to `part`; see [`known::change`].
    pub(super) fn install(self, data: &Path, file: &Path, part: &Path) -> Result<(), String> {
        self.file.sync_all().map_err(|error| failed(&self.path, &error))?;
        known::change(data, file, part, Some(&self.path))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // The next start removes a file that remains.
        _ = fs::remove_file(&self.path);
    }
}

fn failed(path: &Path, error: &io::Error) -> String {
    format!("cannot write {}: {error}", path.display())
}

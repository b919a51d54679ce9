//! Takes the name away from a file that the store no longer keeps up to date, so that neither Redis nor a backup job
//! takes it for the current data.

use super::known;
use kvorum_engine::fs::{Fs as _, StdFs};
use std::path::{Path, PathBuf};

pub(super) fn path_of(file: &Path) -> PathBuf {
    file.with_added_extension("outdated")
}

/// Renames `file`, if it exists and the store in `data` has loaded or written it.
pub(super) fn set_aside(data: &Path, file: &Path) -> Result<(), String> {
    if !file.exists() || known::is_known(data, file) != Ok(true) {
        return Ok(());
    }

    let outdated = path_of(file);
    let renamed = StdFs.rename(file, &outdated).and_then(|()| StdFs.sync_dir(&file.with_file_name(".")));
    renamed.map_err(|error| format!("cannot rename the outdated {}: {error}", file.display()))?;

    tracing::warn!(
        event = "redis_data_outdated",
        "{} is not up to date, and is now called {}",
        file.display(),
        outdated.display()
    );
    Ok(())
}

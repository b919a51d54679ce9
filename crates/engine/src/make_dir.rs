//! Creates directories so that they survive a power failure.

use crate::error::{Error, Result};
use crate::fs::Fs;
use std::path::Path;

/// Creates a directory and any missing ancestors, and makes their directory entries durable.
pub(crate) fn make_dir(fs: &dyn Fs, dir: &Path) -> Result<()> {
    // Sync the entry of `dir` even if it exists: a process may have been killed between creating and syncing
    // it.
    let mut unsynced = vec![dir];
    for ancestor in dir.ancestors().skip(1).filter(|ancestor| !ancestor.as_os_str().is_empty()) {
        if fs.exists(ancestor).map_err(|e| Error::io("look for", ancestor, e))? {
            break;
        }
        unsynced.push(ancestor);
    }

    fs.create_dir_all(dir).map_err(|e| Error::io("create", dir, e))?;
    let parents = unsynced.into_iter().rev().filter_map(Path::parent).filter(|p| !p.as_os_str().is_empty());
    for parent in parents {
        fs.sync_dir(parent).map_err(|e| Error::io("sync", parent, e))?;
    }
    Ok(())
}

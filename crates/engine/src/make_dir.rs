//! Creates directories so that they survive a power failure.

use crate::error::{Error, Result};
use crate::fs::Fs;
use std::path::Path;

/// Creates a directory and any missing ancestors, and makes their directory entries durable.
pub(crate) fn make_dir(fs: &dyn Fs, dir: &Path) -> Result<()> {
    // Sync the entry of `dir` even if it exists: a process may have been killed between creating and syncing
    // it.
    let mut unsure = vec![dir];
    for above in dir.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty()) {
        if fs.exists(above).map_err(|e| Error::io("look for", above, e))? {
            break;
        }
        unsure.push(above);
    }
    fs.create_dir_all(dir).map_err(|e| Error::io("create", dir, e))?;
    let parents = unsure.into_iter().rev().filter_map(Path::parent).filter(|p| !p.as_os_str().is_empty());
    parents.into_iter().try_for_each(|parent| fs.sync_dir(parent).map_err(|e| Error::io("sync", parent, e)))
}

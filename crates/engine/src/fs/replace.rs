//! Replaces a small file atomically and durably.

use super::Fs;
use crate::error::{Error, Result};
use crate::mutations::{Mutation, has_test_mutation};
use std::io;
use std::path::{Path, PathBuf};

/// Creates or replaces a file. After a crash it has its former content or `content`, and once this function
/// has succeeded, only the latter. Blocks.
///
/// The content is first written to the same name with `.tmp` appended, so calls for one path must not overlap.
///
/// # Errors
/// [`Error::Io`]. If only the final sync of the directory has failed, the file has the new content.
pub fn replace_file(fs: &dyn Fs, path: &Path, content: &[u8]) -> Result<()> {
    replace_file_with(fs, path, content, &|_| Ok(()))
}

/// Like [`replace_file`], and calls `prepare` with the path of the temporary file, for example to set its
/// permissions. That file is written, synced and renamed to `path`, so a crash leaves either the old or the new
/// content.
///
/// # Errors
/// As [`replace_file`].
pub fn replace_file_with(
    fs: &dyn Fs,
    path: &Path,
    content: &[u8],
    prepare: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let temporary = PathBuf::from(temporary);
    let failed = |action, error| Error::io(action, &temporary, error);

    // An earlier call that crashed or failed may have left the temporary file.
    if fs.exists(&temporary).map_err(|e| failed("look for", e))? {
        fs.remove(&temporary).map_err(|e| failed("remove", e))?;
    }
    let file = fs.create(&temporary).map_err(|e| failed("create", e))?;

    let publish = || {
        file.write_at(content, 0).map_err(|e| failed("write", e))?;
        prepare(&temporary).map_err(|e| failed("prepare", e))?;
        if !has_test_mutation(Mutation::CurrentNotSynced) {
            file.sync().map_err(|e| failed("sync", e))?;
        }
        fs.rename(&temporary, path).map_err(|e| failed("rename", e))
    };
    // If the temporary file cannot be removed, the next call removes it.
    publish().inspect_err(|_| _ = fs.remove(&temporary))?;

    if has_test_mutation(Mutation::ReplacementFolderNotSynced) {
        return Ok(());
    }
    // The rename is durable only once the directory is synced.
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs.sync_dir(dir).map_err(|e| Error::io("sync", dir, e))
}

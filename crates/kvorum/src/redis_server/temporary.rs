//! The store of a server without persistence. Test fixtures rely on such a server to start empty, also beside others.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const PREFIX: &str = "kvorum-temporary-";
const STORE: &str = "store";

/// A locked directory, which is removed on drop.
pub(super) struct TemporaryStore {
    directory: TempDir,
    _lock: File,
}

impl TemporaryStore {
    /// Prefers the working directory, because that for temporary files may be in memory, or be cleaned up by age.
    pub(super) fn create() -> Result<TemporaryStore, String> {
        TemporaryStore::create_in(Path::new("."))
            .or_else(|_| TemporaryStore::create_in(&std::env::temp_dir()))
            .map_err(|error| {
                format!("Kvorum needs a writable `dir` or TMPDIR, even without persistence: {error}")
            })
    }

    /// Creates a private, locked directory in `parent`, after removing those that killed servers have left there.
    fn create_in(parent: &Path) -> io::Result<TemporaryStore> {
        for entry in fs::read_dir(parent)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with(PREFIX) {
                // This fails for the stores of running servers and of other users.
                _ = remove_if_abandoned(&entry.path());
            }
        }

        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent)?;
        let lock = File::open(directory.path())?;
        lock.lock()?;
        Ok(TemporaryStore { directory, _lock: lock })
    }

    pub(super) fn path(&self) -> PathBuf {
        self.directory.path().join(STORE)
    }
}

fn remove_if_abandoned(directory: &Path) -> io::Result<()> {
    // A directory without a store may be so new that it is not locked yet.
    fs::metadata(directory.join(STORE))?;

    let lock = File::open(directory)?;
    lock.try_lock()?;
    fs::remove_dir_all(directory)
}

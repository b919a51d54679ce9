//! Moves the files of a store into a subdirectory of their data directory, so that a new store can begin there.
//! A move that is interrupted is finished at the next start.

use kvorum_catalog::files::{failed, list};
use kvorum_catalog::{Result, reach};
use kvorum_engine::fs::{DirEntry, Fs};
use kvorum_engine::is_log_file;
use kvorum_execute::settings::NodeSettings;
use std::path::{Path, PathBuf, absolute};

/// A subdirectory that keeps the last store that was set aside for some reason.
pub(super) struct Destination {
    pub(super) kept: &'static str,
    /// The name of the subdirectory while files are moved into it.
    moving: &'static str,
}

pub(super) const DAMAGED: Destination = Destination { kept: "damaged", moving: "damaged.tmp" };
pub(super) const SECOND_CLUSTER: Destination =
    Destination { kept: "second-cluster", moving: "second-cluster.tmp" };

/// Returns whether an entry of the data directory holds a store that was set aside.
pub(crate) fn is_set_aside(name: &str) -> bool {
    [DAMAGED, SECOND_CLUSTER].iter().any(|to| name == to.kept || name == to.moving)
}

/// The entries of a data directory that belong to its store, besides the manifest and others that [`is_log_file`] accepts.
/// All other entries stay in place: the lock file, the addresses of the peers, and whatever the operator keeps there.
const STORE_ENTRIES: [&str; 16] = [
    "BALLAST",
    "CLOSED",
    "FORMAT",
    "LOG_ID",
    "LOG_OPENINGS",
    "REJOIN",
    "REPLACE",
    "RESTORED_FROM",
    "backup.tmp",
    "blobs",
    "checkpoints",
    "last-backup",
    "restore.tmp",
    "tables",
    "transfers",
    "wal",
];

/// Returns whether an entry of a data directory belongs to its store, or is the temporary file of one that does.
fn is_store_entry(name: &str) -> bool {
    let final_name = name.strip_suffix(".tmp").unwrap_or(name);
    STORE_ENTRIES.contains(&name) || STORE_ENTRIES.contains(&final_name) || is_log_file(name)
}

/// Returns whether `path` is `entry`, or is inside it. Either may be relative.
fn is_within(path: &Path, entry: &Path) -> bool {
    match (absolute(path), absolute(entry)) {
        (Ok(path), Ok(entry)) => path.starts_with(entry),
        _ => false,
    }
}

/// The data directory of a store that is not open, and the directory of its log.
pub(super) struct StoreDirectory<'a> {
    pub(super) fs: &'a dyn Fs,
    pub(super) settings: &'a NodeSettings,
}

impl StoreDirectory<'_> {
    pub(super) fn is_moving_to(&self, to: &Destination) -> Result<bool> {
        self.exists(&self.settings.data_dir.join(to.moving))
    }

    /// Moves the store's files aside. The data directory is finished last, because its unfinished move makes
    /// the next start repeat everything.
    pub(super) fn move_to(&self, to: &Destination) -> Result<()> {
        let dir = &self.settings.data_dir;
        let lock = dir.join("LOCK");
        let _lock = self.fs.lock(&lock).map_err(|error| failed("lock", &lock, error))?;

        self.begin_move(dir, to)?;
        // The directory of the log may have other files, or be a link or a mount point, even inside the data
        // directory. So it stays in place, and the log is set aside within it.
        let log_dir = self.log_dir();
        if !self.moves_with_store(&log_dir)? {
            let has_log = !self.entries_to_move(&log_dir)?.is_empty();
            if has_log || self.exists(&log_dir.join(to.moving))? {
                self.begin_move(&log_dir, to)?;
                self.finish_move(&log_dir, to)?;
            }
        }

        self.finish_move(dir, to)
    }

    fn log_dir(&self) -> PathBuf {
        self.settings.wal_dir.clone().unwrap_or_else(|| self.settings.data_dir.join("wal"))
    }

    /// Returns whether `path` is, or is inside, an entry of the data directory that is set aside, such as `wal`.
    fn moves_with_store(&self, path: &Path) -> Result<bool> {
        let dir = &self.settings.data_dir;
        let entries = self.entries_to_move(dir)?;
        Ok(entries.iter().any(|entry| is_within(path, &dir.join(&entry.name))))
    }

    /// Returns the entries of the data directory, or of the log's directory, that are a part of the store.
    fn entries_to_move(&self, dir: &Path) -> Result<Vec<DirEntry>> {
        let mut entries = list(self.fs, dir)?;
        entries.retain(|entry| !self.stays(dir, entry));
        Ok(entries)
    }

    /// Returns whether an entry of a directory is not a part of the store.
    fn stays(&self, dir: &Path, entry: &DirEntry) -> bool {
        // The log's directory may be shared, for example with the subdirectories for the logs of other nodes.
        if dir != self.settings.data_dir {
            return !is_log_file(&entry.name);
        }

        let path = dir.join(&entry.name);
        let holds_settings = self.settings.configuration_files.iter().any(|file| is_within(file, &path));
        // A listing does not follow symbolic links, so it does not show one as a directory.
        let is_link_to_log = !entry.is_dir && is_within(&self.log_dir(), &path);
        holds_settings || is_link_to_log || !is_store_entry(&entry.name)
    }

    fn begin_move(&self, dir: &Path, to: &Destination) -> Result<()> {
        reach!("repair/store-being-set-aside");
        let moving = dir.join(to.moving);
        self.fs.create_dir_all(&moving).map_err(|error| failed("create", &moving, error))?;
        self.sync(dir)
    }

    /// Moves the store's files in `dir` into the temporary subdirectory `to.moving`, and durably renames that to
    /// `to.kept`. A store that was set aside there earlier is deleted.
    fn finish_move(&self, dir: &Path, to: &Destination) -> Result<()> {
        reach!("repair/store-set-aside");
        let moving = dir.join(to.moving);
        let kept = dir.join(to.kept);

        for entry in self.entries_to_move(dir)? {
            let from = dir.join(&entry.name);
            self.fs.rename(&from, &moving.join(&entry.name)).map_err(|error| failed("move", &from, error))?;
        }
        self.sync(&moving)?;

        if self.exists(&kept)? {
            self.remove_all(&kept)?;
        }
        self.sync(dir)?;

        self.fs.rename(&moving, &kept).map_err(|error| failed("rename", &moving, error))?;
        self.sync(dir)
    }

    fn remove_all(&self, dir: &Path) -> Result<()> {
        for entry in list(self.fs, dir)? {
            let path = dir.join(&entry.name);
            if entry.is_dir {
                self.remove_all(&path)?;
            } else {
                self.fs.remove(&path).map_err(|error| failed("remove", &path, error))?;
            }
        }
        self.fs.remove_dir(dir).map_err(|error| failed("remove", dir, error))
    }

    pub(super) fn exists(&self, path: &Path) -> Result<bool> {
        self.fs.exists(path).map_err(|error| failed("look for", path, error))
    }

    fn sync(&self, dir: &Path) -> Result<()> {
        self.fs.sync_dir(dir).map_err(|error| failed("sync", dir, error))
    }
}

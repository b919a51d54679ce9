//! Moves the files of a store into a subdirectory of their data directory, so that a new store can begin there.
//! A move that is interrupted is finished at the next start.

use kvorum_catalog::files::{failed, list};
use kvorum_catalog::{Result, reach};
use kvorum_engine::fs::{DirEntry, Fs};
use kvorum_engine::is_log_file;
use kvorum_execute::settings::NodeSettings;
use std::path::{Path, absolute};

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

/// The entry of a data directory that holds the log, unless the settings name another directory.
const WAL: &str = "wal";

/// The entries of a data directory that belong to its store, besides [`WAL`], the manifest and others that [`is_log_file`] accepts.
/// All other entries stay in place: the lock file, the addresses of the peers, and whatever the operator keeps there.
const STORE_ENTRIES: [&str; 15] = [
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
        self.move_log(to)?;
        self.finish_move(dir, to)
    }

    /// Moves the log aside, after the move of the data directory has begun.
    fn move_log(&self, to: &Destination) -> Result<()> {
        let dir = &self.settings.data_dir;
        let wal = dir.join(WAL);
        // A listing does not follow symbolic links, so it does not show one as a directory.
        let is_directory = list(self.fs, dir)?.iter().any(|entry| entry.name == WAL && entry.is_dir);
        let log_dir = self.settings.wal_dir.as_deref().unwrap_or(&wal);
        // If `--wal-dir` names a path inside the `wal` directory, a separate device may be mounted along that path.
        // Renaming the `wal` directory would move the mount point with it.
        let has_log_below = log_dir.parent().is_some_and(|parent| is_within(parent, &wal));
        if is_directory && !has_log_below && !self.holds_settings(&wal) {
            // This fails for a mount point, which is then treated like any other directory of the operator.
            if let Err(error) = self.fs.rename(&wal, &dir.join(to.moving).join(WAL)) {
                tracing::debug!(%error, "could not move the directory of the log");
            }
        }

        // A directory of the operator may have other files, or be on another device. So it stays in place, and the log
        // is set aside within it.
        let has_log = !self.entries_to_move(log_dir)?.is_empty();
        if has_log || self.exists(&log_dir.join(to.moving))? {
            self.begin_move(log_dir, to)?;
            self.finish_move(log_dir, to)?;
        }
        Ok(())
    }

    /// Returns the entries of the data directory, or of the log's directory, that are a part of the store.
    fn entries_to_move(&self, dir: &Path) -> Result<Vec<DirEntry>> {
        let mut entries = list(self.fs, dir)?;
        entries.retain(|entry| !self.stays(dir, &entry.name));
        Ok(entries)
    }

    /// Returns whether an entry of a directory is not a part of the store.
    fn stays(&self, dir: &Path, name: &str) -> bool {
        // The log's directory may be shared, for example with the subdirectories for the logs of other nodes.
        if dir != self.settings.data_dir {
            return !is_log_file(name);
        }
        self.holds_settings(&dir.join(name)) || !is_store_entry(name)
    }

    fn holds_settings(&self, entry: &Path) -> bool {
        self.settings.configuration_files.iter().any(|file| is_within(file, entry))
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

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_engine::fs::sim::{Fault, Operation, SimFs};

    /// Regression test: a mount point cannot be renamed, so the node failed at every start.
    #[test]
    fn a_log_whose_directory_cannot_be_renamed_is_set_aside_within_it() {
        let fs = SimFs::new(1);
        fs.create_dir_all(Path::new("/data/wal")).unwrap();
        fs.create(Path::new("/data/FORMAT")).unwrap();
        fs.create(Path::new("/data/wal/OWNER")).unwrap();
        fs.inject(Fault::once(Operation::Name, "wal"));

        let settings = NodeSettings::new("/data");
        StoreDirectory { fs: &fs, settings: &settings }.move_to(&DAMAGED).unwrap();

        let exists = |path: &str| fs.exists(Path::new(path)).unwrap();
        assert!(exists("/data/damaged/FORMAT") && !exists("/data/FORMAT"));
        assert!(exists("/data/wal/damaged/OWNER") && !exists("/data/wal/OWNER"));
    }

    /// Regression test: a mount point below `wal` moved with it, so the next log was written to another device, and
    /// the next repair could not delete the former store.
    #[test]
    fn a_log_directory_below_wal_stays_in_place() {
        let fs = SimFs::new(1);
        fs.create_dir_all(Path::new("/data/wal/device/log")).unwrap();
        fs.create(Path::new("/data/wal/device/log/OWNER")).unwrap();

        let mut settings = NodeSettings::new("/data");
        settings.wal_dir = Some("/data/wal/device/log".into());
        StoreDirectory { fs: &fs, settings: &settings }.move_to(&DAMAGED).unwrap();

        assert!(fs.exists(Path::new("/data/wal/device/log/damaged/OWNER")).unwrap());
    }
}

//! The files of Redis that an open store keeps up to date.

use super::append_only::AppendOnlyFiles;
use super::partial::PartialFile;
use super::{RedisFiles, known, outdated};
use kvorum_transfer::is_for_valkey;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// What a snapshot is for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Targets {
    /// Whether it replaces `dump.rdb`.
    pub(super) dump: bool,
    /// Whether it replaces the append-only files.
    pub(super) log: bool,
    /// Whether the store takes no more writes.
    pub(super) is_final: bool,
}

pub(super) struct KeptFiles {
    data: PathBuf,
    dump: PathBuf,
    log: AppendOnlyFiles,
    /// Whether the append-only files are in use. They stay so until the stop, even if `appendonly` is switched off.
    keeps_log: AtomicBool,
    /// Whether the way back leads to Valkey.
    is_of_valkey: bool,
    /// Whether the store is discarded, so that even an old snapshot is the best that the next start gets.
    is_temporary: bool,
}

impl KeptFiles {
    /// Takes the files over. This must precede the store's first write for a client.
    pub(super) fn open(
        data: &Path,
        places: &RedisFiles,
        keeps_log: bool,
        is_temporary: bool,
    ) -> Result<KeptFiles, String> {
        let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
        let dump = absolute(&places.dump);
        let log = AppendOnlyFiles { data: data.to_owned(), manifest: absolute(&places.manifest) };

        let parts = log.parts().into_iter().flatten().filter(|_| keeps_log).map(|(_, path)| path);
        let mut snapshots = parts.chain([dump.clone(), outdated::path_of(&dump)]);
        let is_of_valkey = places.is_in_place_of_valkey
            || snapshots.any(|path| File::open(path).is_ok_and(|file| is_for_valkey(&file)));

        let files = KeptFiles {
            data: data.to_owned(),
            dump,
            log,
            keeps_log: keeps_log.into(),
            is_of_valkey,
            is_temporary,
        };
        // Servers with temporary stores can share the directory, so a partial file may be that of another one.
        if !is_temporary {
            for path in [files.log.partial_path(), files.partial_path()] {
                _ = fs::remove_file(path);
            }
        }
        known::record_opening(data)?;
        files.mark_behind().map(|()| files)
    }

    pub(super) fn dump(&self) -> &Path {
        &self.dump
    }

    /// Returns whether there is a `dump.rdb` that must not fall behind the store.
    pub(super) fn has_dump(&self) -> bool {
        !self.is_temporary && self.dump.exists() && known::is_known(&self.data, &self.dump) == Ok(true)
    }

    pub(super) fn keeps_log(&self) -> bool {
        self.keeps_log.load(Relaxed)
    }

    /// Begins to keep the append-only files. As in Redis, that gives up the log of an earlier server.
    pub(super) fn start_log(&self) -> Result<(), String> {
        if self.keeps_log() {
            return Ok(());
        }

        if self.log.manifest.exists() {
            known::adopt(&self.data, &self.log.manifest)?;
        }
        self.log.mark_behind()?;
        self.keeps_log.store(true, Relaxed);
        Ok(())
    }

    /// Replaces the files with the snapshot that `write` puts into an empty file. Its second argument says whether that
    /// is for Valkey.
    pub(super) fn replace(
        &self,
        targets: Targets,
        write: impl FnOnce(&File, bool) -> Result<(), String>,
    ) -> Result<(), String> {
        if targets.log {
            self.start_log()?;
        } else if targets.is_final && self.keeps_log.swap(false, Relaxed) {
            // Redis reads the manifest even without `appendonly`, and would stop at the mark.
            outdated::set_aside(&self.data, &self.log.manifest)?;
        }
        if !targets.dump && !targets.log {
            return Ok(());
        }

        // A `SHUTDOWN` may have completed the files before the last writes.
        if targets.is_final {
            self.mark_behind()?;
        }
        let snapshot = PartialFile::create(&self.partial_path(), &self.dump)?;
        write(&snapshot.file, self.is_of_valkey)?;

        let installed = self.install(snapshot, targets);
        // After a failed `SHUTDOWN`, the store takes writes again.
        if installed.is_err() && targets.is_final {
            self.mark_behind()?;
        }
        installed
    }

    /// Makes sure that nothing takes an old `dump.rdb` for the snapshot that could not be written.
    pub(super) fn give_up(&self, targets: Targets) {
        if targets.dump
            && !self.is_temporary
            && let Err(error) = outdated::set_aside(&self.data, &self.dump)
        {
            tracing::error!(event = "snapshot_failed", "{error}");
        }
    }

    fn install(&self, snapshot: PartialFile, targets: Targets) -> Result<(), String> {
        let mut written = Vec::new();
        if targets.log {
            self.log.replace(&snapshot.file, targets.is_final)?;
            written.push(self.log.manifest.as_path());
        }

        if targets.dump {
            snapshot.install(&self.data, &self.dump, &self.dump)?;
            _ = fs::remove_file(outdated::path_of(&self.dump));
            written.push(&self.dump);
        }
        if targets.is_final { known::record_saved(&self.data, &written) } else { Ok(()) }
    }

    /// Records that the store may have writes that the files lack.
    fn mark_behind(&self) -> Result<(), String> {
        known::revoke_saved(&self.data)?;
        if self.keeps_log() { self.log.mark_behind() } else { Ok(()) }
    }

    fn partial_path(&self) -> PathBuf {
        self.dump.with_added_extension("partial")
    }
}

//! The files of Redis that an open store keeps up to date.

use super::append_only::AppendOnlyFiles;
use super::partial::PartialFile;
use super::{known, outdated};
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

/// What a snapshot is for. It always replaces the append-only files, if there are any.
#[derive(Debug, Clone, Copy)]
pub(super) struct Targets {
    /// Whether it replaces `dump.rdb`.
    pub(super) dump: bool,
    /// Whether the store takes no more writes.
    pub(super) is_final: bool,
}

pub(super) struct KeptFiles {
    data: PathBuf,
    dump: PathBuf,
    log: Option<AppendOnlyFiles>,
    /// Whether the files have the format of Valkey 9, which they then keep.
    is_of_valkey: bool,
    /// Whether the store is discarded, so that even an old snapshot is the best that the next start gets.
    is_temporary: bool,
}

impl KeptFiles {
    /// Takes the files over. This must precede the store's first write for a client.
    pub(super) fn open(
        data: &Path,
        dump: PathBuf,
        manifest: Option<PathBuf>,
        is_temporary: bool,
    ) -> Result<KeptFiles, String> {
        let log = manifest.map(|manifest| AppendOnlyFiles { data: data.to_owned(), manifest });
        let parts = log.iter().flat_map(|log| log.parts().unwrap_or_default()).map(|(_, path)| path);
        let is_of_valkey =
            parts.chain([dump.clone(), outdated::path_of(&dump)]).any(|path| is_of_valkey(&path));

        let files = KeptFiles { data: data.to_owned(), dump, log, is_of_valkey, is_temporary };
        // Servers with temporary stores can share the directory, so a partial file may be that of another one.
        if !is_temporary {
            for path in files.log.iter().map(AppendOnlyFiles::partial_path).chain([files.partial_path()]) {
                _ = fs::remove_file(path);
            }
        }
        files.mark_behind().map(|()| files)
    }

    pub(super) fn dump(&self) -> &Path {
        &self.dump
    }

    pub(super) fn has_log(&self) -> bool {
        self.log.is_some()
    }

    /// Replaces the files with the snapshot that `write` puts into an empty file. Its second argument says whether that
    /// is for Valkey.
    pub(super) fn replace(
        &self,
        targets: Targets,
        write: impl FnOnce(&File, bool) -> Result<(), String>,
    ) -> Result<(), String> {
        if !targets.dump && self.log.is_none() {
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
        if let Some(log) = &self.log {
            log.replace(&snapshot.file, targets.is_final)?;
            written.push(log.manifest.as_path());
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
        self.log.as_ref().map_or(Ok(()), AppendOnlyFiles::mark_behind)
    }

    fn partial_path(&self) -> PathBuf {
        self.dump.with_added_extension("partial")
    }
}

fn is_of_valkey(path: &Path) -> bool {
    let mut start = [0; 6];
    File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == *b"VALKEY"
}

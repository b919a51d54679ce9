//! Performs changes to real files, accounts for their space, and reports how to undo them.

use super::{Kernel, error};
use kvorum_sim_machines::protocol::{DELETED_FILES, DataChange, Effect, NameChange, NameChangeKind, Synced};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::RawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Component, Path, PathBuf};

/// A name for the world's directory that is the same in every run.
pub(crate) const ROOT: &str = "/proc/self/cwd";

#[derive(Default)]
pub(crate) struct Files {
    /// The paths under which files of the world's directory were opened.
    pub(crate) open: BTreeMap<RawFd, PathBuf>,
    pub(crate) free_bytes: u64,
    deletions: u64,
}

impl Files {
    /// Returns a path relative to the world's directory, or `None` if it lies outside.
    pub(crate) fn locate(&self, directory: RawFd, path: &Path) -> Option<PathBuf> {
        let path = match path.strip_prefix(ROOT) {
            Ok(inside) => inside.to_owned(),
            Err(_) if path.is_absolute() => return None,
            Err(_) if directory == libc::AT_FDCWD => path.to_owned(),
            Err(_) => self.open.get(&directory)?.join(path),
        };
        Some(path.components().filter(|part| *part != Component::CurDir).collect())
    }

    fn resize(&mut self, old_size: u64, new_size: u64) -> io::Result<()> {
        let Some(free_bytes) = (self.free_bytes + old_size).checked_sub(new_size) else {
            return error(libc::ENOSPC);
        };
        self.free_bytes = free_bytes;
        Ok(())
    }
}

impl Kernel {
    pub(crate) fn record_name(&mut self, path: PathBuf, kind: NameChangeKind) {
        self.charge_call();
        self.effects.push(Effect::Name(self.now, NameChange { path, kind, previous: None }));
    }

    /// Calls `change`, which removes or replaces `path`, and keeps the file that was there.
    pub(crate) fn replace_name(
        &mut self,
        path: PathBuf,
        kind: NameChangeKind,
        change: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.charge_call();
        self.files.deletions += 1;
        let link = Path::new(DELETED_FILES).join(format!("{}-{}", self.launch.process, self.files.deletions));
        let former = fs::symlink_metadata(&path).ok().filter(fs::Metadata::is_file);
        let previous = former.as_ref().map(|_| fs::hard_link(&path, &link).map(|()| link)).transpose()?;
        if let Err(error) = change() {
            previous.map(fs::remove_file).transpose()?;
            return Err(error);
        }
        self.files.free_bytes += former.filter(|former| former.nlink() == 1).map_or(0, |former| former.len());
        self.effects.push(Effect::Name(self.now, NameChange { path, kind, previous }));
        Ok(())
    }

    /// Reports that a range of a file is about to change.
    fn record_data(
        &mut self,
        file: &File,
        before: &fs::Metadata,
        offset: u64,
        length: u64,
    ) -> io::Result<()> {
        let mut old_bytes = vec![0; before.len().saturating_sub(offset).min(length) as usize];
        if file.read_exact_at(&mut old_bytes, offset).is_err() {
            // The program has opened the file for writing only.
            let again = File::open(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file)))?;
            again.read_exact_at(&mut old_bytes, offset)?;
        }
        old_bytes.truncate(significant(&old_bytes));
        let change = DataChange { inode: before.ino(), old_size: before.len(), offset, length, old_bytes };
        self.effects.push(Effect::Data(self.now, change));
        Ok(())
    }

    pub(crate) fn write_file(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let before = file.metadata()?;
        let end = offset + bytes.len() as u64;
        if offset >= before.len() && !bytes.is_empty() && significant(bytes) == 0 {
            // Files are filled with zeros to reserve their space, for which a hole does as well.
            return self.resize_file(file, end).map(|()| bytes.len());
        }
        self.charge_call();
        self.files.resize(before.len(), before.len().max(end))?;
        self.record_data(file, &before, offset, bytes.len() as u64)?;
        file.write_all_at(bytes, offset).map(|()| bytes.len())
    }

    pub(crate) fn resize_file(&mut self, file: &File, size: u64) -> io::Result<()> {
        self.charge_call();
        let before = file.metadata()?;
        self.files.resize(before.len(), size)?;
        self.record_data(file, &before, size, before.len().saturating_sub(size))?;
        file.set_len(size)
    }

    /// Returns whether the path of an open file contains `pattern`.
    pub(crate) fn is_affected(&self, descriptor: RawFd, pattern: Option<&String>) -> bool {
        let both = self.files.open.get(&descriptor).zip(pattern);
        both.is_some_and(|(path, pattern)| path.to_string_lossy().contains(pattern))
    }

    /// Returns what a sync of an open file makes durable.
    pub(crate) fn sync_target(&self, descriptor: RawFd, file: &File) -> io::Result<Synced> {
        let metadata = file.metadata()?;
        Ok(match self.files.open.get(&descriptor) {
            Some(path) if metadata.is_dir() => Synced::Directory(path.clone()),
            _ => Synced::File(metadata.ino()),
        })
    }
}

/// Returns the length of `bytes` without trailing zeros.
fn significant(bytes: &[u8]) -> usize {
    // Comparing whole pieces is much faster than searching byte by byte.
    const ZEROS: [u8; 1024] = [0; 1024];
    let zeros: usize =
        bytes.rchunks(ZEROS.len()).take_while(|piece| **piece == ZEROS[..piece.len()]).map(<[u8]>::len).sum();
    bytes[..bytes.len() - zeros].iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1)
}

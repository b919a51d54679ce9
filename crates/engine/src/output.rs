//! Writes a new immutable file under a temporary name, syncs it, and then renames it. The file is never
//! visible under its final name before it is complete.

use crate::checksum::FileHasher;
use crate::error::{Error, Result};
use crate::fs::{File, Fs};
use crate::mutations::{Mutation, has_test_mutation};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The size of the write buffer. Each file allocates its own, and the extra pages of a larger buffer would
/// cost more than the system calls that it saves.
const WRITE_BUFFER_BYTES: usize = 192 << 10;

/// A temporary file and its write buffer. Dropping it before [`Output::finish`] removes the file.
pub(crate) struct Output {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    file: Arc<dyn File>,
    buffer: Vec<u8>,
    written: u64,
    hasher: FileHasher,
    done: bool,
}

impl Output {
    /// Creates the temporary file for `path`.
    pub(crate) fn create(fs: Arc<dyn Fs>, path: &Path) -> Result<Output> {
        let mut name = path.as_os_str().to_owned();
        name.push(".tmp");
        let path = PathBuf::from(name);

        let mut created = fs.create(&path);
        if created.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::AlreadyExists) {
            // A process died while writing this file. Nothing refers to it.
            fs.remove(&path).map_err(|e| Error::io("remove", &path, e))?;
            created = fs.create(&path);
        }

        let file = created.map_err(|e| Error::io("create", &path, e))?;
        Ok(Output { fs, path, file, buffer: Vec::new(), written: 0, hasher: FileHasher::new(), done: false })
    }

    /// Returns the file offset of the next byte.
    pub(crate) fn offset(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Returns the write buffer. Call [`Output::drain_if_full`] after appending to it.
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> Result<()> {
        self.buffer.extend_from_slice(bytes);
        self.drain_if_full()
    }

    pub(crate) fn drain_if_full(&mut self) -> Result<()> {
        if self.buffer.len() >= WRITE_BUFFER_BYTES { self.drain() } else { Ok(()) }
    }

    /// Writes the buffer to the file without a sync, includes it in the file's hash, and empties it.
    fn drain(&mut self) -> Result<()> {
        self.file.write_at(&self.buffer, self.written).map_err(|e| Error::io("write", &self.path, e))?;
        self.hasher.update(&self.buffer);
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Writes the rest of the buffer, syncs the temporary file and renames it to `path`. Returns its length and hash.
    pub(crate) fn finish(mut self, path: &Path) -> Result<(u64, u128)> {
        self.drain()?;
        if !has_test_mutation(Mutation::TableNotSynced) {
            self.file.sync().map_err(|e| Error::io("sync", &self.path, e))?;
        }

        self.fs.rename(&self.path, path).map_err(|e| Error::io("rename", &self.path, e))?;
        // The temporary name is gone, so `drop` must not try to remove it.
        self.done = true;
        Ok((self.written, self.hasher.finish()))
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if !self.done
            && let Err(error) = self.fs.remove(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove an unfinished file; it will be removed at the next start");
        }
    }
}

//! File helpers for backups and settings files, built on the engine's file system abstraction.

use crate::error::{Error, Result};
use kvorum_engine::fs::{DirEntry, File, Fs, StdFs, replace_file_with};
use kvorum_model::Invariant;
use parking_lot::Mutex;
use std::fs::Permissions;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;

/// The size of the chunks in which files are read, hashed, sent and written.
pub const PIECE_BYTES: usize = 256 << 10;

/// An incremental file hasher. It computes 128-bit XXH3, the hash that the engine's manifest records for
/// tables and blob files.
#[derive(Default)]
pub struct Hasher(Box<Xxh3>);

impl Hasher {
    /// Creates a hasher with no input.
    pub fn new() -> Hasher {
        Hasher(Box::new(Xxh3::new()))
    }

    /// Adds the file's next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the hash of all bytes added so far.
    pub fn finish(&self) -> u128 {
        self.0.digest128()
    }
}

/// Returns the error for an I/O operation that failed.
pub fn failed(action: &'static str, path: &Path, error: io::Error) -> Error {
    kvorum_engine::Error::Io { action, path: path.to_owned(), source: Arc::new(error) }.into()
}

/// Returns the error for a file with unexpected contents.
pub fn damaged(path: &Path, offset: u64, expected: impl Into<String>, found: impl Into<String>) -> Error {
    let path = path.to_owned();
    let expected = expected.into();
    let found = found.into();
    kvorum_engine::Error::Damaged { path, offset, expected, found }.into()
}

/// Returns `root/name`. The components of `name` are separated by slashes on every platform.
pub fn join(root: &Path, name: &str) -> PathBuf {
    name.split('/').fold(root.to_owned(), |path, part| path.join(part))
}

/// Lists a directory. Returns an empty list if it does not exist.
pub fn list(fs: &dyn Fs, dir: &Path) -> Result<Vec<DirEntry>> {
    if !fs.exists(dir).map_err(|error| failed("look for", dir, error))? {
        return Ok(Vec::new());
    }
    fs.list(dir).map_err(|error| failed("list", dir, error))
}

/// Reads a whole file in chunks and passes them to `each`. Returns the file's length.
pub fn read_pieces(fs: &dyn Fs, path: &Path, each: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<u64> {
    let writable = false;
    let file = fs.open(path, writable).map_err(|error| failed("open", path, error))?;
    let mut buffer = vec![0; PIECE_BYTES];
    let mut offset = 0;

    loop {
        let read = file.read_at(&mut buffer, offset).map_err(|error| failed("read", path, error))?;
        let piece = buffer.get(..read).expect_or_default();
        if piece.is_empty() {
            return Ok(offset);
        }
        each(piece)?;
        offset += piece.len() as u64;
    }
}

/// Returns the length and hash of a file.
pub fn hash_file(fs: &dyn Fs, path: &Path) -> Result<(u64, u128)> {
    let mut hasher = Hasher::new();
    let bytes = read_pieces(fs, path, &mut |piece| {
        hasher.update(piece);
        Ok(())
    })?;
    Ok((bytes, hasher.finish()))
}

/// Writes and syncs a new file. Its directory entry is not synced.
pub fn write_whole(fs: &dyn Fs, path: &Path, bytes: &[u8]) -> Result<()> {
    let mut output = Output::create(fs, path)?;
    output.write(bytes)?;
    output.finish()
}

/// Durably creates or replaces a file that an operator maintains, such as the users file. If `path` is a
/// symbolic link to an existing file, that file is replaced. Without `permissions`, only the owner can read the new file.
/// Blocks.
pub fn replace_settings_file(
    path: &Path,
    content: &[u8],
    permissions: Option<&Permissions>,
) -> io::Result<()> {
    // Several clients may ask at once, and replacements of one file must not overlap.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();

    let path = match std::fs::canonicalize(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => path.to_owned(),
        resolved => resolved?,
    };

    let apply_permissions = |new_file: &Path| match permissions {
        Some(permissions) => std::fs::set_permissions(new_file, permissions.clone()),
        None => Ok(()),
    };
    replace_file_with(&StdFs, &path, content, &apply_permissions).map_err(io::Error::other)
}

/// Copies a file and syncs the copy. Its directory entry is not synced.
pub fn copy(fs: &dyn Fs, from: &Path, to: &Path) -> Result<()> {
    let mut output = Output::create(fs, to)?;
    read_pieces(fs, from, &mut |piece| output.write(piece))?;
    output.finish()
}

/// A new file that is written sequentially.
pub struct Output<'p> {
    file: Arc<dyn File>,
    path: &'p Path,
    offset: u64,
}

impl<'p> Output<'p> {
    /// Creates the file, and its directory if that is missing.
    pub fn create(fs: &dyn Fs, path: &'p Path) -> Result<Output<'p>> {
        let mut created = fs.create(path);
        if created.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            let parent = parent_of(path);
            fs.create_dir_all(&parent).map_err(|error| failed("create", &parent, error))?;
            created = fs.create(path);
        }

        let file = created.map_err(|error| failed("create", path, error))?;
        Ok(Output { file, path, offset: 0 })
    }

    /// Appends bytes to the file.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.file.write_at(bytes, self.offset).map_err(|error| failed("write", self.path, error))?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    /// Syncs the file's contents.
    pub fn finish(self) -> Result<()> {
        self.file.sync().map_err(|error| failed("sync", self.path, error))
    }
}

/// Durably creates a directory and any missing ancestors.
pub fn create_durably(fs: &dyn Fs, dir: &Path) -> Result<()> {
    let parent = parent_of(dir);
    if !fs.exists(&parent).map_err(|error| failed("look for", &parent, error))? {
        create_durably(fs, &parent)?;
    }

    fs.create_dir_all(dir).map_err(|error| failed("create", dir, error))?;
    fs.sync_dir(&parent).map_err(|error| failed("sync", &parent, error))
}

/// Returns the parent directory, or the current directory for a bare name.
pub fn parent_of(path: &Path) -> PathBuf {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.map_or_else(|| PathBuf::from("."), Path::to_owned)
}

/// Syncs a directory and all of its subdirectories.
pub fn sync_tree(fs: &dyn Fs, dir: &Path) -> Result<()> {
    for entry in list(fs, dir)?.into_iter().filter(|entry| entry.is_dir) {
        sync_tree(fs, &dir.join(entry.name))?;
    }
    fs.sync_dir(dir).map_err(|error| failed("sync", dir, error))
}

/// Removes a directory recursively. Succeeds if it does not exist.
pub fn remove_all(fs: &dyn Fs, dir: &Path) -> Result<()> {
    if !fs.exists(dir).map_err(|error| failed("look for", dir, error))? {
        return Ok(());
    }

    for entry in list(fs, dir)? {
        let path = dir.join(&entry.name);
        if entry.is_dir {
            remove_all(fs, &path)?;
        } else {
            fs.remove(&path).map_err(|error| failed("remove", &path, error))?;
        }
    }

    fs.remove_dir(dir).map_err(|error| failed("remove", dir, error))
}

/// Like [`remove_all`], but only logs a failure. Used for cleanup after the work is done.
pub fn remove_quietly(fs: &dyn Fs, dir: &Path) {
    if let Err(error) = remove_all(fs, dir) {
        tracing::warn!(
            "cannot remove {}, which is no longer needed and may be deleted: {error}",
            dir.display()
        );
    }
}

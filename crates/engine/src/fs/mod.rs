//! The engine's file system abstraction. It lets the real engine run on a simulated disk that loses power.

mod optional_calls;
mod replace;
pub mod sim;
mod std;

pub use self::replace::{replace_file, replace_file_with};
pub use self::std::StdFs;

use ::std::io;
use ::std::ops::Range;
use ::std::path::Path;
use ::std::sync::Arc;

/// A file system. Paths are absolute or relative, depending on how the caller named the store's directory.
/// Implementations must be thread-safe.
///
/// On systems with file permissions, new files and directories are accessible only to their owner.
///
/// Durability follows the weakest guarantees of POSIX: data survives a power failure only after
/// [`File::sync`], and creations, renames and removals only after [`Fs::sync_dir`] on their directory.
pub trait Fs: Send + Sync + 'static {
    /// Creates a file for reading and writing; fails with `AlreadyExists` if there is one.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file for reading and, if `writable`, writing.
    fn open(&self, path: &Path, writable: bool) -> io::Result<Arc<dyn File>>;
    /// Renames a file or directory, atomically replacing any file of that name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Creates a hard link.
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes an empty directory.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory and its missing parents. Succeeds if the directory exists.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Returns the entries of a directory, sorted by name.
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>>;
    /// Returns whether a file or directory of this name exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Returns whether two paths name the same directory. The default compares them as they are written.
    fn is_same_dir(&self, one: &Path, other: &Path) -> bool {
        one == other
    }
    /// Makes the entries of a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Takes an exclusive lock on the file (created if missing); `WouldBlock` if another holder has it. Released on drop.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
    /// Like [`Fs::lock`], but creates and writes nothing, for read-only access. Returns `None` if the file
    /// does not exist, in which case the lock is not held by anyone.
    fn lock_existing(&self, path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
        if self.exists(path)? { self.lock(path).map(Some) } else { Ok(None) }
    }
    /// Returns whether other users can access a directory that this process's user owns. Returns `false` for
    /// a directory of another user, such as a container volume, whose permissions are that user's
    /// responsibility.
    fn is_open_to_others(&self, dir: &Path) -> io::Result<bool> {
        let _ = dir;
        Ok(false)
    }
    /// Restricts access to a directory to its owner.
    fn close_to_others(&self, dir: &Path) -> io::Result<()> {
        let _ = dir;
        Ok(())
    }
    /// Returns the available bytes on the device that holds `path`.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
    /// Returns the size of the device that holds `path`, or `u64::MAX` if it is unknown.
    fn total_bytes(&self, path: &Path) -> io::Result<u64> {
        let _ = path;
        Ok(u64::MAX)
    }
    /// Returns an unpredictable number, which salts the log's checksums. A simulation derives it from its
    /// seed.
    fn random(&self) -> u64;
}

/// An open file. All offsets are absolute; there is no cursor.
pub trait File: Send + Sync {
    /// Reads up to `buffer.len()` bytes at `offset`; fewer only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Like [`File::read_at`], but returns `None` instead of waiting for the device.
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>>;
    /// Writes all of `bytes` at `offset`, extending the file if need be.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes all bytes written so far, and the length, durable (`fdatasync`). After an error nothing may be assumed of earlier writes.
    fn sync(&self) -> io::Result<()>;
    /// Returns the file's length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Returns whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Allocates space for the first `len` bytes, so that later writes within them need no more. The length
    /// becomes at least `len`.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Returns the space of a part of the file to the file system. That part then reads as zeros, and the length
    /// stays the same. Fails if the file system cannot do this.
    fn discard(&self, offsets: Range<u64>) -> io::Result<()> {
        let _ = offsets;
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// An entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirEntry {
    /// The name, without the directory. Names that are not UTF-8 cannot belong to the store and are not
    /// listed.
    pub name: String,
    /// Whether the entry is a directory.
    pub is_dir: bool,
}

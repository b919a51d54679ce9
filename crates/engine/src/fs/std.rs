//! The operating system's file system, accessed through safe system-call wrappers.

use super::optional_calls::OptionalCalls;
use super::{DirEntry, File, Fs};
use rustix::fs::{FlockOperation, StatVfsMountFlags};
use rustix::io::Errno;
use std::fs::{OpenOptions, Permissions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The size of each write of zeros, on file systems that cannot preallocate space.
const ZERO_FILL_BYTES: usize = 256 * 1024;

/// Files and directories are accessible only to the user that runs the store, regardless of the umask.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;
/// The permissions of all other users.
const OTHERS: u32 = 0o077;

/// The real file system. Durability is what `fdatasync` and `fsync` of the system promise. On macOS, the
/// standard library uses `F_FULLFSYNC` for both, which also flushes the cache of the drive, where the file system offers it.
#[derive(Debug, Clone, Copy, Default)]
pub struct StdFs;

impl Fs for StdFs {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).mode(FILE_MODE).open(path)?;
        Ok(Arc::new(StdFile::new(file)))
    }

    fn open(&self, path: &Path, writable: bool) -> io::Result<Arc<dyn File>> {
        let file = OpenOptions::new().read(true).write(writable).open(path)?;
        Ok(Arc::new(StdFile::new(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            if let Ok(name) = entry.file_name().into_string() {
                names.push(DirEntry { name, is_dir: entry.file_type()?.is_dir() });
            }
        }
        names.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn is_same_dir(&self, one: &Path, other: &Path) -> bool {
        match (one.canonicalize(), other.canonicalize()) {
            (Ok(one), Ok(other)) => one == other,
            _ => one == other,
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let directory = std::fs::File::open(dir)?;
        directory.sync_all().or_else(|error| sync_without_full_flush(&directory, error))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut options = OpenOptions::new();
        hold(options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(path)?)
    }

    fn lock_existing(&self, path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
        match std::fs::File::open(path) {
            Ok(file) => hold(file).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn is_open_to_others(&self, dir: &Path) -> io::Result<bool> {
        let found = std::fs::metadata(dir)?;
        Ok(found.uid() == rustix::process::geteuid().as_raw() && found.mode() & OTHERS != 0)
    }

    fn close_to_others(&self, dir: &Path) -> io::Result<()> {
        std::fs::set_permissions(dir, Permissions::from_mode(DIRECTORY_MODE))
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        if stat.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Ok(0);
        }
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn total_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        // A file system without a limit reports no blocks.
        Ok(if stat.f_blocks == 0 { u64::MAX } else { stat.f_blocks.saturating_mul(stat.f_frsize) })
    }

    fn random(&self) -> u64 {
        // The standard library seeds its hash maps from the system's random source; every new state is another hash function.
        use std::hash::{BuildHasher, Hasher, RandomState};
        RandomState::new().build_hasher().finish()
    }
}

/// Calls `fsync` if `error` says that the file system does not offer macOS's `F_FULLFSYNC`, like many network volumes. Any
/// other error is final, because a second sync could succeed although data has been lost.
fn sync_without_full_flush(file: &std::fs::File, error: io::Error) -> io::Result<()> {
    let unsupported = [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY, Errno::INVAL];
    let is_unsupported = Errno::from_io_error(&error).is_some_and(|code| unsupported.contains(&code));
    if cfg!(target_vendor = "apple") && is_unsupported { Ok(rustix::fs::fsync(file)?) } else { Err(error) }
}

/// Locks a file. The lock belongs to the open file, so a second open within this process is refused too.
fn hold(file: std::fs::File) -> io::Result<Box<dyn Send + Sync>> {
    rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    Ok(Box::new(file))
}

/// A file of the operating system.
#[derive(Debug)]
struct StdFile {
    file: std::fs::File,
    calls: OptionalCalls,
    /// Whether the file system supports non-blocking reads. Cleared when the first one is rejected.
    reads_without_waiting: AtomicBool,
}

impl StdFile {
    fn new(file: std::fs::File) -> StdFile {
        StdFile { file, calls: OptionalCalls::NATIVE, reads_without_waiting: AtomicBool::new(true) }
    }

    /// Fills the file with zeros from its end up to `len`, to reserve space where `fallocate` is unavailable.
    fn zero_fill(&self, len: u64) -> io::Result<()> {
        let zeros = vec![0; ZERO_FILL_BYTES];
        let mut at = self.len()?;
        while at < len {
            let piece = (len - at).min(ZERO_FILL_BYTES as u64);
            self.file.write_all_at(&zeros[..piece as usize], at)?;
            at += piece;
        }
        Ok(())
    }
}

impl File for StdFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.file.read_at(&mut buffer[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    /// Reads from the page cache, and returns `None` instead of waiting for the device. If the system does not support
    /// such reads, remembers that, so that later calls return `None` without a system call.
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        if !self.reads_without_waiting.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let wanted = buffer.len();
        match (self.calls.read_cached)(&self.file, buffer, offset) {
            Ok(read) if read == wanted => Ok(Some(read)),
            // A short read means that the file ends here, or that the rest is not in the page cache.
            Ok(read) if offset.saturating_add(read as u64) >= self.len()? => Ok(Some(read)),
            Ok(_) | Err(Errno::AGAIN | Errno::INTR) => Ok(None),
            Err(Errno::NOSYS | Errno::OPNOTSUPP | Errno::INVAL) => {
                self.reads_without_waiting.store(false, Ordering::Relaxed);
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data().or_else(|error| sync_without_full_flush(&self.file, error))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        match (self.calls.allocate)(&self.file, len) {
            Ok(()) => Ok(()),
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => self.zero_fill(len),
            Err(error) => Err(error.into()),
        }
    }

    fn discard(&self, offsets: Range<u64>) -> io::Result<()> {
        Ok((self.calls.punch_hole)(&self.file, offsets.start, offsets.end - offsets.start)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder() -> tempfile::TempDir {
        tempfile::tempdir().expect("a temporary folder")
    }

    #[test]
    fn reads_are_short_only_at_the_end() {
        let dir = folder();
        let file = StdFs.create(&dir.path().join("a")).unwrap();
        file.write_at(b"0123456789", 0).unwrap();
        let mut buffer = [0; 6];
        assert_eq!(file.read_at(&mut buffer, 0).unwrap(), 6);
        assert_eq!(&buffer, b"012345");
        assert_eq!(file.read_at(&mut buffer, 6).unwrap(), 4);
        assert_eq!(&buffer[..4], b"6789");
        assert_eq!(file.read_at(&mut buffer, 10).unwrap(), 0);
        assert_eq!(file.read_at(&mut buffer, 1000).unwrap(), 0);
        file.sync().unwrap();
        assert_eq!(file.len().unwrap(), 10);
    }

    #[test]
    fn a_non_blocking_read_returns_correct_data_or_nothing() {
        let dir = folder();
        let file = StdFs.create(&dir.path().join("a")).unwrap();
        file.write_at(b"0123456789", 0).unwrap();
        let mut buffer = [0; 6];
        // The file system need not support non-blocking reads, but any result must be correct.
        if let Some(read) = file.read_cached_at(&mut buffer, 6).unwrap() {
            assert_eq!(&buffer[..read], b"6789");
        }
        if let Some(read) = file.read_cached_at(&mut buffer, 0).unwrap() {
            assert_eq!(&buffer[..read], b"012345");
        }
    }

    #[test]
    fn create_refuses_an_existing_name_and_open_a_missing_one() {
        let dir = folder();
        let path = dir.path().join("a");
        StdFs.create(&path).unwrap();
        let kind = |result: io::Result<Arc<dyn File>>| result.err().map(|error| error.kind());
        assert_eq!(kind(StdFs.create(&path)), Some(io::ErrorKind::AlreadyExists));
        assert_eq!(kind(StdFs.open(&dir.path().join("b"), true)), Some(io::ErrorKind::NotFound));
        assert!(StdFs.exists(&path).unwrap());
        assert!(!StdFs.exists(&dir.path().join("b")).unwrap());
    }

    #[test]
    fn allocation_appends_zeros_and_keeps_existing_data() {
        let dir = folder();
        let file = StdFs.create(&dir.path().join("a")).unwrap();
        file.write_at(b"kept", 0).unwrap();
        file.allocate(10_000).unwrap();
        assert_eq!(file.len().unwrap(), 10_000);
        let mut bytes = vec![1; 10_000];
        assert_eq!(file.read_at(&mut bytes, 0).unwrap(), 10_000);
        assert_eq!(&bytes[..4], b"kept");
        assert!(bytes[4..].iter().all(|&byte| byte == 0));
    }

    #[test]
    fn a_discarded_part_reads_as_zeros_and_takes_no_space() {
        let dir = folder();
        let path = dir.path().join("a");
        let file = StdFs.create(&path).unwrap();
        file.write_at(&vec![1; 1 << 20], 0).unwrap();
        // The file system need not support holes, but any result must be correct.
        if file.discard(100..900_000).is_ok() {
            let bytes = std::fs::read(&path).unwrap();
            assert_eq!(bytes.len(), 1 << 20);
            assert!(bytes.iter().enumerate().all(|(at, byte)| (*byte == 0) == (100..900_000).contains(&at)));
            assert!(path.metadata().unwrap().blocks() * 512 < 1 << 19);
        }
    }

    #[test]
    fn files_work_without_the_system_calls_of_linux() {
        let dir = folder();
        let path = dir.path().join("a");
        let file =
            StdFile::new(OpenOptions::new().read(true).write(true).create_new(true).open(&path).unwrap());
        let file = StdFile { calls: OptionalCalls::UNSUPPORTED, ..file };
        file.write_at(b"kept", 0).unwrap();
        let len = ZERO_FILL_BYTES as u64 * 2 + 5;
        file.allocate(len).unwrap();
        // A smaller reservation must not truncate the file.
        file.allocate(2).unwrap();
        assert_eq!(file.read_cached_at(&mut [0; 4], 0).unwrap(), None);
        let bytes = std::fs::read(&path).unwrap();
        assert_eq!(bytes.len() as u64, len);
        assert_eq!(&bytes[..4], b"kept");
        assert!(bytes[4..].iter().all(|&byte| byte == 0));
    }

    #[test]
    fn the_lock_is_exclusive_and_is_released_on_drop() {
        let dir = folder();
        let path = dir.path().join("LOCK");
        let held = StdFs.lock(&path).unwrap();
        let refused = StdFs.lock(&path).err().map(|error| error.kind());
        assert_eq!(refused, Some(io::ErrorKind::WouldBlock));
        drop(held);
        StdFs.lock(&path).unwrap();
    }

    #[test]
    fn names_are_listed_in_order() {
        let dir = folder();
        StdFs.create_dir_all(&dir.path().join("c/d")).unwrap();
        StdFs.create_dir_all(&dir.path().join("c/d")).unwrap();
        StdFs.create(&dir.path().join("b")).unwrap();
        StdFs.hard_link(&dir.path().join("b"), &dir.path().join("a")).unwrap();
        let names: Vec<_> =
            StdFs.list(dir.path()).unwrap().into_iter().map(|entry| (entry.name, entry.is_dir)).collect();
        assert_eq!(names, [("a".to_owned(), false), ("b".to_owned(), false), ("c".to_owned(), true)]);
        StdFs.rename(&dir.path().join("a"), &dir.path().join("e")).unwrap();
        StdFs.remove(&dir.path().join("b")).unwrap();
        StdFs.remove_dir(&dir.path().join("c/d")).unwrap();
        StdFs.sync_dir(dir.path()).unwrap();
        let names: Vec<_> = StdFs.list(dir.path()).unwrap().into_iter().map(|entry| entry.name).collect();
        assert_eq!(names, ["c", "e"]);
    }

    #[test]
    fn free_space_and_random_numbers_come_from_the_system() {
        let dir = folder();
        assert!(StdFs.free_bytes(dir.path()).unwrap() > 0);
        assert_ne!(StdFs.random(), StdFs.random());
    }
}

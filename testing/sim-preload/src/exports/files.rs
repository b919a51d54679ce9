//! The functions that apply to files and directories.

use super::{bytes, checked, descriptor, status, success};
use crate::calls;
use crate::kernel::error;
use crate::kernel::files::ROOT;
use crate::switch::with;
use kvorum_sim_machines::protocol::{MUTATIONS, NameChangeKind, PANICS, REACHED, SIMULATION};
use libc::{AT_FDCWD, c_char, c_int, c_uint, c_void, mode_t, off64_t, size_t, ssize_t};
use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io::{self, Seek, Write};
use std::mem::ManuallyDrop;
use std::os::fd::{FromRawFd, IntoRawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const BLOCK_BYTES: u64 = 4096;

/// Returns a handle that does not close the descriptor. The program keeps that open during its call.
pub(super) fn borrow_file(fd: c_int) -> ManuallyDrop<File> {
    // SAFETY: see above.
    ManuallyDrop::new(unsafe { File::from_raw_fd(fd) })
}

/// # Safety
/// `name` must be a C string that lives for `'a`.
unsafe fn path<'a>(name: *const c_char) -> &'a Path {
    // SAFETY: see above.
    Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(name) }.to_bytes()))
}

fn locate(directory: c_int, path: &Path) -> Option<PathBuf> {
    with(|kernel| kernel.files.locate(directory, path))
}

/// Returns whether a path describes the real machine, which must not influence a run.
fn is_hidden(path: &Path) -> bool {
    (path.starts_with("/proc") && !path.starts_with(ROOT))
        || path.starts_with("/sys")
        || path.starts_with("/etc")
}

fn open_boot_id() -> io::Result<c_int> {
    with(|kernel| {
        // SAFETY: the name is a C string, and the new descriptor has no other owner.
        let mut file = unsafe { File::from_raw_fd(checked(libc::memfd_create(c"boot_id".as_ptr(), 0))?) };
        writeln!(file, "{:032x}", kernel.launch.boot_id)?;
        file.rewind().map(|()| file.into_raw_fd())
    })
}

/// # Safety
/// `name` must be a C string.
unsafe fn open_file(directory: c_int, name: *const c_char, flags: c_int, mode: mode_t) -> io::Result<c_int> {
    // SAFETY: see above.
    let (open, path) = unsafe { (|flags| checked(libc::openat64(directory, name, flags, mode)), path(name)) };
    let Some(path) = locate(directory, path) else {
        return match path {
            _ if path == Path::new(BOOT_ID) => open_boot_id(),
            _ if is_hidden(path) => error(libc::ENOENT),
            _ => with(|_| open(flags)),
        };
    };
    calls::call(|kernel| {
        let is_new = flags & libc::O_CREAT != 0 && !path.exists();
        let fd = open(flags & !libc::O_TRUNC)?;
        kernel.files.open.insert(fd, path.clone());
        if is_new {
            kernel.record_name(path, NameChangeKind::Created(borrow_file(fd).metadata()?.ino()));
        } else if flags & libc::O_TRUNC != 0 {
            kernel.resize_file(&borrow_file(fd), 0)?;
        }
        Ok(fd)
    })
}

/// Calls `real`, which creates or removes a name that never belonged to a file, and reports that.
fn change_name(path: Option<PathBuf>, kind: NameChangeKind, real: impl FnOnce() -> c_int) -> c_int {
    success(calls::call(|kernel| {
        checked(real())?;
        if let Some(path) = path {
            kernel.record_name(path, kind);
        }
        Ok(())
    }))
}

/// Calls `real`, which removes or replaces a name, and reports that.
fn replace_name(path: Option<PathBuf>, kind: NameChangeKind, real: impl FnOnce() -> c_int) -> c_int {
    let Some(path) = path else { return real() };
    success(calls::call(|kernel| kernel.replace_name(path, kind, || checked(real()).map(drop))))
}

/// Answers the lookups by which the program talks to the simulation.
fn look_up(path: &Path) -> Option<io::Result<()>> {
    let text = path.to_str()?;
    if text == SIMULATION {
        return Some(Ok(()));
    }
    if let Some(name) = text.strip_prefix(REACHED) {
        calls::reach(name.trim_end_matches(';'));
        return Some(error(libc::ENOENT));
    }
    if let Some(name) = text.strip_prefix(PANICS) {
        let panics = with(|kernel| match &kernel.conditions.panics {
            Some((place, probability)) => place == name && kernel.rng.f64() < *probability,
            None => false,
        });
        return Some(if panics { Ok(()) } else { error(libc::ENOENT) });
    }
    let name = text.strip_prefix(MUTATIONS)?.trim_end_matches(';');
    let has_test_mutation = with(|kernel| kernel.launch.mutations.iter().any(|mutation| mutation == name));
    Some(if has_test_mutation { Ok(()) } else { error(libc::ENOENT) })
}

/// Returns the path with the name of the world's directory that does not vary, in memory from `malloc`.
fn canonical(path: &Path) -> *mut c_char {
    let path =
        CString::new(Path::new(ROOT).join(path).as_os_str().as_bytes()).expect("the path was a C string");
    // SAFETY: the argument is a C string.
    unsafe { libc::strdup(path.as_ptr()) }
}

/// The standard library also calls this function, so the compiler requires its exact signature.
#[unsafe(no_mangle)]
unsafe extern "C" fn open(name: *const c_char, flags: c_int, mut rest: ...) -> c_int {
    let creates_file = flags & libc::O_CREAT != 0 || flags & libc::O_TMPFILE == libc::O_TMPFILE;
    // SAFETY: a caller that may create a file passes its mode.
    let mode: mode_t = if creates_file { unsafe { rest.next_arg() } } else { 0 };

    // SAFETY: on 64-bit systems, both functions have the same contract.
    unsafe { open64(name, flags, mode) }
}

replace! {
    fn open64(name: *const c_char, flags: c_int, mode: mode_t) -> c_int => |_real| descriptor(open_file(AT_FDCWD, name, flags, mode));

    fn openat64(directory: c_int, name: *const c_char, flags: c_int, mode: mode_t) -> c_int => |_real| {
        descriptor(open_file(directory, name, flags, mode))
    };

    fn opendir(name: *const c_char) -> *mut libc::DIR where is_hidden(path(name)) => |_real| {
        success(error(libc::ENOENT));
        std::ptr::null_mut()
    };

    fn closedir(directory: *mut libc::DIR) -> c_int => |real| {
        with(|kernel| kernel.files.open.remove(&libc::dirfd(directory)));
        real()
    };

    // The standard library passes no buffer.
    fn realpath(name: *const c_char, target: *mut c_char) -> *mut c_char where target.is_null() => |real| {
        locate(AT_FDCWD, path(name)).filter(|inside| with(|_| Path::new(".").join(inside).exists())).map_or_else(real, |inside| canonical(&inside))
    };

    // Inodes and times would differ between runs. A node therefore cannot tell that its directory is a copy.
    fn statx(_directory: c_int, name: *const c_char, _flags: c_int, _mask: c_uint, result: *mut libc::statx) -> c_int where !name.is_null() => |real| {
        if let Some(answer) = look_up(path(name)) {
            result.write_bytes(0, 1);
            return success(answer);
        }
        success(checked(real()).map(|_| {
            let found = &mut *result;
            found.stx_ino = 1;
            for time in [&mut found.stx_atime, &mut found.stx_btime, &mut found.stx_ctime, &mut found.stx_mtime] {
                time.tv_sec = 0;
                time.tv_nsec = 0;
            }
        }))
    };

    fn statvfs64(_name: *const c_char, result: *mut libc::statvfs64) -> c_int => |real| {
        success(checked(real()).map(|_| {
            (*result).f_frsize = BLOCK_BYTES;
            // The size of the real device must not influence a run.
            (*result).f_blocks = (1 << 40) / BLOCK_BYTES;
            (*result).f_bavail = with(|kernel| kernel.files.free_bytes) / BLOCK_BYTES;
        }))
    };

    fn mkdir(name: *const c_char, _mode: mode_t) -> c_int => |real| {
        change_name(locate(AT_FDCWD, path(name)), NameChangeKind::DirectoryCreated, real)
    };

    fn rmdir(name: *const c_char) -> c_int => |real| change_name(locate(AT_FDCWD, path(name)), NameChangeKind::DirectoryRemoved, real);

    fn linkat(_from_directory: c_int, _from: *const c_char, directory: c_int, name: *const c_char, _flags: c_int) -> c_int => |real| {
        change_name(locate(directory, path(name)), NameChangeKind::Linked, real)
    };

    fn unlink(name: *const c_char) -> c_int => |real| replace_name(locate(AT_FDCWD, path(name)), NameChangeKind::Removed, real);

    fn unlinkat(directory: c_int, name: *const c_char, flags: c_int) -> c_int => |real| {
        let kind = if flags & libc::AT_REMOVEDIR == 0 { NameChangeKind::Removed } else { NameChangeKind::DirectoryRemoved };
        replace_name(locate(directory, path(name)), kind, real)
    };

    fn rename(from: *const c_char, to: *const c_char) -> c_int => |real| match locate(AT_FDCWD, path(from)) {
        Some(from) => replace_name(locate(AT_FDCWD, path(to)), NameChangeKind::RenamedFrom(from), real),
        None => real(),
    };

    fn pwrite64(fd: c_int, start: *const c_void, length: size_t, offset: off64_t) -> ssize_t => |_real| {
        status(calls::call(|kernel| kernel.write_file(&borrow_file(fd), bytes(start, length), offset as u64)))
    };

    fn ftruncate64(fd: c_int, size: off64_t) -> c_int => |_real| {
        success(calls::call(|kernel| kernel.resize_file(&borrow_file(fd), size as u64)))
    };

    fn fallocate64(fd: c_int, mode: c_int, offset: off64_t, length: off64_t) -> c_int => |_real| {
        if mode != 0 {
            // The simulated disk counts the lengths of files, so it has no holes.
            return status(error(libc::EOPNOTSUPP));
        }
        let file = borrow_file(fd);
        success(calls::call(|kernel| kernel.resize_file(&file, file.metadata()?.len().max((offset + length) as u64))))
    };

    fn fsync(fd: c_int) -> c_int => |_real| success(calls::sync(&borrow_file(fd)));

    fn fdatasync(fd: c_int) -> c_int => |_real| success(calls::sync(&borrow_file(fd)));

    fn pread64(_fd: c_int, _start: *mut c_void, _length: size_t, _offset: off64_t) -> ssize_t => |real| {
        calls::wait_for_read();
        real()
    };

    // This is used for reads that must not wait, which not every real file system supports.
    fn preadv64v2(fd: c_int, parts: *const libc::iovec, count: c_int, offset: off64_t, _flags: c_int) -> ssize_t => |_real| {
        if calls::is_cached() { libc::preadv64(fd, parts, count, offset) } else { status(error(libc::EAGAIN)) }
    };
}

//! Notices that a running Redis still appends to the files that a store is about to take over. The first snapshot would
//! delete them, and Redis would go on acknowledging writes into a file without a name.

use std::path::Path;
use std::time::Duration;

/// How long a server that is just stopping may keep its file open.
const ATTEMPTS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(100);

/// Fails if another process keeps `part` open for writing. `idle` is a file on the same volume that no server keeps open.
#[expect(clippy::disallowed_methods, reason = "nothing signals that another process has closed a file")]
pub(super) fn check_not_written(part: &Path, idle: &Path) -> Result<(), String> {
    for _ in 0..ATTEMPTS {
        // Some file systems, such as NFS, refuse the leases of all files.
        if !is_lease_refused(part) || is_lease_refused(idle) {
            return Ok(());
        }
        std::thread::sleep(PAUSE);
    }

    Err(format!(
        "another program is writing {}: stop that server first, or try Kvorum on a copy of its directory",
        part.display()
    ))
}

/// Returns whether Linux refuses a read lease, as it does while any process has the file open for writing, also in
/// another container. Only the file's owner gets an answer.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "leases have no safe interface")]
fn is_lease_refused(path: &Path) -> bool {
    use std::os::fd::AsRawFd as _;
    /// This has the same value on all architectures that Rust supports, but `libc` lacks it.
    const F_SETSIG: libc::c_int = 10;

    let Ok(file) = std::fs::File::open(path) else { return false };
    // SAFETY: Both commands take an integer, and the descriptor is open. Closing it ends the lease. If the lease is broken
    // before that, the process gets `SIGURG`, which it ignores, in place of `SIGIO`, which would end it.
    let result = unsafe {
        libc::fcntl(file.as_raw_fd(), F_SETSIG, libc::SIGURG);
        libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_RDLCK)
    };
    result != 0 && std::io::Error::last_os_error().kind() == std::io::ErrorKind::WouldBlock
}

#[cfg(not(target_os = "linux"))]
fn is_lease_refused(_: &Path) -> bool {
    false
}

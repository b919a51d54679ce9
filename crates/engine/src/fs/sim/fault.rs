//! Fault injection for the simulated file system.

use std::io;
use std::path::Path;

/// The classes of file system operations that a fault can target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Operation {
    /// Creating a file.
    Create,
    /// Opening a file.
    Open,
    /// Renaming, linking, removing, or creating a directory.
    Name,
    /// Listing, locking, or querying length, existence or free space.
    Look,
    /// Syncing a directory.
    SyncDir,
    /// Reading bytes.
    Read,
    /// Writing bytes.
    Write,
    /// Making a file's bytes durable.
    Sync,
    /// Reserving space or changing the length.
    Allocate,
}

/// The way in which an operation fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultKind {
    /// The operation fails with an I/O error. A write or sync may have partly succeeded, and the system does
    /// not retry what a failed sync left out.
    Error,
    /// The operation fails because the device is full.
    Full,
    /// A read returns bytes from another offset of the file, without an error.
    Misdirected,
    /// A write is split into two operations, as when a program retries a short write. Any other fault can
    /// occur between them.
    Short,
}

/// A rule that makes matching operations fail.
#[derive(Debug, Clone)]
pub struct Fault {
    /// The class of operations to match, or `None` for all.
    pub operation: Option<Operation>,
    /// Only paths that contain this string match.
    pub path_contains: String,
    /// The number of matching operations that succeed first.
    pub skip: u64,
    /// The number of matching operations that fail, after the first `skip` have succeeded.
    pub times: u64,
    /// The way in which the matching operations fail.
    pub kind: FaultKind,
}

impl Fault {
    /// Returns a rule that fails the next matching operation with an I/O error.
    pub fn once(operation: Operation, path_contains: &str) -> Fault {
        let path_contains = path_contains.to_owned();
        Fault { operation: Some(operation), path_contains, skip: 0, times: 1, kind: FaultKind::Error }
    }

    /// Returns whether this fault makes an operation fail. A matching operation uses up one of `skip`, and once those
    /// are gone, one of `times`. The caller removes the fault when `times` reaches 0.
    pub(super) fn strikes(&mut self, operation: Operation, path: &Path) -> bool {
        let matches = self.operation.is_none_or(|wanted| wanted == operation)
            && (self.path_contains.is_empty() || path.to_string_lossy().contains(&self.path_contains))
            && match self.kind {
                FaultKind::Misdirected => operation == Operation::Read,
                FaultKind::Short => operation == Operation::Write,
                FaultKind::Error | FaultKind::Full => true,
            };
        if !matches {
            return false;
        }
        if self.skip > 0 {
            self.skip -= 1;
            return false;
        }
        self.times = self.times.saturating_sub(1);
        true
    }
}

/// Returns the error of a failing device, `EIO`.
pub(super) fn device_error() -> io::Error {
    io::Error::from_raw_os_error(5)
}

/// Returns the error of a full device, `ENOSPC`.
pub(super) fn full() -> io::Error {
    io::Error::from_raw_os_error(28)
}

/// Returns the error of every operation after the power has failed.
pub(super) fn power_off() -> io::Error {
    io::Error::other("the simulated machine is off")
}

//! The engine's error type. There are only a few kinds, chosen by how the caller should react. The messages
//! give the details, such as the file, the offset, and the expected and actual contents.

use crate::types::Version;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The engine's result type.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error of the engine. Cheap to clone: all callers that wait for one operation get the same
/// failure.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The operating system refused an operation on a file.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation that failed, such as "write", "sync" or "open".
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: Arc<io::Error>,
    },
    /// Data on disk is corrupt. The engine does not guess at the contents; use `kvorum check` to verify and
    /// salvage the store.
    #[error("damaged file {} at offset {offset}: expected {expected}, found {found}", path.display())]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// The offset in the file, in bytes.
        offset: u64,
        /// A description of the expected contents.
        expected: String,
        /// A description of the actual contents.
        found: String,
    },
    /// The store was written in a format that this version of the program does not support.
    #[error("{} has format {found}, this program reads {supported}: use the release that wrote it, or a newer one", path.display())]
    UnknownFormat {
        /// The store's directory, or a file in it.
        path: PathBuf,
        /// The format found.
        found: String,
        /// The formats that can be read.
        supported: &'static str,
    },
    /// Another process has the store open.
    #[error("{} is in use by another process", path.display())]
    Locked {
        /// The store's directory.
        path: PathBuf,
    },
    /// The write was rejected because the write buffers are full. Retry after the given time.
    #[error("busy: the write buffers are full, try again in {} ms", retry_after.as_millis())]
    Busy {
        /// The time after which a retry is likely to succeed.
        retry_after: Duration,
    },
    /// The write was rejected because the disk is full. Writes resume automatically once there is space.
    #[error("disk full: {available_bytes} bytes free below {}, {needed_bytes} needed", path.display())]
    DiskFull {
        /// The store's directory.
        path: PathBuf,
        /// The free space on the disk, in bytes.
        available_bytes: u64,
        /// The free space required to accept a write, in bytes.
        needed_bytes: u64,
    },
    /// An earlier write or sync of the log or manifest failed. The state on disk is unknown, so writes are
    /// rejected until the store is reopened. Reads continue.
    #[error("the store rejects writes until it is reopened, because {reason}")]
    Poisoned {
        /// The failure that poisoned the store.
        reason: String,
    },
    /// The requested version is older than the retained history.
    #[error("history below version {floor} is gone (asked for {asked})")]
    HistoryGone {
        /// The requested version.
        asked: Version,
        /// The lowest version that can still be read.
        floor: Version,
    },
    /// A write, or the undoing of one, has a version at or below the tree's floor, the version up to which
    /// old data may already have been garbage collected.
    #[error("version {version} is at or below the floor {floor}")]
    BelowFloor {
        /// The version of the write.
        version: Version,
        /// The version at or below which the tree rejects writes.
        floor: Version,
    },
    /// A key, value, batch or name exceeds a limit.
    #[error("{what} of {size} bytes is over the limit of {limit} ({setting})")]
    TooLarge {
        /// The item that is too large, such as "key", "value" or "batch".
        what: &'static str,
        /// The size of the item in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
        /// The setting that determines the limit.
        setting: &'static str,
    },
    /// The call is invalid, for example because it names an unknown tree or uses a batch of another store.
    #[error("{0}")]
    Invalid(String),
    /// The tree was dropped. See [`Tree::check_not_dropped`](crate::Tree::check_not_dropped).
    #[error("the tree was dropped")]
    Dropped,
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
    /// A read through [`Tree::without_waiting`](crate::Tree::without_waiting) needs the disk, or too much work. The other
    /// memory-only methods report this in their return value instead.
    #[error("the result is not in memory")]
    WouldRead,
}

impl Error {
    /// Wraps a system error with the failed operation and its file.
    pub(crate) fn io(action: &'static str, path: &Path, source: io::Error) -> Error {
        Error::Io { action, path: path.to_owned(), source: Arc::new(source) }
    }

    /// Returns whether the error is a lack of disk space, which is a transient condition.
    pub fn is_full(&self) -> bool {
        let means_full = |kind| matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        match self {
            Error::DiskFull { .. } => true,
            Error::Io { source, .. } => means_full(source.kind()),
            _ => false,
        }
    }

    /// Creates the error for corrupt data at `offset` of `path`.
    pub(crate) fn damaged(
        path: &Path,
        offset: u64,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> Error {
        Error::Damaged { path: path.to_owned(), offset, expected: expected.into(), found: found.into() }
    }
}

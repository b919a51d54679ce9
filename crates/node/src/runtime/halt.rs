//! Detects why a store refuses writes.

use kvorum_engine::Store;
use kvorum_engine::fs::Fs;
use kvorum_sync::StepDown;

/// The reason why the store refuses writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Halt {
    /// A write or sync has failed. This lasts until the node is restarted.
    Poisoned(String),
    /// The disk is full. This lasts until space is freed.
    DiskFull(String),
}

impl Halt {
    /// Returns the reason why the store currently refuses writes, if it does.
    pub(crate) fn of(store: &Store, fs: &dyn Fs) -> Option<Halt> {
        match store.admission() {
            Ok(()) | Err(kvorum_engine::Error::Busy { .. }) => short_of_space(store, fs),
            Err(kvorum_engine::Error::Closed) => None,
            Err(error @ kvorum_engine::Error::DiskFull { .. }) => Some(Halt::DiskFull(error.to_string())),
            Err(error) => Some(Halt::Poisoned(error.to_string())),
        }
    }

    pub(super) fn step_down(&self) -> StepDown {
        match self {
            Halt::Poisoned(_) => StepDown::Poisoned,
            Halt::DiskFull(_) => StepDown::DiskFull,
        }
    }

    pub(crate) fn reason(&self) -> &str {
        match self {
            Halt::Poisoned(reason) | Halt::DiskFull(reason) => reason,
        }
    }
}

/// Checks the free disk space directly. The store checks it only occasionally, depending on how much it has
/// written, but a leader must know immediately.
fn short_of_space(store: &Store, fs: &dyn Fs) -> Option<Halt> {
    let (path, reserve) = (store.path(), store.settings().disk_reserve_bytes);
    let free = fs.free_bytes(path).ok().filter(|free| *free < reserve)?;
    let path = path.display();
    Some(Halt::DiskFull(format!("{path} has {free} bytes left, less than the reserve of {reserve}")))
}

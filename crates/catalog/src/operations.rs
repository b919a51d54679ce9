//! The long operations of a node: their progress, their rate limits and their cancellation.

use crate::{Error, Result, boot_time};
use kvorum_sync::Moment;
use parking_lot::{Condvar, Mutex};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long a cancelled transfer does not start again.
const TRANSFER_PAUSE_MICROS: u64 = 60_000_000;

/// A kind of long operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(into = "&str")]
pub enum OperationKind {
    /// A replica is sent to another node.
    Transfer,
    /// A backup is read from the nodes.
    Backup,
    /// A node transfers its data in order to leave.
    Removal,
    /// The replicas are compared.
    Verify,
    /// The checksums of all files are verified.
    Scrub,
}

impl OperationKind {
    /// All kinds.
    pub const ALL: [OperationKind; 5] =
        [Self::Transfer, Self::Backup, Self::Removal, Self::Verify, Self::Scrub];

    /// Returns the name that operators use.
    pub fn word(self) -> &'static str {
        match self {
            Self::Transfer => "transfer",
            Self::Backup => "backup",
            Self::Removal => "removal",
            Self::Verify => "verify",
            Self::Scrub => "scrub",
        }
    }
}

impl From<OperationKind> for &str {
    fn from(kind: OperationKind) -> Self {
        kind.word()
    }
}

/// The rate limits in bytes per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rates {
    /// For all replicas that a node sends, or 0 for no limit.
    pub transfer: u64,
    /// For a backup, or 0 for no limit.
    pub backup: u64,
    /// For a comparison of the replicas, or 0 for no limit.
    pub verify: u64,
    /// For the scrub, which 0 disables.
    pub scrub: u64,
}

/// Returns the pause that must follow `bytes` at a rate in bytes per second, of which 0 means no limit.
pub fn pause_after(bytes: u64, rate: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000).checked_div(rate).unwrap_or(0))
}

/// A running operation, as operators see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OperationStatus {
    /// Tells it from the other operations of its kind on its node.
    pub id: String,
    /// What is done.
    pub kind: OperationKind,
    /// What it is done to.
    pub subject: String,
    /// The amount of work that is done.
    pub done: u64,
    /// The estimated amount of all work, or 0 if it is not known.
    pub total: u64,
    /// The unit of the amounts: `bytes` or `shards`.
    pub unit: &'static str,
}

/// The operations that run on a node.
#[derive(Default)]
pub struct Operations {
    running: Mutex<Vec<Weak<Operation>>>,
    rates: Mutex<Rates>,
    last_id: AtomicU64,
    /// The ends of the pauses of transfers, by their ids. `None` stands for all transfers.
    transfer_pauses: Mutex<BTreeMap<Option<String>, Moment>>,
}

/// An operation, which is listed until it is dropped.
pub struct Operation {
    state: Mutex<State>,
    cancelled: Condvar,
}

struct State {
    status: OperationStatus,
    is_cancelled: bool,
    release: Option<Box<dyn FnOnce() + Send>>,
}

impl Operations {
    /// Creates an empty list.
    pub fn new(rates: Rates) -> Operations {
        Operations { rates: Mutex::new(rates), ..Operations::default() }
    }

    /// Returns the current limits.
    pub fn rates(&self) -> Rates {
        *self.rates.lock()
    }

    /// Changes the limits, also for the operations that are running.
    pub fn set_rates(&self, rates: Rates) {
        *self.rates.lock() = rates;
    }

    /// Registers a new operation, which operators can see and cancel until the returned handle is dropped.
    pub fn begin(&self, kind: OperationKind, subject: &str) -> Arc<Operation> {
        let unit = if kind == OperationKind::Verify { "shards" } else { "bytes" };
        let id = (self.last_id.fetch_add(1, Ordering::Relaxed) + 1).to_string();
        let status = OperationStatus { id, kind, subject: subject.to_owned(), done: 0, total: 0, unit };
        let state = Mutex::new(State { status, is_cancelled: false, release: None });
        let operation = Arc::new(Operation { state, cancelled: Condvar::new() });

        let mut running = self.running.lock();
        running.retain(|other| other.strong_count() > 0);
        running.push(Arc::downgrade(&operation));
        operation
    }

    /// Returns the operations that have neither ended nor been cancelled, oldest first.
    fn active(&self) -> Vec<Arc<Operation>> {
        self.running
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|operation| !operation.is_cancelled())
            .collect()
    }

    /// Describes the operations that were begun here, oldest first.
    pub fn list(&self) -> Vec<OperationStatus> {
        self.active().iter().map(|operation| operation.state.lock().status.clone()).collect()
    }

    /// Cancels the operations of one kind, or only the one with the id `only`. Cancelled transfers that are optional
    /// pause for a while, so that they do not start again at once.
    pub fn cancel(&self, kind: OperationKind, only: Option<&str>) {
        if kind == OperationKind::Transfer {
            let now = boot_time::now();
            let mut pauses = self.transfer_pauses.lock();
            pauses.retain(|_, end| now < *end);
            pauses.insert(only.map(str::to_owned), now.after_micros(TRANSFER_PAUSE_MICROS));
        }

        for operation in &self.active() {
            let is_chosen = operation.state.lock().status.is_chosen(kind, only);
            if is_chosen {
                operation.cancel();
            }
        }
    }

    /// Returns whether the transfer with this id has been cancelled recently, alone or with all others.
    pub fn is_transfer_paused(&self, id: &str) -> bool {
        let now = boot_time::now();
        let pauses = self.transfer_pauses.lock();
        pauses.iter().any(|(only, end)| now < *end && only.as_deref().is_none_or(|only| only == id))
    }
}

/// Returns the id of the transfer of a replica group to a node, from the names of both.
pub fn transfer_id(group: &str, to: &str) -> String {
    format!("{group} to {to}")
}

impl OperationStatus {
    /// Returns whether the operation has this kind, and the id `only` if that is given.
    pub fn is_chosen(&self, kind: OperationKind, only: Option<&str>) -> bool {
        self.kind == kind && only.is_none_or(|id| id == self.id)
    }
}

impl Operation {
    /// Records that `done` of `total` units are done.
    pub fn show(&self, done: u64, total: u64) {
        let status = &mut self.state.lock().status;
        status.done = done;
        status.total = total.max(done);
    }

    /// Sets what frees the resources of a cancelled operation whose thread is waiting for something else.
    pub fn on_cancel(&self, release: impl FnOnce() + Send + 'static) {
        self.state.lock().release = Some(Box::new(release));
    }

    /// Marks the operation as cancelled, wakes it if it is in `pause`, and runs the callback from `on_cancel` outside
    /// the lock.
    fn cancel(&self) {
        let mut state = self.state.lock();
        state.is_cancelled = true;
        let release = state.release.take();
        drop(state);

        self.cancelled.notify_all();
        if let Some(release) = release {
            release();
        }
    }

    /// Returns whether an operator has cancelled the operation.
    pub fn is_cancelled(&self) -> bool {
        self.state.lock().is_cancelled
    }

    /// Blocks for `time`, which may be zero.
    ///
    /// # Errors
    /// Fails as soon as the operation is cancelled.
    pub fn pause(&self, time: Duration) -> Result<()> {
        let mut state = self.state.lock();
        if !time.is_zero() {
            self.cancelled.wait_while_for(&mut state, |state| !state.is_cancelled, time);
        }
        if state.is_cancelled {
            Err(Error::NotNow("an operator has cancelled it".to_owned()))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancelling_one_transfer_pauses_no_other() {
        let operations = Operations::default();
        let ids = [transfer_id("0/0-7", "n4"), transfer_id("0/8-15", "n4")];
        let paused = || ids.each_ref().map(|id| operations.is_transfer_paused(id));

        operations.cancel(OperationKind::Transfer, Some(&ids[0]));
        assert_eq!(paused(), [true, false]);
        operations.cancel(OperationKind::Transfer, None);
        assert_eq!(paused(), [true, true]);
    }
}

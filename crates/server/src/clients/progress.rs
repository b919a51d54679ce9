//! The progress of a client's requests, which the node's watchdog samples.

use kvorum_model::{CommandSpec, table};
use kvorum_node::{Activity, Request};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// What a client is waiting for. Reporting to it takes no lock and reads no clock.
#[derive(Default)]
pub(crate) struct Progress {
    pub(crate) activity: Activity,
    /// The address of the command's entry in the table, because a reference cannot be stored atomically.
    command: AtomicUsize,
}

impl Progress {
    /// Reports that a command begins. Another attempt at the same command is not progress.
    #[inline]
    pub(crate) fn begin(&self, spec: &CommandSpec) {
        self.set_command(spec);
        self.activity.advance();
    }

    #[inline]
    pub(crate) fn set_command(&self, spec: &CommandSpec) {
        self.command.store(std::ptr::from_ref(spec).addr(), Relaxed);
    }

    /// Names a batch by the command that is most likely to hold it up.
    pub(crate) fn set_batch(&self, requests: &[Request<'_>]) {
        if let Some(request) = requests.iter().find(|request| request.may_be_slow()).or(requests.first()) {
            self.set_command(request.spec);
        }
    }

    /// Returns the name of the current command, which it finds by searching the command table for the stored address.
    pub(super) fn command(&self) -> Option<&'static str> {
        let address = self.command.load(Relaxed);
        let mut all = table().iter().chain(table().iter().flat_map(|spec| spec.subcommands));
        all.find(|spec| std::ptr::from_ref(*spec).addr() == address).map(|spec| spec.name)
    }
}

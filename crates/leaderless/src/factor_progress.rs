//! What the repair loop shares with commands and heartbeats while replication factors change.

use super::Placement;
use kvorum_control::ChangeProgress;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// This node's progress in the changes of replication factors.
#[derive(Default)]
pub(super) struct FactorProgress {
    /// Shared with the running commands that have begun since the last change of a factor.
    pub(super) commands: Mutex<Arc<()>>,
    /// The progress of each change, and the fingerprint of the placement that it applies to.
    pub(super) published: Mutex<(u64, BTreeMap<u16, ChangeProgress>)>,
}

impl FactorProgress {
    /// Returns the progress of the changes that this node follows, by namespace.
    pub(super) fn report(&self, placement: &Placement) -> BTreeMap<u16, ChangeProgress> {
        let (fingerprint, mut changes) = self.published.lock().clone();
        for progress in changes.values_mut() {
            progress.has_copied &= fingerprint == placement.fingerprint();
        }
        changes
    }
}

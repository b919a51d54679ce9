//! Problems of scheduled backups, and of a restore that the settings ask for.

use super::Finding;
use crate::backup::RequestedRestore;
use crate::node::{Inner, Node};
use kvorum_catalog::problem::Severity;
use kvorum_catalog::system::RESTORE_GAP_MIN;

impl Node {
    /// Records that the settings ask for a restore. The node is then not ready for as long as its data does not come from
    /// that restore.
    pub fn expect_restore(&self, request: RequestedRestore) {
        *self.inner.requested_restore.lock() = Some(request);
    }
}

/// Reports that scheduled backups are failing.
pub(super) fn failing(node: &Inner) -> Option<Finding> {
    let text = node.saves.schedule_problem.lock().clone()?;
    let remedy = "remove the cause; the node retries automatically";
    Some(Finding::new("backup_old", Severity::Warning, text, remedy))
}

/// Reports stored backups that cannot be restored completely.
pub(super) fn damaged(node: &Inner) -> Option<Finding> {
    let text = node.saves.verification.lock().as_ref()?.damage.clone()?;
    let remedy = "later backups are complete; put intact copies of the objects back, or delete the manifests of these backups. If their manifests are intact, they can be restored with --restore-damaged";
    Some(Finding::new("backup_damaged", Severity::Warning, text, remedy))
}

/// Reports that the setting `restore_from` has had no effect: the data was not created by a restore, or by one of
/// another backup or moment.
pub(super) fn restore_skipped(node: &Inner) -> Option<Finding> {
    let request = node.requested_restore.lock().clone()?;
    if is_restored(node)? && !request.differs_from_earlier {
        return None;
    }

    let text = format!("restore_from asks for {}, but the data does not come from there", request.source);
    let remedy = "to restore it, stop all nodes, and start all of them with that setting and with empty data directories; to keep the present data, remove the setting";
    // Clients must not take other data for the restored one.
    Some(Finding::new("restore_skipped", Severity::Critical, text, remedy))
}

/// Returns whether the store, or the founder of its cluster, was created by a restore; `None` until the cluster is known.
/// Only a restore skips many epochs, so this also recognizes those of earlier releases.
fn is_restored(node: &Inner) -> Option<bool> {
    let Some(cluster) = node.cluster.get() else { return Some(node.epoch >= RESTORE_GAP_MIN) };

    let map = cluster.control.map();
    let highest = map.nodes.values().map(|row| row.info.epoch).max()?;
    Some(u64::from(highest.get()) >= RESTORE_GAP_MIN)
}

//! The interface for a scheduler, which takes backups in this process and stores them elsewhere.

use super::restore::id_text;
use super::saves::Verification;
use crate::node::Node;
use kvorum_execute::namespaces::ReplicationMode;

impl Node {
    /// Returns the [`store_id`](super::Page::store_id) that a backup would have now, or `None` if the node
    /// does not know its cluster yet.
    pub fn backup_id(&self) -> Option<String> {
        match self.inner.cluster.get().map(|cluster| (cluster, cluster.standalone.replication_mode())) {
            Some((_, ReplicationMode::Unknown)) => None,
            Some((cluster, ReplicationMode::Replicated)) => Some(cluster.control.map().cluster.to_string()),
            Some((_, ReplicationMode::Standalone)) | None => Some(id_text(&self.inner.store_id)),
        }
    }

    /// Records that backups are scheduled, so that checkpoints no longer count as backups.
    pub fn note_backup_schedule(&self) {
        self.inner.saves.is_scheduled.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Records that a complete backup taken at this time is stored, unless a later one is known. Blocks.
    pub fn record_backup(&self, taken_ms: u64) {
        if self.inner.saves.stats(0).last_success_ms < Some(taken_ms) {
            self.inner.saves.sent(taken_ms);
        }
    }

    /// Records what is known about the stored backups, or with `None` that this node is not responsible for them.
    pub fn set_backup_verification(&self, verification: Option<Verification>) {
        *self.inner.saves.verification.lock() = verification;
    }

    /// Sets the text of the problem `backup_old`, or ends that problem.
    pub fn set_backup_problem(&self, text: Option<String>) {
        *self.inner.saves.schedule_problem.lock() = text;
    }
}

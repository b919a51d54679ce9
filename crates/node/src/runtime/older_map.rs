//! Keeps an older cluster map from undoing changes of the stored namespaces.
//!
//! A map that was fetched from another node, ahead of this node's Raft log, exists only in memory. After a restart,
//! the map can therefore be older than the one that last changed the namespaces in the store. Applying it would
//! bring back dropped namespaces without their data, and earlier names and settings.

use super::Cluster;
use kvorum_catalog::Result;
use kvorum_control::Map;
use kvorum_engine::{Batch, Durability};
use kvorum_execute::LocalStore;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The pause between two attempts to confirm the map.
const CONFIRM_AGAIN_AFTER: Duration = Duration::from_secs(1);

impl Cluster {
    /// Returns whether a newer map than `map` has changed the stored namespaces.
    pub(super) fn is_older_than_store(&self, map: &Map) -> bool {
        map.version < self.stored.namespaces.load(Relaxed)
    }

    /// Records that `map` is about to change the stored namespaces. Blocks.
    pub(super) fn record_map_version(&self, local: &LocalStore, map: &Map) -> Result<()> {
        let mut batch = Batch::new();
        local.system.put_map_version(&mut batch, map.version);
        // No sync is needed: the changes come later in the write-ahead log, so none becomes durable without this.
        let _commit = local.write_with_retry(&batch, Durability::Buffered)?;

        self.stored.namespaces.store(map.version, Relaxed);
        Ok(())
    }

    /// Asks the control plane for the current map for as long as this node's map is older than its store. Never
    /// returns.
    pub(super) async fn resolve_older_map(&self) {
        while self.is_older_than_store(&self.control.map()) {
            let Ok(current) = self.control.current_map().await else {
                tokio::time::sleep(CONFIRM_AGAIN_AFTER).await;
                continue;
            };

            // If even the current map is older, the cluster has lost the newer one, as it can in a disaster
            // recovery. The store must then follow the map that the cluster has.
            if self.is_older_than_store(&current) {
                self.stored.namespaces.store(current.version, Relaxed);
                self.signals.reconcile.notify_one();
            }
        }

        std::future::pending().await
    }
}

//! Brings this node's map and namespaces up to date, for results that must not depend on the age of its copy.
//! `docs/internals/control-plane.md` lists the readers of the map, and which of them need this.

use super::Cluster;
use kvorum_catalog::{Error, Result};
use kvorum_control::Map;
use kvorum_execute::namespaces::ReplicationMode;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for storing the namespaces of a map, and the interval at which that is checked.
const APPLIED_WITHIN: Duration = Duration::from_secs(5);
const CHECK_EVERY: Duration = Duration::from_millis(5);

const MAJORITY_CHECK_EVERY: Duration = Duration::from_millis(100);

impl Cluster {
    /// Returns a map with every change that any node has acknowledged before this call.
    ///
    /// # Errors
    /// [`Error::TryAgain`] if the control plane cannot be reached.
    pub(crate) async fn current_map(&self) -> Result<Arc<Map>> {
        if self.standalone.replication_mode() == ReplicationMode::Standalone {
            // No other node can have acknowledged anything.
            return Ok(self.control.map());
        }

        self.control.current_map().await.map_err(|error| Error::TryAgain(error.to_string()))
    }

    /// Waits for `refresh`, which brings the map up to date, unless this node has lost the majority. It then keeps
    /// the map that it has.
    ///
    /// # Errors
    /// Those of `refresh`, while a majority may be running.
    pub(crate) async fn unless_cut_off(&self, refresh: impl Future<Output = Result<Arc<Map>>>) -> Result<()> {
        let cut_off = async {
            while !self.control.has_lost_majority() {
                tokio::time::sleep(MAJORITY_CHECK_EVERY).await;
            }
        };

        tokio::select! {
            biased;
            () = cut_off => Ok(()),
            refreshed = refresh => refreshed.map(drop),
        }
    }

    /// Like [`Cluster::current_map`], and also waits until this node uses the namespaces of that map.
    ///
    /// # Errors
    /// [`Error::TryAgain`] if the control plane cannot be reached, or the store does not accept the namespaces.
    pub(crate) async fn current_namespaces(&self) -> Result<Arc<Map>> {
        self.current_map().await?;

        let applied = async {
            loop {
                let map = self.control.map();
                if !self.namespaces_differ(&map) {
                    return map;
                }
                tokio::time::sleep(CHECK_EVERY).await;
            }
        };

        let late = |_| Error::TryAgain("this node has not stored the cluster's namespaces yet".to_owned());
        tokio::time::timeout(APPLIED_WITHIN, applied).await.map_err(late)
    }
}

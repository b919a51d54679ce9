//! Shows and finalizes an upgrade, of a cluster or of a node without one.

use crate::node::Node;
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::version::NEWEST;
use kvorum_catalog::{Error, Result};
use kvorum_control::{ControlError, Upgrade};
use std::time::Duration;

/// How long finalizing waits until all nodes have recorded the new version.
const RECORDED_WITHIN: Duration = Duration::from_secs(4);

impl Node {
    /// Returns the cluster version and the releases of the nodes. Without a cluster, the list of nodes is empty.
    pub fn upgrade(&self) -> Upgrade {
        match self.inner.cluster.get() {
            Some(cluster) => cluster.control.upgrade(),
            None => Upgrade {
                version: self.inner.version(),
                newest: NEWEST,
                finalizing: false,
                nodes: Vec::new(),
            },
        }
    }

    /// Raises the cluster version to the newest one. After that, earlier releases refuse the data directories
    /// and the backups. If a node is slow to record the version, the result shows that finalizing continues.
    ///
    /// # Errors
    /// [`Error::NotNow`] unless every node is running and supports the version.
    pub async fn finalize_upgrade(&self) -> Result<Upgrade> {
        let Some(cluster) = self.inner.cluster.get() else {
            let node = self.clone();
            blocking(move || node.inner.store_version(NEWEST)).await?;
            return Ok(self.upgrade());
        };

        cluster.control.finalize().await.map_err(|error| match error {
            ControlError::Refused(text) => Error::NotNow(text),
            ControlError::Unknown(text) => Error::Unknown(text),
        })?;

        let mut maps = cluster.control.changes();
        // A timeout is not an error: the result then shows that finalizing continues.
        let _ = tokio::time::timeout(RECORDED_WITHIN, maps.wait_for(|map| map.finalized >= NEWEST)).await;
        Ok(self.upgrade())
    }
}

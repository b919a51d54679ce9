//! The order in which `SCAN` returns keys, for a caller that assembles one page from several scans.

use super::gateway::detached::DetachedRouting;
use super::gateway::execution_site::ExecutionSite;
use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::{Mode, NamespaceId};
use kvorum_execute::keyspace::ScanPosition;
use kvorum_model::ErrorReply;

/// The order in which `SCAN` returns the keys of a namespace.
#[derive(Debug, Clone, Copy)]
pub struct ScanOrder {
    namespace: NamespaceId,
    /// Whether all shards are merged. Otherwise they follow each other.
    is_merged: bool,
}

impl ScanOrder {
    /// Returns the part of the scan that has `key`. Parts are scanned in ascending order, and so are the keys of each.
    pub fn part_of(self, key: &[u8]) -> u16 {
        if self.is_merged { 0 } else { self.namespace.index_of(key) }
    }
}

impl Node {
    /// Returns the order in which `SCAN` returns the keys of a namespace. Only an available namespace that is served by
    /// the members of a cluster merges the keys of all shards. Any other is scanned shard by shard.
    pub fn scan_order(&self, namespace: NamespaceId) -> Boxed<'_, Result<ScanOrder, ErrorReply>> {
        Box::pin(async move {
            let Some(cluster) = self.inner.cluster.get().filter(|_| namespace.mode() == Mode::Available)
            else {
                return Ok(ScanOrder { namespace, is_merged: false });
            };

            let detached = DetachedRouting::default();
            match detached.router(self, cluster).execution_site(namespace).await {
                ExecutionSite::None(error) => Err(error),
                ExecutionSite::Members => Ok(ScanOrder { namespace, is_merged: true }),
                ExecutionSite::Standalone => Ok(ScanOrder { namespace, is_merged: false }),
            }
        })
    }

    /// Returns the cursor with which `SCAN` continues after `key`.
    pub fn scan_cursor_after(&self, order: ScanOrder, key: &Bytes) -> u64 {
        if let Some(cluster) = self.inner.cluster.get()
            && order.is_merged
        {
            return cluster.available.cursor(order.namespace.id(), key);
        }

        let position = ScanPosition { shard: order.part_of(key), after: Some(key.clone()) };
        self.inner.cursors.lock().give(order.namespace, &position)
    }
}

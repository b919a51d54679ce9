//! Namespaces that a copy has replaced, as in a change of shards or when a standby copies its source again.

use super::table::{Table, drop_trees};
use kvorum_catalog::{NamespaceId, Result};
use kvorum_engine::Store;
use std::sync::Arc;

/// Keeps the trees of a namespace if a copy replaces it. This is for a reply that is sent in parts, and so cannot be
/// repeated.
pub struct TreeLease {
    _count: Arc<()>,
}

impl Table {
    /// Returns the newest copy that has replaced a namespace, if there is one. A database that was dropped and
    /// recreated is no copy.
    #[inline]
    pub fn copy_of(&self, namespace: NamespaceId) -> Option<NamespaceId> {
        let mut newest = self.get(namespace.id())?;
        // Only a copy has a `first_id`, which names the original whose clients it has taken over.
        while let Some(successor) = newest.successor.get().and_then(|id| self.get(*id))
            && successor.settings().link().first_id.is_some()
        {
            newest = successor;
        }
        Some(newest.id()).filter(|id| *id != namespace)
    }

    /// Returns a lease on the trees of a namespace, or `None` if it has already been replaced or dropped.
    pub fn lease_trees(&self, namespace: NamespaceId) -> Option<TreeLease> {
        // A namespace is replaced under this lock, so its leases are all counted afterwards.
        let _names = self.names.read();
        let known = self.get(namespace.id()).filter(|known| !known.is_dropped())?;
        Some(TreeLease { _count: Arc::clone(&known.leases) })
    }

    /// Drops the trees of a replaced namespace, or leaves that to [`Table::drop_retired`] while they are leased. Blocks.
    pub(super) fn retire(&self, store: &Store, id: u16) -> Result<()> {
        if self.is_leased(id) {
            self.retired.lock().push(id);
            return Ok(());
        }
        drop_trees(store, id)
    }

    /// Drops the trees of the replaced namespaces whose leases have ended. Blocks.
    pub fn drop_retired(&self, store: &Store) -> Result<()> {
        let retired = self.retired.lock().clone();
        for id in retired.into_iter().filter(|id| !self.is_leased(*id)) {
            drop_trees(store, id)?;
            self.retired.lock().retain(|other| *other != id);
        }
        Ok(())
    }

    /// Returns whether a copy has replaced the namespace `id` while a [`TreeLease`] still keeps its trees.
    fn is_leased(&self, id: u16) -> bool {
        self.get(id)
            .is_some_and(|known| Arc::strong_count(&known.leases) > 1 && self.copy_of(known.id()).is_some())
    }
}

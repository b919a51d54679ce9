//! All data of a standalone node at one moment, for a copy in another format.

use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::{Error, NamespaceId, Result};
use kvorum_engine::Snapshot;
use kvorum_execute::keyspace::StoredValues;
use kvorum_execute::namespaces::{NamespaceInfo, TreeLease};

/// Keeps a moment readable while clients go on writing.
pub struct DataSnapshot {
    /// The namespaces, with their settings and the definitions of their indexes.
    pub namespaces: Vec<NamespaceInfo>,
    /// The source code of the function libraries.
    pub libraries: Vec<Bytes>,
    node: Node,
    snapshot: Snapshot,
    now_ms: u64,
    _leases: Vec<TreeLease>,
}

impl Node {
    /// Returns the present data, or `None` unless the node is standalone.
    ///
    /// # Errors
    /// [`Error::NotNow`] if a namespace is created, replaced or dropped at this very moment.
    pub fn snapshot_data(&self) -> Result<Option<DataSnapshot>> {
        let Some(_guard) = self.inner.standalone() else { return Ok(None) };
        let ids = |all: &[NamespaceInfo]| Vec::from_iter(all.iter().map(|info| info.id));

        let leased = ids(&self.namespaces().list());
        let leases = leased.iter().filter_map(|id| self.inner.namespaces.lease_trees(*id)).collect();
        let snapshot = self.inner.store.snapshot();

        let namespaces = self.namespaces().list();
        if ids(&namespaces) != leased {
            return Err(Error::NotNow("the namespaces are being changed".into()));
        }

        Ok(Some(DataSnapshot {
            namespaces,
            libraries: self.libraries(|all| all.rows.values().map(|row| row.text.clone()).collect()),
            node: self.clone(),
            snapshot,
            now_ms: self.now_ms(),
            _leases: leases,
        }))
    }
}

impl DataSnapshot {
    /// Returns a number that rises with each write to the store.
    pub fn sequence(&self) -> u64 {
        self.snapshot.sequence()
    }

    /// Returns the keys of one of the [namespaces](DataSnapshot::namespaces).
    pub fn values(&self, namespace: NamespaceId) -> StoredValues<'_> {
        StoredValues::new(&self.node.inner, &self.snapshot, namespace, self.now_ms)
    }
}

//! Reads all keys of a namespace with their values, from a snapshot of the store. All functions block.

use super::{NO_KEYS, Walk};
use crate::evaluate::SnapshotView;
use crate::local_store::LocalStore;
use kvorum_catalog::keys::range;
use kvorum_catalog::{Error, NamespaceId, Result};
use kvorum_engine::Snapshot;
use kvorum_model::rdb::{Element, Visited, visit_value};
use kvorum_model::{Invariant, Stop};
use std::ops::ControlFlow;

/// The keys of a namespace at one moment.
pub struct StoredValues<'s> {
    local: &'s LocalStore,
    snapshot: &'s Snapshot,
    namespace: NamespaceId,
    now_ms: u64,
}

impl<'s> StoredValues<'s> {
    /// Expiry is checked against `now_ms`, unless the namespace holds it.
    pub fn new(
        local: &'s LocalStore,
        snapshot: &'s Snapshot,
        namespace: NamespaceId,
        now_ms: u64,
    ) -> StoredValues<'s> {
        let now_ms = local.namespaces.expiry_time(namespace.id(), now_ms);
        StoredValues { local, snapshot, namespace, now_ms }
    }

    /// Calls `visit` with each key, and returns the value with which it breaks. Fails if the namespace is dropped
    /// meanwhile.
    pub fn for_each_key<B>(&self, mut visit: impl FnMut(&[u8]) -> ControlFlow<B>) -> Result<Option<B>> {
        let mut walk = Walk::new(self.snapshot, self.namespace.mode(), self.now_ms, &NO_KEYS);
        for (_, tree) in self.local.trees(self.namespace) {
            for entry in range(tree, b"", None, self.snapshot)? {
                let (key, found) = entry?;
                // The first byte of a tree key is its kind.
                let key = key.get(1..).expect_or_default();
                if walk.exists(key, &found)
                    && let ControlFlow::Break(value) = visit(key)
                {
                    return Ok(Some(value));
                }
            }
            // A dropped tree reads as empty.
            tree.check_not_dropped()?;
        }
        Ok(None)
    }

    /// Passes the elements of a key in a strong namespace to `each`. Returns `None` if the key does not exist.
    pub fn read(&self, key: &[u8], each: &mut dyn FnMut(Element<'_>)) -> Result<Option<Visited>> {
        let view = SnapshotView::new(self.local, self.snapshot, None, self.namespace, self.now_ms);
        visit_value(key, &view, self.now_ms, each).map_err(|stop| match stop {
            Stop::Error(error) => Error::Storage(error.text().to_owned()),
            Stop::WouldRead | Stop::TooLong => Error::Storage("a value was not read".into()),
        })
    }
}

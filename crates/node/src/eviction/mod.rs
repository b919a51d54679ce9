//! Eviction: keeps a namespace within its `max-size` by deleting keys that have not been used recently.
//!
//! Each evicting namespace has an [`Evictor`], which the server drives. It counts the live keys, and chooses
//! victims in the shards that this node leads. It takes no latches for that and deletes nothing itself: the
//! victims go into an internal command, which runs like any other. So replication, locks, `WATCH`,
//! notifications and purge markers need no code of their own.

mod changed_elements;
mod element_sizes;
mod evictor;
mod measurement;
mod plan;
mod scope;
mod shard_count;
mod tally;
mod victims;
mod walk;

pub use evictor::{EvictionStep, Evictor};
pub use victims::Victims;

use crate::node::Node;
use kvorum_catalog::NamespaceId;
use std::sync::Arc;

impl Node {
    /// Returns the namespaces that need an [`Evictor`].
    pub fn evicting_namespaces(&self) -> Vec<NamespaceId> {
        let all = self.inner.namespaces.all();
        all.filter(|namespace| namespace.eviction.is_on()).map(|namespace| namespace.id()).collect()
    }

    /// Waits until a namespace may have begun to evict since the last call. Only one task may wait.
    pub async fn eviction_enabled(&self) {
        self.inner.namespaces.eviction_enabled.notified().await;
    }

    /// Returns an evictor for a namespace. A namespace must have only one at a time.
    pub fn evictor(&self, namespace: NamespaceId) -> Evictor {
        Evictor::new(Arc::clone(&self.inner.local), namespace)
    }
}

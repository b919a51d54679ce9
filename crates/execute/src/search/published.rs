//! The states of the indexes that searches may use.

use foldhash::HashMap;
use kvorum_catalog::indexes::IndexDefinition;
use kvorum_engine::{Baseline, Snapshot, Tree};
use kvorum_search::Totals;
use parking_lot::Mutex;
use std::sync::Arc;

/// The id of a namespace, and a definition. Indexes that differ only in their names share their entries.
pub(super) type IndexId = (u16, IndexDefinition);

/// The complete index of one shard.
pub(super) struct ShardIndex {
    pub(super) tree: Tree,
    /// In this snapshot, `tree` has the documents of `baseline`.
    pub(super) snapshot: Snapshot,
    pub(super) baseline: Baseline,
    pub(super) totals: Totals,
    /// No key of the index expires before this time.
    pub(super) swept_before: u64,
    /// The earliest time in the sections of expiring and of unindexed keys, which saves most searches from reading them.
    pub(super) first_due: u64,
    /// A time by which all keys that were left out as expired had expired. A search at an earlier time needs them.
    pub(super) expired: Option<u64>,
}

/// The complete indexes of this node, each by the indexes of its shards.
#[derive(Default)]
pub(crate) struct PublishedIndexes(Mutex<HashMap<IndexId, Shards>>);

pub(super) type Shards = HashMap<u16, Arc<ShardIndex>>;

impl PublishedIndexes {
    pub(super) fn get(&self, id: &IndexId) -> Shards {
        self.0.lock().get(id).cloned().unwrap_or_default()
    }

    /// Publishes the index of a shard for searches, or withdraws it for `None`.
    pub(super) fn set(&self, id: &IndexId, shard: u16, index: Option<ShardIndex>) {
        let mut all = self.0.lock();
        let shards = all.entry(id.clone()).or_default();
        let former = match index {
            Some(index) => shards.insert(shard, Arc::new(index)),
            None => shards.remove(&shard),
        };

        // The former index is dropped after this lock, because releasing its snapshot takes a lock of the store.
        drop(all);
        drop(former);
    }

    pub(super) fn remove(&self, id: &IndexId) {
        let former = self.0.lock().remove(id);
        drop(former);
    }
}

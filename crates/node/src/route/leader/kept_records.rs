//! Adds the idempotency records of the shards that an item clears to that item.

use super::leader_executor::LeaderExecutor;
use super::shard_scan::pending;
use kvorum_catalog::ShardId;
use kvorum_execute::{Item, RecordKeeper, has_records, kept_records};
use kvorum_replica::ShardReplica;
use std::sync::Arc;

impl LeaderExecutor<'_> {
    /// Brings the records of shards that are about to be cleared into the block cache.
    pub(super) async fn load_records(&self, shards: impl Iterator<Item = ShardId>) {
        let local = &self.node.inner.local;
        let shards: Vec<ShardId> =
            shards.filter(|shard| local.tree(*shard).is_some_and(has_records)).collect();
        if !shards.is_empty() {
            let local = Arc::clone(local);
            // If this fails, the records are read from the disk under the latch.
            _ = tokio::task::spawn_blocking(move || kept_records::load(&local, shards.into_iter())).await;
        }
    }

    /// Makes each of `items` keep the records that it would clear: those in the trees, and those of the items
    /// before it.
    pub(super) fn keep_records(&self, replica: &ShardReplica, items: &mut [Item<'_>]) {
        for index in 0..items.len() {
            let (earlier, rest) = items.split_at_mut(index);
            let Some(item) = rest.first_mut().filter(|item| !item.clears.is_empty()) else { continue };
            let own_count = item.records.len();

            let inner = &self.node.inner;
            let mut keeper = RecordKeeper::new(inner, replica.time_ms(inner.time.now()), item.bytes as u64);
            for shard in &item.clears {
                let records = replica.tree(*shard).map(|tree| keeper.records_of(tree)).unwrap_or_default();
                item.records.extend(records.into_iter().map(|record| (*shard, record)));
            }
            keeper.finish();

            let unstored = earlier.iter().flat_map(|earlier| &earlier.records);
            item.records.extend(unstored.filter(|(shard, _)| item.clears.contains(shard)).cloned());
            if item.records.len() == own_count {
                continue;
            }

            // An item writes each key once. The sort is stable, so the item's own records prevail.
            item.records.sort_by(|(shard, one), (other_shard, other)| {
                (shard, &one.key).cmp(&(other_shard, &other.key))
            });
            item.records
                .dedup_by(|(shard, one), (other_shard, other)| shard == other_shard && one.key == other.key);

            // The record of a request must not survive if the request's own item is cancelled.
            let uncommitted = pending(replica).unwrap_or_default();
            let unread: Vec<_> = uncommitted.into_iter().filter(|op| !item.reads.contains(op)).collect();
            item.reads.extend(unread);
        }
    }
}

//! The steps between the evaluation of an item and its proposal to the replica. All run under the group's latch.

use super::{Item, Leader};
use crate::base::commit_records::decision_key;
use crate::cache::ranks::RankChanges;
use crate::evaluate::collections::tree_elements::add_element;
use crate::evaluate::idempotency_record::IdempotencyRecord;
use crate::evaluate::kept_records::RecordKeeper;
use crate::local_store::LocalStore;
use crate::namespaces::pending_reads::PendingReads;
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_catalog::{NamespaceId, ShardId, ShardRange, has_test_mutation};
use kvorum_engine::Attributes;
use kvorum_model::Effect;
use kvorum_replica::{ShardReplica, WriteSet};
use kvorum_sync::OpId;
use smallvec::SmallVec;

impl Item<'_> {
    /// Returns the writes for the replica of the group with these shards.
    pub fn take_writes(&mut self, namespace: NamespaceId, shards: ShardRange) -> WriteSet {
        // Writes that were encoded without the latch are valid only in a group that has all shards of its namespace.
        let has_all_shards = shards.count == namespace.shards();
        match self.encoded.take() {
            Some(writes) if has_all_shards => self.with_records(writes, shards),
            _ => self.encode(namespace, shards),
        }
    }

    /// Encodes the changes for the replica of the group with these shards. Each write is addressed by the offset of its
    /// shard within the group.
    pub(super) fn encode(&self, namespace: NamespaceId, shards: ShardRange) -> WriteSet {
        let mut writes = WriteSet::with_capacity(self.effects.len() + self.elements.len(), self.bytes);
        // The replica refuses an item with an offset outside its group.
        let offset = |shard: ShardId| shards.offset(shard).unwrap_or(u16::MAX);
        let offset_of = |key: &[u8]| if shards.count == 1 { 0 } else { offset(shard_of(namespace, key)) };

        for shard in self.clears.iter().copied() {
            writes.in_shard(offset(shard)).clear();
        }

        // Each replica finds a tree and its memtable once for consecutive writes to it.
        let mut effects: SmallVec<_, 32> =
            self.effects.iter().map(|effect| (offset_of(effect.key()), effect)).collect();
        effects.sort_unstable_by_key(|(offset, _)| *offset);
        if has_test_mutation!("write-omits-a-key") && effects.len() > 1 {
            effects.pop();
        }
        for (offset, effect) in effects {
            add_effect(writes.in_shard(offset), effect);
        }

        for (key, change) in self.elements.iter() {
            add_element(writes.in_shard(offset_of(change.owner.as_slice())), key, change);
        }

        for (shard, key, content) in &self.commit_records {
            match content {
                Some(content) => writes.in_shard(offset(*shard)).put(key, content, Attributes::default()),
                None => writes.in_shard(offset(*shard)).delete(key, Attributes::default()),
            }
        }

        self.with_records(writes, shards)
    }

    /// Adds the idempotency records to the encoded writes.
    fn with_records(&self, mut writes: WriteSet, shards: ShardRange) -> WriteSet {
        for (shard, IdempotencyRecord { key, value, expires_at }) in &self.records {
            let attributes = Attributes { expires_at: Some(*expires_at), tag: 0 };
            writes.in_shard(shards.offset(*shard).unwrap_or(u16::MAX)).put(key, value, attributes);
        }
        writes
    }

    /// Makes the item write the decision records of the shards that it clears again. Such a record holds the outcome of a
    /// transaction across groups, is stored in that transaction's home shard, and may still be needed by other groups.
    pub fn keep_decisions(&mut self, replica: &ShardReplica) {
        if self.clears.is_empty() {
            return;
        }
        let Some(transactions) = replica.transactions() else { return };

        for decision in transactions.decisions() {
            let home = decision.batch.home;
            if self.clears.contains(&home) {
                self.commit_records.push((home, decision_key(decision.slot), Some(decision.content.clone())));
            }
        }
    }

    /// Adds the changes that the item makes to the cached ranks of sorted sets and streams. It was proposed as `op`.
    pub fn note_ranks(
        &self,
        changes: &mut RankChanges,
        local: &LocalStore,
        namespace: NamespaceId,
        replica: &ShardReplica,
        op: OpId,
    ) {
        for effect in self.effects.iter().filter(|effect| RankChanges::may_concern(effect)) {
            let shard = shard_of(namespace, effect.key());
            let tree = replica.tree(shard).expect("the replica accepts only writes to its own shards");
            changes.add(&local.ranks, tree, op.version(), effect, shard.index, &self.elements);
        }
    }

    /// Invalidates the disk reads in progress for the keys that the item writes.
    pub fn outdate_reads(&self, pending_reads: &mut PendingReads) {
        if !self.clears.is_empty() {
            pending_reads.all_written();
        }
        for effect in &self.effects {
            pending_reads.written(effect.key());
        }
        for (_, record) in &self.records {
            pending_reads.outdate_readers(&record.key);
        }
    }
}

/// Makes each of `items` keep the idempotency records that it would clear: those in the trees, and those of the items
/// before it. An item is a log entry, and one that clears a shard deletes its records too, after which a retry would be
/// executed again.
pub fn keep_records(local: &LocalStore, replica: &ShardReplica, items: &mut [Item<'_>]) {
    for index in 0..items.len() {
        let (earlier, rest) = items.split_at_mut(index);
        let Some(item) = rest.first_mut().filter(|item| !item.clears.is_empty()) else { continue };
        let own_count = item.records.len();

        let mut keeper = RecordKeeper::new(local, replica.time_ms(local.time.now()), item.bytes as u64);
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
        item.records
            .sort_by(|(shard, one), (other_shard, other)| (shard, &one.key).cmp(&(other_shard, &other.key)));
        item.records
            .dedup_by(|(shard, one), (other_shard, other)| shard == other_shard && one.key == other.key);

        // The record of a request must not survive if the request's own item is cancelled.
        let uncommitted = Leader::pending(replica);
        let new_dependencies: Vec<_> =
            uncommitted.into_iter().filter(|op| !item.reads.contains(op)).collect();
        item.reads.extend(new_dependencies);
    }
}

/// Adds an effect to an item's write set.
fn add_effect(writes: &mut WriteSet, effect: &Effect<'_>) {
    with_user_key(effect.key(), |key| match effect {
        Effect::Put { value, expires_at, value_type, .. } => {
            writes.put(key, value.as_slice(), Attributes { expires_at: *expires_at, tag: value_type.tag() });
        }
        Effect::Delete { .. } => writes.delete(key, Attributes::default()),
    });
}

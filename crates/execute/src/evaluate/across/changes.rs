//! Divides the effects of a batch among its shards, and turns them into a log item on each leader.

use crate::base::commit_records::{ElementWrite, KeyChange, ShardChanges};
use crate::evaluate::idempotency_record::IdempotencyRecord;
use crate::evaluate::leader::Item;
use bytes::Bytes;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{NamespaceId, ShardId};
use kvorum_model::{Effect, Effects, ElementChange, ElementChanges, Value, ValueType};
use std::collections::BTreeMap;

/// The effects of commands in each of their namespaces.
pub(super) type Writes = BTreeMap<NamespaceId, Effects<'static>>;

/// Adds a namespace's effects to the changes of its shards: a flush, the writes of keys, and the writes of the elements
/// of large collections. Consecutive elements of one collection (their `owner`) form a run under its key.
pub(super) fn add_effects_by_shard(
    namespace: NamespaceId,
    effects: &Effects<'_>,
    shards: &mut BTreeMap<ShardId, ShardChanges>,
) {
    if effects.clears_all() {
        for shard in ShardId::all_of(namespace) {
            shards.entry(shard).or_default().clears = true;
        }
    }

    for effect in effects.as_slice() {
        shards.entry(shard_of(namespace, effect.key())).or_default().keys.push(match effect {
            Effect::Put { key, value, expires_at, value_type } => KeyChange {
                key: key.to_bytes(),
                value: Some(value.to_bytes()),
                expires_at: *expires_at,
                value_type: *value_type,
            },
            Effect::Delete { key } => KeyChange {
                key: key.to_bytes(),
                value: None,
                expires_at: None,
                value_type: ValueType::String,
            },
        });
    }

    // In descending order the purge markers come first. Added after the elements, they would remove those that the
    // batch has written into a purged range.
    for (key, change) in effects.elements().iter().rev() {
        let runs = &mut shards.entry(shard_of(namespace, change.owner.as_slice())).or_default().elements;
        match runs.last_mut().filter(|(owner, _)| owner == change.owner.as_slice()) {
            Some((_, run)) => run.push(element_write(key, change)),
            None => runs.push((change.owner.to_bytes(), vec![element_write(key, change)])),
        }
    }
}

pub(super) fn element_write(key: &[u8], change: &ElementChange<'_>) -> ElementWrite {
    let value = change.value.as_ref().map(Value::to_bytes);
    ElementWrite { key: Bytes::copy_from_slice(key), value, was_there: change.was_there }
}

/// Adds writes to the elements of the collection `owner` in the shard with this index.
pub fn add_elements(to: &mut ElementChanges<'static>, shard: u16, owner: &Bytes, run: &[ElementWrite]) {
    for ElementWrite { key, value, was_there } in run {
        let owner = Value::Owned(owner.clone());
        let value = value.clone().map(Value::Owned);
        to.set(shard, key, ElementChange { owner, value, was_there: *was_there });
    }
}

impl Item<'static> {
    /// Adds the writes of a batch to one shard of a namespace. These are its clear, keys, elements of large collections
    /// and idempotency records. The item also takes the batch's stamp, which is its place in the namespace's history.
    pub fn add_changes(&mut self, namespace: NamespaceId, changes: &ShardChanges) {
        let shard = ShardId { namespace: namespace.id(), index: changes.index };
        self.bytes += changes.bytes();
        self.stamp = Some(changes.stamp);
        self.clears.extend(changes.clears.then_some(shard));

        self.effects.extend(changes.keys.iter().cloned().map(
            |KeyChange { key, value, expires_at, value_type }| match value {
                Some(value) => {
                    Effect::Put { key: Value::Owned(key), value: Value::Owned(value), expires_at, value_type }
                }
                None => Effect::Delete { key: Value::Owned(key) },
            },
        ));

        for (owner, run) in &changes.elements {
            add_elements(&mut self.elements, shard.index, owner, run);
        }
        for KeyChange { key, value, expires_at, .. } in &changes.requests {
            let value = value.as_deref().unwrap_or_default().to_vec();
            let expires_at = expires_at.unwrap_or(0);
            self.records.push((shard, IdempotencyRecord { key: key.to_vec(), value, expires_at }));
        }
    }
}

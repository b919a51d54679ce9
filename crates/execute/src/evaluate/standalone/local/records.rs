//! Adds change records to the batches of a standalone node, in namespaces with a history.

use super::{LocalSite, written_tree};
use kvorum_catalog::ShardId;
use kvorum_engine::Attributes;
use kvorum_history::{ChangedKeys, Commit, Stamp, Window};
use kvorum_model::{Effect, ElementChange};

impl LocalSite<'_> {
    /// Returns the keys that the batch changes in a shard, or `None` if the shard has no history.
    #[inline]
    pub(super) fn changed_keys(&mut self, shard: ShardId) -> Option<&mut ChangedKeys> {
        let changes = self.changes.as_mut()?;
        self.latches.writer(shard).window.map(|_| changes.entry(shard).or_default())
    }

    #[inline]
    pub(super) fn record_effect(&mut self, shard: ShardId, effect: &Effect<'_>) {
        let Some(keys) = self.changed_keys(shard) else { return };
        match effect {
            Effect::Put { value, tag, .. } => keys.add_write(effect.key(), Some((*tag, value.as_slice()))),
            Effect::Delete { .. } => keys.add_write(effect.key(), None),
        }
    }

    #[inline]
    pub(super) fn record_element(&mut self, shard: ShardId, tree_key: &[u8], change: &ElementChange<'_>) {
        if let Some(keys) = self.changed_keys(shard) {
            keys.add_entry(tree_key, change.value.as_ref().map_or(0, |value| value.as_slice().len()));
        }
    }

    /// Adds the change records to the batch, with one stamp for each namespace. Returns the stamp of each shard.
    pub(super) fn add_records(&mut self) -> Vec<(ShardId, Stamp)> {
        let mut stamps: Vec<(ShardId, Stamp)> = Vec::new();
        for (shard, keys) in self.changes.iter_mut().flat_map(std::mem::take) {
            let namespace =
                self.local.namespaces.get(shard.namespace).expect("a written shard has a namespace");
            let tree = written_tree(self.local, shard);
            let writer = self.latches.writer(shard);

            let earlier = stamps.last().filter(|(other, _)| other.namespace == shard.namespace);
            let stamp = earlier.map_or_else(|| namespace.next_stamp(self.now_ms), |(_, stamp)| *stamp);
            let commit = Commit::in_order(stamp, writer.write(), writer.last_op().version());
            // The next batch has another stamp, so it must not share a version with this one.
            writer.close();
            keys.write(&commit, |key, value, attributes| {
                self.batch.put(tree, key, commit.op, value, attributes);
            });
            if let Some(window) = writer.window.filter(|_| keys.is_flushed()) {
                self.batch.put(tree, Window::KEY, commit.op, &window.encode(), Attributes::default());
            }
            stamps.push((shard, stamp));
        }
        stamps
    }

    /// Reports that the store has accepted the records with these stamps.
    pub(super) fn recorded(&mut self, stamps: &[(ShardId, Stamp)]) {
        for of_namespace in stamps.chunk_by(|one, other| one.0.namespace == other.0.namespace) {
            for (shard, stamp) in of_namespace {
                let window = self.latches.get_mut(*shard).and_then(|writer| writer.window.as_mut());
                window.into_iter().for_each(|window| window.reserved = *stamp);
            }
            let namespace =
                of_namespace.first().and_then(|(shard, _)| self.local.namespaces.get(shard.namespace));
            namespace.into_iter().for_each(|namespace| namespace.changed.notify_waiters());
        }
    }
}

//! Notes the writes of evaluated commands for the [change records](super::super::change_records) of their batch.

use super::LocalSite;
use kvorum_catalog::ShardId;
use kvorum_history::ChangedKeys;
use kvorum_model::{Effect, ElementChange};

impl LocalSite<'_> {
    /// Returns the keys that the batch changes in a shard, or `None` if the shard has no history.
    #[inline]
    pub(super) fn changed_keys(&mut self, shard: ShardId) -> Option<&mut ChangedKeys> {
        let changes = self.changes.as_mut()?;
        self.latches.writer(shard).window.map(|_| changes.of(shard))
    }

    #[inline]
    pub(super) fn record_effect(&mut self, shard: ShardId, effect: &Effect<'_>) {
        let Some(keys) = self.changed_keys(shard) else { return };
        match effect {
            Effect::Put { value, value_type, .. } => {
                keys.add_write(effect.key(), Some((value_type.tag(), value.as_slice())));
            }
            Effect::Delete { .. } => keys.add_write(effect.key(), None),
        }
    }

    #[inline]
    pub(super) fn record_element(&mut self, shard: ShardId, tree_key: &[u8], change: &ElementChange<'_>) {
        if let Some(keys) = self.changed_keys(shard) {
            keys.add_entry(tree_key, change.value.as_ref().map_or(0, |value| value.as_slice().len()));
        }
    }
}

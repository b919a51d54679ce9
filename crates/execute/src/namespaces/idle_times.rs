//! `OBJECT IDLETIME`. A namespace records the uses of its keys from the first such command on.
//!
//! A key may have been used just before that, or at another leader. Its idle time is therefore limited to the
//! time for which this node has seen the uses of its shard without a gap.

use super::last_uses::KeyHash;
use super::observation::{Leadership, Observation};
use crate::local_store::LocalStore;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{NamespaceId, ShardRange};
use kvorum_sync::OpId;
use parking_lot::Mutex;
use std::sync::atomic::Ordering::Relaxed;

impl LocalStore {
    /// Returns a lower bound for the milliseconds since `key` was last used. This node must be standalone or lead the
    /// key's group. `led_group` holds the shards and the next op id of that group, if the caller knows them. The first
    /// call makes the namespace record the uses of its keys.
    pub(crate) fn idle_ms(&self, id: NamespaceId, key: &[u8], led_group: Option<(ShardRange, OpId)>) -> u64 {
        let Some(namespace) = self.namespaces.get(id.id()) else { return 0 };
        let observation = namespace.observation.get_or_init(|| self.begin_observation());
        if let Some((shards, next)) = led_group {
            self.note_leadership(id, shards, next);
        }

        // The key may have been used unseen just before this node began to record uses, or to lead its shard.
        let leadership = observation.leaderships.lock().get(&shard_of(id, key).index).copied();
        let since_ms = leadership.map_or(observation.since_ms, |leadership| leadership.since_ms);
        let observed_ms = self.time.boot_ms().saturating_sub(since_ms);

        let unused_ms = self.namespaces.last_uses.idle_ms(KeyHash::of(id.id(), key), self.time.now());
        observed_ms.min(unused_ms.into())
    }

    /// Allocates the table of last uses, counts it against the node's memory, and makes commands record uses from now on.
    fn begin_observation(&self) -> Observation {
        // The table gets its full size at once, because it can lose a use while it grows.
        self.namespaces.last_uses.reserve(u64::MAX, self.settings.memory_bytes);
        self.lend_ranks();
        self.namespaces.records_uses.store(true, Relaxed);

        Observation { since_ms: self.time.boot_ms(), leaderships: Mutex::default() }
    }

    /// Records that this node evaluates commands as the leader of `shards`. In a new epoch or with other shards, the time
    /// for which it has seen the uses of their keys starts anew, which limits `OBJECT IDLETIME`.
    #[inline]
    pub(crate) fn note_leadership(&self, id: NamespaceId, shards: ShardRange, next: OpId) {
        let Some(namespace) = self.namespaces.recording_uses(id) else { return };
        let Some(observation) = namespace.observation.get() else { return };

        let epoch = next.epoch();
        let mut leaderships = observation.leaderships.lock();
        let latest = leaderships.get(&shards.first.index);
        if !latest.is_some_and(|latest| latest.shards == shards && latest.epoch == epoch) {
            let leadership = Leadership { shards, epoch, since_ms: self.time.boot_ms() };
            leaderships.extend(shards.iter().map(|shard| (shard.index, leadership)));
        }
    }
}

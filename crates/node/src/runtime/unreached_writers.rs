//! Client tracking while a node is unreachable. The leader of a shard announces its writes to the
//! nodes whose clients cache keys, so the writes of a leader that cannot reach this node go unnoticed.

use super::Cluster;
use kvorum_control::{Map, ShardRow};

/// How often caches are invalidated while an unreachable node leads.
const INVALIDATE_EVERY_MICROS: u64 = 1_000_000;

impl Cluster {
    /// Invalidates all copies of this node's clients if a node that it cannot reach may have written.
    pub(super) fn invalidate_for_unreached_writers(&self, map: &Map) {
        let is_unreachable = |store| store != self.me && !self.transport.is_up(store);
        let is_any_unreachable = map.addresses().into_iter().any(|(store, _)| is_unreachable(store));
        let (mut last, now) = (self.unreached_writers.lock(), super::now());
        // It may have led for a moment between two versions that this node has seen.
        let may_have_led =
            (is_any_unreachable || last.was_any_unreachable) && map.version != last.map_version;
        let leads =
            || map.shards.values().filter_map(ShardRow::manager).any(|(_, store)| is_unreachable(store));
        if may_have_led
            || is_any_unreachable && now.micros_since(last.invalidated) >= INVALIDATE_EVERY_MICROS && leads()
        {
            self.pubsub.invalidate_own_copies();
            last.invalidated = now;
        }
        (last.was_any_unreachable, last.map_version) = (is_any_unreachable, map.version);
    }
}

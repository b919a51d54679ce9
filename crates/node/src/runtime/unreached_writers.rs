//! Client tracking while a node is unreachable. The leader of a group announces its writes to the
//! nodes whose clients cache keys, so the writes of a leader that cannot reach this node go unnoticed.

use super::Cluster;
use kvorum_control::{GroupRow, Map};

/// How often client-side caches are invalidated while a node that this one cannot reach leads a replica
/// group.
const INVALIDATE_EVERY_MICROS: u64 = 1_000_000;

impl Cluster {
    /// Invalidates the caches of all of this node's clients if an unreachable node may have written, because
    /// its invalidations would not arrive. This is repeated at intervals for as long as such a node leads a group.
    pub(super) fn invalidate_for_unreached_writers(&self, map: &Map) {
        let is_unreachable = |store| store != self.me && !self.transport.is_up(store);
        let is_any_unreachable = map.addresses().into_iter().any(|(store, _)| is_unreachable(store));

        let mut last = self.checks.unreached_writers.lock();
        let now = super::now();

        // If the cluster map has changed, an unreachable node may have been a leader, and accepted writes, in
        // a version of the map that this node never saw.
        let may_have_led =
            (is_any_unreachable || last.was_any_unreachable) && map.version != last.map_version;
        let is_any_leading =
            || map.groups.values().filter_map(GroupRow::manager).any(|(_, store)| is_unreachable(store));
        let is_due = || now.micros_since(last.invalidated) >= INVALIDATE_EVERY_MICROS;
        if may_have_led || (is_any_unreachable && is_due() && is_any_leading()) {
            self.pubsub.invalidate_client_caches();
            last.invalidated = now;
        }

        last.was_any_unreachable = is_any_unreachable;
        last.map_version = map.version;
    }
}

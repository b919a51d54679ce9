//! Finds expired keys for notifications.

use super::expiry_queue::Scope;
use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::keys::{USER_KEYS_END, user_key};
use kvorum_catalog::namespace::NamespaceId;
use kvorum_engine::{Direction, FoundKind, View};
use kvorum_model::{EventClasses, Invariant, TAG_HASH};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Node {
    /// Returns whether there are subscriptions for which [`expired_keys`](Node::expired_keys) has to be
    /// called.
    pub fn publishes_key_changes(&self) -> bool {
        self.inner.pubsub.is_enabled()
    }

    /// Returns up to 1,000 keys that have expired and were not returned before. Keys are tracked only in
    /// namespaces that have expiry events enabled, or while clients cache values. `REAP` deletes them and
    /// publishes the events. Blocks if it has to scan all keys.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn expired_keys(&self) -> Result<Vec<(NamespaceId, Bytes)>> {
        let inner = &*self.inner;
        let (pubsub, now_ms) = (&inner.pubsub, inner.time.now());
        if !pubsub.due.is_scope_fresh(now_ms) && !self.refresh_expiring(now_ms)? {
            return Ok(Vec::new());
        }
        let named = |(name, key): (Arc<str>, Bytes)| Some((self.namespace(name.as_bytes())?, key));
        Ok(pubsub.due.take(now_ms).into_iter().filter_map(named).collect())
    }

    /// Scans the keys again if the queue is incomplete. Returns `false` if no namespace needs tracking.
    fn refresh_expiring(&self, now_ms: u64) -> Result<bool> {
        let inner = &*self.inner;
        let pubsub = &inner.pubsub;
        let is_told = |id: &NamespaceId| {
            let tells =
                |events: EventClasses| events.reports_expired_keys() || events.reports_expired_fields();
            !inner.namespaces.holds_expiry(id.id())
                && pubsub.events_of(*id).is_some_and(|(_, events)| pubsub.is_cached() || tells(events))
        };
        let namespaces: Vec<_> =
            inner.namespaces.all().map(|namespace| namespace.id).filter(is_told).collect();
        if namespaces.is_empty() {
            pubsub.due.clear();
            return Ok(false);
        }
        let scope = Scope { namespaces, led: self.led_shards() };
        if !pubsub.due.is_complete(&scope, now_ms) {
            self.read_expiring(&scope, now_ms)?;
        }
        Ok(true)
    }

    fn led_shards(&self) -> Option<BTreeSet<(String, u16)>> {
        let shards = self.cluster_status()?.shards;
        (!shards.is_empty()).then(|| {
            let led = shards
                .into_iter()
                .filter(|shard| shard.here.as_ref().is_some_and(|here| here.role == "leader"));
            led.map(|shard| (shard.namespace, shard.index)).collect()
        })
    }

    fn read_expiring(&self, scope: &Scope, now_ms: u64) -> Result<()> {
        let inner = &*self.inner;
        let due = &inner.pubsub.due;
        due.begin(scope, now_ms);
        let snapshot = inner.store.snapshot();
        for namespace in &scope.namespaces {
            let Some((name, events)) = inner.pubsub.events_of(*namespace) else { continue };
            let tells_all = inner.pubsub.is_cached() || events.reports_expired_keys();
            let is_led =
                |index: u16| scope.led.as_ref().is_none_or(|led| led.contains(&(name.to_string(), index)));
            for (_, tree) in inner.trees(*namespace).filter(|(shard, _)| is_led(shard.index)) {
                let all = &user_key(b"")[..]..USER_KEYS_END;
                for entry in tree.range(all, &View::newest().of(&snapshot), Direction::Forward)?.keys_only() {
                    let (key, found) = entry?;
                    if let (FoundKind::Value, Some(at)) = (found.kind, found.expires_at)
                        && (tells_all || found.tag == TAG_HASH)
                    {
                        due.add(&name, key.get(1..).expect_or_default(), at);
                    }
                }
            }
        }
        Ok(())
    }
}

//! Finds expired keys for notifications.

use super::expiry_queue::Scope;
use crate::local_store::LocalStore;
use bytes::Bytes;
use kvorum_catalog::keys::{USER_KEYS_END, user_key};
use kvorum_catalog::{NamespaceId, Result};
use kvorum_engine::{Direction, FoundKind, View};
use kvorum_model::{EventClasses, Invariant, ValueType};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns the namespace and index of each shard that this node leads, or `None` if it has all of them.
type LedShards<'l> = &'l dyn Fn() -> Option<BTreeSet<(String, u16)>>;

impl LocalStore {
    /// Returns expired keys of the shards that this node leads, each only once. May block.
    ///
    /// The caller deletes them. Notifications cannot wait until the clock is trusted, which takes an hour after each
    /// boot, so this leaves out only the keys that a step of the clock has made expire. A later scan finds those.
    pub fn expired_keys(&self, led: LedShards<'_>) -> Result<Vec<(NamespaceId, Bytes)>> {
        let pubsub = &self.pubsub;
        let now_ms = self.time.now();
        if !pubsub.due.is_scope_fresh(now_ms) && !self.refresh_expiring(led, now_ms)? {
            return Ok(Vec::new());
        }

        let with_namespace_id =
            |(name, key): (Arc<str>, Bytes)| Some((self.namespaces.named(name.as_bytes())?.id(), key));
        let expired = pubsub.due.take(now_ms, &self.time.skipped());
        Ok(expired.into_iter().filter_map(with_namespace_id).collect())
    }

    /// Scans the keys again if the queue of keys that expire soon is incomplete. Returns `false`, and clears that queue,
    /// if no namespace needs its expired keys reported.
    fn refresh_expiring(&self, led: LedShards<'_>, now_ms: u64) -> Result<bool> {
        let pubsub = &self.pubsub;
        let is_tracked = |id: &NamespaceId| {
            let reports_expiry =
                |events: EventClasses| events.reports_expired_keys() || events.reports_expired_fields();
            // A standby cannot delete keys, so their events are due when it is promoted.
            !self.namespaces.holds_expiry(id.id())
                && self.namespaces.get(id.id()).is_some_and(|known| known.access().allows_writes())
                && pubsub
                    .events_of(*id)
                    .is_some_and(|(_, events)| pubsub.is_cached() || reports_expiry(events))
        };

        let namespaces: Vec<_> =
            self.namespaces.all().map(|namespace| namespace.id()).filter(is_tracked).collect();
        if namespaces.is_empty() {
            pubsub.due.clear();
            return Ok(false);
        }

        let scope = Scope { namespaces, led: led() };
        if !pubsub.due.is_complete(&scope, now_ms) {
            self.read_expiring(&scope, now_ms)?;
        }
        Ok(true)
    }

    /// Scans the keys in `scope`, and adds those that have an expiry time to the queue.
    fn read_expiring(&self, scope: &Scope, now_ms: u64) -> Result<()> {
        let due = &self.pubsub.due;
        due.begin(scope, now_ms);

        let skipped = self.time.skipped();
        let snapshot = self.store.snapshot();

        for namespace in &scope.namespaces {
            let Some((name, events)) = self.pubsub.events_of(*namespace) else { continue };
            // If only the expiry of hash fields is reported, keys of other types need no tracking.
            let tracks_all_types = self.pubsub.is_cached() || events.reports_expired_keys();
            let is_led =
                |index: u16| scope.led.as_ref().is_none_or(|led| led.contains(&(name.to_string(), index)));

            for (_, tree) in self.trees(*namespace).filter(|(shard, _)| is_led(shard.index)) {
                let user_keys = &user_key(b"")[..]..USER_KEYS_END;
                for entry in
                    tree.range(user_keys, &View::newest().of(&snapshot), Direction::Forward)?.keys_only()
                {
                    let (key, found) = entry?;
                    if let (FoundKind::Value, Some(expires_at)) = (found.kind, found.expires_at)
                        && (tracks_all_types || ValueType::from_tag(found.tag) == ValueType::Hash)
                        && !skipped.contains(&expires_at)
                    {
                        due.add(&name, key.get(1..).expect_or_default(), expires_at);
                    }
                }
            }
        }
        Ok(())
    }
}

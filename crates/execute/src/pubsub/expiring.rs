//! Finds expired keys for notifications.

use super::expiry_queue::{Scope, TrackedTypes};
use crate::local_store::LocalStore;
use bytes::Bytes;
use kvorum_catalog::keys::{USER_KEYS_END, user_key};
use kvorum_catalog::{NamespaceId, Result};
use kvorum_engine::{Direction, FoundKind, View};
use kvorum_model::{Invariant, ValueType};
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
        // Finding out which shards this node leads is slow, so the scope of the queue is checked only at intervals.
        if !pubsub.expiry_queue.is_scope_fresh(now_ms) {
            let is_tracking = self.refresh_expiring(led, now_ms)?;
            if !is_tracking {
                return Ok(Vec::new());
            }
        }

        let with_namespace_id =
            |(name, key): (Arc<str>, Bytes)| Some((self.namespaces.named(name.as_bytes())?.id(), key));
        let expired = pubsub.expiry_queue.take(now_ms, &self.time.skipped());
        Ok(expired.into_iter().filter_map(with_namespace_id).collect())
    }

    /// Scans the keys again if the queue of keys that expire soon is incomplete. Returns `false`, and clears that queue,
    /// if no namespace needs its expired keys reported.
    fn refresh_expiring(&self, led: LedShards<'_>, now_ms: u64) -> Result<bool> {
        let pubsub = &self.pubsub;
        let with_types = |id: NamespaceId| Some((id, self.tracked_types(id)?));
        let namespaces: Vec<_> =
            self.namespaces.all().map(|namespace| namespace.id()).filter_map(with_types).collect();
        if namespaces.is_empty() {
            pubsub.expiry_queue.clear();
            return Ok(false);
        }

        let scope = Scope { namespaces, led: led() };
        if !pubsub.expiry_queue.is_complete(&scope, now_ms) {
            self.read_expiring(&scope, now_ms)?;
        }
        Ok(true)
    }

    /// Returns the types of keys whose expiry has to be reported in a namespace, if there are any.
    fn tracked_types(&self, id: NamespaceId) -> Option<TrackedTypes> {
        // A standby cannot delete keys, so their events are due when it is promoted.
        let can_delete = !self.namespaces.holds_expiry(id.id())
            && self.namespaces.get(id.id()).is_some_and(|known| known.access().allows_writes());
        if !can_delete {
            return None;
        }

        let (_, events) = self.pubsub.events_of(id)?;
        if self.pubsub.is_cached() || events.reports_expired_keys() {
            return Some(TrackedTypes::All);
        }
        events.reports_expired_fields().then_some(TrackedTypes::Hashes)
    }

    /// Scans the keys in `scope`, and adds those that have an expiry time to the queue. Keys whose time a recent step of
    /// the clock has skipped are left to a later scan, because they may only seem to have expired.
    fn read_expiring(&self, scope: &Scope, now_ms: u64) -> Result<()> {
        let queue = &self.pubsub.expiry_queue;
        queue.begin(scope, now_ms);

        let skipped = self.time.skipped();
        let snapshot = self.store.snapshot();

        for (namespace, types) in &scope.namespaces {
            let Some((name, _)) = self.pubsub.events_of(*namespace) else { continue };
            let tracks_all_types = *types == TrackedTypes::All;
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
                        // The first byte of a tree key is its kind.
                        queue.add(&name, key.get(1..).expect_or_default(), expires_at);
                    }
                }
            }
        }
        Ok(())
    }
}

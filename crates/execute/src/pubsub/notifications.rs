//! Keyspace notifications: which events are enabled, by namespace.

use super::{PubSub, Topic};
use kvorum_catalog::{Mode, NamespaceId};
use kvorum_model::{Effects, EventClasses, Listeners, NotificationSettings, Publication};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

impl PubSub {
    /// Sets the events that are enabled for a namespace. Only strong namespaces have any. The id of database 0 is
    /// remembered, because its events apply to all numbered databases.
    pub(crate) fn describe(&self, id: NamespaceId, name: &str, events: EventClasses) {
        if id.mode() == Mode::Strong {
            if id.number() == Some(0) {
                self.enabled.zero.store(id.id(), Relaxed);
            }
            self.enabled.namespaces.write().insert(id.id(), (name.into(), events));
            self.recompute_event_flags();
        }
    }

    /// Removes a dropped namespace.
    pub(crate) fn forget(&self, id: u16) {
        self.enabled.namespaces.write().remove(&id);
        self.recompute_event_flags();
    }

    /// Returns the name and the enabled events of a database. Numbered databases also use the setting of
    /// database 0.
    pub(super) fn events_of(&self, id: NamespaceId) -> Option<(Arc<str>, EventClasses)> {
        let namespaces = self.enabled.namespaces.read();
        let (name, own) = namespaces.get(&id.id())?;
        let is_numbered = id.number().is_some();
        let shared = if is_numbered { namespaces.get(&self.enabled.zero.load(Relaxed)) } else { None };

        let events = match shared {
            Some((_, shared)) => own.with(*shared),
            None => *own,
        };
        Some((Arc::clone(name), events))
    }

    /// Returns the notifications that a command in this namespace has to publish. `has_changed_keys` is whether it
    /// changed any key; otherwise it can only have missed one. Returns `None` if nothing needs publishing: neither keyspace
    /// events, nor writes for clients that cache values (`is_cached`) or wait for elements (`is_awaited`).
    pub(crate) fn notices(
        &self,
        id: NamespaceId,
        has_changed_keys: bool,
    ) -> Option<NotificationSettings<'_>> {
        // Check one flag first, so that commands that only read, which are the majority, do not pay for
        // notifications that are enabled only for writes.
        let wanted = if has_changed_keys { &self.enabled.is_any } else { &self.enabled.is_missed };
        if !wanted.load(Relaxed) {
            return None;
        }

        let is_cached = self.enabled.is_cached.load(Relaxed);
        let is_awaited = self.enabled.is_awaited.load(Relaxed);
        let is_wanted = |classes: EventClasses| is_cached || is_awaited || classes.is_on();
        let (database, classes) = self.events_of(id).filter(|(_, classes)| is_wanted(*classes))?;
        Some(NotificationSettings { classes, database, is_cached, is_awaited, listeners: self })
    }

    /// Returns the notifications for an event of the generic class, if the namespace has that class enabled.
    pub fn generic_event(&self, id: NamespaceId, event: &'static str, key: &[u8]) -> Vec<Publication> {
        self.notices(id, true).map(|notices| notices.generic_event(event, key)).unwrap_or_default()
    }

    /// Tracks the expiry times of writes that another node has evaluated, in case that node stops.
    pub fn track_expiries(&self, id: NamespaceId, effects: &[kvorum_model::Effect<'_>]) {
        let has_changed_keys = true;
        let Some(notices) = self.notices(id, has_changed_keys) else { return };
        if !notices.is_cached && !notices.classes.reports_expired_keys() {
            return;
        }

        for effect in effects {
            if let kvorum_model::Effect::Put { expires_at: Some(expires_at), .. } = effect {
                self.expiry_queue.add(&notices.database, effect.key(), *expires_at);
            }
        }
    }

    /// Returns whether any node has clients that use client-side caching.
    pub(super) fn is_cached(&self) -> bool {
        self.enabled.is_cached.load(Relaxed)
    }

    /// Returns whether writes must be published because clients of any node cache values or wait for
    /// elements.
    pub fn publishes_writes(&self) -> bool {
        self.is_cached() || self.enabled.is_awaited.load(Relaxed)
    }

    /// Returns a number that rises when the first client begins to cache values or to wait for elements. Commands that
    /// were evaluated before that have not announced their writes.
    pub(crate) fn audience_changes(&self) -> u64 {
        self.enabled.audience_changes.load(Acquire)
    }

    /// Returns the messages that announce `effects` to the clients that cache values or wait for elements. Also tracks the
    /// expiry times of the written keys.
    pub(crate) fn announcements(&self, id: NamespaceId, effects: &Effects<'_>) -> Vec<Publication> {
        let Some((database, _)) = self.events_of(id) else { return Vec::new() };
        self.track_expiries(id, effects.as_slice());

        let written = effects.as_slice().iter().map(|effect| Publication::written(effect.key(), &database));
        written.chain(effects.clears_all().then(Publication::any_written)).collect()
    }

    /// Recomputes the flags that say which keyspace events must be published, after a change of subscriptions
    /// or settings. The queue of expiring keys is cleared if neither caches nor notifications need it, and otherwise
    /// made to check again which keys it must track.
    pub(super) fn recompute_event_flags(&self) {
        // Serialised, so that the last call, which sees the newest state, determines the result.
        let _reviewing = self.enabled.reviewing.lock();

        let is_cached = self.subscribers(Topic::Written, b"") > 0;
        let is_awaited = self.subscribers(Topic::Awaited, b"") > 0;
        let has_notifications = self.enabled.namespaces.read().values().any(|(_, events)| events.is_on());
        let is_missed = self.enabled.namespaces.read().values().any(|(_, events)| events.reports_misses());

        self.enabled.is_missed.store(is_missed, Relaxed);
        let was_cached = self.enabled.is_cached.swap(is_cached, Relaxed);
        let was_awaited = self.enabled.is_awaited.swap(is_awaited, Relaxed);
        self.enabled.is_any.store(is_cached || is_awaited || has_notifications, Relaxed);
        if (is_cached && !was_cached) || (is_awaited && !was_awaited) {
            // This tells commands that were evaluated before now that they have not announced their writes.
            self.enabled.audience_changes.fetch_add(1, Release);
        }

        if is_cached || has_notifications {
            self.expiry_queue.invalidate_scope();
        } else {
            self.expiry_queue.clear();
        }
    }

    /// Returns whether changes of keys have to be published at all.
    pub fn is_enabled(&self) -> bool {
        self.enabled.is_any.load(Relaxed)
    }

    /// Invalidates the caches of all of this node's clients and wakes those that wait for elements, because
    /// publications may have been lost.
    pub fn invalidate_client_caches(&self) {
        if self.publishes_writes() {
            self.deliver(Publication::any_written());
        }
    }
}

impl Listeners for PubSub {
    fn has_subscribers(&self, publication: &Publication) -> bool {
        self.receivers(publication) > 0
    }

    fn may_have_group_readers(&self, key: &[u8]) -> bool {
        self.group_streams.contains(key)
    }

    fn will_expire(&self, database: &Arc<str>, key: &[u8], expires_at: u64) {
        self.expiry_queue.add(database, key, expires_at);
    }
}

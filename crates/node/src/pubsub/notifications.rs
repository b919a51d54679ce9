//! Keyspace notifications: which events are enabled, by namespace.

use super::{PubSub, Topic};
use kvorum_catalog::namespace::{Mode, NamespaceId};
use kvorum_model::{EventClasses, Listeners, Notices, Publication};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

impl PubSub {
    /// Sets the events that are enabled for a namespace.
    pub(crate) fn describe(&self, id: NamespaceId, name: &str, events: EventClasses) {
        if id.mode() == Mode::Strong {
            if id.number() == Some(0) {
                self.enabled.zero.store(id.id(), Relaxed);
            }
            self.enabled.namespaces.write().insert(id.id(), (name.into(), events));
            self.review();
        }
    }

    /// Removes a dropped namespace.
    pub(crate) fn forget(&self, id: u16) {
        self.enabled.namespaces.write().remove(&id);
        self.review();
    }

    /// The events enabled for a database. Numbered ones share the setting of database 0.
    pub(super) fn events_of(&self, id: NamespaceId) -> Option<(Arc<str>, EventClasses)> {
        let namespaces = self.enabled.namespaces.read();
        let (name, own) = namespaces.get(&id.id())?;
        let shared = id.number().and_then(|_| namespaces.get(&self.enabled.zero.load(Relaxed)));
        Some((Arc::clone(name), shared.map_or(*own, |(_, shared)| own.with(*shared))))
    }

    /// What a command on a namespace's keys has to publish. `changes`: whether it has changed any.
    pub(crate) fn notices(&self, id: NamespaceId, changes: bool) -> Option<Notices<'_>> {
        // Most commands only read, and should not pay for events of writes.
        let wanted = if changes { &self.enabled.is_any } else { &self.enabled.is_missed };
        if !wanted.load(Relaxed) {
            return None;
        }
        let is_cached = self.enabled.is_cached.load(Relaxed);
        let is_awaited = self.enabled.is_awaited.load(Relaxed);
        let is_wanted = |classes: EventClasses| is_cached || is_awaited || classes.is_on();
        let (database, classes) = self.events_of(id).filter(|(_, classes)| is_wanted(*classes))?;
        Some(Notices { classes, database, is_cached, is_awaited, listeners: self })
    }

    /// Whether clients of any node cache values.
    pub(super) fn is_cached(&self) -> bool {
        self.enabled.is_cached.load(Relaxed)
    }

    /// Whether writes must be published: clients of any node cache values or wait for elements.
    pub fn is_followed(&self) -> bool {
        self.is_cached() || self.enabled.is_awaited.load(Relaxed)
    }

    /// Recomputes the flags after a change of subscriptions or settings.
    pub(super) fn review(&self) {
        // Serialised, so that the last call, which sees the newest state, determines the result.
        let _one = self.enabled.reviewing.lock();
        let is_cached = self.subscribers(Topic::Written, b"") > 0;
        let is_awaited = self.subscribers(Topic::Awaited, b"") > 0;
        let is_told = self.enabled.namespaces.read().values().any(|(_, events)| events.is_on());
        let is_missed = self.enabled.namespaces.read().values().any(|(_, events)| events.tell_missed());
        self.enabled.is_missed.store(is_missed, Relaxed);
        self.enabled.is_cached.store(is_cached, Relaxed);
        self.enabled.is_awaited.store(is_awaited, Relaxed);
        self.enabled.is_any.store(is_cached || is_awaited || is_told, Relaxed);
        if is_cached || is_told {
            self.due.invalidate_scope();
        } else {
            self.due.clear();
        }
    }

    /// Whether changes of keys have to be published at all.
    pub(super) fn is_enabled(&self) -> bool {
        self.enabled.is_any.load(Relaxed)
    }

    /// Invalidates all copies of this node's own clients, and wakes those that wait for elements,
    /// because publications may have been lost.
    pub(crate) fn invalidate_own_copies(&self) {
        if self.is_followed() {
            self.deliver(Publication::any_written());
        }
    }
}

impl Listeners for PubSub {
    fn is_heard(&self, publication: &Publication) -> bool {
        self.receivers(publication) > 0
    }

    fn will_expire(&self, database: &Arc<str>, key: &[u8], expires_at: u64) {
        self.due.add(database, key, expires_at);
    }
}

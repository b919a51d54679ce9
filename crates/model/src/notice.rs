//! Keyspace notifications, and invalidations for clients that cache values.
//!
//! The messages are created when a command is evaluated, and travel with its reply: if the reply is
//! cancelled, so are the messages.

use crate::args::Args;
use crate::effects::{Effect, Effects};
use crate::element::earliest_field_expiry;
use crate::error::Stop;
use crate::event::{DELETED, Event, EventClasses, EventOrder, KeyChange};
use crate::internal_key::is_internal_key;
use crate::publication::{Audience, Publication};
use crate::reply::Reply;
use crate::spec::CommandSpec;
use crate::spec::flags::{Flags, Group};
use crate::value_type::ValueType;
use crate::view::{View, expired_since};
use bytes::Bytes;
use std::sync::Arc;

/// The subscribers to keyspace notifications.
pub trait Listeners {
    /// Whether a message would have any subscriber.
    fn has_subscribers(&self, publication: &Publication) -> bool;

    /// Whether clients may be blocked in `XREADGROUP` on this key.
    fn may_have_group_readers(&self, key: &[u8]) -> bool;

    /// Tracks a key of this database that will expire, so that the event can be published in time.
    fn will_expire(&self, database: &Arc<str>, key: &[u8], expires_at: u64);
}

/// The notifications that are enabled for a database.
pub struct NotificationSettings<'v> {
    /// The enabled events.
    pub classes: EventClasses,
    /// The database's number or name.
    pub database: Arc<str>,
    /// Whether any client uses client-side caching and so needs invalidations.
    pub is_cached: bool,
    /// Whether clients wait for elements of lists or sorted sets, or entries of streams.
    pub is_awaited: bool,
    /// The Pub/Sub subscriptions, which determine whether a notification has any recipient.
    pub listeners: &'v dyn Listeners,
}

impl NotificationSettings<'_> {
    /// Attaches the notifications about a command's effects to its reply, to be published when that is sent. `view` is
    /// the state before the command. If creating them fails, for example because a key has to be read from the disk
    /// first, the effects are discarded, because a command that stops must have none.
    pub fn add_to(
        &self,
        reply: Reply,
        spec: &'static CommandSpec,
        args: Args<'_>,
        view: &dyn View,
        now_ms: u64,
        effects: &mut Effects<'_>,
    ) -> Result<Reply, Stop> {
        // The commands of a script have added their own notifications.
        if reply.is_error() || spec.runs_scripts() {
            return Ok(reply);
        }

        let messages = self.messages(spec, args, view, now_ms, effects);
        if messages.is_err() {
            effects.clear();
        }
        Ok(reply.publishing(messages?))
    }

    /// Returns the messages that a command causes: keyspace notifications for missed and changed keys, and notices of
    /// written keys for caching or blocked clients. Also schedules the notifications for the expiry of those keys.
    /// `view` is the state before the command.
    fn messages(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        view: &dyn View,
        now_ms: u64,
        effects: &Effects<'_>,
    ) -> Result<Vec<Publication>, Stop> {
        let mut messages = Vec::new();
        let exists = |key: &[u8]| -> Result<bool, Stop> {
            Ok(view
                .meta(key)?
                .is_some_and(|meta| expired_since(meta.expires_at, view.expiry_time(now_ms)).is_none()))
        };

        if self.classes.reports_misses() && reports_key_misses(spec, args) {
            for key in spec.keys_of(args) {
                if !exists(key)? {
                    self.add_messages((EventClasses::MISSED, "keymiss"), key, &mut messages);
                }
            }
        }

        for effect in in_event_order(spec.event_order, args, effects) {
            if self.classes.is_on() {
                let is_put = matches!(effect, Effect::Put { .. });
                if is_put && self.classes.has(EventClasses::NEW) && !exists(effect.key())? {
                    self.add_messages((EventClasses::NEW, "new"), effect.key(), &mut messages);
                }

                let events = events_of(spec, args, effect, effects);
                // A command that stores an empty result deletes its destination key. Publish that `del` only
                // if the key existed.
                if events != [DELETED] || exists(effect.key())? {
                    for event in events {
                        self.add_messages(event, effect.key(), &mut messages);
                    }
                }
            }

            if self.is_cached || self.is_awaited && may_unblock_clients(spec, view, effect, self.listeners)? {
                messages.push(Publication::written(effect.key(), &self.database));
            }

            if let Effect::Put { value, expires_at, value_type, .. } = effect
                && (self.is_cached || self.classes.is_on())
            {
                let first_field_expiry = if *value_type == ValueType::Hash {
                    earliest_field_expiry(value.as_slice())
                } else {
                    None
                };
                self.schedule_expiry_notifications(effect.key(), *expires_at, first_field_expiry);
            }
        }

        Ok(messages)
    }

    /// Schedules notifications for the expiry of a key and of its earliest hash field, if any are wanted.
    fn schedule_expiry_notifications(
        &self,
        key: &[u8],
        expires_at: Option<u64>,
        first_field_expiry: Option<u64>,
    ) {
        let reports_fields = first_field_expiry.is_some() && self.classes.reports_expired_fields();
        if self.is_cached || self.classes.reports_expired_keys() || reports_fields {
            for time_ms in expires_at.into_iter().chain(first_field_expiry) {
                self.listeners.will_expire(&self.database, key, time_ms);
            }
        }
    }

    /// Returns the notifications for an event of the generic class, such as `move_to`.
    pub fn generic_event(&self, event: &'static str, key: &[u8]) -> Vec<Publication> {
        let mut messages = Vec::new();
        self.add_messages((EventClasses::GENERIC, event), key, &mut messages);
        messages
    }

    /// Adds an event's messages for the keyspace and keyevent channels, if its class and the kind of channel are
    /// enabled, and the channel has subscribers.
    fn add_messages(&self, (class, event): Event, key: &[u8], messages: &mut Vec<Publication>) {
        if !self.classes.has(class) {
            return;
        }

        let database = self.database.as_bytes();
        let mut add = |prefix: &[u8], name: &[u8], message: &[u8]| {
            let channel = Bytes::from([prefix, database, b"__:", name].concat());
            let message = Bytes::copy_from_slice(message);
            let publication = Publication { audience: Audience::Channel, channel, message };
            if self.listeners.has_subscribers(&publication) {
                messages.push(publication);
            }
        };

        if self.classes.has(EventClasses::BY_KEY) {
            add(b"__keyspace@", key, event.as_bytes());
        }
        if self.classes.has(EventClasses::BY_EVENT) {
            add(b"__keyevent@", event.as_bytes(), key);
        }
    }
}

/// Returns the effects in the order in which Redis publishes their events.
fn in_event_order<'e, 'r>(
    order: EventOrder,
    args: Args<'_>,
    effects: &'e Effects<'r>,
) -> Vec<&'e Effect<'r>> {
    let mut ordered: Vec<&Effect<'_>> =
        effects.as_slice().iter().filter(|effect| !is_internal_key(effect.key())).collect();
    // The sorts are stable, and put the effects for which the key is `false` first. Argument 1 is the source key.
    match order {
        EventOrder::AsChanged => {}
        EventOrder::DestinationFirst => ordered.sort_by_key(|effect| effect.key() == args.at(1)),
        EventOrder::DeletionsFirst => ordered.sort_by_key(|effect| matches!(effect, Effect::Put { .. })),
    }
    ordered
}

/// Returns the events for one effect: first the events recorded during evaluation, then the events from the
/// command's specification.
fn events_of(spec: &CommandSpec, args: Args<'_>, effect: &Effect<'_>, effects: &Effects<'_>) -> Vec<Event> {
    // Only the commands on streams and on hashes record events.
    let class = if spec.group == Group::Stream { EventClasses::STREAM } else { EventClasses::HASH };
    let mut events: Vec<Event> = effects.recorded_events(effect.key()).map(|name| (class, name)).collect();
    let change = KeyChange {
        command: spec.name,
        group: spec.group,
        args,
        key: effect.key(),
        is_deleted: matches!(effect, Effect::Delete { .. }),
        has_expiry: matches!(effect, Effect::Put { expires_at: Some(_), .. }),
        has_recorded_events: !events.is_empty(),
    };
    events.extend((spec.events)(&change));
    events
}

/// Returns whether the effect may unblock a waiting client, because elements have arrived or because none can
/// arrive any more.
fn may_unblock_clients(
    spec: &CommandSpec,
    view: &dyn View,
    effect: &Effect<'_>,
    listeners: &dyn Listeners,
) -> Result<bool, Stop> {
    Ok(match effect {
        Effect::Put { value_type: ValueType::List | ValueType::SortedSet, .. } => true,
        // Only some stream commands can unblock a reader; most only record which consumer has received which
        // entries.
        Effect::Put { value_type: ValueType::Stream, .. } => {
            spec.group != Group::Stream || spec.flags.has(Flags::WAKES_READERS)
        }
        // Overwriting or deleting a stream ends the wait of its group readers. `view` still has the former type.
        Effect::Put { .. } if !listeners.may_have_group_readers(effect.key()) => false,
        Effect::Put { .. } | Effect::Delete { .. } => {
            view.meta(effect.key())?.is_some_and(|meta| meta.value_type == ValueType::Stream)
        }
    })
}

/// Whether a command publishes lookups of missing keys.
fn reports_key_misses(spec: &CommandSpec, args: Args<'_>) -> bool {
    let reads = spec.flags.has(Flags::READONLY) || spec.flags.has(Flags::REPORTS_MISSES);
    let returns_old_value =
        spec.name == "set" && args.from(3).iter().any(|word| word.eq_ignore_ascii_case(b"GET"));
    // A name with `|` is that of a subcommand or of an internal command.
    (reads || returns_old_value) && !spec.runs_scripts() && !spec.name.contains('|')
}

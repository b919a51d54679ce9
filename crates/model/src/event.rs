//! Keyspace events: their classes, and the functions with which commands name them.

use crate::args::Args;
use crate::spec::flags::Group;
use std::fmt;

/// Classes of events: the setting `notify-keyspace-events`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EventClasses(u16);

/// Each event class with its letter in `notify-keyspace-events`, in Redis' order. The letter `A` stands for
/// all classes listed before `n`.
const LETTERS: [(char, EventClasses); 14] = [
    ('g', EventClasses::GENERIC),
    ('$', EventClasses::STRING),
    ('l', EventClasses::LIST),
    ('s', EventClasses::SET),
    ('h', EventClasses::HASH),
    ('z', EventClasses::SORTED_SET),
    ('x', EventClasses::EXPIRED),
    ('e', EventClasses::EVICTED),
    ('t', EventClasses::STREAM),
    ('d', EventClasses::MODULE),
    ('n', EventClasses::NEW),
    ('K', EventClasses::BY_KEY),
    ('E', EventClasses::BY_EVENT),
    ('m', EventClasses::MISSED),
];

/// The classes that the letter `A` stands for: all except new keys (`n`), key misses (`m`), and the keyspace
/// and keyevent channels (`K`, `E`).
const ALL: EventClasses = EventClasses((1 << 10) - 1);

impl EventClasses {
    pub(crate) const GENERIC: EventClasses = EventClasses(1);
    pub(crate) const STRING: EventClasses = EventClasses(1 << 1);
    pub(crate) const LIST: EventClasses = EventClasses(1 << 2);
    pub(crate) const SET: EventClasses = EventClasses(1 << 3);
    pub(crate) const HASH: EventClasses = EventClasses(1 << 4);
    pub(crate) const SORTED_SET: EventClasses = EventClasses(1 << 5);
    pub(crate) const EXPIRED: EventClasses = EventClasses(1 << 6);
    pub(crate) const EVICTED: EventClasses = EventClasses(1 << 7);
    pub(crate) const STREAM: EventClasses = EventClasses(1 << 8);
    pub(crate) const MODULE: EventClasses = EventClasses(1 << 9);
    pub(crate) const NEW: EventClasses = EventClasses(1 << 10);
    pub(crate) const BY_KEY: EventClasses = EventClasses(1 << 11);
    pub(crate) const BY_EVENT: EventClasses = EventClasses(1 << 12);
    pub(crate) const MISSED: EventClasses = EventClasses(1 << 13);

    /// Parses the letters of a `notify-keyspace-events` setting. Returns `None` if one is unknown.
    pub fn parse(text: &str) -> Option<EventClasses> {
        text.chars().try_fold(EventClasses::default(), |classes, letter| {
            let (_, class) = LETTERS.into_iter().chain([('A', ALL)]).find(|(known, _)| *known == letter)?;
            Some(classes.with(class))
        })
    }

    /// Returns the union of both sets of classes.
    #[must_use]
    pub fn with(self, other: EventClasses) -> EventClasses {
        EventClasses(self.0 | other.0)
    }

    pub(crate) fn has(self, other: EventClasses) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns whether publishing is enabled on the keyspace channels (`K`) or the keyevent channels (`E`).
    /// An event is published only if its class is enabled as well.
    pub fn is_on(self) -> bool {
        self.has(EventClasses::BY_KEY) || self.has(EventClasses::BY_EVENT)
    }

    /// Whether lookups of missing keys are published.
    pub fn reports_misses(self) -> bool {
        self.is_on() && self.has(EventClasses::MISSED)
    }

    /// Whether `expired` keyspace events are published.
    pub fn reports_expired_keys(self) -> bool {
        self.is_on() && self.has(EventClasses::EXPIRED)
    }

    /// Whether events are published for expired hash fields, or for hashes that are deleted because their
    /// last field expired.
    pub fn reports_expired_fields(self) -> bool {
        self.is_on() && (self.has(EventClasses::HASH) || self.has(EventClasses::GENERIC))
    }
}

impl fmt::Display for EventClasses {
    /// Writes the classes as the letters of `notify-keyspace-events`, with `A` in place of all those that it stands for.
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = self.has(ALL);
        if has_all {
            to.write_str("A")?;
        }

        for (letter, class) in LETTERS {
            let is_implied = has_all && ALL.has(class);
            if self.has(class) && !is_implied {
                write!(to, "{letter}")?;
            }
        }
        Ok(())
    }
}

/// An event: its class and name.
pub(crate) type Event = (EventClasses, &'static str);

/// The event for a deleted key.
pub(crate) const DELETED: Event = (EventClasses::GENERIC, "del");

/// The event for a key that was given a time to live.
pub(crate) const EXPIRY_SET: Event = (EventClasses::GENERIC, "expire");

/// The event for a key whose time to live has ended.
pub(crate) const EXPIRED: Event = (EventClasses::EXPIRED, "expired");

/// The event for a key that was deleted to keep its namespace below its size limit.
pub(crate) const EVICTED: Event = (EventClasses::EVICTED, "evicted");

/// Returns a command's events for one key that it changed, in Redis' order. They follow the events that the
/// command recorded during its evaluation. Called only after a successful evaluation, and only if
/// notifications are enabled.
pub(crate) type EventsFn = fn(&KeyChange<'_>) -> Vec<Event>;

/// The order in which the keys of a command are reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EventOrder {
    /// Keyspace events are published in the order in which the command changed the keys.
    AsChanged,
    /// The keyspace events of the destination key are published before those of the source key, which is the
    /// first argument.
    DestinationFirst,
    /// The keyspace events of deleted keys are published before those of written ones.
    DeletionsFirst,
}

/// The change of one key by a command.
pub(crate) struct KeyChange<'c> {
    /// The command's name in the table.
    pub(crate) command: &'static str,
    pub(crate) group: Group,
    pub(crate) args: Args<'c>,
    pub(crate) key: &'c [u8],
    pub(crate) is_deleted: bool,
    /// Whether the key has a time to live after the change.
    pub(crate) has_expiry: bool,
    /// Whether the command recorded events for the key during its evaluation.
    pub(crate) has_recorded_events: bool,
}

impl KeyChange<'_> {
    /// Returns the event `name`, or only `del` if the command deleted the key instead of writing it.
    pub(crate) fn written(&self, class: EventClasses, name: &'static str) -> Vec<Event> {
        vec![if self.is_deleted { DELETED } else { (class, name) }]
    }

    /// Returns the event `name`, followed by `del` if the command removed the collection's last element.
    pub(crate) fn modified(&self, class: EventClasses, name: &'static str) -> Vec<Event> {
        std::iter::once((class, name)).chain(self.is_deleted.then_some(DELETED)).collect()
    }

    fn class_of_group(&self) -> EventClasses {
        match self.group {
            Group::String => EventClasses::STRING,
            Group::List => EventClasses::LIST,
            Group::Set => EventClasses::SET,
            Group::Hash => EventClasses::HASH,
            Group::SortedSet | Group::Geo => EventClasses::SORTED_SET,
            _ => EventClasses::GENERIC,
        }
    }
}

/// The default [`EventsFn`]: one event with the command's name, in the class of its group.
pub(crate) fn named_after_command(change: &KeyChange<'_>) -> Vec<Event> {
    match change.class_of_group() {
        class @ (EventClasses::STRING | EventClasses::GENERIC) => change.written(class, change.command),
        class => change.modified(class, change.command),
    }
}

/// The events of a command that stores a collection: its name, or only `del` if the result is empty.
pub(crate) fn result_stored(change: &KeyChange<'_>) -> Vec<Event> {
    change.written(change.class_of_group(), change.command)
}

/// The events of a command that overwrites a string.
pub(crate) fn string_set(change: &KeyChange<'_>) -> Vec<Event> {
    change.written(EventClasses::STRING, "set")
}

/// Returns `del` if the command deleted the key, and no event otherwise. For commands that record all their
/// other events during evaluation.
pub(crate) fn only_deletion(change: &KeyChange<'_>) -> Vec<Event> {
    change.is_deleted.then_some(DELETED).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_formatted_as_in_redis() {
        for (given, told) in
            [("KEA", "AKE"), ("g$lKn", "g$lnK"), ("", ""), ("xE", "xE"), ("Eg$lshzxetd", "AE")]
        {
            assert_eq!(EventClasses::parse(given).unwrap().to_string(), told);
        }
        assert_eq!(EventClasses::parse("KQ"), None);
        let parse = |text| EventClasses::parse(text).unwrap();
        assert!(!parse("A").is_on() && !parse("x").reports_expired_keys());
        assert!(parse("KA").is_on() && parse("Ex").reports_expired_keys());
    }
}

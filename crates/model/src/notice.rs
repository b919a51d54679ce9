//! Keyspace notifications, and invalidations for clients that cache values.
//!
//! The messages are created when a command is evaluated, and travel with its reply: if the reply is
//! cancelled, so are the messages.

use crate::args::Args;
use crate::command::blocking::BlockingCall;
use crate::effects::{Effect, Effects};
use crate::element::fields_due_from;
use crate::error::Stop;
use crate::publication::{Audience, Publication};
use crate::reply::Reply;
use crate::spec::CommandSpec;
use crate::spec::flags::{Flags, Group};
use crate::view::{TAG_HASH, TAG_LIST, TAG_SORTED_SET, TAG_STREAM, View, gone_since};
use bytes::Bytes;
use std::fmt;
use std::sync::Arc;

/// Classes of events: the setting `notify-keyspace-events`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EventClasses(u16);

/// Each class with its letter, in Redis' order. Those before `n` together are `A`.
const LETTERS: [(char, EventClasses); 14] = [
    ('g', EventClasses::GENERIC),
    ('$', EventClasses::STRING),
    ('l', EventClasses::LIST),
    ('s', EventClasses::SET),
    ('h', EventClasses::HASH),
    ('z', EventClasses::SORTED_SET),
    ('x', EventClasses::EXPIRED),
    ('e', EventClasses(1 << 7)),
    ('t', EventClasses::STREAM),
    ('d', EventClasses(1 << 9)),
    ('n', EventClasses::NEW),
    ('K', EventClasses::BY_KEY),
    ('E', EventClasses::BY_EVENT),
    ('m', EventClasses::MISSED),
];

/// The classes in `A`: all except new keys, missed keys, and the two ways of publishing.
const ALL: EventClasses = EventClasses((1 << 10) - 1);

impl EventClasses {
    const GENERIC: EventClasses = EventClasses(1);
    const STRING: EventClasses = EventClasses(1 << 1);
    const LIST: EventClasses = EventClasses(1 << 2);
    const SET: EventClasses = EventClasses(1 << 3);
    const HASH: EventClasses = EventClasses(1 << 4);
    const SORTED_SET: EventClasses = EventClasses(1 << 5);
    const EXPIRED: EventClasses = EventClasses(1 << 6);
    const STREAM: EventClasses = EventClasses(1 << 8);
    const NEW: EventClasses = EventClasses(1 << 10);
    const BY_KEY: EventClasses = EventClasses(1 << 11);
    const BY_EVENT: EventClasses = EventClasses(1 << 12);
    const MISSED: EventClasses = EventClasses(1 << 13);

    /// Parses the letters; `None` if one is unknown.
    pub fn parse(text: &str) -> Option<EventClasses> {
        text.chars().try_fold(EventClasses::default(), |classes, letter| {
            let (_, class) = LETTERS.into_iter().chain([('A', ALL)]).find(|(known, _)| *known == letter)?;
            Some(classes.with(class))
        })
    }

    /// The union of both.
    #[must_use]
    pub fn with(self, other: EventClasses) -> EventClasses {
        EventClasses(self.0 | other.0)
    }

    fn has(self, other: EventClasses) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether events are published, which takes a class of events and at least one way of
    /// publishing.
    pub fn is_on(self) -> bool {
        self.has(EventClasses::BY_KEY) || self.has(EventClasses::BY_EVENT)
    }

    /// Whether lookups of missing keys are published.
    pub fn tell_missed(self) -> bool {
        self.is_on() && self.has(EventClasses::MISSED)
    }

    /// Whether expired keys are published.
    pub fn tell_expired(self) -> bool {
        self.is_on() && self.has(EventClasses::EXPIRED)
    }

    /// Whether events are published for expired hash fields, or for hashes that are deleted because their
    /// last field expired.
    pub fn tell_fields(self) -> bool {
        self.is_on() && (self.has(EventClasses::HASH) || self.has(EventClasses::GENERIC))
    }
}

impl fmt::Display for EventClasses {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = self.has(ALL);
        if has_all {
            to.write_str("A")?;
        }
        let told = LETTERS.into_iter().filter(|(_, class)| self.has(*class) && !(has_all && ALL.has(*class)));
        told.into_iter().try_for_each(|(letter, _)| write!(to, "{letter}"))
    }
}

/// The subscriptions to notifications.
pub trait Listeners {
    /// Whether a message would have any subscriber.
    fn is_heard(&self, publication: &Publication) -> bool;

    /// Tracks a key of this database that will expire, so that the event can be published in time.
    fn will_expire(&self, database: &Arc<str>, key: &[u8], expires_at: u64);
}

/// The notifications that are enabled for a database.
pub struct Notices<'v> {
    /// The enabled events.
    pub classes: EventClasses,
    /// The database's number or name.
    pub database: Arc<str>,
    /// Whether clients cache values.
    pub is_cached: bool,
    /// Whether clients wait for elements of lists or sorted sets, or entries of streams.
    pub is_awaited: bool,
    /// The subscriptions.
    pub listeners: &'v dyn Listeners,
}

/// An event: its class and name.
type Event = (EventClasses, &'static str);

const DELETED: Event = (EventClasses::GENERIC, "del");

impl Notices<'_> {
    /// Adds the notifications about a command's effects to its reply. `view`: the state before the
    /// command.
    pub fn add_to(
        &self,
        reply: Reply,
        (spec, args): (&'static CommandSpec, Args<'_>),
        view: &dyn View,
        now_ms: u64,
        effects: &mut Effects<'_>,
    ) -> Result<Reply, Stop> {
        // The commands of a script have added their own notifications.
        if reply.is_error() || spec.runs_scripts() {
            return Ok(reply);
        }
        let messages = self.messages((spec, args), view, now_ms, effects);
        if messages.is_err() {
            effects.clear();
        }
        Ok(reply.publishing(messages?))
    }

    fn messages(
        &self,
        (spec, args): (&'static CommandSpec, Args<'_>),
        view: &dyn View,
        now_ms: u64,
        effects: &Effects<'_>,
    ) -> Result<Vec<Publication>, Stop> {
        let mut messages = Vec::new();
        let is_there = |key: &[u8]| -> Result<bool, Stop> {
            Ok(view.meta(key)?.is_some_and(|meta| gone_since(meta.expires_at, now_ms).is_none()))
        };
        if self.classes.tell_missed() && looks_keys_up(spec) {
            for key in spec.keys_of(args) {
                if !is_there(key)? {
                    self.tell((EventClasses::MISSED, "keymiss"), key, &mut messages);
                }
            }
        }
        let mut changed: Vec<&Effect<'_>> = effects.as_slice().iter().collect();
        if is_move(spec) && changed.first().is_some_and(|effect| effect.key() == args.at(1)) {
            // Redis publishes the event of the addition first.
            changed.reverse();
        }
        if spec.name.starts_with("rename") {
            changed.sort_by_key(|effect| matches!(effect, Effect::Put { .. }));
        }
        for effect in changed {
            if self.classes.is_on() {
                let is_put = matches!(effect, Effect::Put { .. });
                if is_put && self.classes.has(EventClasses::NEW) && !is_there(effect.key())? {
                    self.tell((EventClasses::NEW, "new"), effect.key(), &mut messages);
                }
                let class =
                    if spec.group == Group::Stream { EventClasses::STREAM } else { EventClasses::HASH };
                let mut told: Vec<Event> = effects.told(effect.key()).map(|event| (class, event)).collect();
                if names_its_events(spec) {
                    told.extend((class == EventClasses::HASH && !is_put).then_some(DELETED));
                } else if spec.name == "reap" && !told.is_empty() {
                    // A hash is deleted when its last field expires, as if that field had been deleted.
                    told.extend((!is_put).then_some(DELETED));
                } else if spec.name != "reap" || !is_put {
                    told.extend(events(spec, args, effect));
                }
                // An empty result deletes the key, which may not have existed.
                if told != [DELETED] || is_there(effect.key())? {
                    told.into_iter().for_each(|event| self.tell(event, effect.key(), &mut messages));
                }
            }
            if self.is_cached || self.is_awaited && gives_elements(spec, view, effect)? {
                messages.push(Publication::written(effect.key(), &self.database));
            }
            if let Effect::Put { value, expires_at, tag, .. } = effect
                && (self.is_cached || self.classes.is_on())
            {
                let of_fields = if *tag == TAG_HASH { fields_due_from(value.as_slice()) } else { None };
                self.await_expiry(effect.key(), *expires_at, of_fields);
            }
        }
        Ok(messages)
    }

    /// Schedules notifications for the expiry of a key and of its earliest hash field, if any are wanted.
    fn await_expiry(&self, key: &[u8], expires_at: Option<u64>, of_fields: Option<u64>) {
        let of_hash = of_fields.is_some() && self.classes.tell_fields();
        if self.is_cached || self.classes.tell_expired() || of_hash {
            let times = expires_at.into_iter().chain(of_fields);
            times.for_each(|at| self.listeners.will_expire(&self.database, key, at));
        }
    }

    fn tell(&self, (class, event): Event, key: &[u8], messages: &mut Vec<Publication>) {
        if !self.classes.has(class) {
            return;
        }
        let database = self.database.as_bytes();
        let mut add = |prefix: &[u8], name: &[u8], message: &[u8]| {
            let channel = Bytes::from([prefix, database, b"__:", name].concat());
            let message = Bytes::copy_from_slice(message);
            let publication = Publication { audience: Audience::Channel, channel, message };
            if self.listeners.is_heard(&publication) {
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

/// Returns whether the effect may unblock a waiting client, because elements have arrived or because none can
/// arrive any more.
fn gives_elements(spec: &CommandSpec, view: &dyn View, effect: &Effect<'_>) -> Result<bool, Stop> {
    Ok(match effect {
        Effect::Put { tag: TAG_LIST | TAG_SORTED_SET, .. } => true,
        // Most stream commands only record which consumer has received which entries.
        Effect::Put { tag: TAG_STREAM, .. } => {
            spec.group != Group::Stream || matches!(spec.name, "xadd" | "xgroup|destroy")
        }
        Effect::Put { .. } => false,
        Effect::Delete { key } => view.meta(key.as_slice())?.is_some_and(|meta| meta.tag == TAG_STREAM),
    })
}

/// Returns whether a command records its events itself, because they cannot be derived from its name. This
/// applies to stream commands and to commands that set or remove the time to live of hash fields.
fn names_its_events(spec: &CommandSpec) -> bool {
    let of_fields = ["hexpire", "hpexpire", "hexpireat", "hpexpireat", "hpersist", "hgetex", "hsetex"];
    spec.group == Group::Stream || of_fields.contains(&spec.name)
}

/// Whether a command publishes lookups of missing keys.
fn looks_keys_up(spec: &CommandSpec) -> bool {
    let reads = spec.flags.has(Flags::READONLY) || matches!(spec.name, "getex" | "getdel");
    reads && !spec.runs_scripts() && !spec.name.contains('|')
}

/// The events for an effect of a command, in Redis' order.
fn events(spec: &'static CommandSpec, args: Args<'_>, effect: &Effect<'_>) -> Vec<Event> {
    let is_put = matches!(effect, Effect::Put { .. });
    let expire = (EventClasses::GENERIC, "expire");
    if !is_put && matches!(spec.name, "set" | "setv") {
        // The value was set with an expiry that has already passed.
        return vec![(EventClasses::STRING, "set"), expire, (EventClasses::EXPIRED, "expired")];
    }
    let (event, removes) = event(spec, args, effect);
    let further = match (spec.name, effect) {
        _ if is_move(spec) && args.at(1) == args.at(2) => Some(popped(spec, args)),
        ("setex" | "psetex", Effect::Put { .. }) => Some(expire),
        ("set" | "setv", Effect::Put { expires_at: Some(_), .. }) if gives_time(args) => Some(expire),
        _ => None,
    };
    let first = (is_put || removes).then_some(event);
    let is_deleted = !is_put && !matches!(event.1, "rename_from" | "expired");
    first.into_iter().chain(further).chain(is_deleted.then_some(DELETED)).collect()
}

/// Whether `SET` has an option with a time to live, and not `KEEPTTL`.
fn gives_time(args: Args<'_>) -> bool {
    let is_time = |word: &&[u8]| {
        [&b"EX"[..], b"PX", b"EXAT", b"PXAT"].iter().any(|name| word.eq_ignore_ascii_case(name))
    };
    args.from(3).iter().any(is_time)
}

/// The event for the source list of `LMOVE` and `RPOPLPUSH`.
fn popped(spec: &CommandSpec, args: Args<'_>) -> Event {
    let from_left = matches!(spec.name, "lmove" | "blmove") && args.at(3).eq_ignore_ascii_case(b"LEFT");
    (EventClasses::LIST, if from_left { "lpop" } else { "rpop" })
}

/// Whether a command moves an element from one list to another.
fn is_move(spec: &CommandSpec) -> bool {
    matches!(spec.name, "lmove" | "rpoplpush" | "blmove" | "brpoplpush")
}

/// The argument after a counted list of keys.
fn behind_keys<'r>(spec: &CommandSpec, args: Args<'r>) -> &'r [u8] {
    let count = if BlockingCall::is(spec) { 2 } else { 1 };
    let keys = args.get(count).and_then(crate::number::parse_u64).and_then(|keys| usize::try_from(keys).ok());
    keys.and_then(|keys| args.get(keys.checked_add(count + 1)?)).unwrap_or_default()
}

/// The event of a command, and whether it is also published if the key was deleted as a result.
fn event(spec: &'static CommandSpec, args: Args<'_>, effect: &Effect<'_>) -> (Event, bool) {
    let generic = |name| ((EventClasses::GENERIC, name), false);
    let string = |name| ((EventClasses::STRING, name), false);
    let is_source = effect.key() == args.at(1);
    match spec.name {
        "set" | "setnx" | "setex" | "psetex" | "setv" | "getset" | "mset" | "msetnx" | "bitop" => {
            string("set")
        }
        "incr" | "decr" | "incrby" | "decrby" => string("incrby"),
        "setbit" | "bitfield" => string("setbit"),
        "pfadd" | "pfmerge" => string("pfadd"),
        "append" | "setrange" | "incrbyfloat" => string(spec.name),
        "expire" | "pexpire" | "expireat" | "pexpireat" => generic("expire"),
        "getex" if matches!(effect, Effect::Put { expires_at: None, .. }) => generic("persist"),
        "getex" => generic("expire"),
        "copy" => generic("copy_to"),
        "rename" | "renamenx" if is_source => ((EventClasses::GENERIC, "rename_from"), true),
        "rename" | "renamenx" => generic("rename_to"),
        "reap" => ((EventClasses::EXPIRED, "expired"), true),
        "smove" if is_source => ((EventClasses::SET, "srem"), true),
        "smove" => ((EventClasses::SET, "sadd"), false),
        _ if is_move(spec) && effect.key() != args.at(2) => (popped(spec, args), true),
        "lmove" | "blmove" if args.at(4).eq_ignore_ascii_case(b"RIGHT") => {
            ((EventClasses::LIST, "rpush"), false)
        }
        _ if is_move(spec) => ((EventClasses::LIST, "lpush"), false),
        "lmpop" | "blmpop" if behind_keys(spec, args).eq_ignore_ascii_case(b"LEFT") => {
            ((EventClasses::LIST, "lpop"), true)
        }
        "lmpop" | "blmpop" | "brpop" => ((EventClasses::LIST, "rpop"), true),
        "zmpop" | "bzmpop" if behind_keys(spec, args).eq_ignore_ascii_case(b"MIN") => {
            ((EventClasses::SORTED_SET, "zpopmin"), true)
        }
        "zmpop" | "bzmpop" | "bzpopmax" => ((EventClasses::SORTED_SET, "zpopmax"), true),
        "blpop" => ((EventClasses::LIST, "lpop"), true),
        "bzpopmin" => ((EventClasses::SORTED_SET, "zpopmin"), true),
        "zincrby" => ((EventClasses::SORTED_SET, "zincr"), false),
        "zadd" if crate::command::sorted_set::add::increments(args) => {
            ((EventClasses::SORTED_SET, "zincr"), false)
        }
        "geoadd" => ((EventClasses::SORTED_SET, "zadd"), false),
        "georadius" | "georadiusbymember" => ((EventClasses::SORTED_SET, "georadiusstore"), false),
        "sort" => ((EventClasses::LIST, "sortstore"), false),
        "hmset" | "hsetnx" => ((EventClasses::HASH, "hset"), false),
        "hgetdel" => ((EventClasses::HASH, "hdel"), true),
        "lpushx" => ((EventClasses::LIST, "lpush"), false),
        "rpushx" => ((EventClasses::LIST, "rpush"), false),
        name => by_group(spec, name),
    }
}

/// The event of a command that has the same name. A command that stores a result publishes only the
/// deletion if the result is empty.
fn by_group(spec: &'static CommandSpec, name: &'static str) -> (Event, bool) {
    let class = match spec.group {
        Group::List => EventClasses::LIST,
        Group::Set => EventClasses::SET,
        Group::Hash => EventClasses::HASH,
        Group::SortedSet | Group::Geo => EventClasses::SORTED_SET,
        _ => EventClasses::GENERIC,
    };
    let removes = class != EventClasses::GENERIC && !name.ends_with("store");
    ((class, name), removes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_told_as_redis_does() {
        for (given, told) in
            [("KEA", "AKE"), ("g$lKn", "g$lnK"), ("", ""), ("xE", "xE"), ("Eg$lshzxetd", "AE")]
        {
            assert_eq!(EventClasses::parse(given).unwrap().to_string(), told);
        }
        assert_eq!(EventClasses::parse("KQ"), None);
        let parse = |text| EventClasses::parse(text).unwrap();
        assert!(!parse("A").is_on() && !parse("x").tell_expired());
        assert!(parse("KA").is_on() && parse("Ex").tell_expired());
    }
}

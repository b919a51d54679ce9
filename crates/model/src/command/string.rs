//! Strings: reading and writing whole values.

use super::access::{OW_INSERT, OW_UPDATE, RO_ACCESS, RW_ACCESS_DELETE, RW_ACCESS_UPDATE};
use super::compare::{IFDEQ, IFDNE, IFEQ, IFNE};
use super::expiry::{self, EXPIRATION_OF_GETEX, EXPIRATION_OF_SET, Expiration, Unit};
use super::set_options::SetOptions;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::{EXPIRED, EXPIRY_SET, Event, EventClasses, KeyChange, string_set};
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY, VALUE};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Dependence, Run, StringWrite};
use crate::view::Record;

const READ: Flags = Flags::READONLY.with(Flags::FAST);
const WRITE: Flags = Flags::WRITE.with(Flags::DENYOOM);
const QUICK_WRITE: Flags = WRITE.with(Flags::FAST);

const CONDITION: Argument = Argument::one_of(
    "condition",
    &[
        Argument::word("nx", "NX"),
        Argument::word("xx", "XX"),
        IFEQ.since("8.4.0"),
        IFNE.since("8.4.0"),
        IFDEQ.since("8.4.0"),
        IFDNE.since("8.4.0"),
    ],
)
.since("2.6.12")
.optional();
const IF_VERSION: Argument = Argument::integer("version").token("IFVERSION").optional();
const SET_ARGUMENTS: &[Argument] = &[
    KEY,
    VALUE,
    CONDITION,
    Argument::word("get", "GET").since("6.2.0").optional(),
    EXPIRATION_OF_SET,
    IF_VERSION,
];

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::String, Run::Data(run)).category(Categories::STRING)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("get", 2, get)
        .key(RO_ACCESS)
        .flags(READ)
        .reads_string()
        .arguments(&[KEY])
        .docs("1.0.0", "Returns the value of a key."),
    spec("getv", 2, getv)
        .key(RO_ACCESS)
        .flags(READ.with(Flags::LABELLED))
        .arguments(&[KEY])
        .reports_version()
        .permitted_as("get")
        .docs(
            super::SINCE_0_1,
            "Returns the value, version and label of a key. The label is normally `stable`. In a strong \
             namespace, it can be `old` or `new` while a write is in flight, or `stale:` and the age in \
             milliseconds for a stale read.",
        ),
    spec("conflicts", 2, conflicts).key(RO_ACCESS).flags(READ).arguments(&[KEY]).docs(
        super::SINCE_0_1,
        "Returns up to 16 concurrent writes that lost against a key's value, newest first and with their \
             versions, in an available namespace that keeps conflicts.",
    ),
    spec("set", -3, set)
        .key(&["RW", "access", "update", "variable_flags"])
        .flags(WRITE)
        .arguments(SET_ARGUMENTS)
        .available(Available::If(dependence_of_set))
        .writes_string(set_as_plain_write)
        .differs(
            "Adds `IFVERSION version`, which writes only if the key has this version (0 means that it does not exist) and \
             otherwise returns `CONFLICT <current version>`. It cannot be combined with another condition.",
        )
        .events(set_events)
        .key_access(set_access)
        .uses_version(|args| SetOptions::mentions(args, &["IFVERSION"]))
        .docs(
            "1.0.0",
            "Sets the value of a key, normally replacing a value of any type. `IFVERSION` cannot be combined \
             with another condition.",
        ),
    spec("setv", -3, setv)
        .key(&["RW", "access", "update", "variable_flags"])
        .flags(WRITE)
        .arguments(SET_ARGUMENTS)
        .available(Available::If(dependence_of_set))
        .events(set_events)
        .key_access(set_access)
        .reports_version()
        .permitted_as("set")
        .docs(
            super::SINCE_0_1,
            "Like SET, but returns the new version instead of OK; with GET, the previous value and the new \
             version.",
        ),
    spec("setnx", 3, setnx)
        .key(OW_INSERT)
        .flags(QUICK_WRITE)
        .arguments(&[KEY, VALUE])
        .available(Available::No)
        .events(string_set)
        .docs("1.0.0", "Sets the value of a key only if the key does not exist."),
    spec("setex", 4, setex)
        .key(OW_UPDATE)
        .flags(WRITE)
        .arguments(&[KEY, Argument::integer("seconds"), VALUE])
        .writes_string(setex_as_plain_write)
        .events(setex_events)
        .docs("2.0.0", "Sets the value of a key and its time to live in seconds."),
    spec("psetex", 4, psetex)
        .key(OW_UPDATE)
        .flags(WRITE)
        .arguments(&[KEY, Argument::integer("milliseconds"), VALUE])
        .writes_string(psetex_as_plain_write)
        .events(setex_events)
        .docs("2.6.0", "Sets the value of a key and its time to live in milliseconds."),
    spec("getset", 3, getset)
        .key(RW_ACCESS_UPDATE)
        .flags(QUICK_WRITE.with(Flags::REPORTS_MISSES))
        .arguments(&[KEY, VALUE])
        .available(Available::No)
        .deprecated("6.2.0", "`SET` with the `GET` option")
        .events(string_set)
        .docs("1.0.0", "Sets the value of a key and returns the previous value."),
    spec("getdel", 2, getdel)
        .key(RW_ACCESS_DELETE)
        .flags(Flags::WRITE.with(Flags::FAST).with(Flags::REPORTS_MISSES))
        .arguments(&[KEY])
        .available(Available::No)
        .docs("6.2.0", "Returns the value of a key and deletes it."),
    spec("getex", -2, getex)
        .key(RW_ACCESS_UPDATE)
        .flags(Flags::WRITE.with(Flags::FAST).with(Flags::REPORTS_MISSES))
        .arguments(&[KEY, EXPIRATION_OF_GETEX])
        .available(Available::No)
        .events(getex_events)
        .docs("6.2.0", "Returns the value of a key and optionally changes its time to live."),
];

fn dependence_of_set(args: Args<'_>) -> Dependence {
    // Let malformed options pass: the command itself reports the error.
    SetOptions::parse(args).map_or(Dependence::Nothing, |options| options.dependence())
}

fn value_or_nil(found: Option<Record>) -> Reply {
    found.map_or(Reply::Nil, |record| Reply::Bulk(record.value))
}

fn get<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(value_or_nil(context.string(args.at(1))?))
}

fn getv<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let found = context.string(key)?;

    let version = found.as_ref().map_or(0, |record| record.version);
    let label = Reply::bulk(context.label(key).word().into_owned());
    Ok(Reply::Array(vec![value_or_nil(found), Reply::version(version), label]))
}

/// `CONFLICTS` when evaluated on a single node, which orders all writes of a key, so that there are never any
/// conflicts.
fn conflicts<'r>(_: &mut Context<'_, 'r>, _: Args<'r>) -> Result<Reply, Stop> {
    Ok(Reply::Array(Vec::new()))
}

fn set<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let options = SetOptions::parse(args)?;
    let outcome = options.run(context, args, "set")?;
    Ok(match (options.get, outcome.written) {
        (true, _) => value_or_nil(outcome.former),
        (false, true) => Reply::Ok,
        (false, false) => Reply::Nil,
    })
}

fn set_access(args: Args<'_>) -> &'static [&'static str] {
    if SetOptions::mentions(args, &["GET"]) { RW_ACCESS_UPDATE } else { OW_UPDATE }
}

/// Returns the keyspace events of a `SET`: `set`, followed by `expire` if the command has given the key an expiry.
fn set_events(change: &KeyChange<'_>) -> Vec<Event> {
    let set = (EventClasses::STRING, "set");
    if change.is_deleted {
        // A `SET` deletes its key only if the given expiry time has already passed.
        return vec![set, EXPIRY_SET, EXPIRED];
    }

    // With `KEEPTTL` the key has a time to live that the command did not set.
    let sets_expiry =
        change.has_expiry && SetOptions::parse(change.args).is_ok_and(|options| options.sets_expiry());
    std::iter::once(set).chain(sets_expiry.then_some(EXPIRY_SET)).collect()
}

/// Returns the value and expiry of a `SET` that does not depend on the key's previous state, or `None` for any other.
fn set_as_plain_write(args: Args<'_>, now_ms: u64) -> Option<StringWrite<'_>> {
    let expires_at = match args.len() {
        3 => None,
        _ => SetOptions::parse(args).ok()?.plain_expiry(now_ms)?,
    };
    Some(StringWrite { value: args.at(2), expires_at })
}

fn setv<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let options = SetOptions::parse(args)?;
    let outcome = options.run(context, args, "setv")?;

    let version = if outcome.written { Reply::version(context.next_version(args.at(1))) } else { Reply::Nil };
    Ok(if options.get { Reply::Array(vec![value_or_nil(outcome.former), version]) } else { version })
}

fn setnx<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let absent = context.meta(args.at(1))?.is_none();
    if absent {
        context.put(args.at(1), args.at(2), None);
    }
    Ok(Reply::Integer(i64::from(absent)))
}

fn set_for<'r>(context: &mut Context<'_, 'r>, args: Args<'r>, unit: Unit, name: &str) -> Result<Reply, Stop> {
    let expires_at = expiry::positive(args.at(2), unit, Some(context.now_ms()), name)?;
    context.put(args.at(1), args.at(3), Some(expires_at));
    Ok(Reply::Ok)
}

fn setex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    set_for(context, args, Unit::Seconds, "setex")
}

fn psetex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    set_for(context, args, Unit::Milliseconds, "psetex")
}

fn setex_events(change: &KeyChange<'_>) -> Vec<Event> {
    string_set(change).into_iter().chain(change.has_expiry.then_some(EXPIRY_SET)).collect()
}

fn set_for_as_plain_write(args: Args<'_>, unit: Unit, now_ms: u64) -> Option<StringWrite<'_>> {
    let expires_at = expiry::positive(args.at(2), unit, Some(now_ms), "").ok()?;
    Some(StringWrite { value: args.at(3), expires_at: Some(expires_at) })
}

fn setex_as_plain_write(args: Args<'_>, now_ms: u64) -> Option<StringWrite<'_>> {
    set_for_as_plain_write(args, Unit::Seconds, now_ms)
}

fn psetex_as_plain_write(args: Args<'_>, now_ms: u64) -> Option<StringWrite<'_>> {
    set_for_as_plain_write(args, Unit::Milliseconds, now_ms)
}

fn getset<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let former = context.string(args.at(1))?;
    context.put(args.at(1), args.at(2), None);
    Ok(value_or_nil(former))
}

fn getdel<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let former = context.string(args.at(1))?;
    if former.is_some() {
        context.delete(args.at(1));
    }
    Ok(value_or_nil(former))
}

/// Implements `GETEX`: replies with the value of a string, and optionally sets or removes its time to live. Setting a
/// time always writes the key, even if the time is the same, whereas `PERSIST` does so only if the key has one.
fn getex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let expiration = Expiration::parse_for_getex(args)?;
    let Some(record) = context.string(args.at(1))? else { return Ok(Reply::Nil) };

    let expires_at = match expiration {
        Expiration::Unchanged => record.expires_at,
        Expiration::Never => None,
        Expiration::In(..) | Expiration::At(..) => Some(expiration.resolve(context.now_ms(), "getex")?),
        Expiration::Keep => return Err(ErrorReply::syntax().into()),
    };

    let sets_expiry = matches!(expiration, Expiration::In(..) | Expiration::At(..));
    if sets_expiry || expires_at != record.expires_at {
        context.put_owned(args.at(1), record.value.clone(), expires_at);
    }
    Ok(Reply::Bulk(record.value))
}

fn getex_events(change: &KeyChange<'_>) -> Vec<Event> {
    change.written(EventClasses::GENERIC, if change.has_expiry { "expire" } else { "persist" })
}

//! Commands that rename, copy or move keys.

use super::access::{OW_INSERT, OW_UPDATE, RO_ACCESS, RW_ACCESS_DELETE, RW_ACCESS_UPDATE};
use super::stream;
use crate::args::Args;
use crate::context::Context;
use crate::effects::Value;
use crate::element::Expanded;
use crate::error::{ErrorReply, Stop};
use crate::event::{Event, EventClasses, EventOrder, KeyChange};
use crate::number;
use crate::pace::Pace;
use crate::packed::Packer;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::KeySpec;
use crate::spec::{Available, CommandSpec, DataFn, Run, SessionCommand};
use crate::value_type::ValueType;

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Generic, Run::Data(run))
        .category(Categories::KEYSPACE)
        .available(Available::No)
}

const RENAMED: &[Argument] = &[Argument::key("key", 0), Argument::key("newkey", 1)];

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("rename", 3, rename)
        .key_specs(&[KeySpec::range(1, 1, RW_ACCESS_DELETE), KeySpec::range(2, 2, OW_UPDATE)])
        .flags(Flags::WRITE)
        .arguments(RENAMED)
        .events(rename_events)
        .event_order(EventOrder::DeletionsFirst)
        .docs("1.0.0", "Renames a key, keeping its time to live and overwriting the destination."),
    spec("renamenx", 3, renamenx)
        .key_specs(&[KeySpec::range(1, 1, RW_ACCESS_DELETE), KeySpec::range(2, 2, OW_INSERT)])
        .flags(Flags::WRITE.with(Flags::FAST))
        .arguments(RENAMED)
        .events(rename_events)
        .event_order(EventOrder::DeletionsFirst)
        .docs("1.0.0", "Renames a key only if the destination does not exist."),
    COPY,
    CommandSpec::new("move", 3, Group::Generic, Run::Session(SessionCommand::Move))
        .key(RW_ACCESS_UPDATE)
        .flags(Flags::WRITE.with(Flags::FAST))
        .category(Categories::KEYSPACE)
        .available(Available::No)
        .arguments(&[KEY, Argument::integer("db")])
        .costs("O(N) where N is the length of the value.")
        .differs("Does not work inside `MULTI` or scripts. Also accepts the name of a strong namespace.")
        .docs("1.0.0", "Moves a key to another database, unless the key exists there."),
];

const COPY: CommandSpec = spec("copy", -3, copy)
    .key_specs(&[KeySpec::range(1, 1, RO_ACCESS), KeySpec::range(2, 2, OW_UPDATE)])
    .flags(Flags::WRITE.with(Flags::DENYOOM))
    .arguments(&[
        Argument::key("source", 0),
        Argument::key("destination", 1),
        Argument::integer("destination-db").token("DB").optional(),
        Argument::word("replace", "REPLACE").optional(),
    ])
    .costs("O(N) where N is the length of the value.")
    .differs("`DB` does not work inside `MULTI` or scripts. It also accepts the name of a strong namespace.")
    .events(|change| change.written(EventClasses::GENERIC, "copy_to"))
    .docs("6.2.0", "Copies a key with its time to live.");

/// The specification of `COPY` with the option `DB`. The session executes it, because it accesses two
/// namespaces, whereas an ordinary data command sees only one.
static COPY_TO_DATABASE: CommandSpec =
    CommandSpec { run: Run::Session(SessionCommand::CopyToDatabase), ..COPY };

/// Returns the specification to use instead of `spec` if the command names another database; the session
/// executes such a command. Returns `None` otherwise.
pub fn cross_database_spec(spec: &CommandSpec, args: Args<'_>) -> Option<&'static CommandSpec> {
    let names_database =
        spec.name == COPY.name && args.from(3).iter().any(|word| word.eq_ignore_ascii_case(b"DB"));
    names_database.then_some(&COPY_TO_DATABASE)
}

/// Copies the value of `from` to `to`, and returns whether `from` exists. If `may_transfer` is set and both
/// keys are in one shard, elements that are stored as separate entries (an expanded collection) are
/// transferred instead of copied, in constant time.
fn copy_value<'r>(
    context: &mut Context<'_, 'r>,
    from: &'r [u8],
    to: &'r [u8],
    may_transfer: bool,
) -> Result<bool, Stop> {
    let Some(record) = context.record(from)? else { return Ok(false) };
    // Reading the destination makes the write below purge its separately stored elements, if it has any.
    context.prepare_overwrite(to)?;
    let value_type = record.value_type;
    let expires_at = record.expires_at;

    // Only a value with separately stored elements has an id (incarnation). The bytes of a string could look like one.
    let incarnation =
        if value_type == ValueType::String { None } else { Expanded::incarnation(&record.value) };
    match incarnation {
        None => context.put_value(to, Value::Owned(record.value), expires_at, value_type),
        Some(incarnation) if may_transfer && context.view().shard(from) == context.view().shard(to) => {
            // The elements must survive when the caller deletes `from`.
            context.keep_elements(from);
            context.put_value(to, Value::Owned(record.value), expires_at, value_type);
            context.set_owner(to, incarnation);
        }
        Some(_) if value_type == ValueType::Stream => stream::copy(context, from, to)?,
        // A long command (one on the slow path) copies entry by entry, which needs little memory. A Bloom filter has no
        // other form.
        Some(_) if context.is_long() || value_type == ValueType::Bloom => {
            context.copy_entries(from, to, &record)?;
        }
        Some(_) if value_type == ValueType::PagedString => {
            if let Some(whole) = context.whole_record(from)? {
                context.put_owned(to, whole.value, expires_at);
            }
        }
        Some(_) if context.hash_with_times(from).is_some() => context.copy_hash(from, to, record)?,
        Some(_) => {
            let elements = context.elements_of(from, record)?;
            context.put_collection(to, value_type, Packer::copy(&elements), expires_at)?;
        }
    }
    Ok(true)
}

/// Replaces the collection under the first argument with a staged copy of itself, if the [`Pace`] allows that.
pub fn restage<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    match context.pace {
        Pace::Short(_) => Err(Stop::TooLong),
        Pace::Unlimited => Ok(Reply::Ok),
        Pace::Long(_) => copy_value(context, args.at(1), args.at(1), false).map(|_| Reply::Ok),
    }
}

fn no_such_key() -> Stop {
    ErrorReply::new("ERR no such key").into()
}

/// Implements `RENAME`, which overwrites the destination. Renaming a key to itself changes nothing.
fn rename<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let from = args.at(1);
    let to = args.at(2);
    // The source is deleted below, so the destination may take over its elements instead of copying them.
    let may_transfer = true;
    let exists =
        if from == to { context.meta(from)?.is_some() } else { copy_value(context, from, to, may_transfer)? };
    if !exists {
        return Err(no_such_key());
    }

    if from != to {
        context.delete(from);
    }
    Ok(Reply::Ok)
}

/// Implements `RENAMENX`: renames a key and replies with 1, or replies with 0 if the destination exists.
fn renamenx<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let from = args.at(1);
    let to = args.at(2);
    if context.meta(from)?.is_none() {
        return Err(no_such_key());
    }
    if context.meta(to)?.is_some() {
        return Ok(Reply::Integer(0));
    }

    rename(context, args)?;
    Ok(Reply::Integer(1))
}

fn rename_events(change: &KeyChange<'_>) -> Vec<Event> {
    if change.key == change.args.at(1) {
        return vec![(EventClasses::GENERIC, "rename_from")];
    }
    change.written(EventClasses::GENERIC, "rename_to")
}

/// Implements `COPY` within one namespace. Replies with 1, or with 0 if the source is absent, or if the destination
/// exists and `REPLACE` is not given.
fn copy<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let from = args.at(1);
    let to = args.at(2);
    let mut replaces = false;
    let mut options = args.from(3).iter();

    while let Some(word) = options.next() {
        if word.eq_ignore_ascii_case(b"REPLACE") {
            replaces = true;
        } else if word.eq_ignore_ascii_case(b"DB")
            && let Some(database) = options.next()
        {
            // The session executes a `COPY` with `DB` itself, so one arrives here only from a transaction or script.
            number::integer(database)?;
            return Err(ErrorReply::unsupported(
                "ERR COPY with DB is not allowed in a transaction or script",
            )
            .into());
        } else {
            return Err(ErrorReply::syntax().into());
        }
    }

    if from == to {
        return Err(ErrorReply::new("ERR source and destination objects are the same").into());
    }
    if !replaces && context.meta(to)?.is_some() {
        return Ok(Reply::Integer(0));
    }

    // The source remains, so the destination cannot take over its elements.
    let may_transfer = false;
    Ok(Reply::Integer(i64::from(copy_value(context, from, to, may_transfer)?)))
}

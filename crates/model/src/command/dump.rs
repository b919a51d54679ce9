//! `DUMP` and `RESTORE`: values in the format of Redis.

use super::access::{OW_UPDATE, RO_ACCESS};
use super::distinct::without;
use super::part::STRING_BYTES_MAX;
use super::stream;
use crate::args::Args;
use crate::context::Context;
use crate::effects::Value;
use crate::element::{Due, StoredFilter};
use crate::error::{Cause, ErrorReply, Stop};
use crate::number::integer;
use crate::packed::Packer;
use crate::rdb::{
    Loaded, is_string, load_value, save_bloom, save_collection, save_hash_with_times, save_json, save_stream,
    save_string,
};
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY, VALUE};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run};
use crate::value_type::ValueType;
use crate::view::{Record, expired_since};
use bytes::Bytes;

/// The size of an element in a payload that is assumed in order to estimate the work of `RESTORE`. Compression
/// can make elements much smaller than they are in memory.
const PAYLOAD_BYTES_PER_ELEMENT: usize = 4;

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Generic, Run::Data(run)).category(Categories::KEYSPACE)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("dump", 2, dump)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(&[KEY])
        .tips(&["nondeterministic_output"])
        .costs("O(N) where N is the length of the value.")
        .docs(
            "2.6.0",
            "Serialises a value for RESTORE in Kvorum or Redis, in the format of Redis 7.0 (7.4 if hash \
             fields have a time to live). Redis needs its modules to restore JSON documents and Bloom filters.",
        ),
    spec("restore", -4, restore)
        .key(OW_UPDATE)
        .flags(Flags::WRITE.with(Flags::DENYOOM))
        .category(Categories::KEYSPACE.with(Categories::DANGEROUS))
        .available(Available::No)
        .arguments(&[
            KEY,
            Argument::integer("ttl"),
            Argument { name: "serialized-value", ..VALUE },
            Argument::word("replace", "REPLACE").since("3.0.0").optional(),
            Argument::word("absttl", "ABSTTL").since("5.0.0").optional(),
            Argument::integer("seconds").token("IDLETIME").since("5.0.0").optional(),
            Argument::integer("frequency").token("FREQ").since("5.0.0").optional(),
        ])
        .costs("O(N) where N is the length of the value; O(N*log(N)) for a sorted set.")
        .differs(
            "Accepts payloads of Redis 2.6 to 8.10 and Valkey 7 to 9.0, except arrays, template hashes, module types other than \
             JSON documents and Redis' Bloom filters in their current encodings, and streams that use `XNACK` or `XADD … IDMP`. \
             `IDLETIME` and `FREQ` are validated and ignored.",
        )
        .docs("2.6.0", "Creates a key from a value that DUMP returned in Kvorum or Redis, if Kvorum supports its type and features."),
];

/// Implements `DUMP`: replies with a key's value in the serialization format of Redis, or with nil if the key is
/// absent.
fn dump<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let Some(record) = context.whole_record(key)? else { return Ok(Reply::Nil) };

    // Check the limit before making a second copy of the value.
    context.room().take(record.value.len())?;

    let payload = match record.value_type {
        ValueType::String => save_string(&record.value),
        value_type @ (ValueType::Hash | ValueType::List | ValueType::Set | ValueType::SortedSet) => {
            let all = context.elements_of(key, record)?;

            // Only a hash can have expiry times for its elements. `all` already omits the fields that have expired.
            let mut times = context.all_due_times(key)?;
            times.retain(|_, expires_at| expired_since(Some(*expires_at), context.expiry_ms()).is_none());
            if times.is_empty() {
                save_collection(&all, value_type)
            } else {
                save_hash_with_times(&all, &times)
            }
        }
        ValueType::Stream => {
            stream::dumped(context, key)?.map_or_else(Bytes::new, |stream| save_stream(&stream))
        }
        ValueType::Json => save_json(&record.value),
        ValueType::Bloom => dump_filter(context, key)?,
        // `PagedString` cannot occur, because `whole_record` joins the pages into an ordinary string.
        ValueType::PagedString | ValueType::Unknown(_) => {
            return Err(ErrorReply::new("ERR this type of value has no Redis encoding").into());
        }
    };
    Ok(Reply::Bulk(payload))
}

fn dump_filter(context: &Context<'_, '_>, key: &[u8]) -> Result<Bytes, Stop> {
    let stored = StoredFilter::open(context, key)?.expect("the command has found the key");
    let bits = stored.read_bytes(context, 0..stored.filter.bytes())?;
    Ok(save_bloom(stored.filter, &bits)?)
}

/// The options of `RESTORE` that have an effect in Kvorum: `REPLACE` and `ABSTTL`.
#[derive(Default)]
struct Options {
    replaces: bool,
    is_absolute: bool,
}

/// Checks that the argument of a `RESTORE` option that Kvorum ignores is an integer from 0 to `most`.
fn check_number(word: &[u8], most: i64, error: &'static str) -> Result<(), ErrorReply> {
    if (0..=most).contains(&integer(word)?) { Ok(()) } else { Err(ErrorReply::new(error)) }
}

/// Parses the options of `RESTORE`. `IDLETIME` and `FREQ` exclude each other, and are validated but have no effect.
fn options(mut words: &[&[u8]]) -> Result<Options, ErrorReply> {
    let mut options = Options::default();
    let mut has_idle_time = false;
    let mut has_frequency = false;

    while let Some((word, rest)) = words.split_first() {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        words = rest;
        if is(b"REPLACE") {
            options.replaces = true;
        } else if is(b"ABSTTL") {
            options.is_absolute = true;
        } else if let Some((number, rest)) = rest.split_first() {
            words = rest;
            if is(b"IDLETIME") && !has_frequency {
                check_number(number, i64::MAX, "ERR Invalid IDLETIME value, must be >= 0")?;
                has_idle_time = true;
            } else if is(b"FREQ") && !has_idle_time {
                check_number(number, 255, "ERR Invalid FREQ value, must be >= 0 and <= 255")?;
                has_frequency = true;
            } else {
                return Err(ErrorReply::syntax());
            }
        } else {
            return Err(ErrorReply::syntax());
        }
    }
    Ok(options)
}

/// Decodes the payload of `RESTORE` within the command's limits. If it is too large for a short evaluation, the command
/// stops so that it is evaluated again as a long one. A short evaluation runs on a network thread with a budget; a long
/// one runs on a thread that may block, and stages the elements (stores them in pieces).
fn load(context: &Context<'_, '_>, payload: &[u8]) -> Result<Loaded, Stop> {
    if !is_string(payload) {
        context.expect_work(payload.len() / PAYLOAD_BYTES_PER_ELEMENT)?;
    }

    let bytes_max = context.reply_bytes_max();
    let mut limits = context.view().settings().write_limits;
    if context.is_long() {
        // The elements are staged, so only the memory for validating them limits their number. That is less
        // than half of their size in a batch.
        limits.batch_bytes_max = bytes_max.saturating_mul(2);
    }

    let string_bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX).min(STRING_BYTES_MAX);
    // In a short evaluation, `over_limit` turns the error into the request for a long one.
    load_value(payload, string_bytes_max, limits).map_err(|error| match error.cause() {
        Cause::TooLarge => context.over_limit(error),
        _ => error.into(),
    })
}

/// Implements `RESTORE key ttl payload [option …]`, which stores a value that `DUMP` has serialized. A `ttl` of 0 means
/// no expiry. If the expiry time has already passed, nothing is stored, and a key that `REPLACE` would overwrite is
/// deleted.
fn restore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let options = options(args.from(4))?;
    if !options.replaces && context.meta(key)?.is_some() {
        return Err(ErrorReply::new("BUSYKEY Target key name already exists.").into());
    }
    let Ok(ttl) = u64::try_from(integer(args.at(2))?) else {
        return Err(ErrorReply::new("ERR Invalid TTL value, must be >= 0").into());
    };

    let loaded = load(context, args.at(3))?;
    let since_ms = if options.is_absolute { 0 } else { context.now_ms() };
    let expires_at = (ttl > 0).then(|| since_ms.saturating_add(ttl).min(i64::MAX as u64));
    if context.is_past(expires_at) {
        context.delete_present(key)?;
        return Ok(Reply::Ok);
    }

    // Reading the old value makes the write below purge its separately stored elements, if it has any.
    context.prepare_overwrite(key)?;
    if let Some(dumped) = loaded.stream {
        stream::restore(context, key, &dumped, expires_at)?;
    } else if let Some(filter) = loaded.filter {
        let mut stored = StoredFilter::create(context, key, filter, expires_at)?;
        stored.fill(context, &loaded.value)?;
        stored.store(context);
    } else if matches!(loaded.value_type, ValueType::String | ValueType::Json) {
        context.put_value(key, Value::Owned(loaded.value), expires_at, loaded.value_type);
    } else {
        // This record only serves to decode the packed elements, so its version does not matter.
        let record = Record { version: 0, value: loaded.value, expires_at, value_type: loaded.value_type };
        let elements = context.elements_of(key, record)?;
        if loaded.times.is_empty() {
            context.put_collection(key, loaded.value_type, Packer::copy(&elements), expires_at)?;
        } else {
            // This is a hash whose fields have their own expiry times. Those that have expired are left out.
            let now_ms = context.expiry_ms();
            let has_expired =
                |field: &[u8]| expired_since(loaded.times.get(field).copied(), now_ms).is_some();
            let unexpired = without(&elements, 2, has_expired).unwrap_or_else(|| Packer::copy(&elements));
            let time = |field: &[u8]| loaded.times.get(field).copied();
            context.put_hash(key, unexpired, expires_at, &Due::Each(&time))?;
        }
    }
    Ok(Reply::Ok)
}

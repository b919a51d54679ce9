//! Strings: several keys at once.

use super::access::{OW_INSERT, OW_UPDATE, RO_ACCESS};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::string_set;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY, KEYS, VALUE};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run};
use crate::value_type::ValueType;

/// The overhead of a value in a reply, in bytes.
const LENGTH_BYTES: u64 = 5;

const PAIRS: &[Argument] = &[Argument::block("data", &[KEY, VALUE]).multiple()];

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::String, Run::Data(run)).category(Categories::STRING)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("mget", -2, mget)
        .keys(-1, 1, RO_ACCESS)
        .flags(Flags::READONLY.with(Flags::FAST))
        .arguments(&[KEYS])
        .tips(&["request_policy:multi_shard"])
        .costs("O(N) where N is the number of keys.")
        .docs("1.0.0", "Returns the values of several keys, with nil for keys that do not hold a string."),
    spec("mset", -3, mset)
        .keys(-1, 2, OW_UPDATE)
        .flags(Flags::WRITE.with(Flags::DENYOOM))
        .arguments(PAIRS)
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        // `MSET` sets all keys or none. That needs a replicated log, which an available (leaderless)
        // namespace does not have.
        .available(Available::No)
        .costs("O(N) where N is the number of keys.")
        .differs(
            "Outside `MULTI` and scripts, and without `CLIENT REQUESTID`, a command with more than 10,000 \
             keys, or larger than about an eighth of `memory`, is executed in several parts on a standalone node, \
             each of which is atomic. A cluster never splits it once a second node has joined.",
        )
        .events(string_set)
        .docs("1.0.1", "Sets the values of several keys atomically, except that a single node may split a very large command."),
    spec("msetnx", -3, msetnx)
        .keys(-1, 2, OW_INSERT)
        .flags(Flags::WRITE.with(Flags::DENYOOM))
        .arguments(PAIRS)
        .available(Available::No)
        .costs("O(N) where N is the number of keys.")
        .events(string_set)
        .docs("1.0.1", "Sets the values of several keys only if none of the keys exists."),
];

/// Implements `MGET`. A key that is absent or not a string yields nil. Fails as soon as the values exceed the size
/// limit of a reply.
fn mget<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let mut values = Vec::with_capacity(args.len().saturating_sub(1));
    let mut bytes = 0;
    for key in args.from(1) {
        let found = context.whole_record(key)?.filter(|record| record.value_type == ValueType::String);
        bytes += LENGTH_BYTES + found.as_ref().map_or(0, |record| record.value.len() as u64);

        if bytes > context.reply_bytes_max() {
            return Err(ErrorReply::long_reply(context.reply_bytes_max()).into());
        }
        values.push(found.map_or(Reply::Nil, |record| Reply::Bulk(record.value)));
    }
    Ok(Reply::Array(values))
}

/// Returns the pairs of key and value. Fails if a key has no value.
fn pairs<'r>(args: Args<'r>, name: &str) -> Result<impl Iterator<Item = (&'r [u8], &'r [u8])>, ErrorReply> {
    if args.len().is_multiple_of(2) {
        return Err(ErrorReply::wrong_arity(name));
    }

    Ok(args.from(1).as_chunks().0.iter().map(|[key, value]| (*key, *value)))
}

fn mset<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    for (key, value) in pairs(args, "mset")? {
        context.put(key, value, None);
    }
    Ok(Reply::Ok)
}

/// Implements `MSETNX`: sets all keys and replies with 1, or sets none and replies with 0 if any of them exists.
fn msetnx<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    for (key, _) in pairs(args, "msetnx")? {
        if context.meta(key)?.is_some() {
            return Ok(Reply::Integer(0));
        }
    }

    for (key, value) in pairs(args, "msetnx")? {
        context.put(key, value, None);
    }
    Ok(Reply::Integer(1))
}

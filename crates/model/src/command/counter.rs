//! Strings as counters.

use super::access::RW_ACCESS_UPDATE;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::EventClasses;
use crate::float::not_a_float;
use crate::long_double::LongDouble;
use crate::number;
use crate::reply::Reply;
use crate::spec::argument::{Argument, ArgumentKind, KEY};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run};
use bytes::Bytes;

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::String, Run::Data(run))
        .key(RW_ACCESS_UPDATE)
        .flags(Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST))
        .category(Categories::STRING)
        .available(Available::No)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("incr", 2, incr)
        .arguments(&[KEY])
        .events(|change| change.written(EventClasses::STRING, "incrby"))
        .docs("1.0.0", "Increments an integer by one. A missing key counts as 0."),
    spec("decr", 2, decr)
        .arguments(&[KEY])
        .events(|change| change.written(EventClasses::STRING, "incrby"))
        .docs("1.0.0", "Decrements an integer by one. A missing key counts as 0."),
    spec("incrby", 3, incrby)
        .arguments(&[KEY, Argument::integer("increment")])
        .docs("1.0.0", "Increments an integer by a number. A missing key counts as 0."),
    spec("decrby", 3, decrby)
        .arguments(&[KEY, Argument::integer("decrement")])
        .events(|change| change.written(EventClasses::STRING, "incrby"))
        .docs("1.0.0", "Decrements an integer by a number. A missing key counts as 0."),
    spec("incrbyfloat", 3, incrbyfloat)
        .arguments(&[KEY, Argument::new("increment", ArgumentKind::Double)])
        .docs("2.6.0", "Increments a floating-point number. A missing key counts as 0."),
];

/// Adds to the integer stored at `key`, preserving its time to live.
fn add<'r>(context: &mut Context<'_, 'r>, key: &'r [u8], increment: i64) -> Result<Reply, Stop> {
    let found = context.string(key)?;
    let current = match &found {
        Some(record) => number::integer(&record.value)?,
        None => 0,
    };
    let sum = current
        .checked_add(increment)
        .ok_or_else(|| ErrorReply::new("ERR increment or decrement would overflow"))?;

    let expires_at = found.and_then(|record| record.expires_at);
    context.put_owned(key, Bytes::from(sum.to_string()), expires_at);
    Ok(Reply::Integer(sum))
}

fn incr<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    add(context, args.at(1), 1)
}

fn decr<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    add(context, args.at(1), -1)
}

fn incrby<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    add(context, args.at(1), number::integer(args.at(2))?)
}

fn decrby<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let increment = number::integer(args.at(2))?
        .checked_neg()
        .ok_or_else(|| ErrorReply::new("ERR decrement would overflow"))?;
    add(context, args.at(1), increment)
}

/// Implements `INCRBYFLOAT`, which preserves the key's time to live. It computes with the precision of C's
/// `long double`, as Redis does.
fn incrbyfloat<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let found = context.string(args.at(1))?;
    let current = match &found {
        Some(record) => LongDouble::parse(&record.value).ok_or_else(not_a_float)?,
        None => LongDouble::ZERO,
    };
    let increment = LongDouble::parse(args.at(2)).ok_or_else(not_a_float)?;

    let sum = current.plus(increment);
    if !sum.is_finite() {
        return Err(ErrorReply::new("ERR increment would produce NaN or Infinity").into());
    }

    let text = Bytes::from(sum.text());
    let expires_at = found.and_then(|record| record.expires_at);
    context.put_owned(args.at(1), text.clone(), expires_at);
    Ok(Reply::Bulk(text))
}

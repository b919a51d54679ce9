//! HyperLogLog commands, which estimate the number of distinct elements.

use super::access::{RO_ACCESS, RW_ACCESS, RW_ACCESS_INSERT, RW_INSERT};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::EventClasses;
use crate::hyperloglog::{self, Encoding, Fault, HyperLogLog, REGISTERS};
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY, KEYS};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::KeySpec;
use crate::spec::{Available, CommandSpec, DataFn, Run};
use crate::view::Record;

const WRITE: Flags = Flags::WRITE.with(Flags::DENYOOM);

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::HyperLogLog, Run::Data(run)).category(Categories::HYPERLOGLOG)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("pfadd", -2, pfadd)
        .key(RW_INSERT)
        .flags(WRITE.with(Flags::FAST))
        .arguments(&[KEY, Argument::string("element").optional().multiple()])
        .available(Available::No)
        .costs("O(1) to add every element.")
        .events(|change| change.written(EventClasses::STRING, "pfadd"))
        .docs("2.8.9", "Adds elements to a HyperLogLog, creating it if the key does not exist."),
    spec("pfcount", -2, pfcount)
        .keys(-1, 1, RW_ACCESS)
        .flags(Flags::READONLY)
        .arguments(&[KEYS])
        .costs("O(N) where N is the number of keys.")
        .differs(
            "Does not cache the count in the value, so it never writes. A count that Redis has cached there \
             is used.",
        )
        .docs("2.8.9", "Estimates the number of distinct elements in the union of HyperLogLogs."),
    spec("pfmerge", -2, pfmerge)
        .key_specs(&[KeySpec::range(1, 1, RW_ACCESS_INSERT), KeySpec::range(2, -1, RO_ACCESS)])
        .flags(WRITE)
        .arguments(&[Argument::key("destkey", 0), Argument::key("sourcekey", 1).optional().multiple()])
        .available(Available::No)
        .costs("O(N) where N is the number of keys.")
        .events(|change| change.written(EventClasses::STRING, "pfadd"))
        .docs("2.8.9", "Merges HyperLogLogs into the one at the first key."),
    spec("pfdebug", 3, pfdebug)
        .key_specs(&[KeySpec::range(2, 2, RW_ACCESS)])
        .flags(WRITE.with(Flags::ADMIN))
        .arguments(&[Argument::string("subcommand"), KEY])
        .available(Available::No)
        .costs("N/A")
        .docs(
            "2.8.9",
            "Inspects a HyperLogLog (ENCODING, DECODE), converts it to the dense encoding (TODENSE), or \
             converts it and returns its registers (GETREG).",
        ),
];

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Stop {
        Stop::Error(ErrorReply::new(match fault {
            Fault::Foreign => "WRONGTYPE Key is not a valid HyperLogLog string value.",
            Fault::Damaged => "INVALIDOBJ Corrupted HLL object detected",
        }))
    }
}

/// The HyperLogLog at a key, with the key's expiry.
fn find(context: &Context<'_, '_>, key: &[u8]) -> Result<Option<(HyperLogLog, Option<u64>)>, Stop> {
    let read = |record: Record| Ok((HyperLogLog::read(&record.value)?, record.expires_at));
    context.string(key)?.map(read).transpose()
}

/// Implements `PFADD`. Replies with 1 if it has created the HyperLogLog or changed a register, and otherwise writes
/// nothing and replies with 0.
fn pfadd<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let found = find(context, args.at(1))?;
    let mut changed = found.is_none();
    let (mut sketch, expires_at) = found.unwrap_or_else(|| (HyperLogLog::new(), None));

    for element in args.from(2) {
        changed |= sketch.add(element)?;
    }
    if changed {
        // `HyperLogLog::changed` serializes the sketch, and marks the count that is cached in it as invalid.
        context.put_owned(args.at(1), sketch.changed(), expires_at);
    }
    Ok(Reply::Integer(i64::from(changed)))
}

/// Implements `PFCOUNT`: estimates the number of distinct elements in the union of HyperLogLogs. A single one is
/// counted on its own, which can use the count that is cached in its value.
fn pfcount<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let counted = |count: u64| Ok(Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX)));
    if args.len() == 2 {
        return match find(context, args.at(1))? {
            None => Ok(Reply::Integer(0)),
            Some((sketch, _)) => counted(sketch.count()?),
        };
    }

    let mut union = [0; REGISTERS];
    for key in args.from(1) {
        if let Some((sketch, _)) = find(context, key)? {
            hyperloglog::merge(&mut union, &sketch.registers()?);
        }
    }
    counted(hyperloglog::count(&union))
}

/// Implements `PFMERGE`: stores the union of all given HyperLogLogs, including the destination, under the first key,
/// which keeps its time to live. If any of them has the dense encoding, so does the result.
fn pfmerge<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let mut union = [0; REGISTERS];
    let mut is_any_dense = false;
    for key in args.from(1) {
        if let Some((sketch, _)) = find(context, key)? {
            is_any_dense |= sketch.encoding() == Encoding::Dense;
            hyperloglog::merge(&mut union, &sketch.registers()?);
        }
    }

    let found = find(context, args.at(1))?;
    let (mut sketch, expires_at) = found.unwrap_or_else(|| (HyperLogLog::new(), None));
    if is_any_dense {
        sketch.make_dense()?;
    }
    for (register, rank) in union.iter().enumerate().filter(|(_, rank)| **rank > 0) {
        sketch.raise(register, *rank)?;
    }

    // `HyperLogLog::changed` serializes the sketch, and marks the count that is cached in it as invalid.
    context.put_owned(args.at(1), sketch.changed(), expires_at);
    Ok(Reply::Ok)
}

/// Implements `PFDEBUG`. `ENCODING` and `DECODE` only read the HyperLogLog. Both `TODENSE` and, as in Redis, `GETREG`
/// convert a sparse one to the dense encoding and store it.
fn pfdebug<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let subcommand = args.at(1);
    let key = args.at(2);
    let is = |name: &[u8]| subcommand.eq_ignore_ascii_case(name);
    let Some((mut sketch, expires_at)) = find(context, key)? else {
        return Err(ErrorReply::new("ERR The specified key does not exist").into());
    };

    if is(b"ENCODING") {
        let name = if sketch.encoding() == Encoding::Dense { "dense" } else { "sparse" };
        return Ok(Reply::Simple(name.into()));
    }

    if is(b"DECODE") {
        let runs = sketch.runs().ok_or_else(|| ErrorReply::new("ERR HLL encoding is not sparse"))?;
        return Ok(Reply::bulk(runs));
    }

    if !is(b"GETREG") && !is(b"TODENSE") {
        let subcommand = String::from_utf8_lossy(subcommand);
        return Err(ErrorReply::new(format!("ERR Unknown PFDEBUG subcommand '{subcommand}'")).into());
    }

    let registers = sketch.registers()?;
    let was_sparse = sketch.encoding() == Encoding::Sparse;
    if was_sparse {
        sketch.make_dense()?;
        // The registers are the same as before, so the sketch is serialized with its cached count.
        context.put_owned(key, sketch.unchanged(), expires_at);
    }

    Ok(if is(b"TODENSE") {
        Reply::Integer(i64::from(was_sparse))
    } else {
        Reply::Array(registers.iter().map(|rank| Reply::Integer(i64::from(*rank))).collect())
    })
}

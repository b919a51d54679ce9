//! Blocking list commands, such as `BLPOP` and `BLMOVE`. They take effect once an element is available.

use super::ends::{
    lmove_events, move_between, parse_ends, parse_several, pop_events, pop_from_first_list,
    pop_several_events, rpoplpush_events,
};
use super::{BOTH_KEYS, COUNT, ENDS, FROM_ONE_TO_ANOTHER, PER_KEY, PER_KEY_AND_POPPED, spec};
use crate::args::Args;
use crate::command::access::RW_ACCESS_DELETE;
use crate::command::timeout::{ORDER, TIMEOUT, timeout};
use crate::context::Context;
use crate::element::End;
use crate::error::{ErrorReply, Stop};
use crate::event::EventOrder;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEYS};
use crate::spec::blocking::{BlockingCall, Undo};
use crate::spec::flags::{Categories, Flags};
use crate::spec::keys::KeySpec;
use crate::spec::{CommandSpec, DataFn};
use crate::value_type::ValueType;

const WAITS: Flags = Flags::WRITE.with(Flags::BLOCKING);

const fn waits(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    spec(name, arity, run).category(Categories::LIST.with(Categories::BLOCKING))
}

const fn pop(name: &'static str, run: DataFn) -> CommandSpec {
    waits(name, -3, run)
        .keys(-2, 1, RW_ACCESS_DELETE)
        .flags(WAITS)
        .arguments(&[KEYS, TIMEOUT])
        .costs(PER_KEY)
        .differs(ORDER)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    pop("blpop", blpop)
        .events(|change| pop_events(change, End::Left))
        .blocking(parse_pop, Some(|_, popped| push_back(popped, End::Left)))
        .docs(
            "2.0.0",
            "Pops the first element of the first non-empty list. Can block until one is available or the \
             timeout expires.",
        ),
    pop("brpop", brpop)
        .events(|change| pop_events(change, End::Right))
        .blocking(parse_pop, Some(|_, popped| push_back(popped, End::Right)))
        .docs(
            "2.0.0",
            "Pops the last element of the first non-empty list. Can block until one is available or the timeout \
             expires.",
        ),
    waits("blmpop", -5, blmpop)
        .key_specs(&[KeySpec::counted(2, RW_ACCESS_DELETE)])
        .flags(WAITS)
        .arguments(&[
            TIMEOUT,
            Argument::integer("numkeys"),
            KEYS,
            Argument::one_of("where", ENDS),
            COUNT.token("COUNT").optional(),
        ])
        .differs(ORDER)
        .events(|change| pop_several_events(change, 2))
        .blocking(parse_blmpop, Some(undo_blmpop))
        .costs(PER_KEY_AND_POPPED)
        .docs(
            "7.0.0",
            "Pops elements from one end of the first non-empty list. Can block until one is available or the \
             timeout expires.",
        ),
    waits("blmove", 6, blmove)
        .key_specs(FROM_ONE_TO_ANOTHER)
        .flags(WAITS.with(Flags::DENYOOM).with(Flags::MOVES))
        .arguments(&[
            BOTH_KEYS[0],
            BOTH_KEYS[1],
            Argument::one_of("wherefrom", ENDS),
            Argument::one_of("whereto", ENDS),
            TIMEOUT,
        ])
        .events(lmove_events)
        .event_order(EventOrder::DestinationFirst)
        .blocking(parse_blmove, None)
        .docs("6.2.0", "Like LMOVE, but can block until an element is available or the timeout expires."),
    waits("brpoplpush", 4, brpoplpush)
        .key_specs(FROM_ONE_TO_ANOTHER)
        .flags(WAITS.with(Flags::DENYOOM).with(Flags::MOVES))
        .arguments(&[BOTH_KEYS[0], BOTH_KEYS[1], TIMEOUT])
        .deprecated("6.2.0", "`BLMOVE` with the `RIGHT` and `LEFT` arguments")
        .events(rpoplpush_events)
        .event_order(EventOrder::DestinationFirst)
        .blocking(parse_brpoplpush, None)
        .docs("2.2.0", "Like RPOPLPUSH, but can block until an element is available or the timeout expires."),
];

/// Parses `key … timeout`.
fn parse_pop(args: Args<'_>) -> Result<BlockingCall<'_>, ErrorReply> {
    let [keys @ .., seconds] = args.from(1) else { return Err(ErrorReply::syntax()) };
    Ok(BlockingCall::new(args, keys, ValueType::List, timeout(seconds)?))
}

fn parse_blmpop(args: Args<'_>) -> Result<BlockingCall<'_>, ErrorReply> {
    let (keys, ..) = parse_several(args.from(2))?;
    Ok(BlockingCall::new(args, keys, ValueType::List, timeout(args.at(1))?))
}

fn parse_blmove(args: Args<'_>) -> Result<BlockingCall<'_>, ErrorReply> {
    parse_ends(args)?;
    parse_brpoplpush(args)
}

/// Parses `source … timeout`. A move waits only for its source.
fn parse_brpoplpush(args: Args<'_>) -> Result<BlockingCall<'_>, ErrorReply> {
    let [source, .., seconds] = args.from(1) else { return Err(ErrorReply::syntax()) };
    Ok(BlockingCall::new(args, std::slice::from_ref(source), ValueType::List, timeout(seconds)?))
}

fn push_back(elements: &[Reply], end: End) -> Option<Undo> {
    Undo::reversed(if end == End::Left { "LPUSH" } else { "RPUSH" }, elements.iter())
}

fn undo_blmpop(args: Args<'_>, popped: &[Reply]) -> Option<Undo> {
    let [Reply::Array(elements)] = popped else { return None };
    let (_, end, _) = parse_several(args.from(2)).ok()?;
    push_back(elements, end)
}

fn blpop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    pop_one(context, args, End::Left)
}

fn brpop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    pop_one(context, args, End::Right)
}

/// Makes one attempt of `BLPOP` or `BRPOP`: pops from the first list that has an element, or returns nil without
/// waiting.
fn pop_one<'r>(context: &mut Context<'_, 'r>, args: Args<'r>, end: End) -> Result<Reply, Stop> {
    let keys = parse_pop(args)?.keys;
    let Some((key, taken)) = pop_from_first_list(context, keys, end, 1)? else { return Ok(Reply::NilArray) };
    Ok(Reply::Array(std::iter::once(Reply::bulk(key)).chain(taken).collect()))
}

fn blmpop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let (keys, end, count) = parse_several(args.from(2))?;
    // The timeout is only validated here, because the server does the waiting.
    timeout(args.at(1))?;

    let Some((key, taken)) = pop_from_first_list(context, keys, end, count)? else {
        return Ok(Reply::NilArray);
    };
    Ok(Reply::Array(vec![Reply::bulk(key), Reply::Array(taken)]))
}

fn blmove<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let ends = parse_ends(args)?;
    // The timeout is only validated here, because the server does the waiting.
    timeout(args.at(5))?;
    move_between(context, args, ends)
}

fn brpoplpush<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    // The timeout is only validated here, because the server does the waiting.
    timeout(args.at(3))?;
    move_between(context, args, (End::Right, End::Left))
}

//! Lists: the evaluation of blocking commands, which takes effect once an element is available.

use super::ends::{first_of, move_between, parse_several};
use super::{BOTH_KEYS, COUNT, ENDS, FROM_ONE_TO_ANOTHER, spec};
use crate::args::Args;
use crate::command::access::RW_ACCESS_DELETE;
use crate::command::timeout::{ORDER, TIMEOUT, timeout};
use crate::context::Context;
use crate::element::End;
use crate::error::{ErrorReply, Stop};
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEYS};
use crate::spec::flags::{Categories, Flags};
use crate::spec::keys::KeySpec;
use crate::spec::{CommandSpec, DataFn};

const WAITS: Flags = Flags::WRITE.with(Flags::BLOCKING);
const CALLED: Flags = WAITS.with(Flags::NOSCRIPT);

const fn waits(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    spec(name, arity, run).category(Categories::LIST.with(Categories::BLOCKING))
}

const fn pop(name: &'static str, run: DataFn) -> CommandSpec {
    waits(name, -3, run)
        .keys(-2, 1, RW_ACCESS_DELETE)
        .flags(CALLED)
        .arguments(&[KEYS, TIMEOUT])
        .differs(ORDER)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    pop("blpop", blpop)
        .docs("2.0.0", "Removes and returns the first element of the first of several lists that has any; waits for one."),
    pop("brpop", brpop)
        .docs("2.0.0", "Removes and returns the last element of the first of several lists that has any; waits for one."),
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
        .docs("7.0.0", "Removes and returns elements from one end of the first of several lists that has any; waits for some."),
    waits("blmove", 6, blmove)
        .key_specs(FROM_ONE_TO_ANOTHER)
        .flags(CALLED.with(Flags::DENYOOM))
        .arguments(&[
            BOTH_KEYS[0],
            BOTH_KEYS[1],
            Argument::one_of("wherefrom", ENDS),
            Argument::one_of("whereto", ENDS),
            TIMEOUT,
        ])
        .docs("6.2.0", "Moves an element from one end of a list to one end of another, or of the same, and returns it; waits for one."),
    waits("brpoplpush", 4, brpoplpush)
        .key_specs(FROM_ONE_TO_ANOTHER)
        .flags(CALLED.with(Flags::DENYOOM))
        .arguments(&[BOTH_KEYS[0], BOTH_KEYS[1], TIMEOUT])
        .deprecated("6.2.0", "`BLMOVE` with the `RIGHT` and `LEFT` arguments")
        .docs("2.2.0", "Moves the last element of a list to the front of another, or of the same, and returns it; waits for one."),
];

/// Validates `numkeys key … LEFT | RIGHT [COUNT count]` and returns the keys.
pub(crate) fn several<'r>(words: &'r [&'r [u8]]) -> Result<&'r [&'r [u8]], ErrorReply> {
    parse_several(words).map(|(keys, ..)| keys)
}

/// Checks the ends that `BLMOVE` names.
pub(crate) fn check_ends(args: Args<'_>) -> Result<(), ErrorReply> {
    End::read(args.at(3)).and(End::read(args.at(4))).map(|_| ())
}

fn blpop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    pop_one(context, args, End::Left)
}

fn brpop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    pop_one(context, args, End::Right)
}

fn pop_one<'r>(context: &mut Context<'_, 'r>, args: Args<'r>, end: End) -> Result<Reply, Stop> {
    let [keys @ .., seconds] = args.from(1) else { return Err(ErrorReply::syntax().into()) };
    timeout(seconds)?;
    let Some((key, taken)) = first_of(context, keys, end, 1)? else { return Ok(Reply::NilArray) };
    Ok(Reply::Array(std::iter::once(Reply::bulk(key)).chain(taken).collect()))
}

fn blmpop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let (keys, end, count) = parse_several(args.from(2))?;
    timeout(args.at(1))?;
    let taken = first_of(context, keys, end, count)?;
    Ok(taken
        .map_or(Reply::NilArray, |(key, taken)| Reply::Array(vec![Reply::bulk(key), Reply::Array(taken)])))
}

fn blmove<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let ends = (End::read(args.at(3))?, End::read(args.at(4))?);
    timeout(args.at(5))?;
    move_between(context, args, ends)
}

fn brpoplpush<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    timeout(args.at(3))?;
    move_between(context, args, (End::Right, End::Left))
}

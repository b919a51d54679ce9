//! Popping the members with the lowest or highest scores.

use super::change::without;
use super::entry::{Entry, count, entries};
use super::spec;
use crate::args::Args;
use crate::command::access::RW_ACCESS_DELETE;
use crate::command::timeout::{ORDER, TIMEOUT, timeout};
use crate::context::Context;
use crate::element::Part;
use crate::error::{ErrorReply, Stop};
use crate::event::{Event, EventClasses, KeyChange};
use crate::number::{at_least, count_option};
use crate::packed::Packed;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY, KEYS};
use crate::spec::blocking::{BlockingCall, Undo};
use crate::spec::flags::{Categories, Flags};
use crate::spec::keys::KeySpec;
use crate::spec::{CommandSpec, DataFn};
use crate::value_type::ValueType;

const KEY_AND_COUNT: &[Argument] = &[KEY, Argument::integer("count").optional()];

const PER_KEY_AND_POPPED: &str = "O(N+M) where N is the number of keys and M the number of members returned.";

const fn pop(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, -2, run)
        .key(RW_ACCESS_DELETE)
        .flags(Flags::WRITE.with(Flags::FAST))
        .arguments(KEY_AND_COUNT)
        .costs(super::PER_RETURNED)
}

const WAITING: Categories = Categories::SORTED_SET.with(Categories::BLOCKING);

const fn wait(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, -3, run)
        .category(WAITING)
        .keys(-2, 1, RW_ACCESS_DELETE)
        .flags(Flags::WRITE.with(Flags::BLOCKING).with(Flags::FAST))
        .arguments(&[KEYS, TIMEOUT])
        .blocking(parse_bzpop, Some(|_, popped| Undo::reversed("ZADD", popped.iter())))
        .costs("O(N) where N is the number of keys.")
        .differs(ORDER)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    pop("zpopmin", zpopmin).docs("5.0.0", "Removes the members with the lowest scores and returns them."),
    pop("zpopmax", zpopmax).docs("5.0.0", "Removes the members with the highest scores and returns them."),
    spec("zmpop", -4, zmpop)
        .key_specs(&[KeySpec::counted(1, RW_ACCESS_DELETE)])
        .flags(Flags::WRITE)
        .arguments(&[
            Argument::integer("numkeys"),
            KEYS,
            Argument::one_of("where", &[Argument::word("min", "MIN"), Argument::word("max", "MAX")]),
            Argument::integer("count").token("COUNT").optional(),
        ])
        .events(|change| pop_several_events(change, 1))
        .costs(PER_KEY_AND_POPPED)
        .docs("7.0.0", "Pops members from the first non-empty sorted set."),
    wait("bzpopmin", bzpopmin).events(|change| pop_events(change, End::Lowest)).docs(
        "5.0.0",
        "Pops the lowest-scored member of the first non-empty sorted set. Can block until one is available or \
         the timeout expires.",
    ),
    wait("bzpopmax", bzpopmax).events(|change| pop_events(change, End::Highest)).docs(
        "5.0.0",
        "Pops the highest-scored member of the first non-empty sorted set. Can block until one is available or \
         the timeout expires.",
    ),
    spec("bzmpop", -5, bzmpop)
        .category(WAITING)
        .key_specs(&[KeySpec::counted(2, RW_ACCESS_DELETE)])
        .flags(Flags::WRITE.with(Flags::BLOCKING))
        .arguments(&[
            TIMEOUT,
            Argument::integer("numkeys"),
            KEYS,
            Argument::one_of("where", &[Argument::word("min", "MIN"), Argument::word("max", "MAX")]),
            Argument::integer("count").token("COUNT").optional(),
        ])
        .differs(ORDER)
        .events(|change| pop_several_events(change, 2))
        .blocking(parse_bzmpop, Some(undo_bzmpop))
        .costs(PER_KEY_AND_POPPED)
        .docs(
            "7.0.0",
            "Pops members from the first non-empty sorted set. Can block until one is available or the timeout \
             expires.",
        ),
];

/// Which end members are taken from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Lowest,
    Highest,
}

impl End {
    /// Returns the range of ranks to read in order to pop `wanted` members from this end of a sorted set.
    fn part(self, wanted: usize) -> Part<'static> {
        let is_reversed = self == End::Highest;
        match i64::try_from(wanted).unwrap_or(i64::MAX) {
            0 => Part::Named(&[]),
            wanted => Part::Ranks { start: 0, stop: wanted - 1, is_reversed },
        }
    }
}

fn zpopmin<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    pop_one_key(context, args, End::Lowest)
}

fn zpopmax<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    pop_one_key(context, args, End::Highest)
}

/// Implements `ZPOPMIN` and `ZPOPMAX`.
fn pop_one_key<'r>(context: &mut Context<'_, 'r>, args: Args<'r>, end: End) -> Result<Reply, Stop> {
    let wanted = match args.from(2) {
        [] => None,
        [count] => Some(at_least(0, count, "ERR value is out of range, must be positive")?),
        _ => return Err(ErrorReply::syntax().into()),
    };

    let set = context.part(args.at(1), ValueType::SortedSet, &end.part(wanted.unwrap_or(1)))?;
    let taken = take(context, args.at(1), &set, end, wanted.unwrap_or(1))?;
    let pairs = taken.iter().map(|entry| (Reply::Bulk(set.share(entry.member)), Reply::Double(entry.score)));

    // Without a count, the reply is a flat array, even in RESP3.
    Ok(match wanted {
        Some(_) => Reply::Pairs(pairs.collect()),
        None => Reply::Array(pairs.flat_map(|(member, score)| [member, score]).collect()),
    })
}

/// Removes up to `wanted` members from one end of the sorted set under `key`, and returns them starting with the
/// outermost one. `set` is the whole set, or the part of it that the command has read; the write then replaces only
/// that part.
fn take<'v, 'r>(
    context: &mut Context<'_, 'r>,
    key: &'r [u8],
    set: &'v Packed,
    end: End,
    wanted: usize,
) -> Result<Vec<Entry<'v>>, Stop> {
    let member_count = count(set);
    let taken = wanted.min(member_count);
    if taken == 0 {
        return Ok(Vec::new());
    }

    let places = if end == End::Lowest { 0..taken } else { member_count - taken..member_count };
    context.put_collection(key, ValueType::SortedSet, without(set, &places), set.expires_at())?;

    let mut entries: Vec<_> = entries(set).skip(places.start).take(taken).collect();
    if end == End::Highest {
        entries.reverse();
    }
    Ok(entries)
}

/// Parses `numkeys key … MIN | MAX [COUNT count]`.
fn parse_several<'r>(words: &'r [&'r [u8]]) -> Result<(&'r [&'r [u8]], End, usize), ErrorReply> {
    let (key_count, words) = words.split_first().ok_or_else(ErrorReply::syntax)?;
    let key_count = at_least(1, key_count, "ERR numkeys should be greater than 0")?;
    let (keys, options) = words.split_at_checked(key_count).ok_or_else(ErrorReply::syntax)?;

    let (end, options) = match options {
        [end, rest @ ..] if end.eq_ignore_ascii_case(b"MIN") => (End::Lowest, rest),
        [end, rest @ ..] if end.eq_ignore_ascii_case(b"MAX") => (End::Highest, rest),
        _ => return Err(ErrorReply::syntax()),
    };
    Ok((keys, end, count_option(options)?))
}

/// Parses `key … timeout`.
fn parse_bzpop(args: Args<'_>) -> Result<BlockingCall<'_>, ErrorReply> {
    let [keys @ .., seconds] = args.from(1) else { return Err(ErrorReply::syntax()) };
    Ok(BlockingCall::new(args, keys, ValueType::SortedSet, timeout(seconds)?))
}

fn parse_bzmpop(args: Args<'_>) -> Result<BlockingCall<'_>, ErrorReply> {
    let (keys, ..) = parse_several(args.from(2))?;
    Ok(BlockingCall::new(args, keys, ValueType::SortedSet, timeout(args.at(1))?))
}

fn undo_bzmpop(_: Args<'_>, popped: &[Reply]) -> Option<Undo> {
    let [Reply::Array(pairs)] = popped else { return None };
    let pairs = pairs.iter().map(|pair| if let Reply::Array(pair) = pair { Some(pair) } else { None });
    Undo::reversed("ZADD", pairs.collect::<Option<Vec<_>>>()?.into_iter().flatten())
}

fn zmpop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    pop_several(context, parse_several(args.from(1))?)
}

fn bzmpop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let several = parse_several(args.from(2))?;
    // The timeout is only validated here, because the server does the waiting.
    timeout(args.at(1))?;
    pop_several(context, several)
}

/// Implements `ZMPOP` and one attempt of `BZMPOP`: pops up to `wanted` members from the first sorted set that has any,
/// or returns nil.
fn pop_several<'r>(
    context: &mut Context<'_, 'r>,
    (keys, end, wanted): (&'r [&'r [u8]], End, usize),
) -> Result<Reply, Stop> {
    for key in keys {
        let set = context.part(key, ValueType::SortedSet, &end.part(wanted))?;
        if set.is_empty() {
            continue;
        }

        let pair = |entry: &Entry<'_>| {
            Reply::Array(vec![Reply::Bulk(set.share(entry.member)), Reply::Double(entry.score)])
        };
        let taken = take(context, key, &set, end, wanted)?;
        return Ok(Reply::Array(vec![Reply::bulk(key), Reply::Array(taken.iter().map(pair).collect())]));
    }
    Ok(Reply::NilArray)
}

fn bzpopmin<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    pop_first_available(context, args, End::Lowest)
}

fn bzpopmax<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    pop_first_available(context, args, End::Highest)
}

/// Makes one attempt of `BZPOPMIN` or `BZPOPMAX`: pops from the first sorted set that has a member, or returns nil
/// without waiting.
fn pop_first_available<'r>(context: &mut Context<'_, 'r>, args: Args<'r>, end: End) -> Result<Reply, Stop> {
    for key in parse_bzpop(args)?.keys {
        let set = context.part(key, ValueType::SortedSet, &end.part(1))?;
        if let Some(entry) = take(context, key, &set, end, 1)?.first() {
            let member = Reply::Bulk(set.share(entry.member));
            return Ok(Reply::Array(vec![Reply::bulk(key), member, Reply::Double(entry.score)]));
        }
    }
    Ok(Reply::NilArray)
}

fn pop_events(change: &KeyChange<'_>, end: End) -> Vec<Event> {
    change.modified(EventClasses::SORTED_SET, if end == End::Lowest { "zpopmin" } else { "zpopmax" })
}

/// Returns the events of `ZMPOP` or `BZMPOP`, whose number of keys is word `numkeys`.
fn pop_several_events(change: &KeyChange<'_>, numkeys: usize) -> Vec<Event> {
    parse_several(change.args.from(numkeys)).map(|(_, end, _)| pop_events(change, end)).unwrap_or_default()
}

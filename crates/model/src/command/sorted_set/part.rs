//! Counting and removing the members in a range.

use super::bounds::Bounds;
use super::change::without;
use super::{READ_FAST, entry, spec};
use crate::args::Args;
use crate::command::access::{RO_ACCESS, RW_DELETE};
use crate::context::Context;
use crate::error::Stop;
use crate::packed::Packed;
use crate::reply::Reply;
use crate::spec::argument::{Argument, ArgumentKind, KEY};
use crate::spec::flags::Flags;
use crate::spec::{CommandSpec, DataFn};
use crate::value_type::ValueType;
use std::ops::Range;

const SCORES: &[Argument] =
    &[KEY, Argument::new("min", ArgumentKind::Double), Argument::new("max", ArgumentKind::Double)];
const NAMES: &[Argument] = &[KEY, Argument::string("min"), Argument::string("max")];

const fn removing(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, 4, run).key(RW_DELETE).flags(Flags::WRITE).costs(super::PER_RANGE)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("zcount", 4, zcount)
        .key(RO_ACCESS)
        .flags(READ_FAST)
        .arguments(SCORES)
        .costs(super::BY_RANK)
        .docs("2.0.0", "Counts the members in a range of scores."),
    spec("zlexcount", 4, zlexcount)
        .key(RO_ACCESS)
        .flags(READ_FAST)
        .arguments(NAMES)
        .costs(super::BY_RANK)
        .docs("2.8.9", "Counts the members in a lexicographical range. All scores should be equal."),
    removing("zremrangebyrank", zremrangebyrank)
        .arguments(&[KEY, Argument::integer("start"), Argument::integer("stop")])
        .docs("2.0.0", "Removes the members in a range of ranks."),
    removing("zremrangebyscore", zremrangebyscore)
        .arguments(SCORES)
        .docs("1.2.0", "Removes the members in a range of scores."),
    removing("zremrangebylex", zremrangebylex)
        .arguments(NAMES)
        .docs("2.8.9", "Removes the members in a lexicographical range. All scores should be equal."),
];

fn zcount<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    count(context, args, Bounds::scores(args.at(2), args.at(3))?)
}

fn zlexcount<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    count(context, args, Bounds::names(args.at(2), args.at(3))?)
}

/// The offset and count that select all members.
const ALL: (usize, usize) = (0, usize::MAX);

/// Returns the indexes in `set` of the members within `bounds`. If the sorted set is expanded (one entry per
/// member), `set` contains only those members.
fn places(context: &Context<'_, '_>, key: &[u8], set: &Packed, bounds: Bounds<'_>) -> Range<usize> {
    if context.is_part(key) { 0..entry::count(set) } else { bounds.places(set, false) }
}

/// Implements `ZCOUNT` and `ZLEXCOUNT`. In a large set, the members are counted without reading them where possible.
fn count<'r>(context: &mut Context<'_, 'r>, args: Args<'r>, bounds: Bounds<'r>) -> Result<Reply, Stop> {
    let part = bounds.part(false, ALL);
    if let Some(count) = context.counted(args.at(1), &part)? {
        return Ok(Reply::count(count));
    }

    let set = context.part(args.at(1), ValueType::SortedSet, &part)?;
    Ok(Reply::count(places(context, args.at(1), &set, bounds).len()))
}

fn zremrangebyrank<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    remove(context, args, Bounds::ranks(args.at(2), args.at(3))?)
}

fn zremrangebyscore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    remove(context, args, Bounds::scores(args.at(2), args.at(3))?)
}

fn zremrangebylex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    remove(context, args, Bounds::names(args.at(2), args.at(3))?)
}

/// Implements `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`, and replies with the number of removed
/// members.
fn remove<'r>(context: &mut Context<'_, 'r>, args: Args<'r>, bounds: Bounds<'r>) -> Result<Reply, Stop> {
    let is_reversed = false;
    let part = bounds.part(is_reversed, ALL);
    // Only a long command (one on the slow path) gets a span. If that has many members, `Span::remove` builds the set
    // anew without them.
    if let Some(span) = context.span(args.at(1), &part)?
        && let Some(removed) = span.remove(context)?
    {
        return Ok(Reply::count(removed));
    }

    // Of a large set, only the range is read, and the write replaces only that part.
    let set = context.part(args.at(1), ValueType::SortedSet, &part)?;
    let places = places(context, args.at(1), &set, bounds);
    if !places.is_empty() {
        context.put_collection(args.at(1), ValueType::SortedSet, without(&set, &places), set.expires_at())?;
    }
    Ok(Reply::count(places.len()))
}

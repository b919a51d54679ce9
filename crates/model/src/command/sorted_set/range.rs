//! `ZRANGE` and its variants, which return or store the members in a range.

use super::bounds::Bounds;
use super::change::store;
use super::entry::{Entry, entries, reply};
use super::{READ, STORE, spec};
use crate::args::Args;
use crate::command::access::{OW_UPDATE, RO_ACCESS};
use crate::context::Context;
use crate::element::{LongReply, Part, SortedPart};
use crate::error::{ErrorReply, Stop};
use crate::event::result_stored;
use crate::float;
use crate::number;
use crate::packed::Packed;
use crate::reply::Reply;
use crate::spec::argument::{Argument, ArgumentKind, KEY};
use crate::spec::keys::KeySpec;
use crate::spec::{CommandSpec, DataFn};
use crate::value_type::ValueType;
use std::ops::Range;

const LIMIT: Argument = Argument::block("limit", &[Argument::integer("offset"), Argument::integer("count")])
    .token("LIMIT")
    .optional();
const SORT_BY: Argument =
    Argument::one_of("sortby", &[Argument::word("byscore", "BYSCORE"), Argument::word("bylex", "BYLEX")])
        .optional();
const REV: Argument = Argument::word("rev", "REV").optional();
const WITH_SCORES: Argument = Argument::word("withscores", "WITHSCORES").optional();

const fn score(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::Double)
}

const fn read(name: &'static str, run: DataFn, arguments: &'static [Argument]) -> CommandSpec {
    spec(name, -4, run).key(RO_ACCESS).flags(READ).arguments(arguments).costs(super::PER_RANGE)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    read(
        "zrange",
        zrange,
        &[
            KEY,
            Argument::string("start"),
            Argument::string("stop"),
            SORT_BY.since("6.2.0"),
            REV.since("6.2.0"),
            LIMIT.since("6.2.0"),
            WITH_SCORES,
        ],
    )
    .long_reply(|context, args| paged_reply(context, args, None, None))
    .docs("1.2.0", "Returns the members in a range of ranks or scores, or in a lexicographical range."),
    read("zrevrange", zrevrange, &[KEY, Argument::integer("start"), Argument::integer("stop"), WITH_SCORES])
        .deprecated("6.2.0", "`ZRANGE` with the `REV` argument")
        .long_reply(|context, args| paged_reply(context, args, Some(By::Rank), Some(true)))
        .docs("1.2.0", "Returns the members in a range of ranks, the highest score first."),
    read(
        "zrangebyscore",
        zrangebyscore,
        &[KEY, score("min"), score("max"), WITH_SCORES.since("2.0.0"), LIMIT],
    )
    .deprecated("6.2.0", "`ZRANGE` with the `BYSCORE` argument")
    .long_reply(|context, args| paged_reply(context, args, Some(By::Score), Some(false)))
    .docs("1.0.5", "Returns the members in a range of scores."),
    read("zrevrangebyscore", zrevrangebyscore, &[KEY, score("max"), score("min"), WITH_SCORES, LIMIT])
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments")
        .long_reply(|context, args| paged_reply(context, args, Some(By::Score), Some(true)))
        .docs("2.2.0", "Returns the members in a range of scores, the highest score first."),
    read("zrangebylex", zrangebylex, &[KEY, Argument::string("min"), Argument::string("max"), LIMIT])
        .deprecated("6.2.0", "`ZRANGE` with the `BYLEX` argument")
        .long_reply(|context, args| paged_reply(context, args, Some(By::Name), Some(false)))
        .docs("2.8.9", "Returns the members in a lexicographical range. All scores should be equal."),
    read("zrevrangebylex", zrevrangebylex, &[KEY, Argument::string("max"), Argument::string("min"), LIMIT])
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments")
        .long_reply(|context, args| paged_reply(context, args, Some(By::Name), Some(true)))
        .docs("2.8.9", "Returns the members in a lexicographical range, in reverse order."),
    spec("zrangestore", -5, zrangestore)
        .key_specs(&[KeySpec::range(1, 1, OW_UPDATE), KeySpec::range(2, 2, RO_ACCESS)])
        .flags(STORE)
        .arguments(&[
            Argument::key("dst", 0),
            Argument::key("src", 1),
            Argument::string("min"),
            Argument::string("max"),
            SORT_BY,
            REV,
            LIMIT,
        ])
        .events(result_stored)
        .costs(super::PER_RANGE)
        .docs("6.2.0", "Stores a range of a sorted set, selected as with ZRANGE."),
];

/// The kind of bounds of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

/// A parsed range query, common to `ZRANGE` and its variants.
struct Query<'r> {
    bounds: Bounds<'r>,
    is_reversed: bool,
    /// The offset and maximum count of `LIMIT`. A negative count means all.
    limit: (i64, i64),
    has_scores: bool,
}

impl<'r> Query<'r> {
    /// Parses the bounds and options of `ZRANGE` or a variant, which follow the source key at `key_index`. `by` and
    /// `is_reversed` are set if the command's name implies them. If `stores` is set, `WITHSCORES` is not allowed.
    fn parse(
        args: Args<'r>,
        key_index: usize,
        mut by: Option<By>,
        mut is_reversed: Option<bool>,
        stores: bool,
    ) -> Result<Query<'r>, ErrorReply> {
        // The offset and count of `LIMIT`. The count -1 selects all members.
        let mut limit = (0, -1);
        let mut has_scores = false;
        let mut words = args.from(key_index + 3);

        while let [word, rest @ ..] = words {
            words = rest;
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            match rest {
                _ if !stores && is(b"WITHSCORES") => has_scores = true,
                [offset, count, rest @ ..] if is(b"LIMIT") => {
                    limit = (number::integer(offset)?, number::integer(count)?);
                    words = rest;
                }
                _ if is_reversed.is_none() && is(b"REV") => is_reversed = Some(true),
                _ if by.is_none() && is(b"BYLEX") => by = Some(By::Name),
                _ if by.is_none() && is(b"BYSCORE") => by = Some(By::Score),
                _ => return Err(ErrorReply::syntax()),
            }
        }

        let by = by.unwrap_or(By::Rank);
        let is_reversed = is_reversed.unwrap_or(false);
        let (_, limit_count) = limit;
        if limit_count != -1 && by == By::Rank {
            return Err(ErrorReply::new(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if has_scores && by == By::Name {
            return Err(ErrorReply::new(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }

        let first = args.at(key_index + 1);
        let second = args.at(key_index + 2);
        // A reversed range of scores or names has its upper bound first. Ranks keep their order.
        let (min, max) = if is_reversed { (second, first) } else { (first, second) };

        let bounds = match by {
            By::Rank => Bounds::ranks(first, second)?,
            By::Score => Bounds::scores(min, max)?,
            By::Name => Bounds::names(min, max)?,
        };
        Ok(Query { bounds, is_reversed, limit, has_scores })
    }

    /// Returns a description of the members that the query has to read from the sorted set.
    fn part(&self) -> Part<'r> {
        let size = |number: i64| usize::try_from(number).unwrap_or(usize::MAX);
        let (offset, count) = self.limit;
        self.bounds.part(self.is_reversed, (size(offset), size(count)))
    }

    /// Returns the selected members in ascending order, even if the reply is reversed. If `is_part` is set,
    /// `set` already holds only the selected members.
    fn select<'v>(&self, set: &'v Packed, is_part: bool) -> Vec<Entry<'v>> {
        if is_part {
            return entries(set).collect();
        }

        let in_bounds = self.bounds.places(set, self.is_reversed);
        // `LIMIT` does not apply to a range of ranks.
        let places =
            if matches!(self.bounds, Bounds::Ranks(..)) { in_bounds } else { self.limited(&in_bounds) };
        entries(set).skip(places.start).take(places.len()).collect()
    }

    /// Narrows the indexes of the members within the bounds to those that `LIMIT` selects.
    fn limited(&self, in_bounds: &Range<usize>) -> Range<usize> {
        let (offset, count) = self.limit;
        // A negative offset skips all members, as in Redis.
        let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(in_bounds.len());
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(in_bounds.len() - offset);
        if self.is_reversed {
            in_bounds.end - offset - count..in_bounds.end - offset
        } else {
            in_bounds.start + offset..in_bounds.start + offset + count
        }
    }
}

/// Implements `ZRANGE` and its variants that return members. `by` and `is_reversed` are set if the command's name
/// implies them, and otherwise come from its options.
fn answer<'r>(
    context: &mut Context<'_, 'r>,
    args: Args<'r>,
    by: Option<By>,
    is_reversed: Option<bool>,
) -> Result<Reply, Stop> {
    let stores = false;
    let query = Query::parse(args, 1, by, is_reversed, stores)?;

    // Depending on how the set is stored, this yields a finished reply, the whole set to select from, or the selected
    // members. The last two are in ascending order.
    match context.sorted_part(args.at(1), &query.part(), query.has_scores)? {
        SortedPart::Reply(reply) => Ok(reply),
        SortedPart::Whole(set) => {
            let is_part = false;
            let mut found = query.select(&set, is_part);
            if query.is_reversed {
                found.reverse();
            }
            Ok(reply(found.into_iter().map(|entry| (&set, entry)), query.has_scores))
        }
        SortedPart::Selected(mut found) => {
            if query.is_reversed {
                found.reverse();
            }

            let found =
                found.into_iter().map(|(name, score)| (Reply::Bulk(name.into()), float::score(&score)));
            Ok(match query.has_scores {
                true => Reply::Pairs(found.map(|(name, score)| (name, Reply::Double(score))).collect()),
                false => Reply::Array(found.map(|(name, _)| name).collect()),
            })
        }
    }
}

/// Prepares the reply of `ZRANGE` or a variant for being sent page by page. Returns `None` if the command must be
/// evaluated normally. `by` and `is_reversed` are set if the command's name implies them.
fn paged_reply<'r>(
    context: &Context<'_, 'r>,
    args: Args<'r>,
    by: Option<By>,
    is_reversed: Option<bool>,
) -> Result<Option<LongReply>, Stop> {
    let query = Query::parse(args, 1, by, is_reversed, false)?;
    context.paged_part(args.at(1), &query.part(), query.has_scores)
}

fn zrange<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    answer(context, args, None, None)
}

fn zrevrange<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    answer(context, args, Some(By::Rank), Some(true))
}

fn zrangebyscore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    answer(context, args, Some(By::Score), Some(false))
}

fn zrevrangebyscore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    answer(context, args, Some(By::Score), Some(true))
}

fn zrangebylex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    answer(context, args, Some(By::Name), Some(false))
}

fn zrevrangebylex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    answer(context, args, Some(By::Name), Some(true))
}

/// Implements `ZRANGESTORE destination source …`, and replies with the number of stored members.
fn zrangestore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let stores = true;
    let query = Query::parse(args, 2, None, None, stores)?;
    // Only a long command (one on the slow path) gets a span, which it copies without holding the members in memory.
    if let Some(span) = context.span(args.at(2), &query.part())? {
        return span.store(context, args.at(1)).map(Reply::count);
    }

    let set = context.part(args.at(2), ValueType::SortedSet, &query.part())?;
    let found = query.select(&set, context.is_part(args.at(2)));
    store(context, args.at(1), &found)
}

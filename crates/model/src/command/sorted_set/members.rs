//! Commands about single members.

use super::entry::{count, entries};
use super::named::Named;
use super::{READ_FAST, spec};
use crate::args::Args;
use crate::command::access::{RO, RO_ACCESS, RW_DELETE};
use crate::context::Context;
use crate::element::ByName;
use crate::error::{ErrorReply, Stop};
use crate::packed::is_same;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY};
use crate::spec::flags::Flags;
use crate::spec::{CommandSpec, DataFn};
use crate::value_type::ValueType;
use smallvec::SmallVec;

const MEMBER: Argument = Argument::string("member");

const RANK: &[Argument] = &[KEY, MEMBER, Argument::word("withscore", "WITHSCORE").optional()];

const fn rank(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, -3, run).key(RO_ACCESS).flags(READ_FAST).arguments(RANK).costs(super::BY_RANK)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("zrem", -3, zrem)
        .key(RW_DELETE)
        .flags(Flags::WRITE.with(Flags::FAST))
        .arguments(&[KEY, MEMBER.multiple()])
        .costs(super::PER_MEMBER)
        .docs("1.2.0", "Removes members from a sorted set."),
    spec("zcard", 2, zcard)
        .key(RO)
        .flags(READ_FAST)
        .arguments(&[KEY])
        .docs("1.2.0", "Counts the members of a sorted set."),
    spec("zscore", 3, zscore)
        .key(RO_ACCESS)
        .flags(READ_FAST)
        .arguments(&[KEY, MEMBER])
        .docs("1.2.0", "Returns the score of a member."),
    spec("zmscore", -3, zmscore)
        .key(RO_ACCESS)
        .flags(READ_FAST)
        .arguments(&[KEY, MEMBER.multiple()])
        .costs(super::PER_MEMBER)
        .docs("6.2.0", "Returns the scores of several members, with nil for missing members."),
    rank("zrank", zrank).docs("2.0.0", "Returns the rank of a member in ascending order of scores."),
    rank("zrevrank", zrevrank).docs("2.0.0", "Returns the rank of a member in descending order of scores."),
];

fn zrem<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let named = Named::read(context, args.at(1), args.from(2).iter().copied())?;
    let scores = named.scores();
    let removed = scores.iter().flatten().count();

    // A member whose new score is `None` is removed.
    named.store(context, SmallVec::from_elem(None, scores.len()))?;
    Ok(Reply::count(removed))
}

fn zcard<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(Reply::count(context.size(args.at(1), ValueType::SortedSet)?.0))
}

fn zscore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let named = Named::read(context, args.at(1), [args.at(2)])?;
    Ok(named.score(args.at(2)).map_or(Reply::Nil, Reply::Double))
}

fn zmscore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let named = Named::read(context, args.at(1), args.from(2).iter().copied())?;
    let score = |member: &&[u8]| named.score(member).map_or(Reply::Nil, Reply::Double);
    Ok(Reply::Array(args.from(2).iter().map(score).collect()))
}

fn zrank<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    rank_of(context, args, "zrank", |below, _| below)
}

fn zrevrank<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    rank_of(context, args, "zrevrank", |below, all| all - below - 1)
}

/// Executes `ZRANK` or `ZREVRANK`. `rank` computes the result from the number of lower members and the total
/// number of members.
fn rank_of<'r>(
    context: &mut Context<'_, 'r>,
    args: Args<'r>,
    name: &str,
    rank: fn(usize, usize) -> usize,
) -> Result<Reply, Stop> {
    let has_score = match args.from(3) {
        [] => false,
        [word] if word.eq_ignore_ascii_case(b"WITHSCORE") => true,
        [_] => return Err(ErrorReply::syntax().into()),
        _ => return Err(ErrorReply::wrong_arity(name).into()),
    };

    Ok(match locate(context, args.at(1), args.at(2))? {
        None if has_score => Reply::NilArray,
        None => Reply::Nil,
        Some((below, score, total)) => {
            let rank = Reply::count(rank(below, total));
            if has_score { Reply::Array(vec![rank, Reply::Double(score)]) } else { rank }
        }
    })
}

/// Returns the number of members below a member of a sorted set, its score, and the total number of members, or `None`
/// if it is absent. A small set is searched directly. In a large one, the score is looked up first, and then the
/// members before it are counted.
fn locate(context: &Context<'_, '_>, key: &[u8], member: &[u8]) -> Result<Option<(usize, f64, usize)>, Stop> {
    let score = match context.by_name(key, ValueType::SortedSet, [member])? {
        ByName::Expanded(set) => set.score(context, member)?,
        // Only this member of a larger set has been read, so its rank has to be looked up.
        ByName::Packed(part) if context.is_part(key) => entries(&part).next().map(|entry| entry.score),
        ByName::Packed(set) => {
            let found = entries(&set).enumerate().find(|(_, entry)| is_same(entry.member, member));
            return Ok(found.map(|(below, entry)| (below, entry.score, count(&set))));
        }
    };

    let Some(score) = score else { return Ok(None) };
    let (below, all) = context.rank(key, score, member)?;
    Ok(Some((below, score, all)))
}

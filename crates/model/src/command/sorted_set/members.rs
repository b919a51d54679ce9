//! Commands about single members.

use super::change::rewritten;
use super::entry::{count, entries};
use super::named::Named;
use super::{READ_FAST, spec};
use crate::args::Args;
use crate::command::access::{RO, RO_ACCESS, RW_DELETE};
use crate::context::Context;
use crate::element::Part;
use crate::error::{ErrorReply, Stop};
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY};
use crate::spec::flags::Flags;
use crate::spec::{CommandSpec, DataFn};
use crate::view::TAG_SORTED_SET;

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
    let set = context.part(args.at(1), TAG_SORTED_SET, &Part::Named(args.from(2)))?;
    let named = Named::find(&set, args.from(2).iter().copied());
    let removed = named.iter().filter(|(_, score)| score.is_some()).count();
    if removed > 0 {
        let rest = rewritten(&set, &[], |member| named.place(member).is_some());
        context.put_collection(args.at(1), TAG_SORTED_SET, rest, set.expires_at())?;
    }
    Ok(Reply::count(removed))
}

fn zcard<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(Reply::count(context.size(args.at(1), TAG_SORTED_SET)?.0))
}

fn zscore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let set = context.part(args.at(1), TAG_SORTED_SET, &Part::Named(args.from(2)))?;
    let found = entries(&set).find(|entry| entry.member == args.at(2));
    Ok(found.map_or(Reply::Nil, |entry| Reply::Double(entry.score)))
}

fn zmscore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let set = context.part(args.at(1), TAG_SORTED_SET, &Part::Named(args.from(2)))?;
    let named = Named::find(&set, args.from(2).iter().copied());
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
    let set = context.part(args.at(1), TAG_SORTED_SET, &Part::Named(&[args.at(2)]))?;
    let found = entries(&set).enumerate().find(|(_, entry)| entry.member == args.at(2));
    let found = match found {
        Some((_, entry)) if context.is_part(args.at(1)) => {
            let (below, all) = context.rank(args.at(1), entry.score, entry.member)?;
            Some((below, entry.score, all))
        }
        found => found.map(|(below, entry)| (below, entry.score, count(&set))),
    };
    Ok(match found {
        None if has_score => Reply::NilArray,
        None => Reply::Nil,
        Some((below, score, all)) => {
            let rank = Reply::count(rank(below, all));
            if has_score { Reply::Array(vec![rank, Reply::Double(score)]) } else { rank }
        }
    })
}

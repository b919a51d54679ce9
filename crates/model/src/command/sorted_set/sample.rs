//! `ZRANDMEMBER` and `ZSCAN`.

use super::entry::{count, entries, reply};
use super::{READ, spec};
use crate::args::Args;
use crate::command::access::RO_ACCESS;
use crate::command::pick::{Count, chosen, count_of_pairs};
use crate::command::scan;
use crate::context::Context;
use crate::element::Sample;
use crate::error::Stop;
use crate::float::double_text;
use crate::reply::Reply;
use crate::spec::CommandSpec;
use crate::spec::argument::{Argument, KEY};
use crate::value_type::ValueType;

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("zrandmember", -2, zrandmember)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(&[
            KEY,
            Argument::block(
                "options",
                &[Argument::integer("count"), Argument::word("withscores", "WITHSCORES").optional()],
            )
            .optional(),
        ])
        .tips(&["nondeterministic_output"])
        .costs(super::PER_RETURNED)
        .docs("6.2.0", "Returns random members of a sorted set. A negative count allows repetitions."),
    spec("zscan", -3, zscan)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(scan::ARGUMENTS)
        .tips(&["nondeterministic_output"])
        .differs(scan::DIFFERS)
        .costs(scan::COSTS)
        .docs("2.8.0", "Iterates over the members and scores of a sorted set."),
];

/// Implements `ZRANDMEMBER`. Without a count, it replies with one member or nil. A positive count selects distinct
/// members, and a negative one allows repetitions. Of a large set, only a random sample is read, and the choice is made
/// from that.
fn zrandmember<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    if args.len() == 2 {
        let set = context.sample(args.at(1), ValueType::SortedSet, 1)?.elements;
        let place = if set.is_empty() { 0 } else { context.random().usize(..count(&set)) };
        let found = entries(&set).nth(place);
        return Ok(found.map_or(Reply::Nil, |entry| Reply::Bulk(set.share(entry.member))));
    }

    let (wanted, has_scores) = count_of_pairs(args.from(2), b"WITHSCORES")?;
    let Sample { elements: set, population } =
        context.sample(args.at(1), ValueType::SortedSet, wanted.size())?;

    let mut room = context.room();
    let mut chosen = chosen(entries(&set).collect(), population, wanted, context.random(), &mut room)?;
    for entry in &chosen {
        room.take(entry.member.len())?;
    }

    let is_whole_set =
        matches!(wanted, Count::Different(wanted) if wanted >= chosen.len() && chosen.len() == population);
    if is_whole_set {
        // As in Redis, a whole set is returned in descending order of score.
        chosen.reverse();
    }
    Ok(reply(chosen.into_iter().map(|entry| (&set, entry)), has_scores))
}

fn zscan<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    scan::scan(context, args, ValueType::SortedSet, |set, options| {
        let wanted = entries(set).filter(|entry| options.wants(entry.member, ValueType::SortedSet));
        wanted
            .flat_map(|entry| [set.share(entry.member), double_text(entry.score).into()])
            .map(Reply::Bulk)
            .collect()
    })
}

//! `GEOADD` and the commands about single members.

use super::grid::{Cell, STEPS_MAX, position, score};
use super::{UNIT, area, distance_reply, position_reply, spec, unit};
use crate::args::Args;
use crate::command::access::{RO_ACCESS, RW_UPDATE};
use crate::command::sorted_set::add::{AddOptions, add};
use crate::command::sorted_set::entry::Entry;
use crate::command::sorted_set::named::Named;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::EventClasses;
use crate::reply::Reply;
use crate::spec::CommandSpec;
use crate::spec::argument::{Argument, ArgumentKind, KEY};
use crate::spec::flags::Flags;

const MEMBERS: &[Argument] = &[KEY, Argument::string("member").optional().multiple()];

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("geoadd", -5, geoadd)
        .key(RW_UPDATE)
        .flags(Flags::WRITE.with(Flags::DENYOOM))
        .arguments(&[
            KEY,
            Argument::one_of("condition", &[Argument::word("nx", "NX"), Argument::word("xx", "XX")])
                .since("6.2.0")
                .optional(),
            Argument::word("change", "CH").since("6.2.0").optional(),
            Argument::block(
                "data",
                &[
                    Argument::new("longitude", ArgumentKind::Double),
                    Argument::new("latitude", ArgumentKind::Double),
                    Argument::string("member"),
                ],
            )
            .multiple(),
        ])
        .events(|change| change.written(EventClasses::SORTED_SET, "zadd"))
        .docs("3.2.0", "Adds members with their positions, or updates their positions."),
    spec("geopos", -2, geopos)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(MEMBERS)
        .docs("3.2.0", "Returns the longitude and latitude of members."),
    spec("geohash", -2, geohash)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(MEMBERS)
        .docs("3.2.0", "Returns the positions of members as geohash strings."),
    spec("geodist", -4, geodist)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(&[KEY, Argument::string("member1"), Argument::string("member2"), UNIT.optional()])
        .docs("3.2.0", "Returns the distance between two members."),
];

/// Implements `GEOADD key [NX | XX] [CH] longitude latitude member …` as a `ZADD` whose scores encode the positions.
fn geoadd<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let mut options = AddOptions::default();
    let mut index = 2;
    while let Some(word) = args.get(index) {
        if word.eq_ignore_ascii_case(b"NX") {
            options.only_new = true;
        } else if word.eq_ignore_ascii_case(b"XX") {
            options.only_present = true;
        } else if word.eq_ignore_ascii_case(b"CH") {
            options.counts_changes = true;
        } else {
            break;
        }
        index += 1;
    }

    let member_words = args.len() - index;
    if member_words == 0 || !member_words.is_multiple_of(3) || (options.only_new && options.only_present) {
        return Err(ErrorReply::syntax().into());
    }

    let entry =
        |index: usize| Ok(Entry { score: score(super::position(args, index)?), member: args.at(index + 2) });
    let given = (index..args.len()).step_by(3).map(entry).collect::<Result<Vec<_>, ErrorReply>>()?;
    add(context, args.at(1), options, &given)
}

/// Returns an array with `reply(score)` for each named member, or `absent` if the member does not exist.
fn each<'r>(
    context: &Context<'_, 'r>,
    args: Args<'r>,
    absent: &Reply,
    reply: fn(f64) -> Reply,
) -> Result<Reply, Stop> {
    let named = Named::read(context, args.at(1), args.from(2).iter().copied())?;
    let member = |member: &&[u8]| named.score(member).map_or_else(|| absent.clone(), reply);
    Ok(Reply::Array(args.from(2).iter().map(member).collect()))
}

fn geopos<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    each(context, args, &Reply::NilArray, |score| position_reply(position(score)))
}

fn geohash<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    each(context, args, &Reply::Nil, |score| Reply::Bulk(hash_text(score).into()))
}

/// Returns the standard geohash for a score. Unlike the map used for scores, the geohash map extends to the
/// poles.
fn hash_text(score: f64) -> String {
    const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
    const POLE: f64 = 90.0;
    let bits = Cell::of(position(score), STEPS_MAX, POLE).bits();

    // Each digit encodes five bits, beginning with the highest.
    let digit = |place: u32| {
        let digit = bits >> (2 * STEPS_MAX - 5 * place) & 31;
        usize::try_from(digit)
            .ok()
            .and_then(|digit| DIGITS.get(digit))
            .map_or('0', |digit| char::from(*digit))
    };
    // 52 bits fill only ten digits. Clients expect eleven, so the last one is always 0.
    (1..=10).map(digit).chain(['0']).collect()
}

/// Implements `GEODIST`: replies with the distance between two members, whose scores encode their positions, or with
/// nil if either is absent.
fn geodist<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let metres_per_unit = match args.from(4) {
        [] => 1.0,
        [word] => unit(word)?,
        _ => return Err(ErrorReply::syntax().into()),
    };

    let named = Named::read(context, args.at(1), [args.at(2), args.at(3)])?;
    Ok(match (named.score(args.at(2)), named.score(args.at(3))) {
        (Some(one), Some(other)) => {
            distance_reply(area::distance(position(one), position(other)) / metres_per_unit)
        }
        _ => Reply::Nil,
    })
}

//! `GEOSEARCH`, `GEORADIUS` and their variants.

use super::cover;
use super::grid::{self, Position};
use super::nearby::CoveringCells;
use super::request::{Form, Order, Request, Source, centres};
use super::{UNIT, distance_reply, position_reply, spec};
use crate::args::Args;
use crate::command::access::{OW_UPDATE, RO_ACCESS};
use crate::command::sorted_set::change::store;
use crate::command::sorted_set::entry::{Entry, entries};
use crate::context::Context;
use crate::element::{Part, ScoreRange};
use crate::error::Stop;
use crate::event::{EventClasses, result_stored};
use crate::packed::Packed;
use crate::reply::Reply;
use crate::spec::argument::{Argument, ArgumentKind, KEY};
use crate::spec::flags::Flags;
use crate::spec::keys::{KeyPlace, KeySpec};
use crate::spec::{CommandSpec, DataFn};
use crate::value_type::ValueType;
use std::ops::Range;

const fn double(name: &'static str) -> Argument {
    Argument::new(name, ArgumentKind::Double)
}

const MEMBER: Argument = Argument::string("member");
const WITH_COORD: Argument = Argument::word("withcoord", "WITHCOORD").optional();
const WITH_DIST: Argument = Argument::word("withdist", "WITHDIST").optional();
const WITH_HASH: Argument = Argument::word("withhash", "WITHHASH").optional();
const ANY: Argument = Argument::word("any", "ANY").optional();
const COUNT: Argument =
    Argument::block("count-block", &[Argument::integer("count").token("COUNT"), ANY]).optional();
const COUNT_SINCE: Argument =
    Argument::block("count-block", &[Argument::integer("count").token("COUNT"), ANY.since("6.2.0")])
        .optional();
const ORDER: Argument =
    Argument::one_of("order", &[Argument::word("asc", "ASC"), Argument::word("desc", "DESC")]).optional();
const STORE: Argument = Argument::one_of(
    "store",
    &[
        Argument::key("storekey", 1).shown_as("key").token("STORE"),
        Argument::key("storedistkey", 2).shown_as("key").token("STOREDIST"),
    ],
)
.optional();
const FROM: Argument = Argument::one_of(
    "from",
    &[
        MEMBER.token("FROMMEMBER"),
        Argument::block("fromlonlat", &[double("longitude"), double("latitude")]).token("FROMLONLAT"),
    ],
);
const BY: Argument = Argument::one_of(
    "by",
    &[
        Argument::block("circle", &[double("radius").token("BYRADIUS"), UNIT]),
        Argument::block("box", &[double("width").token("BYBOX"), double("height"), UNIT]),
    ],
);

const VALUED: &[(&str, usize)] = &[("COUNT", 1), ("STORE", 1), ("STOREDIST", 1)];

const fn stored(word: &'static str, from: usize) -> KeySpec {
    KeySpec { access: OW_UPDATE, place: KeyPlace::Option { word, from, valued: VALUED } }
}

const DIFFERS: &str = "Also finds members at 180 degrees east and across a pole.";

const fn reading(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    spec(name, arity, run).key(RO_ACCESS).flags(Flags::READONLY).differs(DIFFERS)
}

const fn writing(name: &'static str, arity: i32, run: DataFn, keys: &'static [KeySpec]) -> CommandSpec {
    spec(name, arity, run).key_specs(keys).flags(Flags::WRITE.with(Flags::DENYOOM)).differs(DIFFERS)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    reading("geosearch", -7, geosearch)
        .arguments(&[KEY, FROM, BY, ORDER, COUNT, WITH_COORD, WITH_DIST, WITH_HASH])
        .docs("6.2.0", "Returns the members in a circle or a box."),
    writing(
        "geosearchstore",
        -8,
        geosearchstore,
        &[KeySpec::range(1, 1, OW_UPDATE), KeySpec::range(2, 2, RO_ACCESS)],
    )
    .arguments(&[
        Argument::key("destination", 0),
        Argument::key("source", 1),
        FROM,
        BY,
        ORDER,
        COUNT,
        Argument::word("storedist", "STOREDIST").optional(),
    ])
    .events(result_stored)
    .docs("6.2.0", "Stores the members in a circle or a box as another sorted set."),
    writing(
        "georadius",
        -6,
        georadius,
        &[KeySpec::range(1, 1, RO_ACCESS), stored("STORE", 6), stored("STOREDIST", 6)],
    )
    .arguments(&[
        KEY,
        double("longitude"),
        double("latitude"),
        double("radius"),
        UNIT,
        WITH_COORD,
        WITH_DIST,
        WITH_HASH,
        COUNT_SINCE,
        ORDER,
        STORE,
    ])
    .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` argument")
    .events(|change| change.written(EventClasses::SORTED_SET, "georadiusstore"))
    .docs("3.2.0", "Returns or stores the members around a position."),
    reading("georadius_ro", -6, georadius_ro)
        .arguments(&[
            KEY,
            double("longitude"),
            double("latitude"),
            double("radius"),
            UNIT,
            WITH_COORD,
            WITH_DIST,
            WITH_HASH,
            COUNT_SINCE,
            ORDER,
        ])
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` argument")
        .docs("3.2.10", "Returns the members around a position."),
    writing(
        "georadiusbymember",
        -5,
        georadiusbymember,
        &[KeySpec::range(1, 1, RO_ACCESS), stored("STORE", 5), stored("STOREDIST", 5)],
    )
    .arguments(&[KEY, MEMBER, double("radius"), UNIT, WITH_COORD, WITH_DIST, WITH_HASH, COUNT, ORDER, STORE])
    .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` and `FROMMEMBER` arguments")
    .events(|change| change.written(EventClasses::SORTED_SET, "georadiusstore"))
    .docs("3.2.0", "Returns or stores the members around a member."),
    reading("georadiusbymember_ro", -5, georadiusbymember_ro)
        .arguments(&[KEY, MEMBER, double("radius"), UNIT, WITH_COORD, WITH_DIST, WITH_HASH, COUNT, ORDER])
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` and `FROMMEMBER` arguments")
        .docs("3.2.10", "Returns the members around a member."),
];

/// A member inside the area.
struct Found<'v> {
    entry: Entry<'v>,
    position: Position,
    /// The distance from the centre in metres.
    distance: f64,
}

/// Implements all forms of `GEOSEARCH` and `GEORADIUS`: returns the members in the area, or stores them if the command
/// has a destination. Of an expanded set, it reads only the centre member and the score ranges that cover the area.
fn run<'r>(context: &mut Context<'_, 'r>, args: Args<'r>, form: Form) -> Result<Reply, Stop> {
    let source = if form == Form::SearchStore { args.at(2) } else { args.at(1) };
    // Of an expanded set (one entry per member), this reads only the possible centres. A packed set is read whole.
    let named = context.part(source, ValueType::SortedSet, &Part::Named(&centres(args, form)))?;
    let is_expanded = context.is_part(source);
    // An expanded set is never empty, even if none of the possible centres is in it.
    let known = Source { is_empty: named.is_empty() && !is_expanded, named };
    let request = Request::parse(args, form, &known)?;

    let set = match request.area() {
        Some(area) if is_expanded => {
            // Each range includes its start and excludes its end.
            let range =
                |scores: Range<u64>| ScoreRange::new((scores.start as f64, true), (scores.end as f64, false));
            let ranges: Vec<_> = cover::scores(&area).into_iter().map(range).collect();
            context.part(source, ValueType::SortedSet, &Part::AllScores(&ranges))?
        }
        _ => known.named,
    };

    let found = search(&set, &request);
    let Some(destination) = request.store else {
        return Ok(Reply::Array(found.iter().map(|found| reply(&set, found, &request)).collect()));
    };

    // `STOREDIST` stores the distances as scores instead of the encoded positions.
    let score = |found: &Found<'_>| {
        if destination.has_distances { found.distance / request.unit } else { found.entry.score }
    };
    let mut entries: Vec<_> =
        found.iter().map(|found| Entry { score: score(found), member: found.entry.member }).collect();
    entries.sort_unstable_by(Entry::compare);
    store(context, destination.key, &entries)
}

/// Returns the members of `set` that are inside the requested area, sorted and limited as the request says. Without an
/// order, they come cell by cell, as in Redis.
fn search<'v>(set: &'v Packed, request: &Request<'_>) -> Vec<Found<'v>> {
    let Some(area) = request.area() else { return Vec::new() };
    if set.is_empty() {
        return Vec::new();
    }

    let inside = |entry: Entry<'v>| {
        // A set written by other commands may contain scores that do not encode positions.
        if !grid::is_position(entry.score) {
            return None;
        }
        let position = grid::position(entry.score);
        Some(Found { entry, position, distance: area.distance_inside(position)? })
    };
    let mut found: Vec<_> = entries(set).filter_map(inside).collect();

    // `COUNT` with `ANY` keeps the members that Redis would find first, before any sorting by distance.
    let cells = CoveringCells::around(&area);
    found.sort_by_cached_key(|found| cells.place(found.entry.score));
    let count = request.count.unwrap_or(usize::MAX);
    if request.takes_any {
        found.truncate(count);
    }

    // `COUNT` without `ANY` selects the nearest members, unless the request has its own order.
    let selects_nearest = request.count.is_some() && !request.takes_any;
    let default_order = selects_nearest.then_some(Order::NearestFirst);
    match request.order.or(default_order) {
        Some(Order::NearestFirst) => found.sort_by(|one, other| one.distance.total_cmp(&other.distance)),
        Some(Order::FarthestFirst) => found.sort_by(|one, other| other.distance.total_cmp(&one.distance)),
        None => {}
    }
    found.truncate(count);
    found
}

/// Returns the reply item for a member that was found: its name, or an array that adds the requested details.
fn reply(set: &Packed, found: &Found<'_>, request: &Request<'_>) -> Reply {
    let member = Reply::Bulk(set.share(found.entry.member));
    let distance = request.has_distances.then(|| distance_reply(found.distance / request.unit));
    let hash = request.has_hashes.then(|| Reply::Integer(found.entry.score as i64));
    let position = request.has_positions.then(|| position_reply(found.position));
    let more: Vec<_> = [distance, hash, position].into_iter().flatten().collect();
    if more.is_empty() { member } else { Reply::Array([vec![member], more].concat()) }
}

fn geosearch<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    run(context, args, Form::Search)
}

fn geosearchstore<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    run(context, args, Form::SearchStore)
}

fn georadius<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    run(context, args, Form::Radius { stores: true })
}

fn georadius_ro<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    run(context, args, Form::Radius { stores: false })
}

fn georadiusbymember<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    run(context, args, Form::RadiusByMember { stores: true })
}

fn georadiusbymember_ro<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    run(context, args, Form::RadiusByMember { stores: false })
}

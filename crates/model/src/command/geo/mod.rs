//! Geospatial commands, which work on sorted sets whose scores encode positions.
//!
//! - [`grid`] encodes positions as scores, [`area`] computes distances and containment in circles and boxes,
//!   and [`nearby`] reproduces the order in which Redis finds members.
//! - [`member`] and [`search`] implement the commands, and [`request`] parses the arguments of searches.

use crate::args::Args;
use crate::error::ErrorReply;
use crate::float;
use crate::reply::Reply;
use crate::spec::argument::Argument;
use crate::spec::flags::{Categories, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run};
use grid::{LATITUDE_MAX, LONGITUDE_MAX, Position};

mod area;
mod cover;
mod grid;
pub(crate) mod member;
mod nearby;
mod request;
pub(crate) mod search;

const UNIT: Argument = Argument::one_of(
    "unit",
    &[
        Argument::word("m", "m"),
        Argument::word("km", "km"),
        Argument::word("ft", "ft"),
        Argument::word("mi", "mi"),
    ],
);

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Geo, Run::Data(run))
        .category(Categories::GEO)
        .available(Available::No)
        .costs("O(N) where N is the number of members given, or of those in and around the area.")
}

/// Parses a unit and returns its length in metres.
fn unit(word: &[u8]) -> Result<f64, ErrorReply> {
    let units = [(&b"m"[..], 1.0), (b"km", 1_000.0), (b"ft", 0.3048), (b"mi", 1_609.34)];
    let found = units.iter().find(|(name, _)| word.eq_ignore_ascii_case(name));
    let text = "ERR unsupported unit provided. please use M, KM, FT, MI";
    found.map(|(_, metres)| *metres).ok_or_else(|| ErrorReply::new(text))
}

/// Parses the longitude and latitude in the words at `index` and `index + 1`.
fn position(args: Args<'_>, index: usize) -> Result<Position, ErrorReply> {
    let longitude = float::number(args.at(index))?;
    let latitude = float::number(args.at(index + 1))?;
    if longitude.abs() > LONGITUDE_MAX || latitude.abs() > LATITUDE_MAX {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(ErrorReply::new(text));
    }
    Ok(Position { longitude, latitude })
}

fn position_reply(position: Position) -> Reply {
    Reply::Array(vec![Reply::Decimal(position.longitude), Reply::Decimal(position.latitude)])
}

/// Formats a distance with four decimal places.
fn distance_reply(distance: f64) -> Reply {
    // Distances on earth are small enough that the cast to `u64` cannot overflow.
    let parts = (distance * 10_000.0).round_ties_even() as u64;
    Reply::Bulk(format!("{}.{:04}", parts / 10_000, parts % 10_000).into())
}

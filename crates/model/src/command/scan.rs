//! Code shared by `HSCAN`, `SSCAN` and `ZSCAN`.

use super::keyspace::{ScanOptions, cursor};
use crate::args::Args;
use crate::context::Context;
use crate::element::Expanded;
use crate::error::{ErrorReply, Stop};
use crate::packed::Packed;
use crate::reply::Reply;
use crate::spec::argument::{Argument, ArgumentKind, KEY};
use crate::value_type::ValueType;

const CURSOR: Argument = Argument::integer("cursor");
const MATCH: Argument = Argument::new("pattern", ArgumentKind::Pattern).token("MATCH").optional();
const COUNT: Argument = Argument::integer("count").token("COUNT").optional();

pub(super) const ARGUMENTS: &[Argument] = &[KEY, CURSOR, MATCH, COUNT];
pub(super) const HASH_ARGUMENTS: &[Argument] =
    &[KEY, CURSOR, MATCH, COUNT, Argument::word("novalues", "NOVALUES").since("7.4.0").optional()];

pub(super) const COSTS: &str = "O(COUNT) per call, O(N) for a complete iteration over N elements.";

pub(super) const DIFFERS: &str = "The first call returns the whole collection, regardless of `COUNT`, if it is packed (up to 128 elements and 1,024 bytes), or \
     has up to 128 elements with names and values of up to 64 bytes, counting expired fields that are still stored. Otherwise \
     `COUNT` is capped at 4,096.";

/// The maximum number of elements that one call examines, regardless of `COUNT`.
const COUNT_MAX: u64 = 4_096;

/// Parses a cursor as Redis does: a sign is allowed, and an empty cursor means 0.
fn read_cursor(text: &[u8]) -> Result<u64, ErrorReply> {
    match text {
        [] => Ok(0),
        [b'+' | b'-', digits @ ..] | digits => cursor(digits),
    }
}

/// Executes `HSCAN`, `SSCAN` or `ZSCAN`, validating the arguments in the same order as Redis. `items`
/// produces the items of the reply.
pub(super) fn scan(
    context: &mut Context<'_, '_>,
    args: Args<'_>,
    value_type: ValueType,
    items: fn(&Packed, &ScanOptions<'_>) -> Vec<Reply>,
) -> Result<Reply, Stop> {
    let from = read_cursor(args.at(2))?;

    // An expanded collection, which has a separate entry for each element, is returned in parts.
    let is_expanded = context
        .record(args.at(1))?
        .is_some_and(|record| record.value_type == value_type && Expanded::is(&record.value));
    if is_expanded {
        let options = ScanOptions::parse_inside(args, value_type)?;
        let count = usize::try_from(options.count.min(COUNT_MAX)).unwrap_or(1);
        if let Some((part, next)) = context.scanned(args.at(1), value_type, from, count)? {
            let found = Reply::Array(items(&part, &options));
            return Ok(Reply::Array(vec![Reply::bulk(next.to_string()), found]));
        }
    }

    // A packed collection (one stored as a single value) is small, so every call returns all its elements,
    // regardless of the cursor.
    let all = context.collection(args.at(1), value_type)?;
    // As in Redis, the options are not validated if the key is absent.
    let found =
        if all.is_empty() { Vec::new() } else { items(&all, &ScanOptions::parse_inside(args, value_type)?) };
    Ok(Reply::Array(vec![Reply::text("0"), Reply::Array(found)]))
}

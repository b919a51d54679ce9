//! Hashes: expiry of individual fields.

use super::super::distinct::without;
use super::super::expiry::Unit;
use super::fields::{only_fields, parse_field_expiry, parse_fields_and_options};
use super::read::value;
use crate::args::Args;
use crate::context::Context;
use crate::element::{Due, Part};
use crate::error::{ErrorReply, Stop};
use crate::packed::Packer;
use crate::reply::Reply;
use crate::value_type::ValueType;
use std::collections::{BTreeMap, BTreeSet};

const NO_FIELD: i64 = -2;
const NO_TIME: i64 = -1;
const REFUSED: i64 = 0;
const DONE: i64 = 1;
const DELETED: i64 = 2;

/// The condition for changing the expiry of a field: `NX`, `XX`, `GT` or `LT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    HasNone,
    HasOne,
    IsLater,
    IsEarlier,
}

impl Condition {
    fn read(word: &[u8]) -> Option<Condition> {
        let all = [
            (&b"NX"[..], Condition::HasNone),
            (b"XX", Condition::HasOne),
            (b"GT", Condition::IsLater),
            (b"LT", Condition::IsEarlier),
        ];
        all.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name)).map(|(_, condition)| condition)
    }

    /// Whether a field that expires at `current` (`None`: never) may expire at `wanted`.
    fn allows(self, current: Option<u64>, wanted: u64) -> bool {
        match (self, current) {
            (Condition::HasNone, current) => current.is_none(),
            (Condition::HasOne, current) => current.is_some(),
            (Condition::IsLater, current) => current.is_some_and(|current| wanted > current),
            (Condition::IsEarlier, current) => current.is_none_or(|current| wanted < current),
        }
    }
}

/// Implements `HEXPIRE` and its variants, and replies with a status for each field. The time is in `unit`, and relative
/// to `since_ms`, or absolute if that is `None`. A time in the past deletes the fields.
fn expire_at<'r>(
    context: &mut Context<'_, 'r>,
    args: Args<'r>,
    unit: Unit,
    since_ms: Option<u64>,
    name: &str,
) -> Result<Reply, Stop> {
    let wanted = parse_field_expiry(args.at(2), unit, since_ms, name)?;
    let mut condition = None;
    let fields = parse_fields_and_options(
        args.from(3),
        1,
        "ERR Parameter `numFields` should be greater than 0",
        |word, _| {
            let Some(found) = Condition::read(word) else { return Ok(false) };
            if condition.replace(found).is_some_and(|before| before != found) {
                return Err(ErrorReply::new("ERR Multiple condition flags specified"));
            }
            Ok(true)
        },
    )?;

    let key = args.at(1);
    let hash = context.part(key, ValueType::Hash, &Part::Named(fields))?;
    let times = context.due_times(key, fields)?;
    let is_past = context.is_past(Some(wanted));

    // `remaining` has the expiry time of each existing field. It is updated, so that a field that is named twice sees
    // the effect of its first mention.
    let mut remaining: BTreeMap<&[u8], Option<u64>> =
        hash.pairs().map(|(field, _)| (field, times.get(field).copied())).collect();
    let mut changed = BTreeSet::new();
    let mut replies = Vec::with_capacity(fields.len());
    for field in fields {
        let status = match remaining.get_mut(field) {
            None => NO_FIELD,
            Some(current) if condition.is_some_and(|condition| !condition.allows(*current, wanted)) => {
                REFUSED
            }
            Some(current) => {
                *current = Some(wanted);
                changed.insert(*field);
                if is_past {
                    remaining.remove(field);
                    DELETED
                } else {
                    DONE
                }
            }
        };
        replies.push(Reply::Integer(status));
    }

    if changed.is_empty() {
        return Ok(Reply::Array(replies));
    }
    if is_past {
        context.record_event(key, "hdel");
        let rest = without(&hash, 2, |field| changed.contains(field)).unwrap_or_else(|| Packer::copy(&hash));
        context.put_hash(key, rest, hash.expires_at(), &Due::Kept)?;
    } else {
        context.record_event(key, "hexpire");
        let time = |field: &[u8]| changed.contains(field).then_some(wanted);
        context.put_hash(key, Packer::copy(&hash), hash.expires_at(), &Due::Each(&time))?;
    }
    Ok(Reply::Array(replies))
}

pub(super) fn hexpire<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let now_ms = context.now_ms();
    expire_at(context, args, Unit::Seconds, Some(now_ms), "hexpire")
}

pub(super) fn hpexpire<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let now_ms = context.now_ms();
    expire_at(context, args, Unit::Milliseconds, Some(now_ms), "hpexpire")
}

pub(super) fn hexpireat<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    expire_at(context, args, Unit::Seconds, None, "hexpireat")
}

pub(super) fn hpexpireat<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    expire_at(context, args, Unit::Milliseconds, None, "hpexpireat")
}

/// Implements `HPERSIST`: removes the expiry times of the named fields, and replies with a status for each.
pub(super) fn hpersist<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let fields = only_fields(args.from(2))?;
    let hash = context.part(key, ValueType::Hash, &Part::Named(fields))?;
    let mut times = context.due_times(key, fields)?;

    // Removing the time from `times` makes a repeated field report that it has none.
    let reply = |field: &&[u8]| match value(&hash, field) {
        None => NO_FIELD,
        Some(_) if times.remove(*field).is_none() => NO_TIME,
        Some(_) => DONE,
    };
    let replies: Vec<i64> = fields.iter().map(reply).collect();

    if replies.contains(&DONE) {
        context.record_event(key, "hpersist");
        // Of a hash with expiry times, `hash` holds only the named fields, so the other fields keep their times.
        context.put_hash(key, Packer::copy(&hash), hash.expires_at(), &Due::Never)?;
    }
    Ok(Reply::Array(replies.into_iter().map(Reply::Integer).collect()))
}

/// Returns, for each field, −2 if it is absent, −1 if it has no expiry of its own, and otherwise
/// `convert(expires_at, now)`.
fn lifetimes(context: &Context<'_, '_>, args: Args<'_>, convert: fn(u64, u64) -> u64) -> Result<Reply, Stop> {
    let key = args.at(1);
    let fields = only_fields(args.from(2))?;
    let hash = context.part(key, ValueType::Hash, &Part::Named(fields))?;
    let times = context.due_times(key, fields)?;
    let now_ms = context.now_ms();

    let reply = |field: &&[u8]| {
        Reply::Integer(match (value(&hash, field), times.get(*field)) {
            (None, _) => NO_FIELD,
            (_, None) => NO_TIME,
            (_, Some(expires_at)) => i64::try_from(convert(*expires_at, now_ms)).unwrap_or(i64::MAX),
        })
    };
    Ok(Reply::Array(fields.iter().map(reply).collect()))
}

/// Converts milliseconds to seconds. Unlike key expiry, field expiry rounds up.
fn seconds(milliseconds: u64) -> u64 {
    milliseconds.div_ceil(1_000)
}

pub(super) fn httl<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    lifetimes(context, args, |expires_at, now| seconds(expires_at.saturating_sub(now)))
}

pub(super) fn hpttl<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    lifetimes(context, args, u64::saturating_sub)
}

pub(super) fn hexpiretime<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    lifetimes(context, args, |expires_at, _| seconds(expires_at))
}

pub(super) fn hpexpiretime<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    lifetimes(context, args, |expires_at, _| expires_at)
}

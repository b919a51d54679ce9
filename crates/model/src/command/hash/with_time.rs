//! Hashes: `HGETEX` and `HSETEX`, which read or write fields and set their expiry in one command.

use super::super::distinct::Distinct;
use super::super::expiry::Unit;
use super::add::{fields_of, set};
use super::fields::{parse_field_expiry, parse_fields_and_options};
use super::read::{value, values};
use super::write::{delete, last_values};
use crate::args::Args;
use crate::context::Context;
use crate::element::{Due, Part};
use crate::error::{ErrorReply, Stop};
use crate::packed::Packer;
use crate::reply::Reply;
use crate::value_type::ValueType;

const BAD_COUNT: &str = "ERR invalid number of fields";

/// The requested change to the expiry of fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    /// `KEEPTTL`: the fields keep their expiry times.
    Kept,
    /// `PERSIST`: the expiry times of the fields are removed.
    Endless,
    /// Expire at this time, in Unix milliseconds.
    Until(u64),
}

/// Parses an expiry option of `HGETEX` or `HSETEX` into `lifetime`: `EX`, `PX`, `EXAT`, `PXAT`, or the option `other`,
/// which takes no time and stands for `other_lifetime`. Returns `false` if the word is none of these.
fn take_lifetime<'r>(
    lifetime: &mut Option<Lifetime>,
    word: &[u8],
    rest: &mut std::slice::Iter<'r, &'r [u8]>,
    other: &'static str,
    other_lifetime: Lifetime,
    now_ms: u64,
    name: &str,
) -> Result<bool, ErrorReply> {
    let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
    let unit_and_origin = match () {
        () if is(b"EX") => Some((Unit::Seconds, Some(now_ms))),
        () if is(b"PX") => Some((Unit::Milliseconds, Some(now_ms))),
        () if is(b"EXAT") => Some((Unit::Seconds, None)),
        () if is(b"PXAT") => Some((Unit::Milliseconds, None)),
        () if is(other.as_bytes()) => None,
        () => return Ok(false),
    };

    if lifetime.is_some() {
        let text = format!("ERR Only one of EX, PX, EXAT, PXAT or {other} arguments can be specified");
        return Err(ErrorReply::new(text));
    }

    *lifetime = Some(match unit_and_origin {
        Some((unit, since_ms)) => {
            let time = rest.next().ok_or_else(ErrorReply::syntax)?;
            Lifetime::Until(parse_field_expiry(time, unit, since_ms, name)?)
        }
        None => other_lifetime,
    });
    Ok(true)
}

/// Implements `HGETEX`: replies with the values of the named fields, and optionally sets or removes their expiry times.
/// A time in the past deletes the fields. Nothing is written unless the option affects at least one field.
pub(super) fn hgetex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let mut lifetime = None;
    let now_ms = context.now_ms();
    let fields = parse_fields_and_options(args.from(2), 1, BAD_COUNT, |word, rest| {
        take_lifetime(&mut lifetime, word, rest, "PERSIST", Lifetime::Endless, now_ms, "hgetex")
    })?;

    let hash = context.part(key, ValueType::Hash, &Part::Named(fields))?;
    let is_past = matches!(lifetime, Some(Lifetime::Until(expires_at)) if context.is_past(Some(expires_at)));
    // If the fields are deleted, one that is named again yields nil.
    let replies =
        if is_past { last_values(context, &hash, fields)? } else { values(context, &hash, fields)? };

    let has_any = || fields.iter().any(|field| value(&hash, field).is_some());
    match lifetime {
        Some(Lifetime::Until(expires_at)) if has_any() => {
            if is_past {
                context.record_event(key, "hdel");
                delete(context, key, &hash, fields)?;
            } else {
                context.record_event(key, "hexpire");
                let named = Distinct::of(fields.iter().copied());
                let time = |field: &[u8]| named.place(field).map(|_| expires_at);
                context.put_hash(key, Packer::copy(&hash), hash.expires_at(), &Due::Each(&time))?;
            }
        }
        Some(Lifetime::Endless) => {
            let times = context.due_times(key, fields)?;
            if hash.pairs().any(|(field, _)| times.contains_key(field)) {
                context.record_event(key, "hpersist");
                // Of a hash with expiry times, `hash` holds only the named fields, so the others keep their times.
                context.put_hash(key, Packer::copy(&hash), hash.expires_at(), &Due::Never)?;
            }
        }
        _ => {}
    }
    Ok(Reply::Array(replies))
}

/// Implements `HSETEX`: sets fields with their expiry times and replies with 1. Replies with 0 and sets none if `FNX`
/// (none of the fields exists) or `FXX` (all exist) is not satisfied. A time in the past deletes the fields instead,
/// and without an expiry option they lose their times.
pub(super) fn hsetex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let mut lifetime = None;
    let now_ms = context.now_ms();
    let mut must_exist = None;
    let pairs = parse_fields_and_options(args.from(2), 2, BAD_COUNT, |word, rest| {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        if is(b"FNX") || is(b"FXX") {
            if must_exist.replace(is(b"FXX")).is_some() {
                return Err(ErrorReply::new("ERR Only one of FXX or FNX arguments can be specified"));
            }
            return Ok(true);
        }
        take_lifetime(&mut lifetime, word, rest, "KEEPTTL", Lifetime::Kept, now_ms, "hsetex")
    })?;

    let names = fields_of(pairs);
    let hash = context.part(key, ValueType::Hash, &Part::Named(&names))?;
    let mut fields = Distinct::of(names.iter().copied());
    let found = hash.pairs().filter(|(field, _)| fields.mark_found(field).is_some()).count();
    let is_satisfied = match must_exist {
        None => true,
        Some(true) => fields.left() == 0,
        Some(false) => found == 0,
    };
    if !is_satisfied {
        return Ok(Reply::Integer(0));
    }

    context.record_event(key, "hset");
    match lifetime {
        Some(Lifetime::Until(expires_at)) if context.is_past(Some(expires_at)) => {
            context.record_event(key, "hdel");
            delete(context, key, &hash, &names)?;
        }
        Some(Lifetime::Until(expires_at)) => {
            context.record_event(key, "hexpire");
            set(context, key, &hash, pairs, &Due::Each(&|field| fields.place(field).map(|_| expires_at)))?;
        }
        Some(Lifetime::Kept) => _ = set(context, key, &hash, pairs, &Due::Kept)?,
        _ => _ = set(context, key, &hash, pairs, &Due::Never)?,
    }
    Ok(Reply::Integer(1))
}

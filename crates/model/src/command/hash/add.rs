//! Hashes: setting and incrementing fields.

use super::super::distinct::Distinct;
use super::read::value;
use crate::args::Args;
use crate::context::Context;
use crate::element::{ByName, Due, Part};
use crate::error::{ErrorReply, Stop};
use crate::float;
use crate::long_double::LongDouble;
use crate::number;
use crate::packed::{Packed, Packer};
use crate::reply::Reply;
use crate::value_type::ValueType;
use smallvec::SmallVec;

/// The estimated overhead of a short packed element, in bytes.
const LENGTH_BYTES: usize = 2;

/// Writes the fields and values in `pairs` to the hash. If a field repeats, the last value wins. Returns the number of
/// new fields. `hash` is the whole hash, or the part of it with these fields. `due` says how their expiry times change.
pub(super) fn set<'r>(
    context: &mut Context<'_, 'r>,
    key: &'r [u8],
    hash: &Packed,
    pairs: &[&[u8]],
    due: &Due<'_>,
) -> Result<usize, Stop> {
    // Fast path: replace the value of one existing field.
    if let [field, value] = pairs
        && let Some(mut rest) = hash.after_field(field)
    {
        let mut packer = Packer::new(hash.bytes().saturating_add(value.len() + LENGTH_BYTES));
        packer.run(hash.iter().until(&rest));
        packer.push(value);
        // `rest` begins with the old value, which is skipped.
        rest.next();
        packer.run(rest.rest());
        context.put_hash(key, packer, hash.expires_at(), due)?;
        return Ok(0);
    }

    let mut fields = Distinct::default();
    let mut values = SmallVec::<&[u8], 4>::new();
    for [field, value] in pairs.as_chunks().0 {
        // `values` has the same indexes as `fields`, in which a repeated field keeps its first index.
        let place = fields.insert(field);
        match values.get_mut(place) {
            Some(former) => *former = *value,
            None => values.push(*value),
        }
    }

    let value_at = |place: usize| values.get(place).copied().unwrap_or_default();
    let bytes =
        pairs.iter().map(|word| word.len().saturating_add(LENGTH_BYTES)).fold(0, usize::saturating_add);
    let mut packer = Packer::new(hash.bytes().saturating_add(bytes));

    // Replace the values of existing fields. The elements between them are copied in whole stretches, of which the next
    // begins at `uncopied`.
    let mut uncopied = hash.iter();
    let mut cursor = hash.iter();
    while fields.left() > 0
        && let Some(field) = cursor.next()
    {
        let before_value = cursor.clone();
        cursor.next();
        if let Some(place) = fields.mark_found(field) {
            packer.run(uncopied.until(&before_value));
            packer.push(value_at(place));
            uncopied = cursor.clone();
        }
    }

    packer.run(uncopied.rest());

    // The fields that were not found are new, and are appended.
    for (place, field) in fields.missing() {
        packer.push(field);
        packer.push(value_at(place));
    }

    context.put_hash(key, packer, hash.expires_at(), due)?;
    Ok(fields.left())
}

/// Returns the fields from a list of alternating fields and values.
pub(super) fn fields_of<'r>(pairs: &[&'r [u8]]) -> Vec<&'r [u8]> {
    pairs.iter().step_by(2).copied().collect()
}

/// Sets the fields of an `HSET` or `HMSET`, removes their expiry times, and returns the number of new fields. `name` is
/// the command name for error messages.
fn set_all<'r>(context: &mut Context<'_, 'r>, args: Args<'r>, name: &str) -> Result<usize, Stop> {
    let pairs = args.from(2);
    if !pairs.len().is_multiple_of(2) {
        return Err(ErrorReply::wrong_arity(name).into());
    }

    match context.by_name(args.at(1), ValueType::Hash, pairs.iter().step_by(2).copied())? {
        ByName::Packed(hash) => set(context, args.at(1), &hash, pairs, &Due::Never),
        ByName::Expanded(hash) => {
            hash.add(context, pairs.as_chunks().0.iter().map(|[field, value]| (*field, *value)))
        }
    }
}

pub(super) fn hset<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    set_all(context, args, "hset").map(Reply::count)
}

pub(super) fn hmset<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    set_all(context, args, "hmset").map(|_| Reply::Ok)
}

pub(super) fn hsetnx<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let hash = context.part(args.at(1), ValueType::Hash, &Part::Named(&[args.at(2)]))?;
    if value(&hash, args.at(2)).is_some() {
        return Ok(Reply::Integer(0));
    }

    set(context, args.at(1), &hash, args.from(2), &Due::Never).map(Reply::count)
}

/// Implements `HINCRBY`. A missing field counts as 0, and an existing one keeps its expiry time.
pub(super) fn hincrby<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let increment = number::integer(args.at(3))?;
    let hash = context.part(args.at(1), ValueType::Hash, &Part::Named(&[args.at(2)]))?;
    let current = match value(&hash, args.at(2)) {
        None => 0,
        Some(text) => {
            number::parse_i64(text).ok_or_else(|| ErrorReply::new("ERR hash value is not an integer"))?
        }
    };

    let sum = current
        .checked_add(increment)
        .ok_or_else(|| ErrorReply::new("ERR increment or decrement would overflow"))?;

    set(context, args.at(1), &hash, &[args.at(2), sum.to_string().as_bytes()], &Due::Kept)?;
    Ok(Reply::Integer(sum))
}

/// Implements `HINCRBYFLOAT`. A missing field counts as 0, and an existing one keeps its expiry time.
pub(super) fn hincrbyfloat<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let increment = LongDouble::parse(args.at(3)).ok_or_else(float::not_a_float)?;
    if !increment.is_finite() {
        return Err(ErrorReply::new("ERR value is NaN or Infinity").into());
    }

    let hash = context.part(args.at(1), ValueType::Hash, &Part::Named(&[args.at(2)]))?;
    let current = match value(&hash, args.at(2)) {
        None => LongDouble::ZERO,
        Some(text) => {
            LongDouble::parse(text).ok_or_else(|| ErrorReply::new("ERR hash value is not a float"))?
        }
    };

    let sum = current.plus(increment);
    if !sum.is_finite() {
        return Err(ErrorReply::new("ERR increment would produce NaN or Infinity").into());
    }

    let text = sum.text();
    set(context, args.at(1), &hash, &[args.at(2), text.as_bytes()], &Due::Kept)?;
    Ok(Reply::bulk(text))
}

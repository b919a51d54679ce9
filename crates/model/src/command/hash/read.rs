//! Hashes: reading.

use super::super::distinct::Distinct;
use super::super::scan;
use crate::args::Args;
use crate::context::Context;
use crate::element::{ByName, LongReply, PageItems, read_each};
use crate::error::{ErrorReply, Stop};
use crate::packed::Packed;
use crate::reply::{Container, Reply};
use crate::value_type::ValueType;
use bytes::Bytes;

/// Up to this number of fields are searched one by one, which is faster than collecting them for a single pass.
const SEARCHED_FIELDS_MAX: usize = 4;

/// The value of a field.
pub(super) fn value<'h>(hash: &'h Packed, field: &[u8]) -> Option<&'h [u8]> {
    hash.after_field(field)?.next()
}

/// Returns the values of fields, with nil for absent ones. A field may be named several times. Fails if the values
/// exceed the size limit of a reply.
pub(super) fn values(
    context: &Context<'_, '_>,
    hash: &Packed,
    fields: &[&[u8]],
) -> Result<Vec<Reply>, ErrorReply> {
    let mut room = context.room();
    let mut reply = |value: Option<&[u8]>| match value {
        None => Ok(Reply::Nil),
        Some(value) => room.take(value.len()).map(|()| Reply::Bulk(hash.share(value))),
    };

    if fields.len() <= SEARCHED_FIELDS_MAX {
        return fields.iter().map(|field| reply(value(hash, field))).collect();
    }

    // Many fields are found in a single pass over the hash. `places` maps each named field to its slot in `found`,
    // which repeated fields share.
    let mut names = Distinct::default();
    let places: Vec<usize> = fields.iter().map(|field| names.insert(field)).collect();
    let mut found = vec![None; names.len()];
    for (field, value) in hash.pairs() {
        if let Some(slot) = names.mark_found(field).and_then(|place| found.get_mut(place)) {
            *slot = Some(value);
            if names.left() == 0 {
                break;
            }
        }
    }

    places.into_iter().map(|place| reply(found.get(place).copied().flatten())).collect()
}

/// Returns the value of the field that follows the key.
fn named_value(context: &Context<'_, '_>, args: Args<'_>) -> Result<Option<Bytes>, Stop> {
    let field = args.at(2);
    match context.by_name(args.at(1), ValueType::Hash, [field])? {
        ByName::Packed(hash) => Ok(value(&hash, field).map(|value| hash.share(value))),
        ByName::Expanded(hash) => hash.value(context, field),
    }
}

pub(super) fn hget<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(named_value(context, args)?.map_or(Reply::Nil, Reply::Bulk))
}

/// Implements `HMGET`. In a large (expanded) hash, each field is looked up in its own storage entry, and its value is
/// counted against the size limit of the reply.
pub(super) fn hmget<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let fields = args.from(2);
    let hash = match context.by_name(args.at(1), ValueType::Hash, fields.iter().copied())? {
        ByName::Packed(hash) => return Ok(Reply::Array(values(context, &hash, fields)?)),
        ByName::Expanded(hash) => hash,
    };

    let mut room = context.room();
    let found = read_each(fields.iter().copied(), |field| {
        let value = hash.value(context, field)?;
        room.take(value.as_ref().map_or(0, Bytes::len))?;
        Ok(value)
    })?;
    Ok(Reply::Array(found.into_iter().map(|value| value.map_or(Reply::Nil, Reply::Bulk)).collect()))
}

pub(super) fn hexists<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(Reply::Integer(i64::from(named_value(context, args)?.is_some())))
}

pub(super) fn hstrlen<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(Reply::count(named_value(context, args)?.map_or(0, |value| value.len())))
}

pub(super) fn hlen<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(Reply::count(context.size(args.at(1), ValueType::Hash)?.0))
}

pub(super) fn hgetall<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let hash = context.collection(args.at(1), ValueType::Hash)?;
    Ok(Reply::strings(Container::Map, &hash, hash.iter().rest()))
}

pub(super) fn hkeys<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let hash = context.collection(args.at(1), ValueType::Hash)?;
    Ok(Reply::Array(hash.pairs().map(|(field, _)| Reply::Bulk(hash.share(field))).collect()))
}

pub(super) fn hvals<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let hash = context.collection(args.at(1), ValueType::Hash)?;
    Ok(Reply::Array(hash.pairs().map(|(_, value)| Reply::Bulk(hash.share(value))).collect()))
}

pub(super) fn paged_all<'r>(context: &Context<'_, 'r>, args: Args<'r>) -> Result<Option<LongReply>, Stop> {
    context.paged_all(args.at(1), ValueType::Hash, PageItems::Fields)
}

pub(super) fn paged_names<'r>(context: &Context<'_, 'r>, args: Args<'r>) -> Result<Option<LongReply>, Stop> {
    context.paged_all(args.at(1), ValueType::Hash, PageItems::FieldNames)
}

pub(super) fn paged_values<'r>(context: &Context<'_, 'r>, args: Args<'r>) -> Result<Option<LongReply>, Stop> {
    context.paged_all(args.at(1), ValueType::Hash, PageItems::FieldValues)
}

pub(super) fn hscan<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    scan::scan(context, args, ValueType::Hash, |hash, options| {
        let wanted = hash.pairs().filter(|(field, _)| options.wants(field, ValueType::Hash));
        if options.no_values {
            return wanted.map(|(field, _)| Reply::Bulk(hash.share(field))).collect();
        }
        wanted.flat_map(|(field, value)| [field, value]).map(|word| Reply::Bulk(hash.share(word))).collect()
    })
}

//! Hashes: reading.

use super::super::distinct::Distinct;
use super::super::scan;
use crate::args::Args;
use crate::context::Context;
use crate::element::{LongReply, PageItems, Part};
use crate::error::{ErrorReply, Stop};
use crate::packed::Packed;
use crate::reply::{Container, Reply};
use crate::view::TAG_HASH;

/// The value of a field.
pub(super) fn value<'h>(hash: &'h Packed, field: &[u8]) -> Option<&'h [u8]> {
    hash.pairs().find(|(each, _)| *each == field).map(|(_, value)| value)
}

/// The values of fields, nil for absent ones; a field may be named several times.
pub(super) fn values(
    context: &Context<'_, '_>,
    hash: &Packed,
    fields: &[&[u8]],
) -> Result<Vec<Reply>, ErrorReply> {
    let mut names = Distinct::default();
    let places: Vec<usize> = fields.iter().map(|field| names.insert(field)).collect();
    let mut found = vec![None; names.len()];
    for (field, value) in hash.pairs() {
        if let Some(slot) = names.find(field).and_then(|place| found.get_mut(place)) {
            *slot = Some(value);
            if names.left() == 0 {
                break;
            }
        }
    }
    let mut room = context.room();
    let reply = |place: usize| match found.get(place).copied().flatten() {
        None => Ok(Reply::Nil),
        Some(value) => room.take(value.len()).map(|()| Reply::Bulk(hash.share(value))),
    };
    places.into_iter().map(reply).collect()
}

pub(super) fn hget<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let hash = context.part(args.at(1), TAG_HASH, &Part::Named(&[args.at(2)]))?;
    Ok(value(&hash, args.at(2)).map_or(Reply::Nil, |value| Reply::Bulk(hash.share(value))))
}

pub(super) fn hmget<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let hash = context.part(args.at(1), TAG_HASH, &Part::Named(args.from(2)))?;
    Ok(Reply::Array(values(context, &hash, args.from(2))?))
}

pub(super) fn hexists<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let hash = context.part(args.at(1), TAG_HASH, &Part::Named(&[args.at(2)]))?;
    Ok(Reply::Integer(i64::from(value(&hash, args.at(2)).is_some())))
}

pub(super) fn hstrlen<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let hash = context.part(args.at(1), TAG_HASH, &Part::Named(&[args.at(2)]))?;
    Ok(Reply::count(value(&hash, args.at(2)).map_or(0, <[u8]>::len)))
}

pub(super) fn hlen<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(Reply::count(context.size(args.at(1), TAG_HASH)?.0))
}

pub(super) fn hgetall<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let hash = context.collection(args.at(1), TAG_HASH)?;
    Ok(Reply::strings(Container::Map, &hash, hash.iter().rest()))
}

pub(super) fn hkeys<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let hash = context.collection(args.at(1), TAG_HASH)?;
    Ok(Reply::Array(hash.pairs().map(|(field, _)| Reply::Bulk(hash.share(field))).collect()))
}

pub(super) fn hvals<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let hash = context.collection(args.at(1), TAG_HASH)?;
    Ok(Reply::Array(hash.pairs().map(|(_, value)| Reply::Bulk(hash.share(value))).collect()))
}

pub(super) fn paged_all<'r>(context: &Context<'_, 'r>, args: Args<'r>) -> Result<Option<LongReply>, Stop> {
    context.paged_all(args.at(1), TAG_HASH, PageItems::Fields)
}

pub(super) fn paged_names<'r>(context: &Context<'_, 'r>, args: Args<'r>) -> Result<Option<LongReply>, Stop> {
    context.paged_all(args.at(1), TAG_HASH, PageItems::FieldNames)
}

pub(super) fn paged_values<'r>(context: &Context<'_, 'r>, args: Args<'r>) -> Result<Option<LongReply>, Stop> {
    context.paged_all(args.at(1), TAG_HASH, PageItems::FieldValues)
}

pub(super) fn hscan<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    scan::scan(context, args, TAG_HASH, |hash, options| {
        let wanted = hash.pairs().filter(|(field, _)| options.wants(field, TAG_HASH));
        if options.no_values {
            return wanted.map(|(field, _)| Reply::Bulk(hash.share(field))).collect();
        }
        wanted.flat_map(|(field, value)| [field, value]).map(|each| Reply::Bulk(hash.share(each))).collect()
    })
}

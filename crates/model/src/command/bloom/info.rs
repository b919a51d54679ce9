//! Reports the parameters of a filter.

use super::not_found;
use crate::args::Args;
use crate::bloom::{BloomFilter, Layer};
use crate::context::Context;
use crate::element::StoredFilter;
use crate::error::{ErrorReply, Stop};
use crate::reply::Reply;

/// What Redis adds to the size of the bits, for a filter and for each of its layers.
const FILTER_OVERHEAD_BYTES: u64 = 32;
const LAYER_OVERHEAD_BYTES: u64 = 64;

fn integer(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

fn existing(context: &Context<'_, '_>, key: &[u8]) -> Result<BloomFilter, Stop> {
    Ok(StoredFilter::open(context, key)?.ok_or_else(not_found)?.filter)
}

pub(super) fn card<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(integer(StoredFilter::open(context, args.at(1))?.map_or(0, |stored| stored.filter.items())))
}

/// Implements `BF.INFO`: replies with all properties of a Bloom filter, or with the one that the argument names. A
/// single property comes without its title in RESP2, and with it in RESP3.
pub(super) fn info<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    if args.len() > 3 {
        return Err(ErrorReply::wrong_arity("bf.info").into());
    }
    let filter = existing(context, args.at(1))?;
    let layers = filter.layers.len() as u64;

    // Each field has the argument that selects it, its title and its value.
    let mut fields = [
        ("CAPACITY", "Capacity", integer(filter.capacity())),
        ("SIZE", "Size", integer(FILTER_OVERHEAD_BYTES + layers * LAYER_OVERHEAD_BYTES + filter.bytes())),
        ("FILTERS", "Number of filters", integer(layers)),
        ("ITEMS", "Number of items inserted", integer(filter.items())),
        (
            "EXPANSION",
            "Expansion rate",
            if filter.scales() { integer(filter.growth.into()) } else { Reply::Nil },
        ),
    ]
    .into_iter();

    let Some(wanted) = args.get(2) else {
        return Ok(Reply::Map(
            fields.map(|(_, title, value)| (Reply::Simple(title.into()), value)).collect(),
        ));
    };
    let Some((_, title, value)) = fields.find(|(name, ..)| wanted.eq_ignore_ascii_case(name.as_bytes()))
    else {
        return Err(ErrorReply::new("ERR Invalid information value").into());
    };
    Ok(Reply::by_protocol(
        Reply::Array(vec![value.clone()]),
        Reply::Map(vec![(Reply::Simple(title.into()), value)]),
    ))
}

/// Implements `BF.DEBUG`: replies with a line for the number of items in a Bloom filter, and one for each of its
/// layers.
pub(super) fn debug<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let filter = existing(context, args.at(1))?;
    let describe = |layer: &Layer| {
        let Layer { bytes, hashes, capacity, items, error_rate, .. } = layer;
        let bits = layer.bits();
        format!(
            "bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:64 capacity:{capacity} size:{items} ratio:{error_rate:?}"
        )
    };

    let lines = [format!("size:{}", filter.items())].into_iter().chain(filter.layers.iter().map(describe));
    Ok(Reply::Array(lines.map(Reply::bulk).collect()))
}

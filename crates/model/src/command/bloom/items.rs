//! Creates filters, and adds and looks up their items.

use super::not_found;
use super::options::{Insertion, Parameters};
use crate::args::Args;
use crate::bloom::ItemHash;
use crate::context::Context;
use crate::element::StoredFilter;
use crate::error::{ErrorReply, Stop};
use crate::reply::Reply;
use crate::value_type::ValueType;
use smallvec::SmallVec;

/// The number of items whose pages are requested together after a cache miss.
const REQUESTED_ITEMS_MAX: usize = 256;

pub(super) fn reserve<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let parameters = Parameters::of_reserve(args)?;
    if StoredFilter::open(context, key)?.is_some() {
        return Err(ErrorReply::new("ERR item exists").into());
    }

    StoredFilter::create(context, key, parameters.new_filter()?, None)?.store(context);
    Ok(Reply::Ok)
}

pub(super) fn add<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    add_all(context, args.at(1), Some(Parameters::DEFAULT), args.from(2)).map(only)
}

pub(super) fn madd<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    add_all(context, args.at(1), Some(Parameters::DEFAULT), args.from(2)).map(Reply::Array)
}

pub(super) fn insert<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let Insertion { parameters, items } = Insertion::parse(args)?;
    add_all(context, args.at(1), parameters, items).map(Reply::Array)
}

pub(super) fn exists<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    look_up_all(context, args.at(1), args.from(2)).map(only)
}

pub(super) fn mexists<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    look_up_all(context, args.at(1), args.from(2)).map(Reply::Array)
}

fn only(mut replies: Vec<Reply>) -> Reply {
    replies.swap_remove(0)
}

/// Returns for each item whether the Bloom filter under `key` may contain it.
fn look_up_all(context: &Context<'_, '_>, key: &[u8], items: &[&[u8]]) -> Result<Vec<Reply>, Stop> {
    context.room().take_items(items.len())?;
    // As in Redis, a key of another type has no items.
    let is_filter = context.meta(key)?.is_some_and(|meta| meta.value_type == ValueType::Bloom);
    let stored = if is_filter { StoredFilter::open(context, key)? } else { None };
    let Some(mut stored) = stored else { return Ok(vec![Reply::Boolean(false); items.len()]) };

    let mut replies = Vec::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let found = contains(context, &mut stored, ItemHash::of(item));
        replies.push(Reply::Boolean(
            found.map_err(|stop| prefetch_after_miss(context, &mut stored, &items[index..], stop))?,
        ));
    }
    Ok(replies)
}

/// Adds items to the Bloom filter under `key`, and returns for each whether it was new. If the filter is full, the
/// replies end with that error. A missing filter is created from `parameters`; without them it must exist.
fn add_all<'r>(
    context: &mut Context<'_, 'r>,
    key: &'r [u8],
    parameters: Option<Parameters>,
    items: &[&[u8]],
) -> Result<Vec<Reply>, Stop> {
    context.room().take_items(items.len())?;
    let mut stored = match StoredFilter::open(context, key)? {
        Some(stored) => stored,
        None => StoredFilter::create(context, key, parameters.ok_or_else(not_found)?.new_filter()?, None)?,
    };

    let mut replies = Vec::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let reply = add_one(context, &mut stored, ItemHash::of(item));
        replies.push(reply.map_err(|stop| prefetch_after_miss(context, &mut stored, &items[index..], stop))?);
        if replies[index].is_error() {
            break;
        }
    }

    // The filter is stored only if an item was added. That covers a new filter, whose first item is always added.
    if replies.contains(&Reply::Boolean(true)) {
        stored.store(context);
    }
    Ok(replies)
}

/// Adds an item to a Bloom filter. The reply is false if the filter may contain it already, and an error if the filter
/// is full.
fn add_one(context: &Context<'_, '_>, stored: &mut StoredFilter<'_>, hash: ItemHash) -> Result<Reply, Stop> {
    if contains(context, stored, hash)? {
        return Ok(Reply::Boolean(false));
    }

    // A full filter yields an error reply instead of `Err`, which would discard the command's earlier items too.
    let bits = match stored.filter.admit(hash) {
        Ok(bits) => bits,
        Err(error) => return Ok(Reply::Error(error)),
    };
    for bit in bits {
        stored.set_bit(context, bit)?;
    }
    Ok(Reply::Boolean(true))
}

/// Returns the bits of an item in each layer.
fn bits_by_layer(
    stored: &StoredFilter<'_>,
    hash: ItemHash,
) -> SmallVec<impl Iterator<Item = u64> + use<>, 4> {
    stored.filter.newest_first().map(|(layer, bytes)| layer.bits_of(hash, bytes.start)).collect()
}

/// Returns whether a Bloom filter may contain an item, that is, whether any of its layers has all of the item's bits
/// set.
fn contains(context: &Context<'_, '_>, stored: &mut StoredFilter<'_>, hash: ItemHash) -> Result<bool, Stop> {
    'layers: for bits in bits_by_layer(stored, hash) {
        context.count_work(0)?;
        for bit in bits {
            if !stored.has_bit(context, bit)? {
                continue 'layers;
            }
        }
        return Ok(true);
    }
    Ok(false)
}

/// After a cache miss, asks for the other pages that the remaining items may need, so that they are fetched together.
/// Does nothing unless `stop` is such a miss (`WouldRead`). Returns `stop` unchanged.
fn prefetch_after_miss(
    context: &Context<'_, '_>,
    stored: &mut StoredFilter<'_>,
    items: &[&[u8]],
    stop: Stop,
) -> Stop {
    if !matches!(stop, Stop::WouldRead) {
        return stop;
    }

    for item in items.iter().take(REQUESTED_ITEMS_MAX) {
        for bit in bits_by_layer(stored, ItemHash::of(item)).into_iter().flatten() {
            // The bit is read only so that a miss of its page is recorded. Any other failure ends the search.
            if !matches!(stored.has_bit(context, bit), Ok(_) | Err(Stop::WouldRead)) {
                return stop;
            }
        }
    }
    stop
}

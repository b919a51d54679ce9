//! `BF.SCANDUMP` and `BF.LOADCHUNK`.
//!
//! The first chunk is the header, and has the iterator 1. The iterator of each other chunk is 1 more than the offset of
//! its end among the bits. No chunk spans two layers.

use super::not_found;
use crate::args::Args;
use crate::bloom::{BloomFilter, bad_data};
use crate::context::Context;
use crate::element::StoredFilter;
use crate::error::{ErrorReply, Stop};
use crate::number::parse_i64;
use crate::rdb::BLOOM_CHUNK_BYTES;
use crate::reply::Reply;

fn iterator(word: &[u8]) -> Result<i64, ErrorReply> {
    parse_i64(word).ok_or_else(|| ErrorReply::new("ERR Second argument must be numeric"))
}

fn chunk_reply(iterator: u64, chunk: Vec<u8>) -> Reply {
    Reply::Array(vec![Reply::Integer(iterator.cast_signed()), Reply::Bulk(chunk.into())])
}

/// Implements `BF.SCANDUMP`. The iterator 0 returns the header. Any other is 1 more than the offset of the next chunk
/// among the bytes of the filter's bits. A reply with the iterator 0 marks the end.
pub(super) fn scandump<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let stored = StoredFilter::open(context, args.at(1))?.ok_or_else(not_found)?;
    let iterator = iterator(args.at(2))?;
    if iterator == 0 {
        return Ok(chunk_reply(1, stored.filter.header()));
    }

    // A negative iterator is treated like one past the end. A chunk never spans two layers of the filter.
    let start = u64::try_from(iterator).map_or(u64::MAX, |iterator| iterator - 1);
    let Some(end_of_layer) = stored.filter.end_of_layer(start) else { return Ok(chunk_reply(0, Vec::new())) };
    let end = end_of_layer.min(start + BLOOM_CHUNK_BYTES as u64);
    Ok(chunk_reply(end + 1, stored.read_bytes(context, start..end)?))
}

/// Implements `BF.LOADCHUNK`. A missing key is created from the header, whose iterator is 1. The iterator of any other
/// chunk is 1 more than the offset of its end among the bytes of the filter's bits.
pub(super) fn loadchunk<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let iterator = iterator(args.at(2))?;
    let chunk = args.at(3);

    let Some(mut stored) = StoredFilter::open(context, key)? else {
        if iterator != 1 {
            return Err(not_found());
        }
        StoredFilter::create(context, key, BloomFilter::from_header(chunk)?, None)?.store(context);
        return Ok(Reply::Ok);
    };

    let start =
        u64::try_from(iterator).ok().and_then(|iterator| iterator.checked_sub(1 + chunk.len() as u64));
    let start = start.ok_or_else(bad_data)?;
    let end_of_layer = stored
        .filter
        .end_of_layer(start)
        .ok_or_else(|| ErrorReply::new("ERR invalid offset - no link found"))?;
    if start + chunk.len() as u64 > end_of_layer {
        return Err(ErrorReply::new("ERR invalid chunk - Too big for current filter").into());
    }

    stored.write_bytes(context, start, chunk)?;
    stored.store(context);
    Ok(Reply::Ok)
}

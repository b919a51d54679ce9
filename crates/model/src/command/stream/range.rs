//! Streams: `XLEN`, `XRANGE` and `XREVRANGE`.

use super::entries::{EntrySelection, Stream};
use super::id::StreamId;
use crate::args::Args;
use crate::context::Context;
use crate::element::LongReply;
use crate::error::{ErrorReply, Stop};
use crate::number::integer;
use crate::reply::Reply;

pub(super) fn xlen<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let stream = Stream::open(context, args.at(1))?;
    Ok(Reply::Integer(stream.map_or(0, |stream| stream.state.length.cast_signed())))
}

pub(super) fn xrange<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    range(context, args, (args.at(2), args.at(3)), false)
}

pub(super) fn xrevrange<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    range(context, args, (args.at(3), args.at(2)), true)
}

/// Parses a number of entries. Negative values count as 0.
pub(super) fn count(word: &[u8]) -> Result<usize, ErrorReply> {
    Ok(usize::try_from(integer(word)?).unwrap_or(0))
}

pub(super) fn paged_xrange<'r>(context: &Context<'_, 'r>, args: Args<'r>) -> Result<Option<LongReply>, Stop> {
    paged_reply(context, args, wanted(args, (args.at(2), args.at(3)), false)?)
}

pub(super) fn paged_xrevrange<'r>(
    context: &Context<'_, 'r>,
    args: Args<'r>,
) -> Result<Option<LongReply>, Stop> {
    paged_reply(context, args, wanted(args, (args.at(3), args.at(2)), true)?)
}

fn paged_reply<'r>(
    context: &Context<'_, 'r>,
    args: Args<'r>,
    wanted: EntrySelection,
) -> Result<Option<LongReply>, Stop> {
    let Some(stream) = Stream::open(context, args.at(1))? else { return Ok(None) };
    stream.paged_reply(context, wanted)
}

/// Parses the bounds and `COUNT` of `XRANGE` or `XREVRANGE`. If `COUNT` is repeated, the last one wins.
fn wanted(
    args: Args<'_>,
    (start, end): (&[u8], &[u8]),
    is_backward: bool,
) -> Result<EntrySelection, ErrorReply> {
    let first = StreamId::parse_start(start)?;
    let last = StreamId::parse_end(end)?;
    let mut limit = usize::MAX;
    let mut words = args.from(4);

    while let Some((option, rest)) = words.split_first() {
        let Some((number, rest)) = rest.split_first() else { return Err(ErrorReply::syntax()) };
        if !option.eq_ignore_ascii_case(b"COUNT") {
            return Err(ErrorReply::syntax());
        }

        limit = count(number)?;
        words = rest;
    }

    Ok(EntrySelection { first, last, is_backward, limit })
}

/// Implements `XRANGE` and `XREVRANGE`. `ends` are the arguments with the lower and the upper bound.
fn range<'r>(
    context: &Context<'_, 'r>,
    args: Args<'r>,
    ends: (&[u8], &[u8]),
    is_backward: bool,
) -> Result<Reply, Stop> {
    let wanted = wanted(args, ends, is_backward)?;
    let Some(stream) = Stream::open(context, args.at(1))? else { return Ok(Reply::Array(Vec::new())) };
    // As in Redis, `COUNT 0` on an existing stream yields nil instead of an empty array.
    if wanted.limit == 0 {
        return Ok(Reply::NilArray);
    }
    Ok(Reply::Array(stream.replies(context, &mut context.room(), wanted)?))
}

//! Streams: `XACK` and `XPENDING`.

use super::change::ids;
use super::entries::Stream;
use super::group::{Group, Pending, READ_TOGETHER, no_group};
use super::id::StreamId;
use super::range::count;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::number::integer;
use crate::reply::Reply;

/// Implements `XACK`: removes ids from the pending entries of a consumer group, and replies with how many were pending.
pub(super) fn xack<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let Some(mut stream) = Stream::open(context, args.at(1))? else { return Ok(Reply::Integer(0)) };
    let Some(mut group) = stream.group(context, args.at(2))? else { return Ok(Reply::Integer(0)) };

    let mut acknowledged = 0;
    for id in ids(args.from(3))? {
        acknowledged += i64::from(stream.acknowledge(context, &mut group, id)?);
    }

    if acknowledged > 0 {
        stream.save_group(context, group)?;
    }
    // This writes nothing unless the stream has changed.
    stream.save(context);
    Ok(Reply::Integer(acknowledged))
}

/// The filters of `XPENDING`.
struct PendingFilter<'r> {
    range: (StreamId, StreamId),
    count: usize,
    idle_ms_min: u64,
    consumer: Option<&'r [u8]>,
}

impl<'r> PendingFilter<'r> {
    /// Parses `[IDLE ms] start end count [consumer]`.
    fn parse(words: &'r [&'r [u8]]) -> Result<PendingFilter<'r>, ErrorReply> {
        // The idle time is parsed before the other arguments.
        let (idle_ms_min, words) = match words {
            [idle, ms, rest @ ..] if idle.eq_ignore_ascii_case(b"IDLE") => (integer(ms)?, rest),
            _ => (0, words),
        };

        let [start, end, number, consumer @ ..] = words else { return Err(ErrorReply::syntax()) };
        let count = count(number)?;
        let range = (StreamId::parse_start(start)?, StreamId::parse_end(end)?);
        let idle_ms_min = u64::try_from(idle_ms_min).unwrap_or(0);
        Ok(PendingFilter { range, count, idle_ms_min, consumer: consumer.first().copied() })
    }
}

/// Implements `XPENDING key group [[IDLE ms] start end count [consumer]]`: summarizes the pending entries of a consumer
/// group, or lists them if a range is given.
pub(super) fn xpending<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let name = args.at(2);
    let filter = match args.len() {
        3 => None,
        6..=9 => Some(PendingFilter::parse(args.from(3))?),
        _ => return Err(ErrorReply::syntax().into()),
    };

    let stream = Stream::open(context, key)?;
    let group = match &stream {
        Some(stream) => stream.group(context, name)?,
        None => None,
    };
    let (Some(stream), Some(group)) = (stream, group) else { return Err(no_group(key, name, "").into()) };

    match filter {
        None => summary(context, &stream, &group),
        Some(filter) => list(context, &stream, &group, &filter),
    }
}

/// Returns the reply of `XPENDING` without a range: the number of pending entries, their lowest and highest id, and the
/// number for each consumer that has any.
fn summary<'r>(context: &Context<'_, 'r>, stream: &Stream<'r>, group: &Group) -> Result<Reply, Stop> {
    let none = || Reply::Array(vec![Reply::Integer(0), Reply::Nil, Reply::Nil, Reply::NilArray]);
    if group.pending == 0 {
        // The scans would only cross the tombstones of acknowledged entries.
        return Ok(none());
    }

    let first = stream.all_pending(context, group, None, StreamId::ZERO, StreamId::MAX, 1)?;
    let (Some((first, _)), Some(last)) = (first.first(), stream.last_pending(context, group)?) else {
        return Ok(none());
    };

    let consumers = stream.consumers(context, group)?.into_iter().filter(|consumer| consumer.pending > 0);
    let consumers = consumers.map(|consumer| {
        Reply::Array(vec![Reply::Bulk(consumer.name.into()), Reply::bulk(consumer.pending.to_string())])
    });
    let pending = Reply::Integer(group.pending.cast_signed());
    Ok(Reply::Array(vec![pending, first.reply(), last.reply(), Reply::Array(consumers.collect())]))
}

/// Returns the reply of `XPENDING` with a range: the id, consumer, idle time and delivery count of each pending entry
/// that passes `filter`.
fn list<'r>(
    context: &Context<'_, 'r>,
    stream: &Stream<'r>,
    group: &Group,
    filter: &PendingFilter<'r>,
) -> Result<Reply, Stop> {
    if let Some(name) = filter.consumer
        && stream.consumer(context, group, name)?.is_none()
    {
        return Ok(Reply::Array(Vec::new()));
    }

    let now_ms = context.now_ms();
    let mut room = context.room();
    let mut replies = Vec::new();
    let (first, last) = filter.range;
    let mut next = Some(first);
    while replies.len() < filter.count
        && let Some(first) = next
    {
        // With `IDLE`, an unknown number of entries is filtered out, so they are read in pages of a fixed size.
        let limit = if filter.idle_ms_min == 0 { filter.count } else { READ_TOGETHER };
        let found = stream.all_pending(context, group, filter.consumer, first, last, limit)?;
        let is_full_page = found.len() == limit;
        next = if is_full_page { found.last().and_then(|(id, _)| id.next()) } else { None };

        let idle = found.into_iter().filter(|(_, pending)| pending.idle_ms(now_ms) >= filter.idle_ms_min);
        for (id, pending) in idle.take(filter.count - replies.len()) {
            room.take_items(4)?;
            room.take(pending.consumer.len())?;
            let idle_ms = pending.idle_ms(now_ms);
            let Pending { consumer, deliveries, .. } = pending;
            replies.push(Reply::Array(vec![
                id.reply(),
                Reply::Bulk(consumer.into()),
                Reply::Integer(idle_ms.cast_signed()),
                Reply::Integer(deliveries.cast_signed()),
            ]));
        }
    }
    Ok(Reply::Array(replies))
}

//! Streams: the `CLAIM` option of `XREADGROUP`, which delivers idle pending entries before new ones.

use super::entries::Stream;
use super::group::{Group, Pending};
use super::id::StreamId;
use super::read_options::ReadCall;
use crate::context::Context;
use crate::element_value::ElementValue;
use crate::error::Stop;
use crate::reply::Reply;
use crate::room::ReplyBudget;
use std::collections::BinaryHeap;

/// The number of idle entries that the first scan keeps beyond the count, in case some have been deleted.
const SPARE_ENTRIES: usize = 64;

/// The delivery time and id of a pending entry, which give the order in which entries are claimed.
type Delivery = (u64, StreamId);

/// Implements the option `CLAIM` of `XREADGROUP`, and does nothing without it. Gives the pending entries that have been
/// idle longest to `consumer`, and returns their replies. As in Redis, they stay pending in spite of `NOACK`, and
/// entries that were deleted from the stream are left as they are.
pub(super) fn claim_idle<'r>(
    context: &mut Context<'_, 'r>,
    room: &mut ReplyBudget,
    stream: &mut Stream<'r>,
    group: &mut Group,
    call: &ReadCall<'r>,
    consumer: &[u8],
) -> Result<Vec<Reply>, Stop> {
    let Some(idle_ms_min) = call.claim_idle_ms else { return Ok(Vec::new()) };
    let now_ms = context.now_ms();
    let mut replies = Vec::new();

    for id in claimable(context, stream, group, idle_ms_min, call.limit)? {
        let found = stream.pending(context, group, id)?.zip(stream.entry(context, id)?);
        let (former, fields) = found.ok_or_else(|| stream.damaged())?;
        let mut reply = stream.reply(room, id, &ElementValue::from(&fields))?;
        append_delivery_state(room, &mut reply, former.idle_ms(now_ms), former.deliveries)?;
        replies.push(reply);

        let deliveries = former.deliveries.saturating_add(1);
        let updated = Pending { consumer: consumer.to_vec(), delivered_at: now_ms, deliveries };
        stream.set_pending(context, group, id, Some(&former), &updated);
        let became_pending = true;
        group.mark_served(consumer, became_pending);
    }
    Ok(replies)
}

/// Appends an entry's idle time and its number of earlier deliveries to its reply.
pub(super) fn append_delivery_state(
    room: &mut ReplyBudget,
    entry: &mut Reply,
    idle_ms: u64,
    deliveries: u64,
) -> Result<(), Stop> {
    room.take_items(2)?;
    if let Reply::Array(items) = entry {
        items.extend(
            [idle_ms, deliveries].map(|number| Reply::Integer(number.try_into().unwrap_or(i64::MAX))),
        );
    }
    Ok(())
}

/// Returns the ids of up to `limit` idle entries that still exist, the longest idle first.
fn claimable<'r>(
    context: &Context<'_, 'r>,
    stream: &Stream<'r>,
    group: &Group,
    idle_ms_min: u64,
    limit: usize,
) -> Result<Vec<StreamId>, Stop> {
    let mut candidates_max = limit.saturating_add(SPARE_ENTRIES);
    loop {
        let oldest = longest_idle(context, stream, group, idle_ms_min, candidates_max)?;
        let mut ids = Vec::new();
        let mut cache_misses = 0;
        for &(_, id) in &oldest {
            // Continue after a cache miss, so that everything that a claim reads is fetched together.
            match stream.pending(context, group, id).and(stream.entry(context, id)) {
                Ok(Some(_)) => ids.push(id),
                // The entry has been deleted from the stream.
                Ok(None) => {}
                Err(Stop::WouldRead) => cache_misses += 1,
                Err(stop) => return Err(stop),
            }
            if ids.len() + cache_misses == limit {
                break;
            }
        }

        if cache_misses > 0 {
            return Err(Stop::WouldRead);
        }
        if ids.len() == limit || oldest.len() < candidates_max {
            return Ok(ids);
        }
        // Too many candidates have been deleted from the stream, so scan again for more.
        candidates_max = candidates_max.saturating_mul(8);
    }
}

/// Returns the `limit` oldest deliveries among the idle entries. No index orders them by time, so this scans.
fn longest_idle<'r>(
    context: &Context<'_, 'r>,
    stream: &Stream<'r>,
    group: &Group,
    idle_ms_min: u64,
    limit: usize,
) -> Result<Vec<Delivery>, Stop> {
    // This is a max-heap, so `pop` discards the most recent delivery.
    let mut oldest = BinaryHeap::new();
    stream.visit_pending(context, group, stream.state.first_id, |id, pending| {
        if pending.idle_ms(context.now_ms()) >= idle_ms_min {
            oldest.push((pending.delivered_at, id));
        }
        if oldest.len() > limit {
            oldest.pop();
        }
    })?;
    Ok(oldest.into_sorted_vec())
}

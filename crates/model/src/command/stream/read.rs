//! Streams: `XREAD` and `XREADGROUP`. Evaluation never blocks: see [`BlockingCall`](crate::BlockingCall).

use super::entries::{EntrySelection, Stream};
use super::group::{Group, Pending, no_group};
use super::id::StreamId;
use super::idle::{append_delivery_state, claim_idle};
use super::read_options::ReadCall;
use crate::args::Args;
use crate::context::Context;
use crate::element_value::ElementValue;
use crate::error::{ErrorReply, Stop};
use crate::reply::Reply;
use crate::room::ReplyBudget;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// Makes one attempt of `XREAD`: replies with the entries after the given id for each stream that has any, or with nil.
/// It never waits; with `BLOCK`, the server evaluates it again when a stream is written.
pub(super) fn xread<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let is_group = false;
    let call = ReadCall::parse(args, is_group)?;

    // All keys and ids are validated before the entries of the reply are read.
    let mut streams = Vec::with_capacity(call.keys.len());
    for (key, id) in call.keys.iter().zip(call.ids) {
        let stream = Stream::open(context, key)?;
        let after = resolve_start_id(context, stream.as_ref(), id)?;
        streams.push((stream, after));
    }

    let mut room = context.room();
    let mut replies = Vec::new();
    for (stream, after) in &streams {
        let (Some(stream), Some(first)) = (stream, after.next()) else { continue };
        if stream.state.last_id > *after {
            let entries =
                stream.replies(context, &mut room, EntrySelection::from(first).limit(call.limit))?;
            if !entries.is_empty() {
                replies.push((Reply::bulk(stream.key), Reply::Array(entries)));
            }
        }
    }
    Ok(if replies.is_empty() { Reply::NilArray } else { Reply::ByKey(replies) })
}

/// Returns the id after which `XREAD` reads a stream. The argument `id` is an explicit id, `$` for only the entries
/// that are added from now on, or `+` for the last entry.
fn resolve_start_id<'r>(
    context: &Context<'_, 'r>,
    stream: Option<&Stream<'r>>,
    id: &[u8],
) -> Result<StreamId, Stop> {
    match (id, stream) {
        (b"$", stream) => Ok(stream.map_or(StreamId::ZERO, |stream| stream.state.last_id)),
        // `+` returns the last entry itself, so start just before it.
        (b"+", Some(stream)) => Ok(stream.top_id(context)?.previous().unwrap_or(StreamId::ZERO)),
        (b"+", None) => Ok(StreamId::ZERO),
        (b">", _) => {
            let text = "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.";
            Err(ErrorReply::new(text).into())
        }
        _ => Ok(StreamId::parse(id, 0)?),
    }
}

/// The entries of a stream that `XREADGROUP` reads.
#[derive(Debug, Clone, Copy)]
enum GroupReadStart {
    /// Entries not yet delivered to any consumer of the group.
    New,
    /// The consumer's own pending entries after this id.
    History(StreamId),
}

impl GroupReadStart {
    fn parse(id: &[u8]) -> Result<GroupReadStart, ErrorReply> {
        match id {
            b">" => Ok(GroupReadStart::New),
            b"$" => Err(ErrorReply::new(
                "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, \
                 or use the > ID to get new messages. The $ ID would just return an empty result set.",
            )),
            // Like Redis, treat the highest possible id as `>`, which requests entries that were never
            // delivered.
            _ => {
                let id = StreamId::parse(id, 0)?;
                Ok(if id < StreamId::MAX { GroupReadStart::History(id) } else { GroupReadStart::New })
            }
        }
    }
}

/// A stream of an `XREADGROUP`, and its group.
struct Opened<'r> {
    stream: Stream<'r>,
    group: Group,
}

/// Makes one attempt of `XREADGROUP`. For the id `>`, it delivers a stream's new entries to the consumer, after idle
/// pending ones if `CLAIM` is given. For an explicit id, it delivers the consumer's own pending entries again. It never
/// waits; with `BLOCK`, the server evaluates it again later.
pub(super) fn xreadgroup<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let is_group = true;
    let call = ReadCall::parse(args, is_group)?;
    let Some([group_name, consumer]) = call.reader else { return Err(ErrorReply::syntax().into()) };

    // The command may name the same key twice, so keep one open stream per key.
    let mut opened = BTreeMap::new();
    let mut parts = Vec::with_capacity(call.keys.len());
    for (key, id) in call.keys.iter().zip(call.ids) {
        let stream = Stream::open(context, key)?;
        let group = match &stream {
            Some(stream) => stream.group(context, group_name)?,
            None => None,
        };
        let (Some(stream), Some(group)) = (stream, group) else {
            return Err(no_group(key, group_name, " in XREADGROUP with GROUP option").into());
        };
        parts.push((*key, GroupReadStart::parse(id)?));
        opened.entry(*key).or_insert(Opened { stream, group });
    }

    let mut room = context.room();
    let mut replies = Vec::new();
    for (key, part) in parts {
        let Some(Opened { stream, group }) = opened.get_mut(key) else { continue };
        group.mark_seen(consumer);
        // A stream without new entries is left out of the reply, whereas an empty history is included.
        let entries = match part {
            GroupReadStart::New => {
                let mut entries = claim_idle(context, &mut room, stream, group, &call, consumer)?;
                let rest = ReadCall { limit: call.limit - entries.len(), ..call };
                entries.extend(deliver_new_entries(context, &mut room, stream, group, &rest, consumer)?);
                (!entries.is_empty()).then_some(entries)
            }
            GroupReadStart::History(after) => {
                Some(redeliver_pending(context, &mut room, stream, group, &call, consumer, after)?)
            }
        };
        if let Some(entries) = entries {
            replies.push((Reply::bulk(key), Reply::Array(entries)));
        }
    }

    if replies.is_empty() && call.block.is_some() {
        // Return before saving the groups: a blocked client retries this command repeatedly, and must not
        // cause a write each time.
        return Ok(Reply::NilArray);
    }

    for (key, Opened { mut stream, group }) in opened {
        let new_consumers = stream.save_group(context, group)?;
        if new_consumers > 0 {
            context.record_event(key, "xgroup-createconsumer");
        }
        stream.save(context);
    }
    Ok(if replies.is_empty() { Reply::NilArray } else { Reply::ByKey(replies) })
}

/// Delivers to a consumer the stream entries that its group has not read yet, and advances the group's last id. They
/// become pending unless `NOACK` was given.
fn deliver_new_entries<'r>(
    context: &mut Context<'_, 'r>,
    room: &mut ReplyBudget,
    stream: &mut Stream<'r>,
    group: &mut Group,
    call: &ReadCall<'r>,
    consumer: &[u8],
) -> Result<Vec<Reply>, Stop> {
    if group.last_id >= stream.state.last_id {
        return Ok(Vec::new());
    }
    let Some(first) = group.last_id.next() else { return Ok(Vec::new()) };

    let mut ids = Vec::new();
    let mut replies = Vec::new();
    stream.entries(context, EntrySelection::from(first).limit(call.limit), |id, fields| {
        ids.push(id);
        let mut reply = stream.reply(room, id, fields)?;
        // With `CLAIM`, each entry reports its idle time and its earlier deliveries, which are 0 for a new one.
        if call.claim_idle_ms.is_some() {
            append_delivery_state(room, &mut reply, 0, 0)?;
        }
        replies.push(reply);
        Ok(ControlFlow::Continue(()))
    })?;

    let delivery = Pending { consumer: consumer.to_vec(), delivered_at: context.now_ms(), deliveries: 1 };
    for id in &ids {
        group.entries_read = stream.state.entries_read_after(group.last_id, group.entries_read, *id);
        group.last_id = *id;
        if !call.no_ack {
            // After `XGROUP SETID`, the entry may already be pending.
            let former = stream.pending(context, group, *id)?;
            stream.set_pending(context, group, *id, former.as_ref(), &delivery);
        }
    }

    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let became_pending = !call.no_ack;
    group.mark_served(consumer, became_pending);
    Ok(replies)
}

/// Redelivers a consumer's own pending entries with ids above `after`, which updates their delivery times and counts.
/// One that has been deleted from the stream is returned with nil for its fields, and is not updated.
fn redeliver_pending<'r>(
    context: &mut Context<'_, 'r>,
    room: &mut ReplyBudget,
    stream: &mut Stream<'r>,
    group: &mut Group,
    call: &ReadCall<'r>,
    consumer: &[u8],
    after: StreamId,
) -> Result<Vec<Reply>, Stop> {
    let pending = stream.all_pending(
        context,
        group,
        Some(consumer),
        after.next().unwrap_or(StreamId::MAX),
        StreamId::MAX,
        call.limit,
    )?;

    let mut replies = Vec::with_capacity(pending.len());
    for (id, former) in pending {
        let Some(fields) = stream.entry(context, id)? else {
            room.take_items(2)?;
            replies.push(Reply::Array(vec![id.reply(), Reply::NilArray]));
            continue;
        };
        replies.push(stream.reply(room, id, &ElementValue::from(&fields))?);

        let deliveries = former.deliveries.saturating_add(1);
        let updated = Pending { delivered_at: context.now_ms(), deliveries, ..former.clone() };
        stream.set_pending(context, group, id, Some(&former), &updated);
    }

    // The entries were pending for this consumer already.
    let became_pending = false;
    group.mark_served(consumer, became_pending);
    Ok(replies)
}

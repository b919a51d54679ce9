//! Streams: `XINFO`.

use super::entries::{EntrySelection, Stream};
use super::group::{Consumer, Group, Pending};
use super::groups::{no_group, wrong_words};
use super::id::StreamId;
use super::range::count;
use super::trim::NODE_ENTRIES;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::reply::Reply;
use crate::room::ReplyBudget;

/// The default `COUNT` of `XINFO STREAM … FULL`: the maximum number of entries shown in each list of the
/// reply.
const SHOWN: usize = 10;

type Fields = Vec<(Reply, Reply)>;

fn field(name: &'static str, value: Reply) -> (Reply, Reply) {
    (Reply::text(name), value)
}

fn number(number: u64) -> Reply {
    Reply::Integer(number.cast_signed())
}

fn integer_or_nil(number: Option<i64>) -> Reply {
    number.map_or(Reply::Nil, Reply::Integer)
}

fn opened<'r>(context: &Context<'_, 'r>, key: &'r [u8]) -> Result<Stream<'r>, Stop> {
    Stream::open(context, key)?.ok_or_else(|| ErrorReply::new("ERR no such key").into())
}

/// Implements `XINFO STREAM key [FULL [COUNT count]]`.
pub(super) fn stream<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let stream = opened(context, args.at(2))?;
    // `limit` is `None` without `FULL`, and otherwise the maximum length of each list in the reply.
    let limit = match args.from(3) {
        [] => None,
        [full] if full.eq_ignore_ascii_case(b"FULL") => Some(SHOWN),
        [full, option, number]
            if full.eq_ignore_ascii_case(b"FULL") && option.eq_ignore_ascii_case(b"COUNT") =>
        {
            // A negative count stands for the default, but `count` would turn it into 0, which means no limit.
            let is_negative = number.first() == Some(&b'-');
            let count = count(number)?;
            Some(if is_negative { SHOWN } else { count })
        }
        _ => return Err(wrong_words("XINFO", args).into()),
    };

    let state = stream.state;
    // Kvorum has no radix tree, so report about as many nodes as Redis would have.
    let nodes = state.length.div_ceil(NODE_ENTRIES);
    let mut fields = vec![
        field("length", number(state.length)),
        field("radix-tree-keys", number(nodes)),
        field("radix-tree-nodes", number(nodes + 1)),
        field("last-generated-id", state.last_id.reply()),
        field("max-deleted-entry-id", state.max_deleted_id.reply()),
        field("entries-added", number(state.entries_added)),
        field("recorded-first-entry-id", state.first_id.reply()),
    ];

    let mut room = context.room();
    match limit {
        None => {
            let first = EntrySelection::from(StreamId::ZERO).limit(1);
            let mut edge = |wanted| {
                let entry = stream.replies(context, &mut room, wanted)?.pop();
                Ok::<_, Stop>(entry.unwrap_or(Reply::Nil))
            };
            fields.push(field("groups", number(state.groups)));
            fields.push(field("first-entry", edge(first)?));
            fields.push(field("last-entry", edge(EntrySelection { is_backward: true, ..first })?));
        }
        Some(limit) => {
            // `COUNT 0` means no limit.
            let limit = if limit == 0 { usize::MAX } else { limit };
            let entries =
                stream.replies(context, &mut room, EntrySelection::from(StreamId::ZERO).limit(limit))?;
            fields.push(field("entries", Reply::Array(entries)));
            let groups = stream.groups(context)?.into_iter();
            let groups = groups.map(|group| whole_group(context, &mut room, &stream, &group, limit));
            fields.push(field("groups", Reply::Array(groups.collect::<Result<_, _>>()?)));
        }
    }
    Ok(Reply::Map(fields))
}

/// Describes a consumer group and its consumers for `XINFO STREAM … FULL`, with at most `limit` pending entries in each
/// list.
fn whole_group<'r>(
    context: &Context<'_, 'r>,
    room: &mut ReplyBudget,
    stream: &Stream<'r>,
    group: &Group,
    limit: usize,
) -> Result<Reply, Stop> {
    let entry = |(id, pending): (StreamId, Pending)| {
        let Pending { consumer, delivered_at, deliveries } = pending;
        let parts = vec![id.reply(), Reply::Bulk(consumer.into()), number(delivered_at), number(deliveries)];
        Reply::Array(parts)
    };
    let pending = stream.all_pending(context, group, None, StreamId::ZERO, StreamId::MAX, limit)?;
    // Each pending entry counts as five items: an array and its four parts.
    room.take_items(5 * pending.len())?;

    let consumers = stream.consumers(context, group)?.into_iter();
    let consumers = consumers.map(|consumer| whole_consumer(context, room, stream, group, &consumer, limit));
    let consumers = consumers.collect::<Result<_, _>>()?;

    Ok(Reply::Map(vec![
        field("name", Reply::bulk(&group.name)),
        field("last-delivered-id", group.last_id.reply()),
        field("entries-read", integer_or_nil(group.entries_read.map(u64::cast_signed))),
        field("lag", integer_or_nil(stream.state.lag(group.last_id, group.entries_read))),
        field("pel-count", number(group.pending)),
        field("pending", Reply::Array(pending.into_iter().map(entry).collect())),
        field("consumers", Reply::Array(consumers)),
    ]))
}

/// Describes a consumer and at most `limit` of its pending entries for `XINFO STREAM … FULL`.
fn whole_consumer<'r>(
    context: &Context<'_, 'r>,
    room: &mut ReplyBudget,
    stream: &Stream<'r>,
    group: &Group,
    consumer: &Consumer,
    limit: usize,
) -> Result<Reply, Stop> {
    let pending =
        stream.all_pending(context, group, Some(&consumer.name), StreamId::ZERO, StreamId::MAX, limit)?;
    // Each pending entry counts as an array and its three parts, and the map as five names and their values.
    room.take_items(4 * pending.len() + 10)?;

    let entry = |(id, pending): (StreamId, Pending)| {
        Reply::Array(vec![id.reply(), number(pending.delivered_at), number(pending.deliveries)])
    };
    Ok(Reply::Map(vec![
        field("name", Reply::bulk(&consumer.name)),
        field("seen-time", number(consumer.seen_at)),
        field("active-time", Reply::Integer(consumer.active_at.map_or(-1, u64::cast_signed))),
        field("pel-count", number(consumer.pending)),
        field("pending", Reply::Array(pending.into_iter().map(entry).collect())),
    ]))
}

/// Implements `XINFO GROUPS`.
pub(super) fn groups<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let stream = opened(context, args.at(2))?;
    let group = |group: Group| -> Fields {
        vec![
            field("name", Reply::bulk(&group.name)),
            field("consumers", number(group.consumers)),
            field("pending", number(group.pending)),
            field("last-delivered-id", group.last_id.reply()),
            field("entries-read", integer_or_nil(group.entries_read.map(u64::cast_signed))),
            field("lag", integer_or_nil(stream.state.lag(group.last_id, group.entries_read))),
        ]
    };
    let groups = stream.groups(context)?.into_iter().map(group).map(Reply::Map);
    Ok(Reply::Array(groups.collect()))
}

/// Implements `XINFO CONSUMERS`. `idle` is the time since a consumer last tried to read. `inactive` is the time since
/// entries last became pending for it, or -1 if none ever did.
pub(super) fn consumers<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(2);
    let name = args.at(3);
    let now_ms = context.now_ms();
    let stream = opened(context, key)?;
    let group = stream.group(context, name)?.ok_or_else(|| no_group(key, name))?;

    let since = |time: u64| now_ms.saturating_sub(time).cast_signed();
    let consumer = |consumer: Consumer| -> Fields {
        vec![
            field("name", Reply::bulk(&consumer.name)),
            field("pending", number(consumer.pending)),
            field("idle", Reply::Integer(since(consumer.seen_at))),
            field("inactive", Reply::Integer(consumer.active_at.map_or(-1, since))),
        ]
    };
    let consumers = stream.consumers(context, &group)?.into_iter().map(consumer).map(Reply::Map);
    Ok(Reply::Array(consumers.collect()))
}

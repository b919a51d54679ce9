//! Conversion of streams to and from the form that `DUMP` and `RESTORE` serialize.

use super::entries::{EntrySelection, Stream};
use super::group::{Consumer, Group, Pending};
use super::id::StreamId;
use super::record::Reader;
use crate::context::Context;
use crate::error::Stop;
use crate::rdb::{DumpedConsumer, DumpedGroup, DumpedPending, DumpedStream, StreamEntry};
use std::ops::ControlFlow;

/// Returns the complete contents of the stream under `key`, or `None` if it does not exist.
pub(crate) fn dumped<'r>(context: &Context<'_, 'r>, key: &'r [u8]) -> Result<Option<DumpedStream>, Stop> {
    let mut entries = Vec::new();
    let mut room = context.room();
    let state = visit(context, key, |entry, bytes| {
        // The whole stream is held in memory, so it must fit into the size limit of a reply.
        room.take(bytes)?;
        entries.push(entry);
        Ok(())
    })?;
    Ok(state.map(|state| DumpedStream { entries, ..state }))
}

/// Passes each entry of the stream under `key` to `each`, with its stored size. Returns the rest of the stream, or `None`
/// if it does not exist.
pub(crate) fn visit<'r>(
    context: &Context<'_, 'r>,
    key: &'r [u8],
    mut each: impl FnMut(StreamEntry, usize) -> Result<(), Stop>,
) -> Result<Option<DumpedStream>, Stop> {
    let Some(stream) = Stream::open(context, key)? else { return Ok(None) };

    stream.entries(context, EntrySelection::from(StreamId::ZERO), |id, fields| {
        let mut reader = Reader::new(fields);
        let mut words = Vec::new();
        while !reader.is_empty() {
            words.push(reader.byte_string().ok_or_else(|| stream.damaged())?.to_vec());
        }
        each((id.number(), words), fields.len())?;
        Ok(ControlFlow::Continue(()))
    })?;

    let mut groups = Vec::new();
    for group in stream.groups(context)? {
        groups.push(dumped_group(context, &stream, &group)?);
    }

    Ok(Some(DumpedStream {
        lacks_read_counts: false,
        unsupported: None,
        entries: Vec::new(),
        last_id: stream.state.last_id.number(),
        max_deleted_id: stream.state.max_deleted_id.number(),
        entries_added: stream.state.entries_added,
        groups,
    }))
}

/// Returns a consumer group with all its consumers and pending entries, in the form that `DUMP` serializes.
fn dumped_group<'r>(
    context: &Context<'_, 'r>,
    stream: &Stream<'r>,
    group: &Group,
) -> Result<DumpedGroup, Stop> {
    let consumers = stream.consumers(context, group)?;
    let all = stream.all_pending(context, group, None, StreamId::ZERO, StreamId::MAX, usize::MAX)?;

    let mut pending = Vec::with_capacity(all.len());
    for (id, Pending { consumer, delivered_at, deliveries }) in all {
        // The dump refers to a consumer by its index in `consumers`, which are sorted by name.
        let consumer = consumers.binary_search_by(|known| known.name.cmp(&consumer));
        let consumer = consumer.map_err(|_| stream.damaged())?;
        pending.push(DumpedPending { id: id.number(), consumer, delivered_at, deliveries });
    }

    let consumers = consumers.into_iter().map(|Consumer { name, seen_at, active_at, .. }| DumpedConsumer {
        name,
        seen_at,
        active_at,
    });
    Ok(DumpedGroup {
        name: group.name.clone(),
        last_id: group.last_id.number(),
        entries_read: group.entries_read,
        consumers: consumers.collect(),
        pending,
    })
}

/// Creates a stream under `key` from dumped contents.
pub(crate) fn restore<'r>(
    context: &mut Context<'_, 'r>,
    key: &'r [u8],
    dumped: &DumpedStream,
    expires_at: Option<u64>,
) -> Result<(), Stop> {
    let mut stream = Stream::create(context, key)?;
    stream.expires_at = expires_at;

    for (id, words) in &dumped.entries {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        stream.append(context, StreamId::from_number(*id), &words);
    }

    // `append` has derived these from the remaining entries only, whereas the dump also accounts for deleted ones.
    let state = stream.state_mut();
    state.last_id = StreamId::from_number(dumped.last_id);
    state.max_deleted_id = StreamId::from_number(dumped.max_deleted_id);
    state.entries_added = dumped.entries_added;

    for group in &dumped.groups {
        let mut consumers: Vec<Consumer> = group
            .consumers
            .iter()
            .map(|DumpedConsumer { name, seen_at, active_at }| Consumer {
                name: name.clone(),
                seen_at: *seen_at,
                active_at: *active_at,
                pending: 0,
            })
            .collect();

        // A dumped pending entry refers to its consumer by index.
        let mut pending = Vec::with_capacity(group.pending.len());
        for DumpedPending { id, consumer, delivered_at, deliveries } in &group.pending {
            let Some(consumer) = consumers.get_mut(*consumer) else { continue };
            consumer.pending += 1;
            let entry = Pending {
                consumer: consumer.name.clone(),
                delivered_at: *delivered_at,
                deliveries: *deliveries,
            };
            pending.push((StreamId::from_number(*id), entry));
        }

        let last_id = StreamId::from_number(group.last_id);
        // A payload from before Redis 7.0 has no count of read entries, so it is derived from the last id if possible.
        let entries_read = match dumped.lacks_read_counts {
            true => stream.state_mut().added_up_to(last_id),
            false => group.entries_read,
        };
        stream.add_group(context, Group::new(&group.name, last_id, entries_read), &consumers, &pending);
    }

    stream.state_mut().groups = dumped.groups.len() as u64;
    stream.save(context);
    Ok(())
}

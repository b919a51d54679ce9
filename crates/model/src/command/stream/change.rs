//! Streams: `XADD`, `XTRIM`, `XDEL` and `XSETID`.

use super::entries::Stream;
use super::id::{NewId, StreamId};
use super::trim;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::number::integer;
use crate::reply::Reply;

/// Implements `XADD`: appends an entry, trims the stream if the options say so, and replies with the entry's id. A
/// missing stream is created, except that with `NOMKSTREAM` the reply is nil.
pub(super) fn xadd<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let is_add = true;
    let (options, fields) = trim::options(args.from(2), is_add)?;
    let has_pairs = !fields.is_empty() && fields.len().is_multiple_of(2);
    let new_id = match options.id {
        Some(new_id) if has_pairs => new_id,
        _ => return Err(ErrorReply::wrong_arity("xadd").into()),
    };
    if new_id == NewId::Given(StreamId::ZERO) {
        return Err(ErrorReply::new("ERR The ID specified in XADD must be greater than 0-0").into());
    }

    let mut stream = match Stream::open(context, key)? {
        Some(stream) => stream,
        None if options.only_present => return Ok(Reply::Nil),
        None => Stream::create(context, key)?,
    };
    if stream.state.last_id == StreamId::MAX {
        let text = "ERR The stream has exhausted the last possible ID, unable to add more items";
        return Err(ErrorReply::new(text).into());
    }
    let Some(id) = new_id.after(stream.state.last_id, context.now_ms()) else {
        let text = "ERR The ID specified in XADD is equal or smaller than the target stream top item";
        return Err(ErrorReply::new(text).into());
    };

    stream.append(context, id, fields);
    context.record_event(key, "xadd");
    if let Some(trim) = options.trim
        && trim.apply(context, &mut stream)? > 0
    {
        context.record_event(key, "xtrim");
    }

    stream.save(context);
    Ok(id.reply())
}

/// Implements `XTRIM`: removes the oldest entries of a stream, and replies with their number.
pub(super) fn xtrim<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let is_add = false;
    let (options, _) = trim::options(args.from(2), is_add)?;
    let (Some(mut stream), Some(trim)) = (Stream::open(context, key)?, options.trim) else {
        return Ok(Reply::Integer(0));
    };

    let removed = trim.apply(context, &mut stream)?;
    let has_changed = stream.save(context);
    if has_changed {
        context.record_event(key, "xtrim");
    }
    Ok(Reply::Integer(removed.cast_signed()))
}

/// Parses ids, none of which may be `-` or `+`.
pub(super) fn ids(words: &[&[u8]]) -> Result<Vec<StreamId>, ErrorReply> {
    words.iter().map(|word| StreamId::parse(word, 0)).collect()
}

/// Implements `XDEL`: deletes the stream entries with the given ids, and replies with the number that existed.
pub(super) fn xdel<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let Some(mut stream) = Stream::open(context, key)? else { return Ok(Reply::Integer(0)) };

    let first = stream.state.first_id;
    let mut deleted = 0;
    let mut has_lost_first = false;
    for id in ids(args.from(2))? {
        if stream.delete(context, id)? {
            deleted += 1;
            has_lost_first |= id == first;
        }
    }

    if has_lost_first {
        stream.update_first_id(context)?;
    }
    let has_changed = stream.save(context);
    if has_changed {
        context.record_event(key, "xdel");
    }
    Ok(Reply::Integer(deleted))
}

/// The optional values that `XSETID` sets in addition to the last id.
#[derive(Default)]
struct Given {
    entries_added: Option<u64>,
    max_deleted_id: StreamId,
}

/// Parses the options `ENTRIESADDED` and `MAXDELETEDID` of `XSETID`. The latter must not exceed the new `last_id`.
fn parse_xsetid_options(last_id: StreamId, mut words: &[&[u8]]) -> Result<Given, ErrorReply> {
    let mut given = Given::default();
    while let [option, value, rest @ ..] = words {
        words = rest;
        if option.eq_ignore_ascii_case(b"ENTRIESADDED") {
            let added = u64::try_from(integer(value)?);
            let added = added.map_err(|_| ErrorReply::new("ERR entries_added must be positive"))?;
            given.entries_added = Some(added);
        } else if option.eq_ignore_ascii_case(b"MAXDELETEDID") {
            given.max_deleted_id = StreamId::parse(value, 0)?;
            if last_id < given.max_deleted_id {
                let text = "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id";
                return Err(ErrorReply::new(text));
            }
        } else {
            return Err(ErrorReply::syntax());
        }
    }
    if words.is_empty() { Ok(given) } else { Err(ErrorReply::syntax()) }
}

/// Implements `XSETID`: sets the last id of a stream, and optionally its count of added entries and its highest deleted
/// id, unless they contradict the stream's entries. A highest deleted id of 0-0 counts as not given.
pub(super) fn xsetid<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let last_id = StreamId::parse(args.at(2), 0)?;
    let given = parse_xsetid_options(last_id, args.from(3))?;
    let Some(mut stream) = Stream::open(context, key)? else {
        return Err(ErrorReply::new("ERR no such key").into());
    };

    let state = stream.state;
    let refused = |text: &'static str| Err(ErrorReply::new(text).into());
    if last_id < state.max_deleted_id {
        return refused("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id");
    }
    if state.length > 0 {
        if last_id < stream.top_id(context)? {
            return refused("ERR The ID specified in XSETID is smaller than the target stream top item");
        }
        if given.entries_added.is_some_and(|added| added < state.length) {
            return refused(
                "ERR The entries_added specified in XSETID is smaller than the target stream length",
            );
        }
    } else if last_id < state.last_id {
        // Trimmed entries may still be stored, and would reappear among new entries with lower ids.
        stream.delete_trimmed_after(context, last_id)?;
    }

    let state = stream.state_mut();
    state.last_id = last_id;
    state.entries_added = given.entries_added.unwrap_or(state.entries_added);
    if given.max_deleted_id > StreamId::ZERO {
        state.max_deleted_id = given.max_deleted_id;
    }

    stream.save(context);
    context.record_event(key, "xsetid");
    Ok(Reply::Ok)
}

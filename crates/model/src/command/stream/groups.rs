//! Streams: `XGROUP`.

use super::entries::Stream;
use super::group::Group;
use super::id::StreamId;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::number::integer;
use crate::reply::Reply;

/// Returns the error for invalid arguments of a subcommand.
pub(super) fn wrong_words(container: &str, args: Args<'_>) -> ErrorReply {
    let word = args.at(1);
    let word = String::from_utf8_lossy(word.get(..128).unwrap_or(word));
    ErrorReply::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{word}'. Try {container} HELP."
    ))
}

/// Returns the error for a missing group in a subcommand of `XGROUP` or `XINFO`.
pub(super) fn no_group(key: &[u8], group: &[u8]) -> ErrorReply {
    let [key, group] = [key, group].map(String::from_utf8_lossy);
    ErrorReply::new(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

/// The options of `XGROUP CREATE` and `SETID`.
#[derive(Default)]
struct Options {
    makes_stream: bool,
    entries_read: Option<u64>,
}

/// Parses the options of `XGROUP CREATE` or `XGROUP SETID`. `MKSTREAM` is accepted only if `allows_mkstream` is set.
/// `ENTRIESREAD -1` stands for an unknown count.
fn options(args: Args<'_>, allows_mkstream: bool) -> Result<Options, ErrorReply> {
    let mut options = Options::default();
    let mut words = args.from(5);
    while let Some((option, rest)) = words.split_first() {
        words = rest;
        if allows_mkstream && option.eq_ignore_ascii_case(b"MKSTREAM") {
            options.makes_stream = true;
        } else if option.eq_ignore_ascii_case(b"ENTRIESREAD")
            && let Some((number, rest)) = rest.split_first()
        {
            let read = integer(number)?;
            if read < -1 {
                return Err(ErrorReply::new("ERR value for ENTRIESREAD must be positive or -1"));
            }
            options.entries_read = u64::try_from(read).ok();
            words = rest;
        } else {
            return Err(wrong_words("XGROUP", args));
        }
    }
    Ok(options)
}

fn no_stream() -> Stop {
    ErrorReply::new(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream \
         automatically.",
    )
    .into()
}

/// The stream and the group that a subcommand needs.
fn opened<'r>(context: &Context<'_, 'r>, args: Args<'r>) -> Result<(Stream<'r>, Group), Stop> {
    let key = args.at(2);
    let name = args.at(3);
    let stream = Stream::open(context, key)?.ok_or_else(no_stream)?;
    let group = stream.group(context, name)?.ok_or_else(|| no_group(key, name))?;
    Ok((stream, group))
}

/// Implements `XGROUP CREATE key group id [option …]`: creates a consumer group that reads the entries after `id`,
/// where `$` stands for the stream's last id. With `MKSTREAM`, a missing stream is created.
pub(super) fn create<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(2);
    let name = args.at(3);
    let id = args.at(4);
    let allows_mkstream = true;
    let options = options(args, allows_mkstream)?;

    let found = Stream::open(context, key)?;
    if found.is_none() && !options.makes_stream {
        return Err(no_stream());
    }
    // Redis limits the number of words, so that options cannot be repeated.
    if args.len() > 8 {
        return Err(wrong_words("XGROUP", args).into());
    }

    let last_id = match (id, &found) {
        (b"$", found) => found.as_ref().map_or(StreamId::ZERO, |stream| stream.state.last_id),
        _ => StreamId::parse(id, 0)?,
    };
    let mut stream = match found {
        Some(stream) => stream,
        None => Stream::create(context, key)?,
    };
    if stream.group(context, name)?.is_some() {
        return Err(ErrorReply::new("BUSYGROUP Consumer Group name already exists").into());
    }

    stream.state_mut().groups += 1;
    stream.save_group(context, Group::new(name, last_id, options.entries_read))?;
    stream.save(context);
    context.record_event(key, "xgroup-create");
    Ok(Reply::Ok)
}

/// Implements `XGROUP SETID key group id [ENTRIESREAD count]`: sets the id after which a consumer group reads, where
/// `$` stands for the stream's last id. Without the option, the group's count of read entries becomes unknown.
pub(super) fn set_id<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let allows_mkstream = false;
    let options = options(args, allows_mkstream)?;
    let (mut stream, mut group) = opened(context, args)?;
    // Redis limits the number of words, so that the option cannot be repeated.
    if args.len() > 7 {
        return Err(wrong_words("XGROUP", args).into());
    }

    group.last_id = match args.at(4) {
        b"$" => stream.state.last_id,
        id => StreamId::parse_bound(id, 0)?,
    };
    group.entries_read = options.entries_read;

    stream.save_group(context, group)?;
    stream.save(context);
    context.record_event(stream.key, "xgroup-setid");
    Ok(Reply::Ok)
}

pub(super) fn destroy<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let mut stream = Stream::open(context, args.at(2))?.ok_or_else(no_stream)?;
    let Some(group) = stream.group(context, args.at(3))? else { return Ok(Reply::Integer(0)) };

    stream.delete_group(context, group)?;
    stream.save(context);
    context.record_event(stream.key, "xgroup-destroy");
    Ok(Reply::Integer(1))
}

/// Implements `XGROUP CREATECONSUMER`. Replies with 1, or with 0 if the consumer already exists.
pub(super) fn create_consumer<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let (mut stream, mut group) = opened(context, args)?;
    if stream.consumer(context, &group, args.at(4))?.is_some() {
        return Ok(Reply::Integer(0));
    }

    // Saving the group creates a consumer that has been seen but is not stored yet.
    group.mark_seen(args.at(4));
    stream.save_group(context, group)?;
    stream.save(context);
    context.record_event(stream.key, "xgroup-createconsumer");
    Ok(Reply::Integer(1))
}

/// Implements `XGROUP DELCONSUMER`: deletes a consumer with its pending entries, and replies with their number.
pub(super) fn delete_consumer<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let (mut stream, mut group) = opened(context, args)?;
    let Some(consumer) = stream.consumer(context, &group, args.at(4))? else { return Ok(Reply::Integer(0)) };

    let pending = stream.delete_consumer(context, &mut group, &consumer)?;
    stream.save_group(context, group)?;
    stream.save(context);
    context.record_event(stream.key, "xgroup-delconsumer");
    Ok(Reply::Integer(pending.cast_signed()))
}

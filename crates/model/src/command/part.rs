//! Strings: their length, and parts of them.

use super::access::{RO, RO_ACCESS, RW_INSERT, RW_UPDATE};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::number;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY, VALUE};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run};
use std::ops::Range;

/// The maximum length of a string that a command may create, in bytes: Redis' `proto-max-bulk-len`.
pub const STRING_BYTES_MAX: usize = 512 * 1024 * 1024;

const RANGE: &[Argument] = &[KEY, Argument::integer("start"), Argument::integer("end")];
const WRITE: Flags = Flags::WRITE.with(Flags::DENYOOM);

const PER_WRITTEN: &str =
    "O(N) where N is the number of bytes written. A string of up to 64 KiB is rewritten as a whole.";

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::String, Run::Data(run)).category(Categories::STRING)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("append", 3, append)
        .key(RW_INSERT)
        .flags(WRITE.with(Flags::FAST))
        .arguments(&[KEY, VALUE])
        .available(Available::No)
        .costs(PER_WRITTEN)
        .docs("2.0.0", "Appends bytes to a string. A missing key counts as empty."),
    spec("strlen", 2, strlen)
        .key(RO)
        .flags(Flags::READONLY.with(Flags::FAST))
        .arguments(&[KEY])
        .docs("2.2.0", "Returns the length of a value in bytes."),
    spec("getrange", 4, getrange).key(RO_ACCESS).flags(Flags::READONLY).arguments(RANGE).docs(
        "2.4.0",
        "Returns a substring by its first and last offset. Negative offsets count from the end.",
    ),
    spec("substr", 4, getrange)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(RANGE)
        .deprecated("2.0.0", "`GETRANGE`")
        .docs("1.0.0", "The old name of GETRANGE."),
    spec("setrange", 4, setrange)
        .key(RW_UPDATE)
        .flags(WRITE)
        .arguments(&[KEY, Argument::integer("offset"), VALUE])
        .available(Available::No)
        .costs(PER_WRITTEN)
        .docs("2.2.0", "Overwrites a part of a value; gaps are filled with zero bytes."),
];

fn check_length(bytes: usize) -> Result<(), ErrorReply> {
    if bytes > STRING_BYTES_MAX {
        return Err(ErrorReply::new("ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    Ok(())
}

/// Implements `APPEND`, and replies with the new length of the string.
fn append<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let tail = args.at(2);

    let text = context.text(key)?;
    if !text.exists() {
        context.put(key, tail, None);
        return Ok(Reply::count(tail.len()));
    }

    let end = text.length.saturating_add(tail.len());
    check_length(end)?;
    // `change_text` extends the string to cover the range. Its closure returns a result, which is not needed here, and
    // whether it has changed any bytes.
    let appended = text.length..end;
    let ((), length) = context.change_text(key, text, appended, |place| ((), write(place, tail)))?;
    Ok(Reply::count(length))
}

/// Copies `bytes` into `place`. Always returns true, which reports the string as changed.
fn write(place: &mut [u8], bytes: &[u8]) -> bool {
    for (target, byte) in place.iter_mut().zip(bytes) {
        *target = *byte;
    }
    true
}

fn strlen<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(Reply::count(context.text(args.at(1))?.length))
}

fn getrange<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let start = number::integer(args.at(2))?;
    let end = number::integer(args.at(3))?;

    let text = context.text(args.at(1))?;
    let bytes = part(text.length, start, end);
    Ok(Reply::Bulk(context.text_part(args.at(1), &text, bytes)?))
}

/// Converts the inclusive indexes `start` and `end` to a range within a string of `bytes` bytes. Negative
/// indexes count from the end.
fn part(bytes: usize, start: i64, end: i64) -> Range<usize> {
    let length = i64::try_from(bytes).unwrap_or(i64::MAX);
    // This is checked first, because clamping could turn both indexes into 0, which would select the first byte.
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }

    let from_end = |place: i64| if place < 0 { place.saturating_add(length).max(0) } else { place };
    let start = from_end(start);
    let end = from_end(end).min(length - 1);

    match (usize::try_from(start), usize::try_from(end)) {
        (Ok(start), Ok(end)) if start <= end => start..end + 1,
        _ => 0..0,
    }
}

/// Implements `SETRANGE`: overwrites a string from an offset on, after padding it with zeros if it is shorter, and
/// replies with its new length. An empty value changes nothing, and does not create the key.
fn setrange<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let patch = args.at(3);
    let offset = number::integer(args.at(2))?;
    let offset = usize::try_from(offset).map_err(|_| ErrorReply::new("ERR offset is out of range"))?;

    let text = context.text(key)?;
    if patch.is_empty() {
        return Ok(Reply::count(text.length));
    }

    let end = offset.saturating_add(patch.len());
    check_length(end)?;
    // The closure returns a result, which is not needed here, and whether it has changed any bytes.
    let ((), length) = context.change_text(key, text, offset..end, |place| ((), write(place, patch)))?;
    Ok(Reply::count(length))
}

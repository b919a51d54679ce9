//! `BITOP`: bitwise operations on strings.

use super::access::{OW_UPDATE, RO_ACCESS};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::reply::Reply;
use crate::spec::argument::Argument;
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::KeySpec;
use crate::spec::{Available, CommandSpec, Run};
use bytes::{Bytes, BytesMut};

const OPERATION: Argument = Argument::one_of(
    "operation",
    &[
        Argument::word("and", "AND"),
        Argument::word("or", "OR"),
        Argument::word("xor", "XOR"),
        Argument::word("not", "NOT"),
    ],
);

pub(crate) const SPECS: &[CommandSpec] = &[CommandSpec::new("bitop", -4, Group::Bitmap, Run::Data(bitop))
    .key_specs(&[KeySpec::range(2, 2, OW_UPDATE), KeySpec::range(3, -1, RO_ACCESS)])
    .flags(Flags::WRITE.with(Flags::DENYOOM))
    .category(Categories::BITMAP)
    .arguments(&[OPERATION, Argument::key("destkey", 0), Argument::key("key", 1).multiple()])
    .available(Available::No)
    .costs("O(N) where N is the length of all values.")
    .docs(
        "2.6.0",
        "Combines values bit by bit, the shorter ones filled up with zeros, and gives a key the result.",
    )];

/// A bitwise operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
}

fn parse(word: &[u8]) -> Result<Operation, ErrorReply> {
    let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
    match () {
        () if is(b"AND") => Ok(Operation::And),
        () if is(b"OR") => Ok(Operation::Or),
        () if is(b"XOR") => Ok(Operation::Xor),
        () if is(b"NOT") => Ok(Operation::Not),
        () => Err(ErrorReply::syntax()),
    }
}

fn bitop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let (operation, destination, sources) = (parse(args.at(1))?, args.at(2), args.from(3));
    if operation == Operation::Not && sources.len() != 1 {
        return Err(ErrorReply::new("ERR BITOP NOT must be called with a single source key.").into());
    }
    let mut values = Vec::with_capacity(sources.len());
    for key in sources {
        values.push(context.string(key)?.map(|record| record.value).unwrap_or_default());
    }
    let length = values.iter().map(Bytes::len).max().unwrap_or(0);
    let (first, others) = values.split_first().ok_or_else(ErrorReply::syntax)?;
    let mut result = padded(first, length);
    for value in others {
        match operation {
            Operation::And => fold_in(&mut result, value, |left, right| left & right),
            Operation::Or => fold_in(&mut result, value, |left, right| left | right),
            Operation::Xor | Operation::Not => fold_in(&mut result, value, |left, right| left ^ right),
        }
    }
    if operation == Operation::Not {
        result.iter_mut().for_each(|byte| *byte = !*byte);
    }
    if length > 0 {
        context.put_owned(destination, result.freeze(), None);
    } else if context.meta(destination)?.is_some() {
        context.delete(destination);
    }
    Ok(Reply::count(length))
}

/// Combines `value`, padded with zeros, into `result`, which is at least as long.
fn fold_in(result: &mut [u8], value: &[u8], combine: impl Fn(u8, u8) -> u8) {
    let (head, tail) = result.split_at_mut(value.len().min(result.len()));
    head.iter_mut().zip(value).for_each(|(byte, other)| *byte = combine(*byte, *other));
    tail.iter_mut().for_each(|byte| *byte = combine(*byte, 0));
}

/// Returns a copy of `value`, padded with zeros to a length of `bytes`.
fn padded(value: &[u8], bytes: usize) -> BytesMut {
    let length = value.len().max(bytes);
    let mut whole = BytesMut::with_capacity(length);
    whole.extend_from_slice(value);
    whole.resize(length, 0);
    whole
}

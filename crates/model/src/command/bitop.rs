//! `BITOP`: bitwise operations on strings.

use super::access::{OW_UPDATE, RO_ACCESS};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::string_set;
use crate::reply::Reply;
use crate::spec::argument::Argument;
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::KeySpec;
use crate::spec::{Available, CommandSpec, Run};

const OPERATION: Argument = Argument::one_of(
    "operation",
    &[
        Argument::word("and", "AND"),
        Argument::word("or", "OR"),
        Argument::word("xor", "XOR"),
        Argument::word("not", "NOT"),
        Argument::word("diff", "DIFF").since("8.2.0"),
        Argument::word("diff1", "DIFF1").since("8.2.0"),
        Argument::word("andor", "ANDOR").since("8.2.0"),
        Argument::word("one", "ONE").since("8.2.0"),
    ],
);

pub(crate) const SPECS: &[CommandSpec] = &[CommandSpec::new("bitop", -4, Group::Bitmap, Run::Data(bitop))
    .key_specs(&[KeySpec::range(2, 2, OW_UPDATE), KeySpec::range(3, -1, RO_ACCESS)])
    .flags(Flags::WRITE.with(Flags::DENYOOM))
    .category(Categories::BITMAP)
    .arguments(&[OPERATION, Argument::key("destkey", 0), Argument::key("key", 1).multiple()])
    .available(Available::No)
    .costs("O(N) where N is the length of all values.")
    .events(string_set)
    .docs(
        "2.6.0",
        "Stores the result of a bitwise operation on strings. Shorter strings are padded with zeros.",
    )];

/// A bitwise operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// The bits that are set in the first source and in no other.
    Diff,
    /// The bits that are set in another source and not in the first.
    Diff1,
    /// The bits that are set in the first source and in another.
    AndOr,
    /// The bits that are set in exactly one source.
    One,
}

fn parse(word: &[u8]) -> Result<Operation, ErrorReply> {
    let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
    match () {
        () if is(b"AND") => Ok(Operation::And),
        () if is(b"OR") => Ok(Operation::Or),
        () if is(b"XOR") => Ok(Operation::Xor),
        () if is(b"NOT") => Ok(Operation::Not),
        () if is(b"DIFF") => Ok(Operation::Diff),
        () if is(b"DIFF1") => Ok(Operation::Diff1),
        () if is(b"ANDOR") => Ok(Operation::AndOr),
        () if is(b"ONE") => Ok(Operation::One),
        () => Err(ErrorReply::syntax()),
    }
}

/// Executes `BITOP operation destkey key…`, which returns the length of the result. An empty result deletes the
/// destination, and any other replaces it and its time to live.
fn bitop<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let operation = parse(args.at(1))?;
    let destination = args.at(2);
    let sources = args.from(3);
    if operation == Operation::Not && sources.len() != 1 {
        return Err(ErrorReply::new("ERR BITOP NOT must be called with a single source key.").into());
    }
    if matches!(operation, Operation::Diff | Operation::Diff1 | Operation::AndOr) && sources.len() < 2 {
        let name = String::from_utf8_lossy(args.at(1)).to_ascii_uppercase();
        let text = format!("ERR BITOP {name} must be called with at least two source keys.");
        return Err(ErrorReply::new(text).into());
    }

    let result = combine(context, operation, sources)?;
    let length = result.len();
    if length > 0 {
        context.put_owned(destination, result.into(), None);
    } else if context.meta(destination)?.is_some() {
        context.delete(destination);
    }
    Ok(Reply::count(length))
}

/// Applies the operation to the strings under `sources`, of which only one is assembled in memory at a time.
fn combine(context: &Context<'_, '_>, operation: Operation, sources: &[&[u8]]) -> Result<Vec<u8>, Stop> {
    let mut length = 0;
    for key in sources {
        length = length.max(context.text(key)?.length);
    }
    context.view().settings().write_limits.check_value(length as u64)?;

    // `AND` begins with all bits set, and so does `NOT`, which is an XOR with them.
    let mut result =
        vec![if matches!(operation, Operation::And | Operation::Not) { u8::MAX } else { 0 }; length];
    // For `ONE`, the bits that are set in more than one source.
    let mut repeated = vec![0; if operation == Operation::One { length } else { 0 }];

    // The first source comes last, because some operations combine it with the union of the others.
    for (index, key) in sources.iter().enumerate().rev() {
        let value = context.string(key)?.map(|record| record.value).unwrap_or_default();
        for ((repeated, seen), new) in repeated.iter_mut().zip(&result).zip(&value) {
            *repeated |= seen & new;
        }
        match (operation, index) {
            (Operation::And, _) | (Operation::AndOr, 0) => {
                fold_in(&mut result, &value, |seen, new| seen & new);
            }
            (Operation::Xor | Operation::Not, _) => fold_in(&mut result, &value, |seen, new| seen ^ new),
            (Operation::Diff, 0) => fold_in(&mut result, &value, |others, first| first & !others),
            (Operation::Diff1, 0) => fold_in(&mut result, &value, |others, first| others & !first),
            _ => fold_in(&mut result, &value, |seen, new| seen | new),
        }
    }

    // `ONE` is the union without the repeated bits. For the other operations, `repeated` is empty.
    for (seen, repeated) in result.iter_mut().zip(&repeated) {
        *seen &= !repeated;
    }
    Ok(result)
}

/// Combines `value`, padded with zeros, into `result`, which is at least as long.
fn fold_in(result: &mut [u8], value: &[u8], combine: impl Fn(u8, u8) -> u8) {
    let (head, tail) = result.split_at_mut(value.len().min(result.len()));
    for (byte, other) in head.iter_mut().zip(value) {
        *byte = combine(*byte, *other);
    }
    for byte in tail {
        *byte = combine(*byte, 0);
    }
}

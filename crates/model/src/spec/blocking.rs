//! Blocking commands, which wait until a collection has elements or a stream has new entries. Evaluation
//! itself never blocks: the server evaluates the command again when one of its keys is written. Consequently,
//! these commands do not block in transactions or scripts.

use super::flags::{Flags, Group};
use super::{CommandSpec, Run};
use crate::args::Args;
use crate::error::ErrorReply;
use crate::reply::Reply;
use crate::value_type::ValueType;
use bytes::Bytes;
use std::time::Duration;

/// Parses the arguments of a blocking command. Fails with the same errors as the command itself.
pub(crate) type ParseFn = for<'r> fn(Args<'r>) -> Result<BlockingCall<'r>, ErrorReply>;

/// Describes the write that reverses a pop, given the pop's arguments and the items of its reply after the
/// key. Returns `None` if the reply does not have the shape of a successful pop.
pub(crate) type UndoFn = fn(Args<'_>, &[Reply]) -> Option<Undo>;

/// The part of a command's specification that the server needs to make a client wait.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Blocking {
    pub(crate) parse: ParseFn,
    /// The function that restores popped elements if the reply cannot be delivered. `None` if an undelivered
    /// reply loses no data, because the elements are still stored.
    pub(crate) undo: Option<UndoFn>,
}

/// A write that restores popped elements to their key.
pub(crate) struct Undo {
    pub(crate) command: &'static str,
    /// The arguments after the key.
    pub(crate) arguments: Vec<Bytes>,
}

impl Undo {
    /// Builds the write that undoes a pop, by passing the popped `items` to `command` in reverse order: the
    /// last element popped must be pushed first, and `ZADD` expects each score before its member. Returns
    /// `None` if an item is neither a string nor a score.
    pub(crate) fn reversed<'i>(
        command: &'static str,
        items: impl DoubleEndedIterator<Item = &'i Reply>,
    ) -> Option<Undo> {
        let word = |item: &Reply| match item {
            Reply::Bulk(bytes) => Some(bytes.clone()),
            Reply::Double(score) => Some(Bytes::from(score.to_string())),
            _ => None,
        };
        Some(Undo { command, arguments: items.rev().map(word).collect::<Option<_>>()? })
    }
}

/// A parsed blocking command.
#[derive(Debug, Clone, Copy)]
pub struct BlockingCall<'r> {
    args: Args<'r>,
    /// The keys that the command takes elements from, in the order in which they are tried.
    pub keys: &'r [&'r [u8]],
    /// The type of collection that the command waits for.
    pub value_type: ValueType,
    /// The timeout, or `None` to wait indefinitely.
    pub timeout: Option<Duration>,
    /// The group and consumer, for `XREADGROUP`.
    pub reader: Option<[&'r [u8]; 2]>,
    /// The idle time from which `XREADGROUP … CLAIM` takes pending entries. No write announces that it has passed.
    pub claim_idle: Option<Duration>,
    /// False for a stream read whose options make it return at once.
    pub(crate) may_wait: bool,
}

impl<'r> BlockingCall<'r> {
    /// Creates a call that waits for a collection of the type `value_type` at one of `keys`.
    pub(crate) fn new(
        args: Args<'r>,
        keys: &'r [&'r [u8]],
        value_type: ValueType,
        timeout: Option<Duration>,
    ) -> Self {
        BlockingCall { args, keys, value_type, timeout, reader: None, claim_idle: None, may_wait: true }
    }

    /// Whether a command waits for elements.
    pub fn is(spec: &CommandSpec) -> bool {
        spec.flags.has(Flags::BLOCKING) && matches!(spec.run, Run::Data(_))
    }

    /// Whether a command with these arguments waits for elements if there are none.
    pub fn waits(spec: &CommandSpec, args: Args<'r>) -> bool {
        let may_wait = || BlockingCall::parse(spec, args).is_ok_and(|call| call.may_wait);
        BlockingCall::is(spec) && (spec.group != Group::Stream || may_wait())
    }

    /// Parses the arguments of a blocking command. Fails with the same errors as the command itself.
    pub fn parse(spec: &CommandSpec, args: Args<'r>) -> Result<BlockingCall<'r>, ErrorReply> {
        let blocking = spec.blocking.ok_or_else(|| ErrorReply::new("ERR not a blocking command"))?;
        (blocking.parse)(args)
    }

    /// Whether [`undo`](BlockingCall::undo) can reverse the command.
    pub fn can_undo(spec: &CommandSpec) -> bool {
        spec.blocking.is_some_and(|blocking| blocking.undo.is_some())
    }

    /// Returns the words of a command that restores the elements in `reply`. Returns `None` if none were
    /// removed, or if the command cannot be reversed.
    pub fn undo(spec: &CommandSpec, args: Args<'_>, reply: &Reply) -> Option<Vec<Bytes>> {
        let reply = if let Reply::Publishing(publishing) = reply { &publishing.reply } else { reply };
        // A successful pop replies with the key, followed by what it has removed.
        let Reply::Array(items) = reply else { return None };
        let (Reply::Bulk(key), popped) = items.split_first()? else { return None };

        let Undo { command, arguments } = (spec.blocking?.undo?)(args, popped)?;
        Some([Bytes::from_static(command.as_bytes()), key.clone()].into_iter().chain(arguments).collect())
    }

    /// Returns the words of the same command, restricted to one of its keys. Not for `BLMOVE` and `BRPOPLPUSH`, whose
    /// words have another shape.
    pub fn only(&self, key: &'r [u8]) -> Vec<&'r [u8]> {
        let args = self.args;
        if self.value_type == ValueType::Stream {
            // The words are `options… keys… ids…`.
            let options = args.len().saturating_sub(2 * self.keys.len());
            let key_index = self.keys.iter().position(|listed| *listed == key).unwrap_or(0);
            let id = args.at(options + self.keys.len() + key_index);
            return args.words().iter().take(options).copied().chain([key, id]).collect();
        }

        // The words are `name timeout numkeys keys… options…`, or else `name keys… timeout`.
        let is_counted = args.len() > self.keys.len() + 2;
        if is_counted {
            let head = [args.name(), args.at(1), b"1", key];
            return head.iter().chain(args.from(3 + self.keys.len())).copied().collect();
        }

        vec![args.name(), key, args.at(args.len() - 1)]
    }

    /// Returns the streams that are read from `$` (new entries only), each with the index of that word.
    pub fn last_ids(&self) -> Vec<(usize, &'r [u8])> {
        if self.value_type != ValueType::Stream {
            return Vec::new();
        }

        let first_id = self.args.len().saturating_sub(self.keys.len());
        let is_last = |(index, _): &(usize, &'r [u8])| self.args.at(*index) == b"$";
        (first_id..).zip(self.keys.iter().copied()).filter(is_last).collect()
    }

    /// Returns a command that records that the consumer of an `XREADGROUP` is reading this stream. It is
    /// needed because a blocking read that finds nothing may be retried, and therefore writes nothing.
    pub fn mark_seen_command(&self, key: &'r [u8]) -> Option<[&'r [u8]; 6]> {
        let [group, consumer] = self.reader?;
        Some([b"XCLAIM", key, group, consumer, b"0", b"0-0"])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{resolve, table};

    fn words(line: &str) -> Vec<&[u8]> {
        line.split(' ').map(str::as_bytes).collect()
    }

    #[test]
    fn a_call_can_be_restricted_to_one_key() {
        for (line, keys, only) in [
            ("BLPOP a b 1", "a b", "BLPOP b 1"),
            ("BZPOPMAX a b c 1", "a b c", "BZPOPMAX b 1"),
            ("BLMPOP 1 2 a b LEFT", "a b", "BLMPOP 1 1 b LEFT"),
            ("BZMPOP 1 2 a b MIN COUNT 3", "a b", "BZMPOP 1 1 b MIN COUNT 3"),
            ("XREAD BLOCK 0 COUNT 3 STREAMS a b 5 $", "a b", "XREAD BLOCK 0 COUNT 3 STREAMS b $"),
        ] {
            let words = words(line);
            let args = Args::new(&words);
            let call = BlockingCall::parse(resolve(args).unwrap(), args).unwrap();
            let text = |words: &[&[u8]]| String::from_utf8(words.join(&b' ')).unwrap();
            assert_eq!((text(call.keys), text(&call.only(b"b"))), (keys.to_owned(), only.to_owned()));
        }
    }

    #[test]
    fn exactly_the_blocking_data_commands_have_a_parser() {
        for spec in table() {
            assert_eq!(BlockingCall::is(spec), spec.blocking.is_some(), "{}", spec.name);
        }
    }

    #[test]
    fn undo_restores_popped_elements_to_the_same_end() {
        let array = |parts: &[&'static str]| Reply::Array(parts.iter().copied().map(Reply::text).collect());
        let all = |key, rest| Reply::Array(vec![Reply::text(key), rest]);
        let scored = |member, score| Reply::Array(vec![Reply::text(member), Reply::Double(score)]);
        for (line, reply, expected) in [
            ("BLPOP a k 0", array(&["k", "1"]), "LPUSH k 1"),
            ("BRPOP k 0", array(&["k", "1"]), "RPUSH k 1"),
            ("BLMPOP 0 1 k left COUNT 2", all("k", array(&["1", "2"])), "LPUSH k 2 1"),
            ("BLMPOP 0 1 k RIGHT COUNT 2", all("k", array(&["1", "2"])), "RPUSH k 2 1"),
            ("BLMPOP 0 1 left RIGHT", all("left", array(&["1"])), "RPUSH left 1"),
            (
                "BZPOPMIN z 0",
                Reply::Array(vec![Reply::text("z"), Reply::text("a"), Reply::Double(0.1)]),
                "ZADD z 0.1 a",
            ),
            (
                "BZMPOP 0 1 z MIN COUNT 2",
                all("z", Reply::Array(vec![scored("a", f64::NEG_INFINITY), scored("b", 2.0)])),
                "ZADD z 2 b -inf a",
            ),
            ("BLMOVE k l LEFT LEFT 0", Reply::text("1"), ""),
        ] {
            let words = words(line);
            let args = Args::new(&words);
            let undo = BlockingCall::undo(resolve(args).unwrap(), args, &reply).unwrap_or_default();
            assert_eq!(String::from_utf8(undo.join(&b' ')).unwrap(), expected);
        }
    }
}

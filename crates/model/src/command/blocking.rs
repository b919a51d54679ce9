//! Blocking commands, which wait until a collection has elements or a stream has new entries. Evaluation
//! itself never blocks: the server evaluates the command again when one of its keys is written. Consequently,
//! these commands do not block in transactions or scripts.

use super::timeout::timeout;
use super::{list, sorted_set, stream};
use crate::args::Args;
use crate::error::ErrorReply;
use crate::spec::flags::{Flags, Group};
use crate::spec::{CommandSpec, Run};
use crate::view::{TAG_LIST, TAG_SORTED_SET, TAG_STREAM};
use std::time::Duration;

/// A parsed blocking command.
#[derive(Debug, Clone, Copy)]
pub struct BlockingCall<'r> {
    args: Args<'r>,
    /// The keys that the command takes elements from, in the order in which they are tried.
    pub keys: &'r [&'r [u8]],
    /// The type of collection that the command waits for.
    pub tag: u8,
    /// The timeout, or `None` to wait indefinitely.
    pub timeout: Option<Duration>,
    /// The group and consumer, for `XREADGROUP`.
    pub reader: Option<[&'r [u8]; 2]>,
}

impl<'r> BlockingCall<'r> {
    /// Whether a command waits for elements.
    pub fn is(spec: &CommandSpec) -> bool {
        spec.flags.has(Flags::BLOCKING) && matches!(spec.run, Run::Data(_))
    }

    /// Whether a command with these arguments waits for elements if there are none.
    pub fn waits(spec: &CommandSpec, args: Args<'r>) -> bool {
        let may_wait = || stream::ReadCall::parse(args, is_group(spec)).is_ok_and(|call| call.may_wait());
        BlockingCall::is(spec) && (spec.group != Group::Stream || may_wait())
    }

    /// Parses the arguments of a blocking command. Fails with the same errors as the command itself.
    pub fn parse(spec: &CommandSpec, args: Args<'r>) -> Result<BlockingCall<'r>, ErrorReply> {
        if spec.group == Group::Stream {
            let call = stream::ReadCall::parse(args, is_group(spec))?;
            let (timeout, reader) = (call.block.flatten(), call.reader);
            return Ok(BlockingCall { args, keys: call.keys, tag: TAG_STREAM, timeout, reader });
        }
        let words = args.words();
        let last = words.len().saturating_sub(1);
        let (keys, timeout) = match spec.name {
            "blmpop" => (list::several(args.from(2))?, timeout(args.at(1))?),
            "bzmpop" => (sorted_set::several(args.from(2))?, timeout(args.at(1))?),
            "blmove" => {
                list::check_ends(args)?;
                (words.get(1..2).unwrap_or_default(), timeout(args.at(last))?)
            }
            "brpoplpush" => (words.get(1..2).unwrap_or_default(), timeout(args.at(last))?),
            _ => (words.get(1..last).unwrap_or_default(), timeout(args.at(last))?),
        };
        let tag = if spec.group == Group::List { TAG_LIST } else { TAG_SORTED_SET };
        Ok(BlockingCall { args, keys, tag, timeout, reader: None })
    }

    /// Returns the words of the same command, restricted to one of its keys.
    pub fn only(&self, key: &'r [u8]) -> Vec<&'r [u8]> {
        let args = self.args;
        if self.tag == TAG_STREAM {
            let options = args.len().saturating_sub(2 * self.keys.len());
            let at = self.keys.iter().position(|each| *each == key).unwrap_or(0);
            let id = args.at(options + self.keys.len() + at);
            return args.words().iter().take(options).copied().chain([key, id]).collect();
        }
        let is_counted = args.len() > self.keys.len() + 2;
        if is_counted {
            let head = [args.name(), args.at(1), b"1", key];
            return head.iter().chain(args.from(3 + self.keys.len())).copied().collect();
        }
        vec![args.name(), key, args.at(args.len() - 1)]
    }

    /// Returns the streams that are read from `$` (new entries only), each with the index of that word.
    pub fn last_ids(&self) -> Vec<(usize, &'r [u8])> {
        if self.tag != TAG_STREAM {
            return Vec::new();
        }
        let ids = self.args.len().saturating_sub(self.keys.len());
        let is_last = |(at, _): &(usize, &'r [u8])| self.args.at(*at) == b"$";
        (ids..).zip(self.keys.iter().copied()).filter(is_last).collect()
    }

    /// Returns a command that records that the consumer of an `XREADGROUP` is reading this stream. It is
    /// needed because a blocking read that finds nothing may be retried, and therefore writes nothing.
    pub fn noting(&self, key: &'r [u8]) -> Option<[&'r [u8]; 6]> {
        let [group, consumer] = self.reader?;
        Some([b"XCLAIM", key, group, consumer, b"0", b"0-0"])
    }
}

/// Whether a command for streams reads for a consumer group.
fn is_group(spec: &CommandSpec) -> bool {
    spec.name == "xreadgroup"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::resolve;

    fn words(line: &str) -> Vec<&[u8]> {
        line.split(' ').map(str::as_bytes).collect()
    }

    #[test]
    fn a_call_can_be_made_for_one_key() {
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
}

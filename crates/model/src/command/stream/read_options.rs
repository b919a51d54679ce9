//! Argument parsing for `XREAD` and `XREADGROUP`.

use super::range::count;
use crate::args::Args;
use crate::error::ErrorReply;
use crate::number::parse_i64;
use crate::spec::blocking::BlockingCall;
use crate::value_type::ValueType;
use std::time::Duration;

/// A parsed `XREAD` or `XREADGROUP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReadCall<'r> {
    /// The group and consumer, for `XREADGROUP`.
    pub(super) reader: Option<[&'r [u8]; 2]>,
    /// The timeout of `BLOCK`, if given. `Some(None)` waits indefinitely.
    pub(super) block: Option<Option<Duration>>,
    /// The maximum number of entries per stream.
    pub(super) limit: usize,
    /// Whether delivered entries skip the pending list (`NOACK`).
    pub(super) no_ack: bool,
    /// The idle time from which pending entries are delivered again (`CLAIM`).
    pub(super) claim_idle_ms: Option<u64>,
    pub(super) keys: &'r [&'r [u8]],
    /// For each key, the id after which to read.
    pub(super) ids: &'r [&'r [u8]],
}

/// Parses the number of milliseconds after `BLOCK`.
fn block(word: &[u8]) -> Result<Option<Duration>, ErrorReply> {
    let ms =
        parse_i64(word).ok_or_else(|| ErrorReply::new("ERR timeout is not an integer or out of range"))?;
    let ms = u64::try_from(ms).map_err(|_| ErrorReply::new("ERR timeout is negative"))?;
    Ok((ms > 0).then(|| Duration::from_millis(ms)))
}

/// Parses the number of milliseconds after `CLAIM`.
fn idle_ms(word: &[u8]) -> Result<u64, ErrorReply> {
    let ms = parse_i64(word)
        .ok_or_else(|| ErrorReply::new("ERR min-idle-time is not an integer or out of range"))?;
    u64::try_from(ms).map_err(|_| ErrorReply::new("ERR min-idle-time must be a positive integer"))
}

fn only_for_xreadgroup(option: &str) -> ErrorReply {
    ErrorReply::new(format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    ))
}

impl<'r> ReadCall<'r> {
    /// Parses a whole `XREAD`, or `XREADGROUP` if `is_group` is set. `STREAMS` ends the options: the first half of the
    /// remaining words are the keys, and the second half their ids.
    pub(super) fn parse(args: Args<'r>, is_group: bool) -> Result<ReadCall<'r>, ErrorReply> {
        let mut call = ReadCall {
            reader: None,
            block: None,
            limit: usize::MAX,
            no_ack: false,
            claim_idle_ms: None,
            keys: &[],
            ids: &[],
        };
        let mut words = args.from(1);

        while let Some((option, rest)) = words.split_first() {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            words = rest;
            match rest {
                [time, rest @ ..] if is(b"BLOCK") => {
                    call.block = Some(block(time)?);
                    words = rest;
                }
                [number, rest @ ..] if is(b"COUNT") => {
                    // `COUNT 0` means no limit, as in Redis.
                    let limit = count(number)?;
                    call.limit = if limit == 0 { usize::MAX } else { limit };
                    words = rest;
                }
                [_, ..] if is(b"STREAMS") => {
                    (call.keys, call.ids) = streams(rest, is_group)?;
                    break;
                }
                [_, _, ..] if is(b"GROUP") && !is_group => return Err(only_for_xreadgroup("GROUP")),
                [group, consumer, rest @ ..] if is(b"GROUP") => {
                    call.reader = Some([*group, *consumer]);
                    words = rest;
                }
                [_, ..] if is(b"CLAIM") && !is_group => return Err(only_for_xreadgroup("CLAIM")),
                [time, rest @ ..] if is(b"CLAIM") => {
                    call.claim_idle_ms = Some(idle_ms(time)?);
                    words = rest;
                }
                _ if is(b"NOACK") && !is_group => return Err(only_for_xreadgroup("NOACK")),
                _ if is(b"NOACK") => call.no_ack = true,
                _ => return Err(ErrorReply::syntax()),
            }
        }

        if call.keys.is_empty() {
            return Err(ErrorReply::syntax());
        }
        if is_group && call.reader.is_none() {
            return Err(ErrorReply::new("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(call)
    }

    /// Returns whether the command blocks if there is nothing to read: it has `BLOCK` and does not ask for
    /// pending entries.
    pub(super) fn may_wait(&self) -> bool {
        self.block.is_some() && (self.reader.is_none() || self.ids.iter().all(|id| *id == b">"))
    }
}

/// Parses the command for the server, which waits on its behalf. `is_group` is set for `XREADGROUP`.
pub(super) fn blocking_call(args: Args<'_>, is_group: bool) -> Result<BlockingCall<'_>, ErrorReply> {
    let read = ReadCall::parse(args, is_group)?;
    let mut call = BlockingCall::new(args, read.keys, ValueType::Stream, read.block.flatten());
    call.reader = read.reader;
    call.may_wait = read.may_wait();
    call.claim_idle = read.claim_idle_ms.map(Duration::from_millis);
    Ok(call)
}

type Words<'r> = &'r [&'r [u8]];

/// Splits the arguments after `STREAMS` into the keys and their ids.
fn streams<'r>(words: Words<'r>, is_group: bool) -> Result<(Words<'r>, Words<'r>), ErrorReply> {
    if words.len().is_multiple_of(2) {
        return Ok(words.split_at(words.len() / 2));
    }
    let (name, symbol) = if is_group { ("xreadgroup", '>') } else { ("xread", '$') };
    Err(ErrorReply::new(format!(
        "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{symbol}' must be specified."
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<String, String> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let is_group = words[0] == b"XREADGROUP";
        let call = ReadCall::parse(Args::new(&words), is_group).map_err(|error| error.text().to_owned())?;
        let text = |words: &[&[u8]]| String::from_utf8(words.join(&b' ')).unwrap();
        let (keys, ids, waits) = (text(call.keys), text(call.ids), call.may_wait());
        Ok(format!("{keys}|{ids} {:?} {waits}", call.block))
    }

    #[test]
    fn options_come_in_any_order_before_the_streams() {
        assert_eq!(parsed("XREAD COUNT 2 BLOCK 5 STREAMS a b 0 $").unwrap(), "a b|0 $ Some(Some(5ms)) true");
        assert_eq!(parsed("XREAD streams STREAMS 0").unwrap(), "STREAMS|0 None false");
        let group = |rest: &str| parsed(&format!("XREADGROUP GROUP g c BLOCK 0 {rest}")).unwrap();
        assert_eq!(group("NOACK STREAMS a >"), "a|> Some(None) true");
        assert_eq!(group("STREAMS a b > 0"), "a b|> 0 Some(None) false");
    }

    #[test]
    fn errors_are_those_of_redis() {
        for (line, error) in [
            ("XREAD COUNT 2", "syntax error"),
            ("XREAD STREAMS", "syntax error"),
            ("XREAD BLOCK x STREAMS a 0", "timeout is not an integer or out of range"),
            ("XREAD BLOCK -1 STREAMS a 0", "timeout is negative"),
            ("XREAD COUNT x STREAMS a 0", "value is not an integer or out of range"),
            (
                "XREAD GROUP g c STREAMS a 0",
                "The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
            ),
            (
                "XREAD NOACK STREAMS a 0",
                "The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
            ),
            (
                "XREAD STREAMS a b 0",
                "Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.",
            ),
            (
                "XREADGROUP GROUP g c STREAMS a b 0",
                "Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.",
            ),
            ("XREADGROUP COUNT 1 STREAMS a 0", "Missing GROUP option for XREADGROUP"),
        ] {
            assert_eq!(parsed(line).unwrap_err(), format!("ERR {error}"), "{line}");
        }
    }
}

//! Ids of stream entries: milliseconds and a sequence number.

use crate::error::ErrorReply;
use crate::invariant::Invariant;
use crate::number::parse_u64;
use crate::reply::Reply;
use std::fmt;

/// The size of an encoded id in bytes.
pub(super) const ID_BYTES: usize = 16;
/// The maximum length of an id in text form.
const TEXT_BYTES_MAX: usize = 127;

/// The id of an entry: the milliseconds are the upper half, the sequence number the lower one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct StreamId(u128);

impl StreamId {
    /// The id 0-0, which is lower than that of any entry.
    pub(super) const ZERO: StreamId = StreamId(0);
    /// The highest possible id.
    pub(super) const MAX: StreamId = StreamId(u128::MAX);

    pub(super) const fn new(ms: u64, sequence: u64) -> StreamId {
        StreamId((ms as u128) << 64 | sequence as u128)
    }

    /// Converts an id from its representation in a `DUMP` payload.
    pub(super) const fn from_number(number: u128) -> StreamId {
        StreamId(number)
    }

    pub(super) const fn number(self) -> u128 {
        self.0
    }

    pub(super) fn ms(self) -> u64 {
        u64::try_from(self.0 >> 64).unwrap_or(u64::MAX)
    }

    fn sequence(self) -> u64 {
        u64::try_from(self.0 & u128::from(u64::MAX)).unwrap_or(u64::MAX)
    }

    /// Returns the next higher id.
    pub(super) fn next(self) -> Option<StreamId> {
        self.0.checked_add(1).map(StreamId)
    }

    /// Returns the next lower id.
    pub(super) fn previous(self) -> Option<StreamId> {
        self.0.checked_sub(1).map(StreamId)
    }

    /// Encodes the id in big-endian order, so that keys sort by id.
    pub(super) fn to_bytes(self) -> [u8; ID_BYTES] {
        self.0.to_be_bytes()
    }

    /// Decodes the id at the start of `bytes` and returns it with the remaining bytes.
    pub(super) fn read(bytes: &[u8]) -> Option<(StreamId, &[u8])> {
        let (id, rest) = bytes.split_first_chunk()?;
        Some((StreamId(u128::from_be_bytes(*id)), rest))
    }

    /// Parses `ms` or `ms-sequence`. `sequence` is the default for a missing sequence number.
    pub(super) fn parse(text: &[u8], sequence: u64) -> Result<StreamId, ErrorReply> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(invalid());
        }

        let mut parts = text.splitn(2, |byte| *byte == b'-');
        let ms = parts.next().and_then(unsigned).ok_or_else(invalid)?;
        match parts.next() {
            None => Ok(StreamId::new(ms, sequence)),
            Some(sequence) => Ok(StreamId::new(ms, unsigned(sequence).ok_or_else(invalid)?)),
        }
    }

    /// Parses an id, or `-` or `+` for the lowest or highest id.
    pub(super) fn parse_bound(text: &[u8], sequence: u64) -> Result<StreamId, ErrorReply> {
        match text {
            b"-" => Ok(StreamId::ZERO),
            b"+" => Ok(StreamId::MAX),
            _ => StreamId::parse(text, sequence),
        }
    }

    /// Parses the start of a range. The prefix `(` makes it exclusive.
    pub(super) fn parse_start(text: &[u8]) -> Result<StreamId, ErrorReply> {
        match text {
            [b'(', id @ ..] if !id.is_empty() => StreamId::parse(id, 0)?
                .next()
                .ok_or_else(|| ErrorReply::new("ERR invalid start ID for the interval")),
            _ => StreamId::parse_bound(text, 0),
        }
    }

    /// Parses the end of a range. The prefix `(` makes it exclusive.
    pub(super) fn parse_end(text: &[u8]) -> Result<StreamId, ErrorReply> {
        match text {
            [b'(', id @ ..] if !id.is_empty() => StreamId::parse(id, u64::MAX)?
                .previous()
                .ok_or_else(|| ErrorReply::new("ERR invalid end ID for the interval")),
            _ => StreamId::parse_bound(text, u64::MAX),
        }
    }

    pub(super) fn reply(self) -> Reply {
        Reply::Bulk(self.to_string().into())
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}-{}", self.ms(), self.sequence())
    }
}

fn invalid() -> ErrorReply {
    ErrorReply::new("ERR Invalid stream ID specified as stream command argument")
}

/// Parses one half of an id. Like Redis, accepts a plus sign and leading zeros or whitespace.
fn unsigned(text: &[u8]) -> Option<u64> {
    parse_u64(text).or_else(|| {
        let text = text.trim_ascii_start();
        let digits = text.strip_prefix(b"+").unwrap_or(text);
        let zeros = digits.iter().take_while(|digit| **digit == b'0').count();
        let rest = digits.get(zeros..).expect_or_default();
        if rest.is_empty() && zeros > 0 { Some(0) } else { parse_u64(rest) }
    })
}

/// The id argument of `XADD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NewId {
    /// `*`: generated from the current time.
    Now,
    /// `ms-*`: the next sequence number in this millisecond.
    At(u64),
    /// An explicit id.
    Given(StreamId),
}

impl NewId {
    pub(super) fn parse(text: &[u8]) -> Result<NewId, ErrorReply> {
        match text {
            b"*" => Ok(NewId::Now),
            [ms @ .., b'-', b'*'] if text.len() <= TEXT_BYTES_MAX => {
                unsigned(ms).map(NewId::At).ok_or_else(invalid)
            }
            _ => StreamId::parse(text, 0).map(NewId::Given),
        }
    }

    /// Returns the id for an entry appended after `last`, or `None` if it would not be greater than `last`. `Now` is
    /// the argument `*` of `XADD`, and `At` is `ms-*`, which takes the next sequence number within that millisecond.
    pub(super) fn after(self, last: StreamId, now_ms: u64) -> Option<StreamId> {
        let id = match self {
            NewId::Now if now_ms > last.ms() => StreamId::new(now_ms, 0),
            // The clock has not advanced beyond the last id, so the sequence number is incremented.
            NewId::Now => last.next()?,
            NewId::At(ms) if ms == last.ms() => last.next().filter(|next| next.ms() == ms)?,
            NewId::At(ms) => StreamId::new(ms, 0),
            NewId::Given(id) => id,
        };
        (id > last).then_some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(id: Result<StreamId, ErrorReply>) -> String {
        id.map_or_else(|error| error.text().to_owned(), |id| id.to_string())
    }

    #[test]
    fn ids_are_read_as_redis_does() {
        let invalid = "ERR Invalid stream ID specified as stream command argument";
        for (given, read) in [
            ("5", "5-9"),
            ("5-3", "5-3"),
            ("18446744073709551615-18446744073709551615", "18446744073709551615-18446744073709551615"),
            ("007-00", "7-0"),
            (" +5", "5-9"),
            ("", invalid),
            ("-", invalid),
            ("+", invalid),
            ("5-", invalid),
            ("-5", invalid),
            ("5-*", invalid),
            ("5--3", invalid),
            ("x", invalid),
            ("18446744073709551616", invalid),
        ] {
            assert_eq!(text(StreamId::parse(given.as_bytes(), 9)), read, "{given:?}");
        }
        let long = [b'0'; 128];
        assert_eq!(text(StreamId::parse(&long, 0)), invalid);
        assert_eq!(text(StreamId::parse(&long[1..], 0)), "0-0");
    }

    #[test]
    fn the_ends_of_ranges_may_be_left_out() {
        let (start, end) = (
            |word: &str| text(StreamId::parse_start(word.as_bytes())),
            |word: &str| text(StreamId::parse_end(word.as_bytes())),
        );
        assert_eq!([start("-"), start("5"), start("(5"), start("(5-1")], ["0-0", "5-0", "5-1", "5-2"]);
        assert_eq!(end("5"), "5-18446744073709551615");
        assert_eq!(end("(5"), "5-18446744073709551614");
        assert_eq!(end("(5-0"), "4-18446744073709551615");
        assert_eq!(
            start("(18446744073709551615-18446744073709551615"),
            "ERR invalid start ID for the interval"
        );
        assert_eq!(end("(0-0"), "ERR invalid end ID for the interval");
        assert!(start("(").starts_with("ERR Invalid") && end("(+").starts_with("ERR Invalid"));
    }

    #[test]
    fn new_ids_follow_the_last_one() {
        let last = StreamId::new(5, 3);
        let after = |id: &str, now_ms| NewId::parse(id.as_bytes()).unwrap().after(last, now_ms);
        assert_eq!(after("*", 6), Some(StreamId::new(6, 0)));
        assert_eq!([after("*", 5), after("*", 1)], [Some(StreamId::new(5, 4)); 2]);
        assert_eq!(after("5-*", 0), Some(StreamId::new(5, 4)));
        assert_eq!([after("6-*", 0), after("4-*", 0)], [Some(StreamId::new(6, 0)), None]);
        assert_eq!([after("5-3", 9), after("5-4", 9)], [None, Some(StreamId::new(5, 4))]);
        let full = StreamId::new(5, u64::MAX);
        assert_eq!(NewId::At(5).after(full, 0), None);
        assert_eq!(NewId::Now.after(full, 0), Some(StreamId::new(6, 0)));
        assert_eq!(NewId::At(0).after(StreamId::ZERO, 0), Some(StreamId::new(0, 1)));
    }
}

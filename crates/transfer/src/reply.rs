//! Replies of a server that speaks the Redis protocol, version 2 or 3.

use std::io::{self, BufRead, Read as _};

/// The maximum nesting depth of replies. A deeper reply is a protocol error.
const DEPTH_MAX: usize = 128;

/// The maximum length of a line, which no real server exceeds.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// A reply.
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the variants are the types of the protocol")]
pub enum Reply {
    Status(Vec<u8>),
    Error(Vec<u8>),
    Integer(i64),
    /// A floating-point number, as the server formatted it.
    Double(String),
    Boolean(bool),
    Nil,
    Bulk(Vec<u8>),
    /// Human-readable text, to be shown verbatim.
    Verbatim(Vec<u8>),
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    Push(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
}

impl Reply {
    /// Reads one reply.
    pub fn read(from: &mut impl BufRead) -> io::Result<Reply> {
        read(from, 0)
    }

    /// The text of a string of any kind; empty for anything else.
    pub fn text(&self) -> String {
        match self {
            Reply::Status(text) | Reply::Error(text) | Reply::Bulk(text) | Reply::Verbatim(text) => {
                String::from_utf8_lossy(text).into_owned()
            }
            _ => String::new(),
        }
    }

    /// Returns the bytes of a string; empty for anything else.
    pub(crate) fn bytes(&self) -> &[u8] {
        if let Reply::Status(bytes) | Reply::Bulk(bytes) = self { bytes } else { &[] }
    }

    /// Returns an integer that is not negative.
    pub(crate) fn number(&self) -> Option<u64> {
        if let Reply::Integer(number) = self { u64::try_from(*number).ok() } else { None }
    }

    /// Returns the items of an array; empty for anything else.
    pub fn items(&self) -> &[Reply] {
        if let Reply::Array(items) = self { items } else { &[] }
    }

    /// Returns an item of an array, or nil.
    pub(crate) fn at(&self, index: usize) -> &Reply {
        self.items().get(index).unwrap_or(&Reply::Nil)
    }

    /// Returns the value for `name` in an array of alternating names and values, or nil.
    pub fn field(&self, name: &str) -> &Reply {
        let pair = self.items().as_chunks().0.iter().find(|[key, _]| key.bytes() == name.as_bytes());
        pair.map_or(&Reply::Nil, |[_, value]| value)
    }

    /// Returns the items of any aggregate. A map yields alternating keys and values, as in RESP2.
    pub fn into_items(self) -> Vec<Reply> {
        match self {
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => items,
            Reply::Map(pairs) => pairs.into_iter().flat_map(|(key, value)| [key, value]).collect(),
            _ => Vec::new(),
        }
    }
}

fn wrong(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the server does not speak the Redis protocol: {what}"),
    )
}

/// Reads one reply that is nested in `depth` aggregates.
fn read(from: &mut impl BufRead, depth: usize) -> io::Result<Reply> {
    if depth > DEPTH_MAX {
        return Err(wrong("a reply that is nested too deeply"));
    }

    let line = line(from)?;
    let (kind, rest) = line.split_first().ok_or_else(|| wrong("an empty line"))?;
    let text = || String::from_utf8_lossy(rest).into_owned();
    let number = || text().parse::<i64>().map_err(|_| wrong(&format!("{:?} is not a number", text())));

    Ok(match kind {
        b'+' => Reply::Status(rest.to_vec()),
        b'-' => Reply::Error(rest.to_vec()),
        b':' => Reply::Integer(number()?),
        // A big number is kept as text.
        b'(' => Reply::Status(rest.to_vec()),
        b',' => Reply::Double(text()),
        b'#' => Reply::Boolean(rest == b"t"),
        b'_' => Reply::Nil,
        // RESP2 encodes nil as a string or an array of length -1.
        b'$' | b'*' if rest.first() == Some(&b'-') => Reply::Nil,
        b'$' => Reply::Bulk(bytes(from, number()?)?),
        b'!' => Reply::Error(bytes(from, number()?)?),
        b'=' => {
            // Skip the three-letter format prefix and its colon.
            let text = bytes(from, number()?)?;
            Reply::Verbatim(
                text.get(4..).ok_or_else(|| wrong("a verbatim string without a format prefix"))?.to_vec(),
            )
        }
        b'*' => Reply::Array(items(from, number()?, depth)?),
        b'~' => Reply::Set(items(from, number()?, depth)?),
        b'>' => Reply::Push(items(from, number()?, depth)?),
        b'%' => {
            let mut pair = || -> io::Result<_> { Ok((read(from, depth + 1)?, read(from, depth + 1)?)) };
            Reply::Map((0..number()?).map(|_| pair()).collect::<io::Result<_>>()?)
        }
        // Attributes describe the reply that follows, and are ignored. That reply counts as nested, to bound the recursion.
        b'|' => {
            items(from, number()?.saturating_mul(2), depth)?;
            read(from, depth + 1)?
        }
        other => return Err(wrong(&format!("a reply that begins with {:?}", char::from(*other)))),
    })
}

fn items(from: &mut impl BufRead, count: i64, depth: usize) -> io::Result<Vec<Reply>> {
    (0..count).map(|_| read(from, depth + 1)).collect()
}

/// Reads a line of at most `LINE_BYTES_MAX`, and returns it without its CRLF.
fn line(from: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    from.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    if line.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if !line.ends_with(b"\r\n") {
        return Err(wrong("a line that does not end with CRLF"));
    }

    line.truncate(line.len() - 2);
    Ok(line)
}

/// Reads a string and its line ending. Memory is allocated as the bytes arrive, because the length is
/// untrusted.
fn bytes(from: &mut impl BufRead, length: i64) -> io::Result<Vec<u8>> {
    let length = u64::try_from(length).map_err(|_| wrong("a negative length"))?;
    let mut bytes = Vec::new();
    from.take(length.saturating_add(2)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 != length.saturating_add(2) {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if !bytes.ends_with(b"\r\n") {
        return Err(wrong("a string that does not end with CRLF"));
    }

    bytes.truncate(bytes.len() - 2);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &[u8]) -> io::Result<Reply> {
        Reply::read(&mut &text[..])
    }

    #[test]
    fn resp2_and_resp3_replies_are_parsed() {
        let bulk = |text: &str| Reply::Bulk(text.into());
        assert_eq!(
            parsed(b"*3\r\n$1\r\na\r\n:-5\r\n*-1\r\n").unwrap(),
            Reply::Array(vec![bulk("a"), Reply::Integer(-5), Reply::Nil])
        );
        assert_eq!(
            parsed(b"%1\r\n$1\r\na\r\n~1\r\n#t\r\n").unwrap(),
            Reply::Map(vec![(bulk("a"), Reply::Set(vec![Reply::Boolean(true)]))])
        );
        assert_eq!(
            parsed(b"|1\r\n+ttl\r\n:3\r\n=7\r\ntxt:abc\r\n").unwrap(),
            Reply::Verbatim(b"abc".to_vec())
        );
        assert_eq!(parsed(b",1.50\r\n").unwrap(), Reply::Double("1.50".into()));
    }

    #[test]
    fn malformed_replies_are_errors_without_large_allocations() {
        for bad in [
            &b""[..],
            b"HTTP/1.1 400\r\n",
            b"$9999999999999\r\nabc\r\n",
            b":x\r\n",
            b"$3\r\nab",
            b"=2\r\nab\r\n",
            b"+OK\n",
        ] {
            assert!(parsed(bad).is_err(), "{bad:?}");
        }
        assert!(parsed(&b"*1\r\n".repeat(1000)).is_err());
    }

    /// Regression test: the reply after attributes did not count as nested, so many attributes overflowed the stack.
    #[test]
    fn a_long_series_of_attributes_is_an_error() {
        let reply = [b"|0\r\n".repeat(DEPTH_MAX + 1), b"+OK\r\n".to_vec()].concat();
        assert!(parsed(&reply).is_err());
    }
}

//! Serializes replies in RESP2 or RESP3.

use crate::base::protocol::Protocol;
use kvorum_model::{Container, Invariant, Reply, Strings, decimal_text, double_text};
use kvorum_node::StringEncoding;

/// Returns the protocol's framing for the result of a string read.
pub(crate) fn string_form(protocol: Protocol) -> StringEncoding {
    let none: &[u8] = if protocol == Protocol::Three { b"_\r\n" } else { b"$-1\r\n" };
    StringEncoding { begin: |out, bytes| length(out, b'$', bytes), end: b"\r\n", none }
}

/// Appends `reply` to `out`, serialized in RESP2 or RESP3. Messages that the reply carries for publication are ignored.
pub(crate) fn write(out: &mut Vec<u8>, reply: &Reply, protocol: Protocol) {
    let is_resp3 = protocol == Protocol::Three;
    match reply {
        Reply::Ok => out.extend_from_slice(b"+OK\r\n"),
        Reply::Simple(text) => line(out, b'+', text.as_bytes()),
        Reply::Error(error) => line(out, b'-', error.text().as_bytes()),
        // Small integers share the fast path for the lengths in headers.
        Reply::Integer(number @ 0..1000) => length(out, b':', *number as usize),
        Reply::Integer(number) => prefixed(out, b':', *number),
        Reply::Bulk(bytes) => bulk(out, bytes),
        Reply::Nil | Reply::NilArray if is_resp3 => out.extend_from_slice(b"_\r\n"),
        Reply::Nil => out.extend_from_slice(b"$-1\r\n"),
        Reply::NilArray => out.extend_from_slice(b"*-1\r\n"),
        Reply::Array(items) => {
            length(out, b'*', items.len());
            write_all(out, items, protocol);
        }
        Reply::Set(items) => {
            set_length(out, items.len(), protocol);
            write_all(out, items, protocol);
        }
        Reply::Map(pairs) => {
            map_length(out, pairs.len(), protocol);
            for (key, value) in pairs {
                write(out, key, protocol);
                write(out, value, protocol);
            }
        }
        Reply::Strings(strings) if strings.container() == Container::Scores => {
            strings_length(out, strings, protocol);
            for (member, number) in strings.scored() {
                begin_pair(out, protocol);
                bulk(out, member);
                score(out, number, is_resp3);
            }
        }
        Reply::Strings(strings) => {
            strings_length(out, strings, protocol);
            for string in strings.iter() {
                bulk(out, string);
            }
        }
        Reply::Pairs(pairs) => {
            pairs_length(out, pairs.len(), protocol);
            for (first, second) in pairs {
                begin_pair(out, protocol);
                write(out, first, protocol);
                write(out, second, protocol);
            }
        }
        Reply::ByKey(pairs) => {
            by_key_length(out, pairs.len(), protocol);
            for (key, value) in pairs {
                begin_key(out, protocol);
                write(out, key, protocol);
                write(out, value, protocol);
            }
        }
        Reply::Double(number) => score(out, *number, is_resp3),
        Reply::Decimal(number) => double(out, decimal_text(*number).as_bytes(), is_resp3),
        Reply::Boolean(true) if is_resp3 => out.extend_from_slice(b"#t\r\n"),
        Reply::Boolean(false) if is_resp3 => out.extend_from_slice(b"#f\r\n"),
        Reply::Boolean(truth) => prefixed(out, b':', i64::from(*truth)),
        Reply::Verbatim(text) if is_resp3 => verbatim(out, text),
        Reply::Verbatim(text) => bulk(out, text.as_bytes()),
        Reply::ByProtocol(both) => {
            let [resp2, resp3] = &**both;
            write(out, if is_resp3 { resp3 } else { resp2 }, protocol);
        }
        Reply::Publishing(publishing) => write(out, &publishing.reply, protocol),
    }
}

/// Appends `replies` one after the other, without a header.
fn write_all(out: &mut Vec<u8>, replies: &[Reply], protocol: Protocol) {
    for reply in replies {
        write(out, reply, protocol);
    }
}

/// Appends a bulk string.
#[inline]
pub(crate) fn bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len() + 16);
    length(out, b'$', bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Appends a verbatim string of RESP3.
fn verbatim(out: &mut Vec<u8>, text: &str) {
    length(out, b'=', text.len() + 4);
    out.extend_from_slice(b"txt:");
    out.extend_from_slice(text.as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Appends a floating-point number, such as the score of a sorted set's member.
#[inline]
fn score(out: &mut Vec<u8>, number: f64, is_resp3: bool) {
    // Most scores are positive integers, which need no allocation.
    let integer = number as i64;
    if (1.0..=1e15).contains(&number) && integer as f64 == number {
        double(out, digits(integer.unsigned_abs(), &mut [0; INTEGER_BYTES_MAX]), is_resp3);
    } else {
        double(out, double_text(number).as_bytes(), is_resp3);
    }
}

#[inline]
fn double(out: &mut Vec<u8>, text: &[u8], is_resp3: bool) {
    if is_resp3 { line(out, b',', text) } else { bulk(out, text) }
}

fn line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

/// Appends the header of an array or bulk.
#[inline]
pub(crate) fn length(out: &mut Vec<u8>, kind: u8, count: usize) {
    let digit = |unit: usize| b'0' + (count / unit % 10) as u8;
    // Nearly all lengths have at most three digits. Their headers have a fixed size, and are written inline
    // without general integer formatting.
    match count {
        0..10 => out.extend_from_slice(&[kind, digit(1), b'\r', b'\n']),
        10..100 => out.extend_from_slice(&[kind, digit(10), digit(1), b'\r', b'\n']),
        100..1000 => out.extend_from_slice(&[kind, digit(100), digit(10), digit(1), b'\r', b'\n']),
        _ => prefixed(out, kind, i64::try_from(count).unwrap_or(i64::MAX)),
    }
}

/// Appends the header of a set.
pub(crate) fn set_length(out: &mut Vec<u8>, count: usize, protocol: Protocol) {
    length(out, if protocol == Protocol::Three { b'~' } else { b'*' }, count);
}

/// Appends the header of the reply that `strings` represents.
pub(crate) fn strings_length(out: &mut Vec<u8>, strings: &Strings, protocol: Protocol) {
    match strings.container() {
        Container::Array => length(out, b'*', strings.items()),
        Container::Set => set_length(out, strings.items(), protocol),
        Container::Map => map_length(out, strings.items(), protocol),
        Container::Scores => pairs_length(out, strings.items(), protocol),
    }
}

/// Appends the header of a push message.
pub(crate) fn push_length(out: &mut Vec<u8>, count: usize, protocol: Protocol) {
    length(out, if protocol == Protocol::Three { b'>' } else { b'*' }, count);
}

/// Appends the header of a map.
pub(crate) fn map_length(out: &mut Vec<u8>, count: usize, protocol: Protocol) {
    match protocol {
        Protocol::Two => length(out, b'*', count * 2),
        Protocol::Three => length(out, b'%', count),
    }
}

/// Appends the header of a list of pairs.
pub(crate) fn pairs_length(out: &mut Vec<u8>, count: usize, protocol: Protocol) {
    length(out, b'*', if protocol == Protocol::Three { count } else { count * 2 });
}

/// Starts one pair, such as a member and its score, in a list of pairs. RESP3 wraps each pair in an array;
/// RESP2 needs nothing.
#[inline]
pub(crate) fn begin_pair(out: &mut Vec<u8>, protocol: Protocol) {
    if protocol == Protocol::Three {
        length(out, b'*', 2);
    }
}

/// Appends the header of a reply with one result per key: a map in RESP3, an array in RESP2.
pub(crate) fn by_key_length(out: &mut Vec<u8>, count: usize, protocol: Protocol) {
    length(out, if protocol == Protocol::Three { b'%' } else { b'*' }, count);
}

/// Starts one entry of a reply with one result per key. RESP2 wraps the key and its result in an array; RESP3
/// needs nothing.
pub(crate) fn begin_key(out: &mut Vec<u8>, protocol: Protocol) {
    if protocol == Protocol::Two {
        length(out, b'*', 2);
    }
}

/// Digits of the longest 64-bit integer with its sign.
const INTEGER_BYTES_MAX: usize = 20;

/// Appends a line that consists of the type byte `kind` and a decimal number.
fn prefixed(out: &mut Vec<u8>, kind: u8, number: i64) {
    out.push(kind);
    if number < 0 {
        out.push(b'-');
    }
    out.extend_from_slice(digits(number.unsigned_abs(), &mut [0; INTEGER_BYTES_MAX]));
    out.extend_from_slice(b"\r\n");
}

/// Writes the decimal digits of a number at the end of `text`, and returns them.
fn digits(mut number: u64, text: &mut [u8; INTEGER_BYTES_MAX]) -> &[u8] {
    let mut count = 0;
    for place in text.iter_mut().rev() {
        *place = b'0' + (number % 10) as u8;
        number /= 10;
        count += 1;
        if number == 0 {
            break;
        }
    }
    text.get(INTEGER_BYTES_MAX - count..).expect_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use kvorum_model::ErrorReply;

    #[test]
    fn lengths_with_any_number_of_digits_are_encoded() {
        for count in 0..1100 {
            let mut out = Vec::new();
            length(&mut out, b'$', count);
            assert_eq!(out, format!("${count}\r\n").as_bytes());
        }
    }

    fn both(reply: &Reply) -> (String, String) {
        let encode = |protocol| {
            let mut out = Vec::new();
            write(&mut out, reply, protocol);
            String::from_utf8(out).unwrap()
        };
        (encode(Protocol::Two), encode(Protocol::Three))
    }

    fn same(reply: &Reply, expected: &str) {
        assert_eq!(both(reply), (expected.to_owned(), expected.to_owned()));
    }

    fn differ(reply: &Reply, two: &str, three: &str) {
        assert_eq!(both(reply), (two.to_owned(), three.to_owned()));
    }

    #[test]
    fn basic_types_are_encoded_identically_in_both_protocols() {
        same(&Reply::Ok, "+OK\r\n");
        same(&Reply::Simple("PONG".into()), "+PONG\r\n");
        same(&Reply::Error(ErrorReply::syntax()), "-ERR syntax error\r\n");
        same(&Reply::Bulk(Bytes::from_static(b"a\r\nb")), "$4\r\na\r\nb\r\n");
        same(&Reply::Bulk(Bytes::new()), "$0\r\n\r\n");
        same(&Reply::Array(vec![Reply::Integer(1), Reply::Array(Vec::new())]), "*2\r\n:1\r\n*0\r\n");
        for (number, text) in [
            (0, ":0\r\n"),
            (-1, ":-1\r\n"),
            (10, ":10\r\n"),
            (i64::MAX, ":9223372036854775807\r\n"),
            (i64::MIN, ":-9223372036854775808\r\n"),
        ] {
            same(&Reply::Integer(number), text);
        }
    }

    #[test]
    fn resp3_types_are_downgraded_for_resp2() {
        differ(&Reply::Nil, "$-1\r\n", "_\r\n");
        differ(&Reply::NilArray, "*-1\r\n", "_\r\n");
        differ(
            &Reply::Map(vec![(Reply::text("a"), Reply::Integer(1))]),
            "*2\r\n$1\r\na\r\n:1\r\n",
            "%1\r\n$1\r\na\r\n:1\r\n",
        );
        differ(
            &Reply::Pairs(vec![(Reply::text("a"), Reply::Integer(1)), (Reply::text("a"), Reply::Integer(2))]),
            "*4\r\n$1\r\na\r\n:1\r\n$1\r\na\r\n:2\r\n",
            "*2\r\n*2\r\n$1\r\na\r\n:1\r\n*2\r\n$1\r\na\r\n:2\r\n",
        );
        differ(
            &Reply::ByKey(vec![(Reply::text("a"), Reply::Integer(1)), (Reply::text("b"), Reply::Integer(2))]),
            "*2\r\n*2\r\n$1\r\na\r\n:1\r\n*2\r\n$1\r\nb\r\n:2\r\n",
            "%2\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n:2\r\n",
        );
        differ(&Reply::Set(vec![Reply::Ok]), "*1\r\n+OK\r\n", "~1\r\n+OK\r\n");
        differ(&Reply::Boolean(true), ":1\r\n", "#t\r\n");
        differ(&Reply::Double(120.0), "$3\r\n120\r\n", ",120\r\n");
        differ(&Reply::Double(1e15), "$16\r\n1000000000000000\r\n", ",1000000000000000\r\n");
        differ(&Reply::Double(1.5), "$3\r\n1.5\r\n", ",1.5\r\n");
        differ(&Reply::Double(f64::INFINITY), "$3\r\ninf\r\n", ",inf\r\n");
        differ(&Reply::Double(1e21), "$5\r\n1e+21\r\n", ",1e+21\r\n");
        differ(&Reply::Decimal(1e20), "$21\r\n100000000000000000000\r\n", ",100000000000000000000\r\n");
        differ(&Reply::Verbatim("hi".into()), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n");
    }
}

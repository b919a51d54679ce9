//! The encoding of replies between nodes.
//!
//! ```text
//! reply      := kind (1 byte) · body
//! simple     := length (4) · bytes      also bulk and verbatim
//! integer    := 8 bytes                 also double and decimal (their bits)
//! error      := see error.rs
//! array      := count (4) · replies     also set
//! map        := count of pairs (4) · keys and values alternating      also pairs and by key
//! by protocol := reply for RESP2 · reply for RESP3
//! publishing := reply · count (4) · messages
//! message    := audience (1) · channel: length (4) · bytes · content: length (4) · bytes
//! ```
//!
//! Numbers are little endian.

use super::bytes::{DecodeError, Reader, Result, put_bytes, put_count};
use super::error;
use bytes::{BufMut, BytesMut};
use kvorum_model::{Audience, Container, Publication, Reply, Strings};

/// The maximum nesting depth of a reply. Commands nest two or three levels deep, scripts up to 128.
const DEPTH_MAX: u32 = 136;

const OK: u8 = 1;
const SIMPLE: u8 = 2;
const ERROR: u8 = 3;
const INTEGER: u8 = 4;
const BULK: u8 = 5;
const NIL: u8 = 6;
const NIL_ARRAY: u8 = 7;
const ARRAY: u8 = 8;
const MAP: u8 = 9;
const SET: u8 = 10;
const DOUBLE: u8 = 11;
const BOOLEAN: u8 = 12;
const VERBATIM: u8 = 13;
const PAIRS: u8 = 14;
const DECIMAL: u8 = 15;
const PUBLISHING: u8 = 16;
const BY_KEY: u8 = 17;
const BY_PROTOCOL: u8 = 18;

/// Appends a reply in the encoding for other nodes: a byte for its kind, and then its body.
pub fn put(reply: &Reply, to: &mut BytesMut) {
    let mut text = |kind: u8, bytes: &[u8]| {
        to.put_u8(kind);
        put_bytes(bytes, to);
    };
    match reply {
        Reply::Ok => to.put_u8(OK),
        Reply::Simple(words) => text(SIMPLE, words.as_bytes()),
        Reply::Error(error) => {
            to.put_u8(ERROR);
            error::put(error, to);
        }
        Reply::Bulk(bytes) => text(BULK, bytes),
        Reply::Verbatim(words) => text(VERBATIM, words.as_bytes()),
        Reply::Nil => to.put_u8(NIL),
        Reply::NilArray => to.put_u8(NIL_ARRAY),
        Reply::Integer(number) => {
            to.put_u8(INTEGER);
            to.put_i64_le(*number);
        }
        Reply::Double(number) => put_double(DOUBLE, *number, to),
        Reply::Decimal(number) => put_double(DECIMAL, *number, to),
        Reply::Boolean(truth) => to.put_slice(&[BOOLEAN, u8::from(*truth)]),
        Reply::Array(replies) => put_all(ARRAY, replies, to),
        Reply::Set(replies) => put_all(SET, replies, to),
        Reply::Map(pairs) => put_pairs(MAP, pairs, to),
        Reply::Strings(strings) => put_strings(strings, to),
        Reply::Pairs(pairs) => put_pairs(PAIRS, pairs, to),
        Reply::ByKey(pairs) => put_pairs(BY_KEY, pairs, to),
        Reply::ByProtocol(both) => {
            to.put_u8(BY_PROTOCOL);
            for reply in &both[..] {
                put(reply, to);
            }
        }
        Reply::Publishing(publishing) => {
            to.put_u8(PUBLISHING);
            put(&publishing.reply, to);
            put_count(publishing.messages.len(), to);
            for Publication { audience, channel, message } in &publishing.messages {
                to.put_u8(*audience as u8);
                put_bytes(channel, to);
                put_bytes(message, to);
            }
        }
    }
}

fn put_double(kind: u8, number: f64, to: &mut BytesMut) {
    to.put_u8(kind);
    to.put_u64_le(number.to_bits());
}

/// Returns the approximate encoded size of a reply, which also approximates its size in memory.
pub fn reply_bytes(reply: &Reply) -> u64 {
    // Each reply has one byte for its kind. A length or a count takes four more, and a number eight.
    let total = |replies: &[Reply]| replies.iter().map(reply_bytes).sum::<u64>();
    let text = |bytes: &[u8]| 5 + bytes.len() as u64;
    match reply {
        Reply::Ok | Reply::Nil | Reply::NilArray => 1,
        Reply::Boolean(_) => 2,
        Reply::Integer(_) | Reply::Double(_) | Reply::Decimal(_) => 9,
        Reply::Simple(words) => text(words.as_bytes()),
        Reply::Error(error) => 1 + error::OVERHEAD_BYTES + error.text().len() as u64,
        Reply::Bulk(content) => text(content),
        Reply::Verbatim(words) => text(words.as_bytes()),
        Reply::Array(replies) | Reply::Set(replies) => 5 + total(replies),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            5 + pairs.iter().map(|(key, value)| reply_bytes(key) + reply_bytes(value)).sum::<u64>()
        }
        Reply::ByProtocol(both) => 1 + total(&both[..]),
        Reply::Strings(strings) => 5 + 5 * strings.iter().len() as u64 + strings.value_bytes(),
        Reply::Publishing(publishing) => {
            5 + reply_bytes(&publishing.reply)
                + publishing.messages.iter().map(Publication::bytes).sum::<u64>()
        }
    }
}

fn put_all(kind: u8, replies: &[Reply], to: &mut BytesMut) {
    to.put_u8(kind);
    put_count(replies.len(), to);
    for reply in replies {
        put(reply, to);
    }
}

fn put_pairs(kind: u8, pairs: &[(Reply, Reply)], to: &mut BytesMut) {
    to.put_u8(kind);
    put_count(pairs.len(), to);
    for (first, second) in pairs {
        put(first, to);
        put(second, to);
    }
}

/// Encodes the strings as the equivalent array, set, map or pairs.
fn put_strings(strings: &Strings, to: &mut BytesMut) {
    to.put_u8(match strings.container() {
        Container::Array => ARRAY,
        Container::Set => SET,
        Container::Map => MAP,
        Container::Scores => PAIRS,
    });
    put_count(strings.items(), to);

    if strings.container() == Container::Scores {
        for (member, score) in strings.scored() {
            to.put_u8(BULK);
            put_bytes(member, to);
            put_double(DOUBLE, score, to);
        }
        return;
    }

    for string in strings.iter() {
        to.put_u8(BULK);
        put_bytes(string, to);
    }
}

/// Decodes a reply.
pub fn get(from: &mut Reader) -> Result<Reply> {
    get_nested(from, 0)
}

/// Decodes a reply that lies within `depth` enclosing replies.
fn get_nested(from: &mut Reader, depth: u32) -> Result<Reply> {
    if depth > DEPTH_MAX {
        return Err(DecodeError("replies nested at most 136 deep"));
    }
    Ok(match from.byte()? {
        OK => Reply::Ok,
        SIMPLE => Reply::Simple(from.text()?.into()),
        ERROR => Reply::Error(error::get_reply(from)?),
        INTEGER => Reply::Integer(from.number()?.cast_signed()),
        BULK => Reply::Bulk(from.bytes()?),
        NIL => Reply::Nil,
        NIL_ARRAY => Reply::NilArray,
        ARRAY => Reply::Array(get_all(from, depth)?),
        SET => Reply::Set(get_all(from, depth)?),
        MAP => Reply::Map(get_pairs(from, depth)?),
        PAIRS => Reply::Pairs(get_pairs(from, depth)?),
        BY_KEY => Reply::ByKey(get_pairs(from, depth)?),
        BY_PROTOCOL => Reply::by_protocol(get_nested(from, depth + 1)?, get_nested(from, depth + 1)?),
        DOUBLE => Reply::Double(f64::from_bits(from.number()?)),
        DECIMAL => Reply::Decimal(f64::from_bits(from.number()?)),
        BOOLEAN => Reply::Boolean(from.flag()?),
        VERBATIM => Reply::Verbatim(from.text()?),
        PUBLISHING => {
            let reply = get_nested(from, depth + 1)?;
            // A message has at least 9 bytes: its audience and two lengths.
            let messages = (0..from.count(9)?).map(|_| get_message(from)).collect::<Result<_>>()?;
            reply.publishing(messages)
        }
        _ => return Err(DecodeError("a kind of reply")),
    })
}

fn get_message(from: &mut Reader) -> Result<Publication> {
    let audience = Audience::ALL.get(usize::from(from.byte()?)).copied().ok_or(DecodeError("an audience"))?;
    Ok(Publication { audience, channel: from.bytes()?, message: from.bytes()? })
}

fn get_all(from: &mut Reader, depth: u32) -> Result<Vec<Reply>> {
    let count = from.count(1)?;
    (0..count).map(|_| get_nested(from, depth + 1)).collect()
}

fn get_pairs(from: &mut Reader, depth: u32) -> Result<Vec<(Reply, Reply)>> {
    let count = from.count(2)?;
    (0..count).map(|_| Ok((get_nested(from, depth + 1)?, get_nested(from, depth + 1)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publications_are_encoded_with_their_reply() {
        let message = |text: &'static str| Publication {
            audience: if text.is_empty() { Audience::Caches } else { Audience::Channel },
            channel: "c".into(),
            message: text.into(),
        };
        let publishing = Reply::Integer(1).publishing(vec![message("a"), message("")]);
        let reply = Reply::Array(vec![Reply::Ok, publishing]);
        let mut body = BytesMut::new();
        put(&reply, &mut body);
        assert!(body.len() as u64 <= reply_bytes(&reply));
        assert_eq!(get(&mut Reader::new(body.freeze())), Ok(reply));
    }
}

//! Replies, independent of the protocol's version.

use crate::error::ErrorReply;
use crate::publication::{Publication, Publishing};
use bytes::Bytes;
use std::borrow::Cow;

/// What a command answers. The server's writer turns it into RESP2 or RESP3; the notes say what becomes of the types that RESP2 lacks.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// `+OK`.
    Ok,
    /// A short text without line ends.
    Simple(Cow<'static, str>),
    /// An error.
    Error(ErrorReply),
    /// A 64-bit integer.
    Integer(i64),
    /// Bytes of any content.
    Bulk(Bytes),
    /// Nothing (RESP2: the nil bulk string).
    Nil,
    /// Nothing where an array is usual (RESP2: the nil array; RESP3 knows one null only).
    NilArray,
    /// An ordered sequence.
    Array(Vec<Reply>),
    /// Pairs (RESP2: a flat array).
    Map(Vec<(Reply, Reply)>),
    /// Pairs of which the order counts, or the first part may come twice (RESP2: a flat array; RESP3: an array of arrays of two).
    Pairs(Vec<(Reply, Reply)>),
    /// Results by key (RESP2: an array of arrays of two; RESP3: a map).
    ByKey(Vec<(Reply, Reply)>),
    /// A set (RESP2: an array).
    Set(Vec<Reply>),
    /// A floating point number (RESP2: a bulk string).
    Double(f64),
    /// A floating point number without a power of ten, as [`decimal_text`](crate::decimal_text) writes it (RESP2: a bulk string).
    Decimal(f64),
    /// A truth value (RESP2: 1 or 0).
    Boolean(bool),
    /// Text for people (RESP3: verbatim, format `txt`; RESP2: a bulk string).
    Verbatim(String),
    /// A reply with messages that are published once the reply may be sent.
    Publishing(Box<Publishing>),
}

impl Reply {
    /// A bulk string with a copy of `bytes`.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Reply {
        Reply::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
    }

    /// A bulk string of a text that lives as long as the program.
    pub fn text(text: &'static str) -> Reply {
        Reply::Bulk(Bytes::from_static(text.as_bytes()))
    }

    /// A version: a decimal string, because a JavaScript client would round a number.
    pub fn version(version: u64) -> Reply {
        Reply::Bulk(Bytes::from(version.to_string()))
    }

    /// A number of things.
    pub fn count(count: usize) -> Reply {
        Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// Bytes of the values in it.
    #[inline]
    pub fn value_bytes(&self) -> u64 {
        match self {
            Reply::Bulk(value) => value.len() as u64,
            _ => self.nested_bytes(),
        }
    }

    /// The recursive part, by itself so that the items of an array cost no call each.
    fn nested_bytes(&self) -> u64 {
        match self {
            Reply::Array(items) | Reply::Set(items) => items.iter().map(Reply::value_bytes).sum(),
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
                pairs.iter().map(|(first, second)| first.value_bytes() + second.value_bytes()).sum()
            }
            Reply::Publishing(publishing) => {
                let messages = publishing.messages.iter().map(Publication::bytes).sum::<u64>();
                publishing.reply.value_bytes() + messages
            }
            _ => 0,
        }
    }

    /// The error, if the command failed.
    pub fn error(&self) -> Option<&ErrorReply> {
        match self {
            Reply::Error(error) => Some(error),
            Reply::Publishing(publishing) => publishing.reply.error(),
            _ => None,
        }
    }

    /// Whether the command failed.
    pub fn is_error(&self) -> bool {
        self.error().is_some()
    }
}

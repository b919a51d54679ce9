//! Replies, independent of the protocol's version.

use crate::element_value::ElementValue;
use crate::error::ErrorReply;
use crate::float;
use crate::packed::{Elements, Packed, Packer, Run};
use crate::publication::{Publication, Publishing};
use bytes::Bytes;
use std::borrow::Cow;

/// The length from which [`Reply::compacted`] converts an array.
const COMPACTED_ITEMS_MIN: usize = 8_192;

/// The reply to a command. The server encodes it as RESP2 or RESP3; the variants describe how types that
/// RESP2 lacks are represented.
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
    /// A binary-safe string.
    Bulk(Bytes),
    /// Null (RESP2: the nil bulk string).
    Nil,
    /// Null in place of an array (RESP2: the nil array; RESP3 has only one kind of null).
    NilArray,
    /// An ordered sequence.
    Array(Vec<Reply>),
    /// Pairs (RESP2: a flat array).
    Map(Vec<(Reply, Reply)>),
    /// Pairs whose order matters, or whose first component may repeat (RESP2: a flat array; RESP3: an array
    /// of two-element arrays).
    Pairs(Vec<(Reply, Reply)>),
    /// Results by key (RESP2: an array of two-element arrays; RESP3: a map).
    ByKey(Vec<(Reply, Reply)>),
    /// A set (RESP2: an array).
    Set(Vec<Reply>),
    /// An array, set or map of bulk strings, or members with their scores, stored contiguously as in a packed collection.
    Strings(Strings),
    /// A floating point number (RESP2: a bulk string).
    Double(f64),
    /// A floating-point number without an exponent, formatted by [`decimal_text`](crate::decimal_text)
    /// (RESP2: a bulk string).
    Decimal(f64),
    /// A boolean (RESP2: 1 or 0).
    Boolean(bool),
    /// Human-readable text (RESP3: verbatim, format `txt`; RESP2: a bulk string).
    Verbatim(String),
    /// The replies for RESP2 and for RESP3, if they differ in more than their encoding.
    ByProtocol(Box<[Reply; 2]>),
    /// A reply with messages that are published once the reply may be sent.
    Publishing(Box<Publishing>),
}

impl Reply {
    /// A bulk string with a copy of `bytes`.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Reply {
        Reply::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
    }

    /// Creates a bulk string from a static string, without a copy.
    pub fn text(text: &'static str) -> Reply {
        Reply::Bulk(Bytes::from_static(text.as_bytes()))
    }

    /// A version: a decimal string, because a JavaScript client would round a number.
    pub fn version(version: u64) -> Reply {
        Reply::Bulk(Bytes::from(version.to_string()))
    }

    /// Creates a reply that has another structure in each version of the protocol.
    pub fn by_protocol(resp2: Reply, resp3: Reply) -> Reply {
        Reply::ByProtocol(Box::new([resp2, resp3]))
    }

    /// Creates an integer reply from a count.
    pub fn count(count: usize) -> Reply {
        Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// Creates a reply from some elements of a collection, without a copy.
    pub(crate) fn strings(container: Container, all: &Packed, some: Run<'_>) -> Reply {
        let strings = Strings { encoded: all.share(some.bytes()), count: some.len() as u32, container };
        if strings.count == 0 { strings.unpack() } else { Reply::Strings(strings) }
    }

    /// Converts a long array of short strings to [`Strings`], which take less memory and are cloned and
    /// dropped in constant time. Returns other replies unchanged.
    #[must_use]
    pub fn compacted(self) -> Reply {
        let (container, items) = match &self {
            Reply::Array(items) if items.len() >= COMPACTED_ITEMS_MIN => (Container::Array, items),
            Reply::Set(items) if items.len() >= COMPACTED_ITEMS_MIN => (Container::Set, items),
            _ => return self,
        };

        let bytes = self.value_bytes() as usize;
        // Both forms exist for a moment, which is only worthwhile if the items take more than their strings.
        if bytes > size_of_val(items.as_slice()) {
            return self;
        }

        let mut packer = Packer::new(bytes + items.len());
        for item in items {
            let Reply::Bulk(string) = item else { return self };
            packer.push(string);
        }

        packer.into_packed(None).map_or(self, |all| Reply::strings(container, &all, all.iter().rest()))
    }

    /// Returns the total size of the values in the reply, in bytes.
    #[inline]
    pub fn value_bytes(&self) -> u64 {
        match self {
            Reply::Bulk(value) => value.len() as u64,
            Reply::Ok | Reply::Nil | Reply::Integer(_) | Reply::Double(_) => 0,
            _ => self.nested_bytes(),
        }
    }

    /// The recursive part of `value_bytes`. It is a separate function so that the non-recursive part can be
    /// inlined for each item of an array.
    fn nested_bytes(&self) -> u64 {
        match self {
            Reply::Array(items) | Reply::Set(items) => items.iter().map(Reply::value_bytes).sum(),
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
                pairs.iter().map(|(first, second)| first.value_bytes() + second.value_bytes()).sum()
            }
            Reply::Strings(strings) => strings.value_bytes(),
            Reply::ByProtocol(both) => both.iter().map(Reply::value_bytes).sum(),
            Reply::Publishing(publishing) => {
                let messages = publishing.messages.iter().map(Publication::bytes).sum::<u64>();
                publishing.reply.value_bytes() + messages
            }
            _ => 0,
        }
    }

    /// The error, if the command failed.
    #[inline]
    pub fn error(&self) -> Option<&ErrorReply> {
        // A recursive function would not be inlined.
        let mut reply = self;
        while let Reply::Publishing(publishing) = reply {
            reply = &publishing.reply;
        }
        if let Reply::Error(error) = reply { Some(error) } else { None }
    }

    /// Whether the command failed.
    #[inline]
    pub fn is_error(&self) -> bool {
        self.error().is_some()
    }
}

/// The kind of reply that [`Strings`] represent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Container {
    /// [`Reply::Array`].
    Array,
    /// [`Reply::Set`].
    Set,
    /// [`Reply::Map`]: keys and values alternate.
    Map,
    /// [`Reply::Pairs`] of members and their scores. They alternate, and the scores are binary: read them with
    /// [`Strings::scored`].
    Scores,
}

/// One or more strings in one contiguous buffer. Building a separate `Reply` for each string would cost
/// nearly as much as the rest of the command.
#[derive(Debug, Clone, PartialEq)]
pub struct Strings {
    encoded: Bytes,
    count: u32,
    container: Container,
}

impl Strings {
    /// Returns the kind of reply that the strings represent.
    pub fn container(&self) -> Container {
        self.container
    }

    /// Returns the number of items, of which a pair is one.
    pub fn items(&self) -> usize {
        match self.container {
            Container::Array | Container::Set => self.count as usize,
            Container::Map | Container::Scores => self.count as usize / 2,
        }
    }

    /// Returns the members and their scores, if the container is [`Container::Scores`].
    #[inline]
    pub fn scored(&self) -> impl Iterator<Item = (&[u8], f64)> {
        let mut all = self.iter();
        std::iter::from_fn(move || Some((all.next()?, float::score(all.next()?))))
    }

    /// The strings in their order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        Elements::new(&self.encoded, self.count as usize)
    }

    /// Returns the total size of the strings in bytes, overestimated by a few bytes for each string of 128
    /// bytes or more.
    pub fn value_bytes(&self) -> u64 {
        self.encoded.len() as u64 - u64::from(self.count)
    }

    /// Returns one of the strings as a reply, without a copy.
    ///
    /// # Panics
    /// If `string` is not from [`Strings::iter`].
    pub fn share(&self, string: &[u8]) -> Reply {
        Reply::Bulk(self.encoded.slice_ref(string))
    }

    /// Converts the strings to the equivalent reply with one item per string.
    pub fn unpack(&self) -> Reply {
        let mut all = self.iter().map(|string| self.share(string));
        match self.container {
            Container::Array => Reply::Array(all.collect()),
            Container::Set => Reply::Set(all.collect()),
            Container::Map => Reply::Map(std::iter::from_fn(|| all.next().zip(all.next())).collect()),
            Container::Scores => {
                let pair = |(member, score)| (self.share(member), Reply::Double(score));
                Reply::Pairs(self.scored().map(pair).collect())
            }
        }
    }
}

/// The maximum length of a string that is copied. Longer strings are cheaper to share.
const COPIED_STRING_BYTES_MAX: usize = 256;
/// The maximum number of bytes copied for one array.
const COPIED_ARRAY_BYTES_MAX: usize = 256 * 1024;

/// A builder for an array reply whose strings are added one at a time.
pub(crate) enum StringArray {
    /// The strings are copied into one buffer, as long as they are short.
    Copied(Packer),
    Shared(Vec<Reply>),
}

impl StringArray {
    /// Creates a builder with capacity for about `count` strings.
    pub(crate) fn new(count: usize) -> StringArray {
        StringArray::Copied(Packer::new(count.saturating_mul(32).min(COPIED_ARRAY_BYTES_MAX)))
    }

    /// Adds a string. Short ones are copied into one buffer; from the first long one on, or once that buffer is full,
    /// each string is a reply of its own.
    pub(crate) fn push(&mut self, string: &ElementValue<'_>) {
        match self {
            StringArray::Copied(all)
                if string.len() <= COPIED_STRING_BYTES_MAX && all.bytes() < COPIED_ARRAY_BYTES_MAX =>
            {
                all.push(string);
            }
            StringArray::Copied(all) => {
                let before = all.elements().map(Reply::bulk);
                *self = StringArray::Shared(before.chain([Reply::Bulk(string.to_bytes())]).collect());
            }
            StringArray::Shared(all) => all.push(Reply::Bulk(string.to_bytes())),
        }
    }

    pub(crate) fn finish(self) -> Result<Reply, ErrorReply> {
        Ok(match self {
            StringArray::Copied(all) => {
                let all = all.into_packed(None)?;
                Reply::strings(Container::Array, &all, all.iter().rest())
            }
            StringArray::Shared(all) => Reply::Array(all),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_array_of_short_strings_is_compacted() {
        let mut items: Vec<_> = (0..COMPACTED_ITEMS_MIN).map(|at| Reply::bulk(at.to_string())).collect();
        for reply in [Reply::Array(items.clone()), Reply::Set(items.clone())] {
            assert!(matches!(reply.clone().compacted(), Reply::Strings(all) if all.unpack() == reply));
        }
        items.push(Reply::Nil);
        for items in [items, vec![Reply::bulk([0; 100]); COMPACTED_ITEMS_MIN], vec![Reply::bulk("a")]] {
            assert_eq!(Reply::Array(items.clone()).compacted(), Reply::Array(items));
        }
    }

    #[test]
    fn packed_strings_equal_the_reply_with_separate_items() {
        let words = [&b"a"[..], b"", &[b'x'; 300], b"d"];
        let all = Packer::of(words.into_iter()).into_packed(None).unwrap();
        let [a, b, c, d] = words.map(Reply::bulk);
        let items = vec![a.clone(), b.clone(), c.clone(), d.clone()];
        for (container, count, plain, empty) in [
            (Container::Array, 4, Reply::Array(items.clone()), Reply::Array(Vec::new())),
            (Container::Set, 4, Reply::Set(items), Reply::Set(Vec::new())),
            (Container::Map, 2, Reply::Map(vec![(a, b), (c, d)]), Reply::Map(Vec::new())),
        ] {
            let Reply::Strings(strings) = Reply::strings(container, &all, all.iter().rest()) else {
                panic!("not packed")
            };
            assert_eq!((strings.items(), strings.value_bytes()), (count, plain.value_bytes() + 1));
            assert_eq!(strings.unpack(), plain);
            let absent = Packed::default();
            assert_eq!(Reply::strings(container, &absent, absent.iter().rest()), empty);
        }
    }

    #[test]
    fn an_array_is_copied_only_while_its_strings_are_short_and_few() {
        let (short, long) = (COPIED_STRING_BYTES_MAX, COPIED_STRING_BYTES_MAX + 1);
        for (lengths, is_copied) in
            [(vec![0, short, 3], true), (vec![1, 2, long, 3], false), (vec![short; 1_100], false)]
        {
            let strings: Vec<Bytes> =
                (0..=u8::MAX).cycle().zip(lengths).map(|(byte, length)| vec![byte; length].into()).collect();
            let mut array = StringArray::new(strings.len());
            strings.iter().for_each(|string| array.push(&string.into()));
            let found = match array.finish().unwrap() {
                Reply::Strings(packed) => (packed.unpack(), true),
                plain => (plain, false),
            };
            assert_eq!(found, (Reply::Array(strings.into_iter().map(Reply::Bulk).collect()), is_copied));
        }
    }

    /// The size matters: every command moves its reply several times, and the reply limit charges each item
    /// by this size.
    #[test]
    fn a_reply_is_five_words_at_most() {
        assert!(size_of::<Reply>() <= 5 * size_of::<u64>());
    }
}

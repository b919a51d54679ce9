//! Reads and writes values one element at a time, for files whose values need not fit into memory.

use super::hash_times::{has_times, with_times};
use super::load::{collection, tag_of};
use super::reader::Reader;
use super::save::{length, string};
use super::stream::{self, DumpedStream, StreamEntry};
use super::{
    Read, Unreadable, VERSION, VERSION_WITH_TIMES, foreign, kind, seal_as, unseal_any_version, wrong_footer,
};
use crate::float::score;
use crate::view::{TAG_HASH, TAG_LIST, TAG_SET, TAG_SORTED_SET, TAG_STREAM, TAG_STRING};
use bytes::Bytes;

/// A part of a value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Element<'e> {
    /// A whole string, an element of a list, or a member of a set.
    Item(&'e [u8]),
    /// A member of a sorted set, with its score.
    Scored(&'e [u8], f64),
    /// A field of a hash, with its value and its expiry time in Unix milliseconds.
    Field(&'e [u8], &'e [u8], Option<u64>),
    /// The id of a stream entry, with alternating fields and values.
    Entry(u128, &'e [Vec<u8>]),
}

/// The description of a value whose elements have been read.
#[derive(Debug)]
pub enum Decoded {
    /// A string or collection with this tag.
    Plain(u8),
    /// A stream, without its entries.
    Stream(DumpedStream),
    /// A valid value that Kvorum cannot store, with the name of its type.
    Unsupported(String),
}

/// Returns the format version and the body of a `DUMP` payload whose checksum is correct. Any version is accepted,
/// because a new one adds types, and leaves the encodings of the known ones as they are.
pub fn open_payload(payload: &[u8]) -> Read<(u16, &[u8])> {
    unseal_any_version(payload).ok_or_else(|| Unreadable::Refused(wrong_footer()))
}

/// Completes a `DUMP` payload with the lowest format version that has the type of `body`.
pub fn seal_payload(body: Vec<u8>) -> Bytes {
    let version = body.first().map_or(VERSION, |kind| version_for(*kind));
    seal_as(body, version)
}

/// Returns the format version that is needed for a type that [`type_byte`] has returned.
pub fn version_for(kind: u8) -> u16 {
    if kind == kind::HASH_WITH_TIMES { VERSION_WITH_TIMES } else { VERSION }
}

/// Reads a value of type `kind` in format `version`, and passes its elements to `each`.
pub fn read_value(
    from: &mut Reader<'_>,
    kind: u8,
    version: u16,
    each: &mut dyn FnMut(Element<'_>) -> Read<()>,
) -> Read<Decoded> {
    if kind == kind::STRING {
        return each(Element::Item(&from.string()?)).map(|()| Decoded::Plain(TAG_STRING));
    }
    if has_times(kind, version) {
        with_times(kind, version, from, &mut |field, value, time| each(Element::Field(field, value, time)))?;
        return Ok(Decoded::Plain(TAG_HASH));
    }
    if stream::is_stream(kind, version) {
        let state = stream::read(kind, from, &mut |(id, words)| each(Element::Entry(id, &words)))?;
        return Ok(Decoded::Stream(stream::without_unsupported(state)));
    }
    let Some(tag) = tag_of(kind) else { return foreign::skip(kind, version, from).map(Decoded::Unsupported) };
    let (mut name, mut has_name) = (Vec::new(), false);
    collection(kind, from, &mut |word| {
        if matches!(tag, TAG_LIST | TAG_SET) {
            return each(Element::Item(word));
        }
        has_name = !has_name;
        if has_name {
            word.clone_into(&mut name);
            Ok(())
        } else if tag == TAG_HASH {
            each(Element::Field(&name, word, None))
        } else if score(word).is_nan() {
            Err(Unreadable::Damaged)
        } else {
            each(Element::Scored(&name, score(word)))
        }
    })?;
    if has_name { Err(Unreadable::Damaged) } else { Ok(Decoded::Plain(tag)) }
}

/// Returns the type in which elements follow each other without any packing.
pub fn type_byte(tag: u8, has_field_times: bool) -> u8 {
    match tag {
        TAG_LIST => kind::LIST,
        TAG_SET => kind::SET,
        TAG_SORTED_SET => kind::SORTED_SET,
        TAG_HASH if has_field_times => kind::HASH_WITH_TIMES,
        TAG_HASH => kind::HASH,
        TAG_STREAM => kind::STREAM,
        _ => kind::STRING,
    }
}

/// Appends a length or a count.
pub fn write_length(body: &mut Vec<u8>, number: u64) {
    length(body, usize::try_from(number).unwrap_or(usize::MAX));
}

/// Appends a string.
pub fn write_string(body: &mut Vec<u8>, text: &[u8]) {
    string(body, text);
}

/// Appends stream entries as listpacks, and returns the number of listpacks.
pub fn write_stream_entries(body: &mut Vec<u8>, entries: &[StreamEntry]) -> u64 {
    let pieces = stream::pieces(entries);
    stream::write_pieces(body, &pieces);
    pieces.len() as u64
}

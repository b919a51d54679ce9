//! Reads and writes values one element at a time, for files whose values need not fit into memory.

use super::hash_times::{has_times, read_hash_with_times};
use super::load::{collection, type_of};
use super::modules::{self, BLOOM_CHUNK_BYTES, ModuleValue};
use super::reader::Reader;
use super::save::{string, write_number};
use super::stream::{self, DumpedStream, StreamEntry};
use super::{
    Read, Unreadable, VERSION, VERSION_WITH_TIMES, foreign, kind, seal_as, unseal_any_version, wrong_footer,
};
use crate::float::score;
use crate::json::TOOL_BYTES_MAX;
use crate::value_type::ValueType;
use bytes::Bytes;

/// The type byte of a hash with expiring fields in the format of Valkey 9.
pub const TIMED_HASH_OF_VALKEY: u8 = kind::HASH_OF_VALKEY;

/// A part of a value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Element<'e> {
    /// A whole string or JSON document, an element of a list, a member of a set, or a chunk of a Bloom filter as
    /// `BF.SCANDUMP` returns it.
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
    /// A string or collection of this type.
    Plain(ValueType),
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

/// Reads a value with the RDB type byte `kind` in format `version`, and passes its elements to `each`. Returns its
/// type, with the state of a stream. A valid value that Kvorum cannot store is skipped, and reported as unsupported.
pub fn read_value(
    from: &mut Reader<'_>,
    kind: u8,
    version: u16,
    each: &mut dyn FnMut(Element<'_>) -> Read<()>,
) -> Read<Decoded> {
    if kind == kind::STRING {
        return each(Element::Item(&from.string()?)).map(|()| Decoded::Plain(ValueType::String));
    }
    if kind == kind::MODULE {
        return read_module_value(from, each);
    }

    if has_times(kind, version) {
        read_hash_with_times(kind, version, from, &mut |field, value, time| {
            each(Element::Field(field, value, time))
        })?;
        return Ok(Decoded::Plain(ValueType::Hash));
    }

    if stream::is_stream(kind, version) {
        let state = stream::read(kind, from, &mut |(id, words)| each(Element::Entry(id, &words)))?;
        return Ok(Decoded::Stream(stream::without_unsupported(state)));
    }

    let Some(value_type) = type_of(kind) else {
        return foreign::skip(kind, version, from).map(Decoded::Unsupported);
    };

    // The words of a hash or sorted set alternate between a name and its value or score.
    let mut name = Vec::new();
    let mut has_name = false;
    collection(kind, from, &mut |word| {
        if matches!(value_type, ValueType::List | ValueType::Set) {
            return each(Element::Item(word));
        }

        has_name = !has_name;
        if has_name {
            word.clone_into(&mut name);
            Ok(())
        } else if value_type == ValueType::Hash {
            each(Element::Field(&name, word, None))
        } else if score(word).is_nan() {
            Err(Unreadable::Damaged)
        } else {
            each(Element::Scored(&name, score(word)))
        }
    })?;
    if has_name { Err(Unreadable::Damaged) } else { Ok(Decoded::Plain(value_type)) }
}

/// Reads a value of a Redis module, and passes it to `each`: a JSON document as its text, and a Bloom filter as its
/// header and then chunks of its bits. Other types are skipped.
fn read_module_value(from: &mut Reader<'_>, each: &mut dyn FnMut(Element<'_>) -> Read<()>) -> Read<Decoded> {
    match modules::read(from, TOOL_BYTES_MAX)? {
        ModuleValue::Json(text) => each(Element::Item(&text)).map(|()| Decoded::Plain(ValueType::Json)),
        ModuleValue::Bloom(filter, layers) => {
            each(Element::Item(&filter.header()))?;
            for chunk in layers.iter().flat_map(|bits| bits.chunks(BLOOM_CHUNK_BYTES)) {
                each(Element::Item(chunk))?;
            }
            Ok(Decoded::Plain(ValueType::Bloom))
        }
        ModuleValue::Unsupported(name) => Ok(Decoded::Unsupported(name)),
    }
}

/// Returns the RDB type byte under which a value is written. For a collection, it is that of the plain encoding, in
/// which elements follow each other without any packing, so that they can be written one at a time.
pub fn type_byte(value_type: ValueType, has_field_times: bool) -> u8 {
    match value_type {
        ValueType::List => kind::LIST,
        ValueType::Set => kind::SET,
        ValueType::SortedSet => kind::SORTED_SET,
        ValueType::Hash if has_field_times => kind::HASH_WITH_TIMES,
        ValueType::Hash => kind::HASH,
        ValueType::Stream => kind::STREAM,
        ValueType::Json | ValueType::Bloom => kind::MODULE,
        ValueType::String | ValueType::PagedString => kind::STRING,
        ValueType::Unknown(tag) => unreachable!("no value with the unknown tag {tag} is read from a file"),
    }
}

/// Appends a length or a count.
pub fn write_length(body: &mut Vec<u8>, number: u64) {
    write_number(body, number);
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

//! Reads values dumped by any supported release of Redis.

use super::blobs::{Each, intset, listpack, ziplist, zipmap};
use super::hash_times::{has_times, read_hash_with_times};
use super::modules::{self, ModuleValue};
use super::reader::Reader;
use super::stream::{DumpedStream, is_stream, stream};
use super::{Read, Unreadable, foreign, kind, unseal_with_version};
use crate::bloom::BloomFilter;
use crate::command::sorted_set::entry::Entry;
use crate::element::{DueTimes, expanded_bytes_min};
use crate::error::ErrorReply;
use crate::float::{parse, score_bytes};
use crate::packed::{Packed, Packer};
use crate::value_type::ValueType;
use crate::write_limits::WriteLimits;
use bytes::Bytes;

/// The limit for the decompressed size of one collection, in bytes. If the limit for a string is higher, that
/// applies instead.
const COLLECTION_BYTES_MAX: usize = 8 * crate::PACKED_BYTES_MAX;

/// The kinds of list nodes: a single element, or a listpack.
const PLAIN_PIECE: u64 = 1;
const PACKED_PIECE: u64 = 2;

/// A loaded value, in Kvorum's encoding.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Loaded {
    pub(crate) value: Bytes,
    pub(crate) value_type: ValueType,
    /// The expiry times of the fields, for a hash that has any.
    pub(crate) times: DueTimes,
    /// The contents of a stream. `value` is empty in that case.
    pub(crate) stream: Option<DumpedStream>,
    /// The parameters of a Bloom filter. `value` has its bits in that case.
    pub(crate) filter: Option<BloomFilter>,
}

impl Loaded {
    fn new(value: Bytes, value_type: ValueType) -> Loaded {
        Loaded { value, value_type, times: DueTimes::new(), stream: None, filter: None }
    }
}

/// Reads the payload of a value. `string_bytes_max` limits the decompressed size of a string. A collection
/// that cannot be written within `limits` is refused before it is validated, which takes memory per element.
pub(crate) fn load_value(
    payload: &[u8],
    string_bytes_max: usize,
    limits: WriteLimits,
) -> Result<Loaded, ErrorReply> {
    let (version, bytes) = unseal_with_version(payload)?;
    decode_body(bytes, version, string_bytes_max, limits).map_err(|why| why.into_error("ERR Bad data format"))
}

/// Returns whether a payload claims to hold a string.
pub(crate) fn is_string(payload: &[u8]) -> bool {
    payload.first() == Some(&kind::STRING)
}

fn unsupported(name: &str) -> Unreadable {
    Unreadable::Refused(ErrorReply::unsupported(format!("ERR the payload has an unsupported type: {name}")))
}

/// Decodes a stream that must fill the rest of the payload.
fn stream_value(kind: u8, mut reader: Reader<'_>) -> Read<Loaded> {
    let stream = stream(kind, &mut reader)?;
    if !reader.is_at_end() {
        return Err(Unreadable::Damaged);
    }

    if let Some(feature) = stream.unsupported {
        return Err(unsupported(&format!("stream with {feature}")));
    }
    Ok(Loaded { stream: Some(stream), ..Loaded::new(Bytes::new(), ValueType::Stream) })
}

/// Decodes and validates the body of a `DUMP` payload: a type byte and one value, with nothing after it. Hashes, lists,
/// sets and sorted sets are returned in the packed encoding.
fn decode_body(body: &[u8], version: u16, string_bytes_max: usize, limits: WriteLimits) -> Read<Loaded> {
    let (kind, rest) = body.split_first().ok_or(Unreadable::Damaged)?;
    if *kind == kind::STRING {
        let mut reader = Reader::new(rest, string_bytes_max);
        let value = Bytes::from(reader.string()?.into_owned());
        return if reader.is_at_end() {
            Ok(Loaded::new(value, ValueType::String))
        } else {
            Err(Unreadable::Damaged)
        };
    }

    if *kind == kind::MODULE {
        return module_value(rest, string_bytes_max);
    }

    let mut reader = Reader::new(rest, COLLECTION_BYTES_MAX.max(string_bytes_max));
    if is_stream(*kind, version) {
        return stream_value(*kind, reader);
    }

    let mut all = Packer::new(rest.len());
    let mut times = DueTimes::new();
    let value_type = if has_times(*kind, version) {
        read_hash_with_times(*kind, version, &mut reader, &mut |field, value, time| {
            all.push(field);
            all.push(value);
            if let Some(time_ms) = time {
                times.insert(field.to_vec(), time_ms);
            }
            Ok(())
        })?;
        ValueType::Hash
    } else if let Some(value_type) = type_of(*kind) {
        collection(*kind, &mut reader, &mut |element| {
            all.push(element);
            Ok(())
        })?;
        value_type
    } else {
        // Skipping the value tells a valid type that Kvorum lacks from a damaged payload.
        return Err(
            foreign::skip(*kind, version, &mut reader).map_or(Unreadable::Damaged, |name| unsupported(&name))
        );
    };

    if !reader.is_at_end() {
        return Err(Unreadable::Damaged);
    }

    // An empty collection is not valid.
    let all = all.into_packed(None).map_err(Unreadable::Refused)?;
    if all.is_empty() {
        return Err(Unreadable::Damaged);
    }

    let value = all.value();
    // Refuse a collection that cannot be written before validating it, which takes memory for each element.
    limits.check_batch(expanded_bytes_min(value_type, &all)).map_err(Unreadable::Refused)?;

    let is_valid = match value_type {
        ValueType::List => true,
        ValueType::Set => are_distinct(all.iter()),
        ValueType::Hash => all.len().is_multiple_of(2) && are_distinct(all.pairs().map(|(field, _)| field)),
        ValueType::SortedSet => {
            return pack_sorted_set(&all).map(|value| Loaded { times, ..Loaded::new(value, value_type) });
        }
        ValueType::String
        | ValueType::PagedString
        | ValueType::Stream
        | ValueType::Json
        | ValueType::Bloom
        | ValueType::Unknown(_) => false,
    };
    if is_valid { Ok(Loaded { times, ..Loaded::new(value, value_type) }) } else { Err(Unreadable::Damaged) }
}

/// Decodes a JSON document or a Bloom filter that fills `body`. The value of any other Redis module is refused.
fn module_value(body: &[u8], bytes_max: usize) -> Read<Loaded> {
    let mut reader = Reader::new(body, bytes_max);
    let value = modules::read(&mut reader, bytes_max as u64)?;
    match value {
        ModuleValue::Unsupported(name) => Err(unsupported(&name)),
        _ if !reader.is_at_end() => Err(Unreadable::Damaged),
        ModuleValue::Json(text) => Ok(Loaded::new(text.into(), ValueType::Json)),
        ModuleValue::Bloom(filter, layers) => {
            Ok(Loaded { filter: Some(filter), ..Loaded::new(layers.concat().into(), ValueType::Bloom) })
        }
    }
}

fn are_distinct<'e>(names: impl Iterator<Item = &'e [u8]>) -> bool {
    // Sorting takes less than half the memory of a hash table.
    let mut names: Vec<&[u8]> = names.collect();
    names.sort_unstable();
    names.is_sorted_by(|one, other| one < other)
}

/// Returns the type of the values that [`collection`] reads.
pub(super) fn type_of(kind: u8) -> Option<ValueType> {
    Some(match kind {
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_OF_ZIPLISTS | kind::LIST_OF_LISTPACKS => ValueType::List,
        kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => ValueType::Set,
        kind::HASH | kind::HASH_ZIPMAP | kind::HASH_ZIPLIST | kind::HASH_LISTPACK => ValueType::Hash,
        kind::SORTED_SET
        | kind::SORTED_SET_OF_TEXTS
        | kind::SORTED_SET_ZIPLIST
        | kind::SORTED_SET_LISTPACK => ValueType::SortedSet,
        _ => return None,
    })
}

/// Reads a list, set, hash or sorted set with the RDB type byte `kind`, and passes its strings to `push` in order. A
/// value follows its field, and a score, as eight bytes, its member.
pub(super) fn collection(kind: u8, from: &mut Reader<'_>, push: Each<'_>) -> Read<()> {
    match kind {
        kind::LIST => strings(from, 1, push),
        kind::LIST_ZIPLIST => ziplist(&from.string()?, push),
        kind::LIST_OF_ZIPLISTS => {
            for _ in 0..from.length()? {
                ziplist(&from.string()?, push)?;
            }
            Ok(())
        }
        kind::LIST_OF_LISTPACKS => {
            for _ in 0..from.length()? {
                match from.length()? {
                    PLAIN_PIECE => push(&from.string()?)?,
                    PACKED_PIECE => listpack(&from.string()?, push)?,
                    _ => return Err(Unreadable::Damaged),
                }
            }
            Ok(())
        }
        kind::SET => strings(from, 1, push),
        kind::SET_INTSET => intset(&from.string()?, push),
        kind::SET_LISTPACK => listpack(&from.string()?, push),
        kind::HASH => strings(from, 2, push),
        kind::HASH_ZIPMAP => zipmap(&from.string()?, push),
        kind::HASH_ZIPLIST => ziplist(&from.string()?, push),
        kind::HASH_LISTPACK => listpack(&from.string()?, push),
        _ => read_sorted_set(kind, from, push),
    }
}

/// Reads a count `n` followed by `n × width` strings.
fn strings(from: &mut Reader<'_>, width: u64, push: Each<'_>) -> Read<()> {
    for _ in 0..from.length()?.checked_mul(width).ok_or(Unreadable::Damaged)? {
        push(&from.string()?)?;
    }
    Ok(())
}

/// Reads the members of a sorted set, and passes each to `push`, followed by its score in the packed encoding.
fn read_sorted_set(kind: u8, from: &mut Reader<'_>, push: Each<'_>) -> Read<()> {
    let mut is_score = false;
    // In ziplists and listpacks, scores are stored as text.
    let mut push_member_or_score = |element: &[u8]| -> Read<()> {
        let score = if is_score { Some(parse(element).ok_or(Unreadable::Damaged)?) } else { None };
        is_score = !is_score;
        match score {
            Some(score) => push(&score_bytes(score)),
            None => push(element),
        }
    };

    match kind {
        kind::SORTED_SET_ZIPLIST => ziplist(&from.string()?, &mut push_member_or_score),
        kind::SORTED_SET_LISTPACK => listpack(&from.string()?, &mut push_member_or_score),
        kind::SORTED_SET | kind::SORTED_SET_OF_TEXTS => {
            for _ in 0..from.length()? {
                push(&from.string()?)?;
                let score = match kind {
                    kind::SORTED_SET => f64::from_le_bytes(from.fixed()?),
                    _ => from.double_text()?,
                };
                push(&score_bytes(score))?;
            }
            Ok(())
        }
        _ => Err(Unreadable::Damaged),
    }
}

/// Packs pairs of member and score as a sorted set, ordered by score and then by member. Fails if a score is missing or
/// NaN, or a member occurs twice.
fn pack_sorted_set(all: &Packed) -> Read<Bytes> {
    let mut entries: Vec<Entry<'_>> =
        all.pairs().map(|(member, score)| Entry::read((score, member))).collect();

    let is_valid = all.len().is_multiple_of(2)
        && entries.iter().all(|entry| !entry.score.is_nan())
        && are_distinct(entries.iter().map(|entry| entry.member));
    if !is_valid {
        return Err(Unreadable::Damaged);
    }

    entries.sort_unstable_by(Entry::compare);
    let mut set = Packer::new(all.bytes());
    for entry in &entries {
        entry.pack(&mut set);
    }
    set.into_packed(None).map(|set| set.value()).map_err(Unreadable::Refused)
}

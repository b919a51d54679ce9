//! Writes a value as Redis 7.0 writes it, with the encodings that it chooses by default. Strings are not compressed.

use super::listpack::{self, Listpack};
use super::{kind, room_for, seal, special};
use crate::command::sorted_set::entry::entries;
use crate::number::parse_i64;
use crate::packed::Packed;
use crate::value_type::ValueType;
use bytes::Bytes;

/// The maximum size of an element of a listpack-encoded hash or sorted set, in bytes.
const ELEMENT_BYTES_MAX: usize = 64;
/// The maximum number of fields of a listpack-encoded hash.
const FIELDS_MAX: usize = 512;
/// The maximum number of members of a listpack-encoded sorted set.
const MEMBERS_MAX: usize = 128;
/// The maximum number of members of an intset.
const INTEGERS_MAX: usize = 512;
/// The maximum size of a list node in bytes, unless a single element is larger.
const PIECE_BYTES_MAX: usize = 8 * 1024;
/// The marker of a list node that is a listpack.
const PACKED_PIECE: u8 = 2;
/// The maximum length of a string that is encoded as an integer.
const NUMBER_BYTES_MAX: usize = 11;

/// The payload of a string.
pub(crate) fn save_string(value: &[u8]) -> Bytes {
    let mut body = room_for(value.len() + 10);
    body.push(kind::STRING);
    string(&mut body, value);
    seal(body)
}

/// Returns the `DUMP` payload of a hash, set, sorted set or list, in the encoding that Redis 7.0 chooses by default.
pub(crate) fn save_collection(all: &Packed, value_type: ValueType) -> Bytes {
    let mut body = room_for(all.bytes() + all.bytes() / 4);
    match value_type {
        ValueType::Hash => write_hash(&mut body, all),
        ValueType::Set => write_set(&mut body, all),
        ValueType::SortedSet => write_sorted_set(&mut body, all),
        ValueType::List => write_list(&mut body, all),
        ValueType::String
        | ValueType::PagedString
        | ValueType::Stream
        | ValueType::Json
        | ValueType::Bloom
        | ValueType::Unknown(_) => {
            unreachable!("a {} is not stored as a packed collection", value_type.name())
        }
    }
    seal(body)
}

/// Returns whether Redis would encode the collection as one listpack.
fn is_small(all: &Packed, size_max: usize) -> bool {
    all.len() / 2 <= size_max && all.iter().all(|element| element.len() <= ELEMENT_BYTES_MAX)
}

/// Returns whether Redis would encode the hash as one listpack.
pub(super) fn is_small_hash(all: &Packed) -> bool {
    is_small(all, FIELDS_MAX)
}

/// Appends a length or a count in the RDB encoding of 1, 2, 5 or 9 bytes.
pub(super) fn length(body: &mut Vec<u8>, length: usize) {
    match length {
        0..0x40 => body.push(length as u8),
        0x40..0x4000 => body.extend([(length >> 8) as u8 | 0x40, length as u8]),
        _ => match u32::try_from(length) {
            Ok(length) => {
                body.push(0x80);
                body.extend(length.to_be_bytes());
            }
            Err(_) => {
                body.push(0x81);
                body.extend((length as u64).to_be_bytes());
            }
        },
    }
}

pub(super) fn write_number(body: &mut Vec<u8>, number: u64) {
    length(body, usize::try_from(number).unwrap_or(usize::MAX));
}

/// Appends a string in the RDB encoding: as an integer if it is the canonical text of one that fits into 32 bits, and
/// otherwise with its length.
pub(super) fn string(body: &mut Vec<u8>, value: &[u8]) {
    let number = if value.len() <= NUMBER_BYTES_MAX { parse_i64(value) } else { None };
    let Some(number) = number.and_then(|number| i32::try_from(number).ok()) else {
        length(body, value.len());
        return body.extend_from_slice(value);
    };

    let (kind, width) = match number {
        -128..=127 => (special::INT8, 1),
        -32_768..=32_767 => (special::INT16, 2),
        _ => (special::INT32, 4),
    };
    // The top two bits mark a special encoding in place of a length.
    body.push(kind | 0xc0);
    body.extend(number.to_le_bytes().iter().take(width));
}

/// Appends a hash with its type byte: as one listpack if it is small, and otherwise as separate strings.
fn write_hash(body: &mut Vec<u8>, all: &Packed) {
    if is_small_hash(all) {
        body.push(kind::HASH_LISTPACK);
        return write_listpack(body, all.iter());
    }

    body.push(kind::HASH);
    length(body, all.len() / 2);
    write_strings(body, all);
}

fn write_strings(body: &mut Vec<u8>, all: &Packed) {
    for element in all.iter() {
        string(body, element);
    }
}

fn write_listpack<'e>(body: &mut Vec<u8>, elements: impl Iterator<Item = &'e [u8]>) {
    let mut piece = Listpack::new();
    for element in elements {
        piece.push(element);
    }
    string(body, &piece.finish());
}

/// Appends a list with its type byte, as listpacks of about `PIECE_BYTES_MAX` each, or as separate strings if
/// some releases of Redis would misread those.
fn write_list(body: &mut Vec<u8>, all: &Packed) {
    if !all.iter().all(listpack::is_portable) {
        body.push(kind::LIST);
        length(body, all.len());
        return write_strings(body, all);
    }

    let mut pieces = Vec::new();
    let mut piece = Listpack::new();
    for element in all.iter() {
        if !piece.is_empty() && piece.len() + element.len() > PIECE_BYTES_MAX {
            pieces.push(std::mem::replace(&mut piece, Listpack::new()).finish());
        }
        piece.push(element);
    }
    pieces.push(piece.finish());

    body.push(kind::LIST_OF_LISTPACKS);
    length(body, pieces.len());
    for piece in pieces {
        body.push(PACKED_PIECE);
        string(body, &piece);
    }
}

/// Appends a set with its type byte: as an intset if it has only integers and few of them, and otherwise as separate
/// strings.
fn write_set(body: &mut Vec<u8>, all: &Packed) {
    let integers: Option<Vec<i64>> =
        if all.len() <= INTEGERS_MAX { all.iter().map(parse_i64).collect() } else { None };
    if let Some(integers) = integers {
        body.push(kind::SET_INTSET);
        return string(body, &intset(integers));
    }

    body.push(kind::SET);
    length(body, all.len());
    write_strings(body, all);
}

/// Encodes Redis' intset: the width, the count, and the sorted integers in the smallest width that holds them all.
fn intset(mut integers: Vec<i64>) -> Vec<u8> {
    integers.sort_unstable();
    let fits = |least: i64, most: i64| integers.iter().all(|integer| (least..=most).contains(integer));
    let width = if fits(i16::MIN.into(), i16::MAX.into()) {
        2
    } else if fits(i32::MIN.into(), i32::MAX.into()) {
        4
    } else {
        8
    };

    let mut blob = vec![width, 0, 0, 0];
    blob.extend(u32::try_from(integers.len()).unwrap_or(u32::MAX).to_le_bytes());
    for integer in integers {
        blob.extend(integer.to_le_bytes().iter().take(width.into()));
    }
    blob
}

/// Appends a sorted set with its type byte: as one listpack if it is small, and otherwise as members with binary
/// scores.
fn write_sorted_set(body: &mut Vec<u8>, all: &Packed) {
    // Only the members can fail the check on element size, because each score is stored in eight bytes.
    if is_small(all, MEMBERS_MAX) {
        body.push(kind::SORTED_SET_LISTPACK);
        let scores: Vec<String> = entries(all).map(|entry| crate::float::double_text(entry.score)).collect();
        let pairs = entries(all).zip(&scores).flat_map(|(entry, score)| [entry.member, score.as_bytes()]);
        return write_listpack(body, pairs);
    }

    body.push(kind::SORTED_SET);
    length(body, all.len() / 2);
    // Write the highest score first, so that Redis can insert each member at the front.
    let all: Vec<_> = entries(all).collect();
    for entry in all.iter().rev() {
        string(body, entry.member);
        body.extend(entry.score.to_le_bytes());
    }
}

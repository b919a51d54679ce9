//! The values of the modules in Redis 8 that Kvorum has as types: JSON documents and Bloom filters.
//!
//! ```text
//! value = id · item… · 0            the id has the name of the type and the version of its encoding
//! item  = 2 · length  |  4 · float (8 bytes)  |  5 · string
//! ```

use super::foreign::{self, LETTERS, VERSION_BITS};
use super::reader::Reader;
use super::save::{length, string, write_number};
use super::{Read, Unreadable, kind, room_for, seal};
use crate::bloom::{BloomFilter, Layer, bad_data};
use crate::error::ErrorReply;
use crate::json::{Budget, compact_text, error_of, from_cbor, parse};
use crate::pace::Pace;
use crate::value_type::ValueType;
use bytes::Bytes;
use std::borrow::Cow;

/// The size of the chunks into which the bits of each layer of a Bloom filter are divided.
pub const BLOOM_CHUNK_BYTES: usize = 256 << 10;

/// A document as text, which every release of Redis and Valkey reads, and as the CBOR of Redis 8.8.
const JSON_TEXT: u64 = 3;
const JSON_CBOR: u64 = 4;
const BLOOM_VERSION: u64 = 4;

const END: usize = 0;
const UNSIGNED: usize = 2;
const DOUBLE: usize = 4;
const STRING: usize = 5;

pub(super) enum ModuleValue<'p> {
    /// The text under which the document is stored.
    Json(Vec<u8>),
    /// A filter with the bits of each layer.
    Bloom(BloomFilter, Vec<Cow<'p, [u8]>>),
    /// A value that has been skipped, with the name of its type.
    Unsupported(String),
}

/// Reads the value of a Redis module: a JSON document or a Bloom filter. Any other type or encoding is skipped, and
/// returned as unsupported. A document may take `bytes_max` of memory while it is parsed.
pub(super) fn read<'p>(from: &mut Reader<'p>, bytes_max: u64) -> Read<ModuleValue<'p>> {
    let id = from.length()?;
    let name = foreign::module_name(id);
    let budget = &Budget::new(bytes_max, Pace::Unlimited);

    // The low bits of the id are the version of the encoding.
    let value = match (ValueType::from_name(name.as_bytes()), id % (1 << VERSION_BITS)) {
        (Some(ValueType::Json), version @ (JSON_TEXT | JSON_CBOR)) => {
            let encoded = string_item(from)?;
            let document =
                if version == JSON_TEXT { parse(&encoded, budget) } else { from_cbor(&encoded, budget) };
            let text = document.and_then(|document| compact_text(&document, encoded.len(), budget));
            ModuleValue::Json(text.map_err(|stop| Unreadable::Refused(error_of(stop)))?)
        }
        (Some(ValueType::Bloom), BLOOM_VERSION) => read_filter(from)?,
        (known, version) => {
            foreign::skip_module_items(from)?;
            return Ok(ModuleValue::Unsupported(if known.is_some() {
                format!("{name} in encoding {version}")
            } else {
                name
            }));
        }
    };
    expect(from, END).map(|()| value)
}

fn expect(from: &mut Reader<'_>, opcode: usize) -> Read<()> {
    if from.length()? == opcode as u64 { Ok(()) } else { Err(Unreadable::Damaged) }
}

fn string_item<'p>(from: &mut Reader<'p>) -> Read<Cow<'p, [u8]>> {
    expect(from, STRING)?;
    from.string()
}

fn unsigned_item<T: TryFrom<u64>>(from: &mut Reader<'_>) -> Read<T> {
    expect(from, UNSIGNED)?;
    T::try_from(from.length()?).map_err(|_| Unreadable::Damaged)
}

fn double_item(from: &mut Reader<'_>) -> Read<f64> {
    expect(from, DOUBLE)?;
    from.fixed().map(f64::from_le_bytes)
}

/// Reads and validates a Bloom filter as Redis saves it: its parameters, and then each layer with its bits.
fn read_filter<'p>(from: &mut Reader<'p>) -> Read<ModuleValue<'p>> {
    let items: u64 = unsigned_item(from)?;
    let count: u16 = unsigned_item(from)?;
    let options = unsigned_item(from)?;
    let growth = unsigned_item(from)?;

    let mut layers = Vec::new();
    let mut all_bits = Vec::new();
    for _ in 0..count {
        let capacity = unsigned_item(from)?;
        let error_rate = double_item(from)?;
        let hashes = unsigned_item(from)?;
        let bits_per_item = double_item(from)?;
        let bit_count: u64 = unsigned_item(from)?;
        let exponent = unsigned_item(from)?;
        let bits = string_item(from)?;
        let items = unsigned_item(from)?;

        let bytes = bits.len() as u64;
        if bit_count != bytes * 8 {
            return Err(Unreadable::Damaged);
        }
        from.charge_retained(bits.len())?;
        layers.push(Layer { bytes, items, error_rate, bits_per_item, hashes, capacity, exponent });
        all_bits.push(bits);
    }

    let filter = BloomFilter::of_parts(options, growth, layers).map_err(Unreadable::Refused)?;
    if filter.items() == items { Ok(ModuleValue::Bloom(filter, all_bits)) } else { Err(Unreadable::Damaged) }
}

fn write_id(body: &mut Vec<u8>, value_type: ValueType, version: u64) {
    let index = |letter: u8| LETTERS.iter().position(|known| *known == letter).unwrap_or(0) as u64;
    let name = value_type.name().bytes().fold(0, |id, letter| id << 6 | index(letter));
    write_number(body, name << VERSION_BITS | version);
}

fn write_unsigned(body: &mut Vec<u8>, number: u64) {
    length(body, UNSIGNED);
    write_number(body, number);
}

fn write_double(body: &mut Vec<u8>, number: f64) {
    length(body, DOUBLE);
    body.extend(number.to_le_bytes());
}

/// Appends a document, without its type byte.
pub fn write_json(body: &mut Vec<u8>, text: &[u8]) {
    write_id(body, ValueType::Json, JSON_TEXT);
    length(body, STRING);
    string(body, text);
    length(body, END);
}

pub(crate) fn save_json(text: &[u8]) -> Bytes {
    let mut body = room_for(text.len() + 24);
    body.push(kind::MODULE);
    write_json(&mut body, text);
    seal(body)
}

/// Returns the payload of a filter. `bits` are those of all its layers.
pub(crate) fn save_bloom(filter: BloomFilter, bits: &[u8]) -> Result<Bytes, ErrorReply> {
    let mut body = room_for(bits.len() + 64 * (1 + filter.layers.len()));
    body.push(kind::MODULE);

    let mut writer = BloomWriter::begin(&mut body, filter);
    writer.write(&mut body, bits)?;
    writer.finish(&mut body)?;
    Ok(seal(body))
}

/// Writes a Bloom filter without its type byte, a part of its bits at a time.
pub struct BloomWriter {
    layers: std::vec::IntoIter<Layer>,
    /// The layer that is being written, and the number of its bytes that are missing.
    current: Option<(Layer, u64)>,
}

impl BloomWriter {
    /// Appends the header of a Bloom filter as Redis saves it: the id of its module type, its numbers of items and of
    /// layers, its options and its growth factor. Returns the writer for the layers that must follow.
    pub fn begin(body: &mut Vec<u8>, filter: BloomFilter) -> BloomWriter {
        write_id(body, ValueType::Bloom, BLOOM_VERSION);
        for number in
            [filter.items(), filter.layers.len() as u64, filter.options.into(), filter.growth.into()]
        {
            write_unsigned(body, number);
        }
        BloomWriter { layers: filter.layers.into_iter(), current: None }
    }

    /// Appends the next bits of the Bloom filter. Where a layer begins or ends, its parameters or its number of items
    /// are written too.
    ///
    /// # Errors
    /// If the filter has fewer bits.
    pub fn write(&mut self, body: &mut Vec<u8>, mut bits: &[u8]) -> Result<(), ErrorReply> {
        while !bits.is_empty() {
            let (layer, missing) = match self.current.take() {
                Some(current) => current,
                None => self.begin_layer(body)?,
            };

            let (layer_bits, rest) = bits.split_at(missing.min(bits.len() as u64) as usize);
            body.extend_from_slice(layer_bits);
            bits = rest;
            match missing - layer_bits.len() as u64 {
                0 => write_unsigned(body, layer.items),
                missing => self.current = Some((layer, missing)),
            }
        }
        Ok(())
    }

    /// Appends what precedes the bits of the next layer, and returns that layer with its size in bytes. Fails if there
    /// is none.
    fn begin_layer(&mut self, body: &mut Vec<u8>) -> Result<(Layer, u64), ErrorReply> {
        let layer = self.layers.next().ok_or_else(bad_data)?;
        write_unsigned(body, layer.capacity);
        write_double(body, layer.error_rate);
        write_unsigned(body, layer.hashes.into());
        write_double(body, layer.bits_per_item);
        write_unsigned(body, layer.bits());
        write_unsigned(body, layer.exponent.into());

        // Begin the string item that holds the bits: its opcode and its length. The caller appends the contents.
        length(body, STRING);
        write_number(body, layer.bytes);
        Ok((layer, layer.bytes))
    }

    /// Appends the end.
    ///
    /// # Errors
    /// If bits are missing.
    pub fn finish(self, body: &mut Vec<u8>) -> Result<(), ErrorReply> {
        if self.current.is_some() || self.layers.len() > 0 {
            return Err(bad_data());
        }
        length(body, END);
        Ok(())
    }
}

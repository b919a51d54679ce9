//! The parameters of a scalable Bloom filter, and the bits that stand for an item.
//!
//! Both are the same as in Redis, so that a filter can move between the two. A filter is a chain of layers, of which
//! only the last gets new items. The bits of all layers form one sequence of bytes.
//!
//! ```text
//! header = items 8 · layers 4 · options 4 · growth 4 · layer…                              little-endian
//! layer  = bytes 8 · bits 8 · items 8 · error rate 8 · bits per item 8 · hashes 4 · capacity 8 · exponent 1
//! ```
//!
//! This header is stored, and is also the first chunk of `BF.SCANDUMP`.

use crate::error::{Cause, ErrorReply};
use crate::murmur::murmur_64a;
use bytes::{Buf as _, BufMut as _};
use std::f64::consts::LN_2;
use std::ops::Range;

/// The limit for the bits of all layers, in bytes.
const FILTER_BYTES_MAX: u64 = 16 << 30;
/// More layers or hashes than any error rate needs that a float can represent.
const LAYERS_MAX: usize = 1_100;
const HASHES_MAX: u32 = 1_100;

const HEADER_BYTES: usize = 20;
const LAYER_BYTES: usize = 53;

const HASH_SEED: u64 = 0xc6a4_a793_5bd1_e995;
/// The square of ln 2, to the digits from which Redis computes the size of a layer.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
/// The error rate of a layer relative to the previous one. The rates of all layers add up to less than the filter's.
const TIGHTENING: f64 = 0.5;

/// The options of a filter: sizes are not rounded to a power of two, hashes have 64 bits, and no layers are added.
const EXACT_SIZE: u32 = 1;
const WIDE_HASHES: u32 = 4;
const NOT_SCALING: u32 = 8;

/// The parameters of a Bloom filter.
#[derive(Debug, Clone, PartialEq)]
pub struct BloomFilter {
    pub(crate) options: u32,
    /// The capacity of a layer relative to the previous one.
    pub(crate) growth: u32,
    pub(crate) layers: Vec<Layer>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Layer {
    pub(crate) bytes: u64,
    pub(crate) items: u64,
    pub(crate) error_rate: f64,
    pub(crate) bits_per_item: f64,
    pub(crate) hashes: u32,
    pub(crate) capacity: u64,
    /// If this is not 0, only the first 2^exponent bits are used. Early releases of Redis' module made such layers.
    pub(crate) exponent: u8,
}

/// The two hashes from which the bits of an item are derived.
#[derive(Clone, Copy)]
pub(crate) struct ItemHash {
    first: u64,
    stride: u64,
}

impl ItemHash {
    pub(crate) fn of(item: &[u8]) -> ItemHash {
        let first = murmur_64a(item, HASH_SEED);
        ItemHash { first, stride: murmur_64a(item, first) }
    }
}

pub(crate) fn bad_data() -> ErrorReply {
    ErrorReply::new("ERR received bad data")
}

fn too_large() -> ErrorReply {
    let text = format!("ERR a Bloom filter has at most {FILTER_BYTES_MAX} bytes and {LAYERS_MAX} layers");
    ErrorReply::new(text).because_of(Cause::TooLarge)
}

impl Layer {
    /// Sizes an empty layer with the standard formulas for a Bloom filter, rounded up to whole 64-bit words.
    fn new(capacity: u64, error_rate: f64) -> Layer {
        let bits_per_item = -error_rate.ln() / LN_2_SQUARED;
        let bits = ((capacity as f64 * bits_per_item) as u64).max(1);
        let hashes = (LN_2 * bits_per_item).ceil() as u32;
        Layer {
            bytes: bits.div_ceil(64) * 8,
            items: 0,
            error_rate,
            bits_per_item,
            hashes,
            capacity,
            exponent: 0,
        }
    }

    pub(crate) fn bits(&self) -> u64 {
        self.bytes * 8
    }

    fn is_valid(&self) -> bool {
        let has_rate = self.error_rate > 0.0 && self.error_rate < 1.0;
        let has_hashes = (1..=HASHES_MAX).contains(&self.hashes)
            && f64::from(self.hashes) == (LN_2 * self.bits_per_item).ceil();
        let has_bits = 1_u64.checked_shl(self.exponent.into()).is_some_and(|used| used <= self.bits());
        has_rate && has_hashes && has_bits && self.capacity > 0
    }

    /// Returns the bits of an item, if this layer begins at the byte `start`.
    pub(crate) fn bits_of(&self, hash: ItemHash, start: u64) -> impl Iterator<Item = u64> + use<> {
        let used = if self.exponent == 0 { self.bits() } else { 1 << self.exponent };
        (0..u64::from(self.hashes))
            .map(move |index| start * 8 + hash.first.wrapping_add(index.wrapping_mul(hash.stride)) % used)
    }
}

impl BloomFilter {
    /// Creates a filter with one layer. It gets no further layers unless it `scales`.
    pub(crate) fn new(
        capacity: u64,
        error_rate: f64,
        growth: u32,
        scales: bool,
    ) -> Result<BloomFilter, ErrorReply> {
        let options = EXACT_SIZE | WIDE_HASHES | if scales { 0 } else { NOT_SCALING };
        let first_rate = if scales { error_rate * TIGHTENING } else { error_rate };
        BloomFilter::of_parts(options, growth, vec![Layer::new(capacity, first_rate)])
    }

    /// Creates a Bloom filter from parameters that may have come from a client. Fails if they are inconsistent, too
    /// large, or ask for hashes of 32 bits.
    pub(crate) fn of_parts(options: u32, growth: u32, layers: Vec<Layer>) -> Result<BloomFilter, ErrorReply> {
        if options & WIDE_HASHES == 0 {
            return Err(ErrorReply::unsupported(
                "ERR Bloom filters with hashes of 32 bits are not supported",
            ));
        }
        let total = |part: fn(&Layer) -> u64| layers.iter().map(part).fold(0, u64::saturating_add);
        if layers.len() > LAYERS_MAX || total(|layer| layer.bytes) > FILTER_BYTES_MAX {
            return Err(too_large());
        }

        // Replies report the totals as signed integers, and the number of items must have room to grow.
        let are_totals_valid = total(|layer| layer.items).max(total(|layer| layer.capacity)) < 1 << 62;
        let can_grow = growth > 0 || options & NOT_SCALING != 0;
        // Only the lowest four bits are options.
        if options > 0xf
            || layers.is_empty()
            || !layers.iter().all(Layer::is_valid)
            || !are_totals_valid
            || !can_grow
        {
            return Err(bad_data());
        }
        Ok(BloomFilter { options, growth, layers })
    }

    /// Parses the first chunk of `BF.SCANDUMP`.
    ///
    /// # Errors
    /// If the header is malformed, or describes a filter that Kvorum cannot store.
    pub fn from_header(mut header: &[u8]) -> Result<BloomFilter, ErrorReply> {
        if header.len() < HEADER_BYTES {
            return Err(bad_data());
        }
        let items = header.get_u64_le();
        let count = header.get_u32_le();
        let options = header.get_u32_le();
        let growth = header.get_u32_le();
        if header.len() as u64 != u64::from(count) * LAYER_BYTES as u64 {
            return Err(bad_data());
        }

        // One layer beyond the limit is enough for `of_parts` to refuse the filter as too large.
        let mut layers = Vec::new();
        while !header.is_empty() && layers.len() <= LAYERS_MAX {
            let bytes = header.get_u64_le();
            let bits = header.get_u64_le();
            if bytes.checked_mul(8) != Some(bits) {
                return Err(bad_data());
            }
            layers.push(Layer {
                bytes,
                items: header.get_u64_le(),
                error_rate: header.get_f64_le(),
                bits_per_item: header.get_f64_le(),
                hashes: header.get_u32_le(),
                capacity: header.get_u64_le(),
                exponent: header.get_u8(),
            });
        }

        let filter = BloomFilter::of_parts(options, growth, layers)?;
        if filter.items() == items { Ok(filter) } else { Err(bad_data()) }
    }

    /// Encodes the parameters of the Bloom filter and its layers, as they are stored and as `BF.SCANDUMP` returns them.
    pub(crate) fn header(&self) -> Vec<u8> {
        let mut header = Vec::with_capacity(HEADER_BYTES + self.layers.len() * LAYER_BYTES);
        header.put_u64_le(self.items());
        header.put_u32_le(self.layers.len() as u32);
        header.put_u32_le(self.options);
        header.put_u32_le(self.growth);

        for layer in &self.layers {
            header.put_u64_le(layer.bytes);
            header.put_u64_le(layer.bits());
            header.put_u64_le(layer.items);
            header.put_f64_le(layer.error_rate);
            header.put_f64_le(layer.bits_per_item);
            header.put_u32_le(layer.hashes);
            header.put_u64_le(layer.capacity);
            header.put_u8(layer.exponent);
        }
        header
    }

    pub(crate) fn scales(&self) -> bool {
        self.options & NOT_SCALING == 0
    }

    pub(crate) fn items(&self) -> u64 {
        self.layers.iter().map(|layer| layer.items).sum()
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.layers.iter().map(|layer| layer.capacity).sum()
    }

    /// Returns the size of the bits of all layers, in bytes.
    pub fn bytes(&self) -> u64 {
        self.layers.iter().map(|layer| layer.bytes).sum()
    }

    /// Returns each layer with the bytes that it occupies, from the newest to the oldest.
    pub(crate) fn newest_first(&self) -> impl Iterator<Item = (&Layer, Range<u64>)> {
        let mut end = self.bytes();
        self.layers.iter().rev().map(move |layer| {
            let bytes = end - layer.bytes..end;
            end = bytes.start;
            (layer, bytes)
        })
    }

    /// Returns the end of the layer that contains a byte.
    pub(crate) fn end_of_layer(&self, byte: u64) -> Option<u64> {
        self.newest_first().map(|(_, bytes)| bytes).find(|bytes| bytes.contains(&byte)).map(|bytes| bytes.end)
    }

    /// Counts a new item, and returns the bits to set for it. Adds a layer if the last one is full, and fails
    /// if the filter may not grow or would become too large.
    pub(crate) fn admit(&mut self, hash: ItemHash) -> Result<impl Iterator<Item = u64> + use<>, ErrorReply> {
        let last = self.layers[self.layers.len() - 1];
        if last.items >= last.capacity {
            if !self.scales() {
                return Err(ErrorReply::new("ERR non scaling filter is full"));
            }
            let next =
                Layer::new(last.capacity.saturating_mul(self.growth.into()), last.error_rate * TIGHTENING);
            let layers = self.layers.iter().copied().chain([next]).collect();
            *self = BloomFilter::of_parts(self.options, self.growth, layers)?;
        }

        let end = self.bytes();
        let index = self.layers.len() - 1;
        let layer = &mut self.layers[index];
        layer.items += 1;
        Ok(layer.bits_of(hash, end - layer.bytes))
    }
}

//! Strings as bitmaps: `SETBIT`, `GETBIT`, `BITCOUNT` and `BITPOS`.

use super::access::{RO_ACCESS, RW_ACCESS_UPDATE};
use super::part::STRING_BYTES_MAX;
use crate::args::Args;
use crate::context::Context;
use crate::element::Text;
use crate::error::{ErrorReply, Stop};
use crate::event::EventClasses;
use crate::number;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run};
use bytes::Bytes;
use std::ops::Range;

/// The maximum length of a string in bits.
pub(super) const STRING_BITS_MAX: u64 = 8 * STRING_BYTES_MAX as u64;

/// The number of bits that the first step of a search examines. Each further step examines four times as
/// many. Searching in steps avoids needless disk reads.
const SEARCHED_FIRST_BITS: u64 = 1 << 15;

const START: Argument = Argument::integer("start");
const END: Argument = Argument::integer("end");
const OFFSET: Argument = Argument::integer("offset");
const UNIT: Argument =
    Argument::one_of("unit", &[Argument::word("byte", "BYTE"), Argument::word("bit", "BIT")])
        .since("7.0.0")
        .optional();

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Bitmap, Run::Data(run)).category(Categories::BITMAP)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("setbit", 4, setbit)
        .key(RW_ACCESS_UPDATE)
        .flags(Flags::WRITE.with(Flags::DENYOOM))
        .arguments(&[KEY, OFFSET, Argument::integer("value")])
        .available(Available::No)
        .costs("O(1). A string of up to 64 KiB is rewritten as a whole.")
        .events(|change| change.written(EventClasses::STRING, "setbit"))
        .docs(
            "2.2.0",
            "Sets or clears a bit of a string and returns its previous value. Gaps are filled with zeros.",
        ),
    spec("getbit", 3, getbit)
        .key(RO_ACCESS)
        .flags(Flags::READONLY.with(Flags::FAST))
        .arguments(&[KEY, OFFSET])
        .docs("2.2.0", "Returns a bit of a value."),
    spec("bitcount", -2, bitcount)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(&[KEY, Argument::block("range", &[START, END, UNIT]).optional()])
        .costs("O(N) where N is the length of the value, or of the range.")
        .docs("2.6.0", "Counts the bits that are set in a value."),
    spec("bitpos", -3, bitpos)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(&[
            KEY,
            Argument::integer("bit"),
            Argument::block("range", &[START, Argument::block("end-unit-block", &[END, UNIT]).optional()])
                .optional(),
        ])
        .costs("O(N) where N is the length of the value, or of the range.")
        .docs("2.8.7", "Returns the offset of the first set or clear bit in a string."),
];

pub(super) fn not_an_offset() -> ErrorReply {
    ErrorReply::new("ERR bit offset is not an integer or out of range")
}

/// Parses a bit offset. Bit 0 is the most significant bit of the first byte.
fn offset(text: &[u8]) -> Result<u64, ErrorReply> {
    number::parse_u64(text).filter(|bit| *bit < STRING_BITS_MAX).ok_or_else(not_an_offset)
}

/// Returns the index of the byte that contains a bit.
pub(super) fn byte_of(bit: u64) -> usize {
    usize::try_from(bit / 8).unwrap_or(usize::MAX)
}

/// Returns the mask of a bit within its byte.
fn mask_of(bit: u64) -> u8 {
    0x80 >> (bit % 8)
}

fn is_set(value: &[u8], bit: u64) -> bool {
    value.get(byte_of(bit)).is_some_and(|byte| byte & mask_of(bit) != 0)
}

/// Executes `SETBIT key offset value`, which returns the former bit. The string is extended with zeros if necessary.
fn setbit<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let bit = offset(args.at(2))?;
    let wanted = match args.at(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(ErrorReply::new("ERR bit is not an integer or out of range").into()),
    };

    let text = context.text(key)?;
    // The closure gets only the byte with the bit, and returns the former bit and whether it has changed.
    let (former, _) = context.change_text(key, text, byte_of(bit)..byte_of(bit) + 1, |bytes| {
        let former = is_set(bytes, bit % 8);
        if let Some(byte) = bytes.first_mut() {
            *byte = if wanted { *byte | mask_of(bit) } else { *byte & !mask_of(bit) };
        }
        (former, former != wanted)
    })?;
    Ok(Reply::Integer(i64::from(former)))
}

fn getbit<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let bit = offset(args.at(2))?;
    let text = context.text(args.at(1))?;
    let byte = context.text_part(args.at(1), &text, byte_of(bit)..byte_of(bit) + 1)?;
    Ok(Reply::Integer(i64::from(is_set(&byte, bit % 8))))
}

/// The unit of a range's indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unit {
    Bytes,
    Bits,
}

impl Unit {
    fn parse(word: Option<&[u8]>) -> Result<Unit, ErrorReply> {
        match word {
            None => Ok(Unit::Bytes),
            Some(word) if word.eq_ignore_ascii_case(b"BYTE") => Ok(Unit::Bytes),
            Some(word) if word.eq_ignore_ascii_case(b"BIT") => Ok(Unit::Bits),
            Some(_) => Err(ErrorReply::syntax()),
        }
    }

    /// Converts the inclusive indexes `start` and `end` to a range of bits, clamped to a value of `bytes`
    /// bytes. Negative indexes count from the end. Returns `None` if the range is empty.
    fn range(self, bytes: usize, start: i64, end: i64) -> Option<Range<u64>> {
        let (units_each, bits_each) = if self == Unit::Bytes { (1, 8) } else { (8, 1) };
        let length = i64::try_from(bytes).ok()?.checked_mul(units_each)?;
        let from_start = |place: i64| if place < 0 { (place + length).max(0) } else { place };
        let start = from_start(start);
        let end = from_start(end).min(length - 1);

        let place = |unit: i64| u64::try_from(unit).ok();
        if start > end { None } else { Some(place(start)? * bits_each..(place(end)? + 1) * bits_each) }
    }
}

/// Executes `BITCOUNT key [start end [BYTE|BIT]]`.
fn bitcount<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let indexes = match args.from(2) {
        [] => None,
        [start, end, unit @ ..] if unit.len() < 2 => {
            let start = number::integer(start)?;
            let end = number::integer(end)?;
            Some((start, end, Unit::parse(unit.first().copied())?))
        }
        _ => return Err(ErrorReply::syntax().into()),
    };

    let text = context.text(args.at(1))?;
    let range = match indexes {
        None => Unit::Bytes.range(text.length, 0, -1),
        // Both indexes may lie before the first byte and be clamped to it, but a reversed range must still
        // count nothing.
        Some((start, end, _)) if start < 0 && end < 0 && start > end => None,
        Some((start, end, unit)) => unit.range(text.length, start, end),
    };

    let Some(range) = range else { return Ok(Reply::Integer(0)) };
    let (bytes, range) = bytes_with(context, args.at(1), &text, range)?;
    Ok(Reply::Integer(count(&bytes, range)))
}

/// Reads the bytes that contain a range of bits, and returns them with the range relative to them.
fn bytes_with(
    context: &Context<'_, '_>,
    key: &[u8],
    text: &Text,
    bits: Range<u64>,
) -> Result<(Bytes, Range<u64>), Stop> {
    let bytes = context.text_part(key, text, byte_of(bits.start)..byte_of(bits.end - 1) + 1)?;
    let before = bits.start / 8 * 8;
    Ok((bytes, bits.start - before..bits.end - before))
}

/// Returns the number of set bits in a range.
fn count(value: &[u8], range: Range<u64>) -> i64 {
    let last = range.end - 1;
    let bytes = value.get(byte_of(range.start)..=byte_of(last)).unwrap_or_default();

    let (words, rest) = bytes.as_chunks::<8>();
    let in_words: i64 = words.iter().map(|word| i64::from(u64::from_ne_bytes(*word).count_ones())).sum();
    let in_rest: i64 = rest.iter().map(|byte| i64::from(byte.count_ones())).sum();

    // The first and the last byte may have set bits outside the range.
    let before = bytes.first().map_or(0, |byte| (byte & !(0xff >> (range.start % 8))).count_ones());
    let after = bytes.last().map_or(0, |byte| (byte & (0x7f >> (last % 8))).count_ones());
    in_words + in_rest - i64::from(before + after)
}

/// Executes `BITPOS key bit [start [end [BYTE|BIT]]]`, which returns the offset of the first such bit, or -1.
fn bitpos<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let wanted = match number::integer(args.at(2))? {
        0 => false,
        1 => true,
        _ => return Err(ErrorReply::new("ERR The bit argument must be 1 or 0.").into()),
    };

    let (start, end, unit) = match args.from(3) {
        [] => (0, None, Unit::Bytes),
        [start, rest @ ..] if rest.len() < 3 => {
            let start = number::integer(start)?;
            let unit = Unit::parse(rest.get(1).copied())?;
            (start, rest.first().map(|end| number::integer(end)).transpose()?, unit)
        }
        _ => return Err(ErrorReply::syntax().into()),
    };

    let text = context.text(args.at(1))?;
    // A missing key counts as an endless sequence of zeros.
    if !text.exists() {
        return Ok(Reply::Integer(if wanted { -1 } else { 0 }));
    }

    let Some(mut remaining) = unit.range(text.length, start, end.unwrap_or(-1)) else {
        return Ok(Reply::Integer(-1));
    };

    // Search in growing steps, so that an early match reads few pages of a long string.
    let mut step = SEARCHED_FIRST_BITS;
    while !remaining.is_empty() {
        let part = remaining.start..remaining.end.min(remaining.start + step);
        let (bytes, range) = bytes_with(context, args.at(1), &text, part.clone())?;
        if let Some(bit) = find_bit(&bytes, wanted, range) {
            // `bit` is relative to the first byte of this part.
            return Ok(Reply::Integer((part.start / 8 * 8 + bit).cast_signed()));
        }
        remaining.start = part.end;
        step *= 4;
    }

    // No bit matched. A search for a 0 bit without an end index treats the string as padded with zeros, and
    // returns the first bit after it.
    Ok(Reply::Integer(if wanted || end.is_some() { -1 } else { 8 * i64::try_from(text.length).unwrap_or(0) }))
}

/// Returns the offset of the first bit in `range` that equals `wanted`.
fn find_bit(value: &[u8], wanted: bool, range: Range<u64>) -> Option<u64> {
    // The value of a byte that contains no matching bit.
    let no_match = if wanted { 0x00 } else { 0xff };
    let bytes = value.get(byte_of(range.start)..=byte_of(range.end - 1))?;
    let (head, tail) = bytes.split_first()?;

    // An XOR with `no_match` sets exactly the matching bits. Those of the first byte that precede the range are masked.
    let in_head = (head ^ no_match) & (0xff >> (range.start % 8));
    let (byte_index, matching_bits) = if in_head == 0 {
        // Skip eight bytes at a time while none of them has a match.
        let skipped = 8 * tail.as_chunks::<8>().0.iter().take_while(|word| **word == [no_match; 8]).count();
        let mut rest = tail.iter().enumerate().skip(skipped);
        rest.find(|(_, byte)| **byte != no_match).map(|(index, byte)| (index + 1, byte ^ no_match))?
    } else {
        (0, in_head)
    };

    let bit = 8 * (range.start / 8 + byte_index as u64) + u64::from(matching_bits.leading_zeros());
    // A match in the last byte may lie beyond the range.
    (bit < range.end).then_some(bit)
}

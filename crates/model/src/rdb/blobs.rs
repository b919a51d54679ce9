//! Readers for the encodings in which Redis stores and dumps a small collection as a single string: listpack,
//! ziplist, zipmap and intset. Each reader passes all elements in order to `each`, and fails if the string is
//! malformed or has trailing bytes.

use super::{Read, Unreadable, listpack};

/// A callback that receives one element.
pub(super) type Each<'e> = &'e mut dyn FnMut(&[u8]) -> Read<()>;

/// Splits the first `N` bytes off `rest`.
fn take<'b, const N: usize>(rest: &mut &'b [u8]) -> Read<&'b [u8; N]> {
    let (first, others) = rest.split_first_chunk().ok_or(Unreadable::Damaged)?;
    *rest = others;
    Ok(first)
}

fn take_slice<'b>(rest: &mut &'b [u8], length: usize) -> Read<&'b [u8]> {
    let (first, others) = rest.split_at_checked(length).ok_or(Unreadable::Damaged)?;
    *rest = others;
    Ok(first)
}

fn emit_integer(number: i64, each: Each<'_>) -> Read<()> {
    each(number.to_string().as_bytes())
}

/// Decodes a signed 24-bit little-endian integer.
fn i24_from_le_bytes([low, middle, high]: [u8; 3]) -> i64 {
    i64::from(i32::from_le_bytes([0, low, middle, high]) >> 8)
}

fn length(bytes: [u8; 4]) -> Read<usize> {
    usize::try_from(u32::from_le_bytes(bytes)).map_err(|_| Unreadable::Damaged)
}

/// Checks the end of a blob: no bytes may remain, and the number of elements read must equal the count in the
/// header, unless that is `UNKNOWN`.
fn check_end(rest: &[u8], counted: u16, declared: u16) -> Read<()> {
    const UNKNOWN: u16 = u16::MAX;
    if rest.is_empty() && (declared == UNKNOWN || declared == counted) {
        Ok(())
    } else {
        Err(Unreadable::Damaged)
    }
}

/// The terminator of listpacks, ziplists and zipmaps.
const END: u8 = 0xff;

/// Reads a listpack: total bytes (u32) · element count (u16) · elements · 255. Passes each element to `each`, integers
/// as decimal text.
pub(super) fn listpack(blob: &[u8], each: Each<'_>) -> Read<()> {
    let mut rest = blob;
    if length(*take(&mut rest)?)? != blob.len() {
        return Err(Unreadable::Damaged);
    }

    let declared = u16::from_le_bytes(*take(&mut rest)?);
    let mut count = 0u16;

    loop {
        let element = rest;
        let [first] = *take(&mut rest)?;
        let low = usize::from(first);
        // The first byte selects the encoding. From 0x00 it is an integer of 7 bits, from 0x80 a string with a length
        // of 6 bits, from 0xc0 a signed integer of 13 bits, and from 0xe0 a string with a length of 12 bits.
        match first {
            ..0x80 => emit_integer(first.into(), each)?,
            0x80..0xc0 => each(take_slice(&mut rest, low & 0x3f)?)?,
            0xc0..0xe0 => {
                let [next] = *take(&mut rest)?;
                let number = i64::from(first & 0x1f) << 8 | i64::from(next);
                emit_integer(if number < 1 << 12 { number } else { number - (1 << 13) }, each)?;
            }
            0xe0..0xf0 => {
                let [next] = *take(&mut rest)?;
                each(take_slice(&mut rest, (low & 0xf) << 8 | usize::from(next))?)?;
            }
            0xf0 => {
                let length = length(*take(&mut rest)?)?;
                each(take_slice(&mut rest, length)?)?;
            }
            0xf1 => emit_integer(i16::from_le_bytes(*take(&mut rest)?).into(), each)?,
            0xf2 => emit_integer(i24_from_le_bytes(*take(&mut rest)?), each)?,
            0xf3 => emit_integer(i32::from_le_bytes(*take(&mut rest)?).into(), each)?,
            0xf4 => emit_integer(i64::from_le_bytes(*take(&mut rest)?), each)?,
            END => return check_end(rest, count, declared),
            _ => return Err(Unreadable::Damaged),
        }

        // Each element is followed by its length, for backward traversal.
        let width = listpack::back_length_width(rest, element.len() - rest.len());
        take_slice(&mut rest, width.ok_or(Unreadable::Damaged)?)?;
        count = count.saturating_add(1);
    }
}

/// Reads a ziplist: total bytes (u32) · offset of the last element (u32) · element count (u16) · elements ·
/// 255. Passes each element to `each`, integers as decimal text.
pub(super) fn ziplist(blob: &[u8], each: Each<'_>) -> Read<()> {
    let mut rest = blob;
    if length(*take(&mut rest)?)? != blob.len() {
        return Err(Unreadable::Damaged);
    }

    let _last: &[u8; 4] = take(&mut rest)?;
    let declared = u16::from_le_bytes(*take(&mut rest)?);
    let mut count = 0u16;

    loop {
        // Skip the length of the previous element.
        match *take(&mut rest)? {
            [END] => return check_end(rest, count, declared),
            [0xfe] => _ = take::<4>(&mut rest)?,
            [_] => {}
        }

        let [first] = *take(&mut rest)?;
        let low = usize::from(first & 0x3f);
        // The first byte selects the encoding. Up to 0x80 it is a string with a length of 6, 14 or 32 bits. The others
        // are integers; those from 0 to 12 are part of the byte itself.
        match first {
            ..0x40 => each(take_slice(&mut rest, low)?)?,
            0x40..0x80 => {
                let [next] = *take(&mut rest)?;
                each(take_slice(&mut rest, low << 8 | usize::from(next))?)?;
            }
            0x80 => {
                let length = usize::try_from(u32::from_be_bytes(*take(&mut rest)?));
                each(take_slice(&mut rest, length.map_err(|_| Unreadable::Damaged)?)?)?;
            }
            0xc0 => emit_integer(i16::from_le_bytes(*take(&mut rest)?).into(), each)?,
            0xd0 => emit_integer(i32::from_le_bytes(*take(&mut rest)?).into(), each)?,
            0xe0 => emit_integer(i64::from_le_bytes(*take(&mut rest)?), each)?,
            0xf0 => emit_integer(i24_from_le_bytes(*take(&mut rest)?), each)?,
            0xf1..0xfe => emit_integer(i64::from(first) - 0xf1, each)?,
            0xfe => emit_integer(i8::from_le_bytes(*take(&mut rest)?).into(), each)?,
            _ => return Err(Unreadable::Damaged),
        }
        count = count.saturating_add(1);
    }
}

/// Reads a zipmap, the encoding of hashes before Redis 2.6: field count (u8) · length · field · length ·
/// number of spare bytes (u8) · value · spare bytes · … · 255.
pub(super) fn zipmap(blob: &[u8], each: Each<'_>) -> Read<()> {
    /// As a length, means that the real length is in the next four bytes. As a field count, means 254 or
    /// more.
    const LONG: u8 = 254;
    let mut rest = blob;
    let [declared] = *take(&mut rest)?;
    let mut fields = 0u64;
    let mut is_value = false;

    loop {
        let length = match *take(&mut rest)? {
            [END] if !is_value => {
                let is_valid = declared >= LONG || u64::from(declared) == fields;
                return if is_valid && rest.is_empty() { Ok(()) } else { Err(Unreadable::Damaged) };
            }
            [END] => return Err(Unreadable::Damaged),
            [LONG] => length(*take(&mut rest)?)?,
            [short] => short.into(),
        };

        let spare = if is_value { usize::from(take::<1>(&mut rest)?[0]) } else { 0 };
        each(take_slice(&mut rest, length)?)?;
        take_slice(&mut rest, spare)?;
        fields += u64::from(is_value);
        is_value = !is_value;
    }
}

/// Reads an intset: bytes per integer (u32) · count (u32) · integers in ascending order. Passes each to `each` as
/// decimal text.
pub(super) fn intset(blob: &[u8], each: Each<'_>) -> Read<()> {
    let mut rest = blob;
    let width = length(*take(&mut rest)?)?;
    let count = length(*take(&mut rest)?)?;
    if !matches!(width, 2 | 4 | 8) || count.checked_mul(width) != Some(rest.len()) {
        return Err(Unreadable::Damaged);
    }

    while !rest.is_empty() {
        let number = match width {
            2 => i16::from_le_bytes(*take(&mut rest)?).into(),
            4 => i32::from_le_bytes(*take(&mut rest)?).into(),
            _ => i64::from_le_bytes(*take(&mut rest)?),
        };
        emit_integer(number, each)?;
    }
    Ok(())
}

//! Readers for the encodings in which Redis stores and dumps a small collection as a single string: listpack,
//! ziplist, zipmap and intset. Each reader passes all elements in order to `each`, and fails if the string is
//! malformed or has trailing bytes.

use super::{Read, Unreadable, listpack};
use crate::invariant::Invariant;

/// A callback that receives one element.
pub(super) type Each<'e> = &'e mut dyn FnMut(&[u8]) -> Read<()>;

/// Splits the first `N` bytes off `rest`.
fn take<'b, const N: usize>(rest: &mut &'b [u8]) -> Read<&'b [u8; N]> {
    let (first, others) = rest.split_first_chunk().ok_or(Unreadable::Damaged)?;
    *rest = others;
    Ok(first)
}

fn cut<'b>(rest: &mut &'b [u8], length: usize) -> Read<&'b [u8]> {
    let (first, others) = rest.split_at_checked(length).ok_or(Unreadable::Damaged)?;
    *rest = others;
    Ok(first)
}

fn integer(number: i64, each: Each<'_>) -> Read<()> {
    each(number.to_string().as_bytes())
}

/// Decodes a signed 24-bit little-endian integer.
fn of_three([low, middle, high]: [u8; 3]) -> i64 {
    i64::from(i32::from_le_bytes([0, low, middle, high]) >> 8)
}

fn length(bytes: [u8; 4]) -> Read<usize> {
    usize::try_from(u32::from_le_bytes(bytes)).map_err(|_| Unreadable::Damaged)
}

/// Checks the end of a blob: no bytes may remain, and the number of elements read must equal the count in the
/// header, unless that is `UNKNOWN`.
fn ends(rest: &[u8], counted: u16, declared: u16) -> Read<()> {
    const UNKNOWN: u16 = u16::MAX;
    if rest.is_empty() && (declared == UNKNOWN || declared == counted) {
        Ok(())
    } else {
        Err(Unreadable::Damaged)
    }
}

/// The terminator of listpacks, ziplists and zipmaps.
const END: u8 = 0xff;

/// Reads a listpack: total bytes (u32) · element count (u16) · elements · 255.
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
        match first {
            ..0x80 => integer(first.into(), each)?,
            0x80..0xc0 => each(cut(&mut rest, low & 0x3f)?)?,
            0xc0..0xe0 => {
                let [next] = *take(&mut rest)?;
                let number = i64::from(first & 0x1f) << 8 | i64::from(next);
                integer(if number < 1 << 12 { number } else { number - (1 << 13) }, each)?;
            }
            0xe0..0xf0 => {
                let [next] = *take(&mut rest)?;
                each(cut(&mut rest, (low & 0xf) << 8 | usize::from(next))?)?;
            }
            0xf0 => {
                let length = length(*take(&mut rest)?)?;
                each(cut(&mut rest, length)?)?;
            }
            0xf1 => integer(i16::from_le_bytes(*take(&mut rest)?).into(), each)?,
            0xf2 => integer(of_three(*take(&mut rest)?), each)?,
            0xf3 => integer(i32::from_le_bytes(*take(&mut rest)?).into(), each)?,
            0xf4 => integer(i64::from_le_bytes(*take(&mut rest)?), each)?,
            END => return ends(rest, count, declared),
            _ => return Err(Unreadable::Damaged),
        }

        // Each element is followed by its length, for backward traversal.
        let (back_length, bytes) = listpack::encode_back_length(element.len() - rest.len());
        let back_length = back_length.get(..bytes).expect_or_default();
        if cut(&mut rest, bytes)? != back_length {
            return Err(Unreadable::Damaged);
        }
        count = count.saturating_add(1);
    }
}

/// Reads a ziplist: total bytes (u32) · offset of the last element (u32) · element count (u16) · elements ·
/// 255.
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
            [END] => return ends(rest, count, declared),
            [0xfe] => _ = take::<4>(&mut rest)?,
            [_] => {}
        }

        let [first] = *take(&mut rest)?;
        let low = usize::from(first & 0x3f);
        match first {
            ..0x40 => each(cut(&mut rest, low)?)?,
            0x40..0x80 => {
                let [next] = *take(&mut rest)?;
                each(cut(&mut rest, low << 8 | usize::from(next))?)?;
            }
            0x80 => {
                let length = usize::try_from(u32::from_be_bytes(*take(&mut rest)?));
                each(cut(&mut rest, length.map_err(|_| Unreadable::Damaged)?)?)?;
            }
            0xc0 => integer(i16::from_le_bytes(*take(&mut rest)?).into(), each)?,
            0xd0 => integer(i32::from_le_bytes(*take(&mut rest)?).into(), each)?,
            0xe0 => integer(i64::from_le_bytes(*take(&mut rest)?), each)?,
            0xf0 => integer(of_three(*take(&mut rest)?), each)?,
            0xf1..0xfe => integer(i64::from(first) - 0xf1, each)?,
            0xfe => integer(i8::from_le_bytes(*take(&mut rest)?).into(), each)?,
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
        each(cut(&mut rest, length)?)?;
        cut(&mut rest, spare)?;
        fields += u64::from(is_value);
        is_value = !is_value;
    }
}

/// Reads an intset: bytes per integer (u32) · count (u32) · integers in ascending order.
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
        integer(number, each)?;
    }
    Ok(())
}

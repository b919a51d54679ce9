//! Sequential decoding of the lengths, strings and doubles in a payload.

use super::{Read, Unreadable, lzf, special, too_large};
use std::borrow::Cow;
use std::io::{self, Read as _};

/// The size up to which a string of a file is allocated before its bytes have been read.
const EAGER_BYTES_MAX: usize = 64 << 10;

/// The best compression ratio of LZF: three bytes stand for at most 264.
const EXPANSION_MAX: usize = 88;

/// A cursor over the unread part of a body. It allocates nothing for a length before the bytes are known to
/// be present, and limits the total size of decompressed data.
pub struct Reader<'p> {
    rest: &'p [u8],
    /// The file that is read instead of `rest`.
    input: Option<&'p mut dyn io::Read>,
    /// Bytes that may still be decompressed, or for a file, retained.
    bytes_left: usize,
    bytes_max: usize,
}

/// A length, or the marker of a special string encoding in its place.
enum Length {
    Plain(u64),
    Special(u8),
}

impl<'p> Reader<'p> {
    /// Creates a reader that decompresses at most `bytes_max` bytes in total.
    pub fn new(rest: &'p [u8], bytes_max: usize) -> Reader<'p> {
        Reader { rest, input: None, bytes_left: bytes_max, bytes_max }
    }

    /// Creates a reader for one record of a file. `bytes_max` limits each string, and the consumer groups of a
    /// stream. An I/O error is reported as damage.
    pub fn of_file(input: &'p mut dyn io::Read, bytes_max: usize) -> Reader<'p> {
        Reader { rest: &[], input: Some(input), bytes_left: bytes_max, bytes_max }
    }

    /// Accounts for data that stays in memory until the value ends. A payload's own size already limits that.
    pub(super) fn charge_retained(&mut self, bytes: usize) -> Read<()> {
        if self.input.is_some() { self.spend(bytes) } else { Ok(()) }
    }

    fn spend(&mut self, bytes: usize) -> Read<()> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(|| too_large(self.bytes_max))?;
        Ok(())
    }

    pub(super) fn is_of_file(&self) -> bool {
        self.input.is_some()
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    /// Reads one byte.
    pub fn byte(&mut self) -> Read<u8> {
        self.fixed::<1>().map(|[byte]| byte)
    }

    /// Reads `N` bytes.
    pub fn fixed<const N: usize>(&mut self) -> Read<[u8; N]> {
        if let Some(input) = &mut self.input {
            let mut bytes = [0; N];
            return input.read_exact(&mut bytes).map(|()| bytes).map_err(|_| Unreadable::Damaged);
        }

        let (first, rest) = self.rest.split_first_chunk().ok_or(Unreadable::Damaged)?;
        self.rest = rest;
        Ok(*first)
    }

    /// Reads `length` raw bytes: borrowed from a payload, or copied from a file. For a file, the buffer grows only as
    /// bytes arrive, so that a damaged length causes no large allocation.
    fn bytes(&mut self, length: u64) -> Read<Cow<'p, [u8]>> {
        let length = usize::try_from(length).map_err(|_| Unreadable::Damaged)?;
        if let Some(input) = &mut self.input {
            if length > self.bytes_max {
                return Err(too_large(self.bytes_max));
            }

            let mut bytes = vec![0; length.min(EAGER_BYTES_MAX)];
            input.read_exact(&mut bytes).map_err(|_| Unreadable::Damaged)?;
            if length > bytes.len() {
                input
                    .take((length - bytes.len()) as u64)
                    .read_to_end(&mut bytes)
                    .map_err(|_| Unreadable::Damaged)?;
            }
            return if bytes.len() == length { Ok(Cow::Owned(bytes)) } else { Err(Unreadable::Damaged) };
        }

        let (first, rest) = self.rest.split_at_checked(length).ok_or(Unreadable::Damaged)?;
        self.rest = rest;
        Ok(Cow::Borrowed(first))
    }

    /// Reads an RDB length, or the marker of a special string encoding in its place. The top two bits of the first byte
    /// tell which.
    fn length_or_encoding(&mut self) -> Read<Length> {
        let first = self.byte()?;
        let low = first & 0x3f;
        Ok(match first >> 6 {
            0 => Length::Plain(low.into()),
            1 => Length::Plain(u64::from(low) << 8 | u64::from(self.byte()?)),
            2 if first == 0x80 => Length::Plain(u32::from_be_bytes(self.fixed()?).into()),
            2 if first == 0x81 => Length::Plain(u64::from_be_bytes(self.fixed()?)),
            3 => Length::Special(low),
            _ => return Err(Unreadable::Damaged),
        })
    }

    /// Reads a length or count.
    pub fn length(&mut self) -> Read<u64> {
        match self.length_or_encoding()? {
            Length::Plain(length) => Ok(length),
            Length::Special(_) => Err(Unreadable::Damaged),
        }
    }

    /// Reads a string in any encoding.
    pub fn string(&mut self) -> Read<Cow<'p, [u8]>> {
        self.string_within(usize::MAX)?.ok_or(Unreadable::Damaged)
    }

    /// Reads a string that is stored plainly, compressed or as an integer. If it is longer than `bytes_max` and not an
    /// integer, skips it and returns `None`.
    pub fn string_within(&mut self, bytes_max: usize) -> Read<Option<Cow<'p, [u8]>>> {
        let stored_bytes = match self.length_or_encoding()? {
            Length::Plain(length) if length <= bytes_max as u64 => return self.bytes(length).map(Some),
            Length::Plain(length) => length,
            // The compressed size precedes the size of the string itself.
            Length::Special(special::COMPRESSED) => match (self.length()?, self.length()?) {
                (compressed, length) if length <= bytes_max as u64 => {
                    return Ok(Some(self.compressed(compressed, length)?.into()));
                }
                (compressed, _) => compressed,
            },
            Length::Special(kind) => return self.integer(kind).map(Some),
        };

        // Skip the stored bytes in pieces, so that they need not fit into memory.
        for start in (0..stored_bytes).step_by(EAGER_BYTES_MAX) {
            self.bytes((stored_bytes - start).min(EAGER_BYTES_MAX as u64))?;
        }
        Ok(None)
    }

    fn integer(&mut self, kind: u8) -> Read<Cow<'p, [u8]>> {
        let number = match kind {
            special::INT8 => i8::from_le_bytes(self.fixed()?).into(),
            special::INT16 => i16::from_le_bytes(self.fixed()?).into(),
            special::INT32 => i32::from_le_bytes(self.fixed()?),
            _ => return Err(Unreadable::Damaged),
        };
        Ok(Cow::Owned(number.to_string().into_bytes()))
    }

    /// Reads `compressed` bytes of LZF and expands them to `length` bytes. The strings of a payload share the limit on
    /// that size; in a file it applies to each string.
    fn compressed(&mut self, compressed: u64, length: u64) -> Read<Vec<u8>> {
        let input = self.bytes(compressed)?;
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        // For a file, `spend` is called only to fail.
        if self.input.is_none() || length > self.bytes_max {
            self.spend(length)?;
        }

        // Reject a length that LZF cannot reach before allocating it.
        if length > input.len().saturating_mul(EXPANSION_MAX) {
            return Err(Unreadable::Damaged);
        }
        lzf::decompress(&input, length).ok_or(Unreadable::Damaged)
    }

    /// Reads a double stored as text, as early Redis releases wrote it. The length 253 stands for NaN, which is no valid
    /// score, and 254 and 255 for the infinities.
    pub(super) fn double_text(&mut self) -> Read<f64> {
        match self.byte()? {
            253 => Err(Unreadable::Damaged),
            254 => Ok(f64::INFINITY),
            255 => Ok(f64::NEG_INFINITY),
            length => crate::float::parse(&self.bytes(length.into())?).ok_or(Unreadable::Damaged),
        }
    }
}

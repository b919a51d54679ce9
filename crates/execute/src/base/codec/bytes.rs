//! Primitives for encoding and decoding messages between nodes. Every length is checked against the remaining
//! input before anything is allocated for it.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// A decoding error. The text describes what was expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecodeError(pub &'static str);

/// The result of decoding.
pub type Result<T> = std::result::Result<T, DecodeError>;

/// A cursor over a message. The slices that it returns share the message's buffer.
pub struct Reader(Bytes);

impl Reader {
    pub fn new(bytes: Bytes) -> Reader {
        Reader(bytes)
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8> {
        self.0.try_get_u8().map_err(|_| DecodeError("one more byte"))
    }

    pub fn flag(&mut self) -> Result<bool> {
        match self.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError("0 or 1")),
        }
    }

    pub fn short(&mut self) -> Result<u16> {
        self.0.try_get_u16_le().map_err(|_| DecodeError("two more bytes"))
    }

    #[inline]
    pub fn word(&mut self) -> Result<u32> {
        self.0.try_get_u32_le().map_err(|_| DecodeError("four more bytes"))
    }

    pub fn number(&mut self) -> Result<u64> {
        self.0.try_get_u64_le().map_err(|_| DecodeError("eight more bytes"))
    }

    /// Reads a count of elements that take at least `least` bytes each.
    #[inline]
    pub fn count(&mut self, least: usize) -> Result<usize> {
        let count = self.word()? as usize;
        if count.saturating_mul(least) > self.0.len() {
            return Err(DecodeError("a count that fits into the rest"));
        }
        Ok(count)
    }

    pub fn bytes(&mut self) -> Result<Bytes> {
        let length = self.count(1)?;
        Ok(self.0.split_to(length))
    }

    /// Skips `length` bytes.
    #[inline]
    pub fn skip(&mut self, length: usize) -> Result<()> {
        if length > self.0.len() {
            return Err(DecodeError("the declared number of bytes"));
        }
        self.0.advance(length);
        Ok(())
    }

    pub fn left(&self) -> usize {
        self.0.len()
    }

    pub fn is_done(&self) -> bool {
        self.0.is_empty()
    }

    pub fn text(&mut self) -> Result<String> {
        String::from_utf8(self.bytes()?.into()).map_err(|_| DecodeError("text"))
    }

    pub fn maybe<T>(&mut self, get: impl FnOnce(&mut Reader) -> Result<T>) -> Result<Option<T>> {
        if self.flag()? { get(self).map(Some) } else { Ok(None) }
    }

    pub fn end(self) -> Result<()> {
        if self.0.is_empty() { Ok(()) } else { Err(DecodeError("the end")) }
    }
}

/// Appends a count of elements. Senders keep their messages far below the limit of 32 bits.
#[inline]
pub fn put_count(count: usize, to: &mut BytesMut) {
    to.put_u32_le(u32::try_from(count).unwrap_or(u32::MAX));
}

#[inline]
pub fn put_bytes(bytes: &[u8], to: &mut BytesMut) {
    put_count(bytes.len(), to);
    to.put_slice(bytes);
}

pub fn put_maybe<T>(what: Option<T>, to: &mut BytesMut, put: impl FnOnce(T, &mut BytesMut)) {
    to.put_u8(u8::from(what.is_some()));
    if let Some(what) = what {
        put(what, to);
    }
}

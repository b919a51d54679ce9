//! Checked decoding of untrusted bytes from a disk or another node. Each error describes what was expected.

use bytes::Bytes;
use kvorum_sync::OpId;

/// A decoding error: a description of what was expected but not found.
pub(crate) type Expected = &'static str;

/// A cursor that consumes bytes from the front of a buffer.
pub(super) struct Reader<'b> {
    whole: &'b Bytes,
    position: usize,
}

impl<'b> Reader<'b> {
    pub(super) fn new(whole: &'b Bytes) -> Reader<'b> {
        Reader { whole, position: 0 }
    }

    pub(super) fn left(&self) -> usize {
        self.whole.len() - self.position
    }

    pub(super) fn is_done(&self) -> bool {
        self.left() == 0
    }

    /// Fails unless all bytes have been consumed.
    pub(super) fn end(&self) -> Result<(), Expected> {
        if self.is_done() { Ok(()) } else { Err("the end") }
    }

    #[inline]
    pub(super) fn slice(&mut self, length: usize, expected: Expected) -> Result<&'b [u8], Expected> {
        let end = self.position.checked_add(length).ok_or(expected)?;
        let slice = self.whole.get(self.position..end).ok_or(expected)?;
        self.position = end;
        Ok(slice)
    }

    /// Like [`Reader::slice`], but returns `Bytes` that share the buffer.
    pub(super) fn bytes(&mut self, length: usize, expected: Expected) -> Result<Bytes, Expected> {
        let slice = self.slice(length, expected)?;
        Ok(self.whole.slice_ref(slice))
    }

    /// Reads a length-prefixed byte string.
    pub(super) fn counted(&mut self, expected: Expected) -> Result<Bytes, Expected> {
        let slice = self.counted_slice(expected)?;
        Ok(self.share(slice))
    }

    /// Like [`Reader::counted`], but returns a borrowed slice.
    #[inline]
    pub(super) fn counted_slice(&mut self, expected: Expected) -> Result<&'b [u8], Expected> {
        let length = self.count(1, expected)?;
        self.slice(length, expected)
    }

    /// Converts a slice of the buffer into `Bytes` without copying.
    pub(super) fn share(&self, slice: &'b [u8]) -> Bytes {
        self.whole.slice_ref(slice)
    }

    #[inline]
    pub(super) fn array<const N: usize>(&mut self, expected: Expected) -> Result<[u8; N], Expected> {
        self.slice(N, expected)?.try_into().map_err(|_| expected)
    }

    #[inline]
    pub(super) fn u8(&mut self, expected: Expected) -> Result<u8, Expected> {
        self.array::<1>(expected).map(|[byte]| byte)
    }

    pub(super) fn u16(&mut self, expected: Expected) -> Result<u16, Expected> {
        self.array(expected).map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self, expected: Expected) -> Result<u32, Expected> {
        self.array(expected).map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self, expected: Expected) -> Result<u64, Expected> {
        self.array(expected).map(u64::from_le_bytes)
    }

    pub(super) fn op(&mut self, expected: Expected) -> Result<OpId, Expected> {
        self.u64(expected).map(OpId::from_version)
    }

    pub(super) fn flag(&mut self, expected: Expected) -> Result<bool, Expected> {
        match self.u8(expected)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(expected),
        }
    }

    /// Reads a varint: up to ten bytes with seven bits each, least significant first.
    #[inline]
    pub(super) fn varint(&mut self, expected: Expected) -> Result<u64, Expected> {
        match self.whole.get(self.position) {
            Some(..0x80) => self.u8(expected).map(u64::from),
            _ => self.long_varint(expected),
        }
    }

    /// Reads a varint of any length: seven bits in each byte, least significant first, with the top bit set in all bytes
    /// but the last. Fails if it exceeds 64 bits.
    fn long_varint(&mut self, expected: Expected) -> Result<u64, Expected> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.u8(expected)?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return Err(expected);
            }

            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(expected)
    }

    /// Reads the number of elements in a list whose elements take at least `bytes_each` bytes. Fails if the
    /// remaining input cannot hold that many, so that a corrupt length causes no allocation.
    #[inline]
    pub(super) fn count(&mut self, bytes_each: usize, expected: Expected) -> Result<usize, Expected> {
        let count = usize::try_from(self.varint(expected)?).map_err(|_| expected)?;
        let fits = count.checked_mul(bytes_each).is_some_and(|bytes| bytes <= self.left());
        if fits { Ok(count) } else { Err(expected) }
    }

    /// Reads a length-prefixed list, decoding each element with `read_element`.
    pub(super) fn list<T>(
        &mut self,
        bytes_each: usize,
        expected: Expected,
        mut read_element: impl FnMut(&mut Self) -> Result<T, Expected>,
    ) -> Result<Vec<T>, Expected> {
        let count = self.count(bytes_each, expected)?;
        (0..count).map(|_| read_element(self)).collect()
    }
}

/// Appends a varint in the format of [`Reader::varint`].
pub(super) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a length-prefixed byte string.
pub(super) fn put_counted(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(super) fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_and_overlong_ones_are_rejected() {
        for value in [0, 1, 127, 128, 300, u64::from(u32::MAX), u64::MAX] {
            let mut out = Vec::new();
            put_varint(&mut out, value);
            let bytes = Bytes::from(out);
            let mut reader = Reader::new(&bytes);
            assert_eq!(reader.varint("a number"), Ok(value));
            assert_eq!(reader.end(), Ok(()));
        }
        let overlong = Bytes::from_static(&[0xff; 11]);
        assert_eq!(Reader::new(&overlong).varint("a number"), Err("a number"));
    }

    #[test]
    fn a_list_length_beyond_the_input_is_rejected() {
        let mut out = Vec::new();
        put_varint(&mut out, 1 << 40);
        out.extend_from_slice(&[0; 100]);
        let bytes = Bytes::from(out);
        assert_eq!(Reader::new(&bytes).count(8, "a list"), Err("a list"));
    }
}

//! Writes listpacks that are byte-identical to those of Redis 7. See
//! [`blobs::listpack`](super::blobs::listpack) for the layout.

use crate::number::parse_i64;

/// The size of the header: total bytes and element count.
const HEADER_BYTES: usize = 6;

/// The maximum size of the length that follows an element, in bytes.
const LENGTH_BYTES_MAX: usize = 5;

/// The size of the header of a string of 4,096 bytes or more: its kind and its length.
const LONG_TEXT_HEADER_BYTES: usize = 5;

/// A listpack that is being written.
pub(super) struct Listpack {
    bytes: Vec<u8>,
    count: usize,
}

/// Returns the number of bytes that the length of an element of `bytes` bytes needs.
fn shortest_width(bytes: usize) -> usize {
    (bytes | 1).ilog2() as usize / 7 + 1
}

/// Returns the number of bytes that Redis 7 uses for the length of an element of `bytes` bytes. For three lengths, that is
/// one more than needed. Redis 8.8.0 to 8.8.4 and 8.10.0 to 8.10.3, and Valkey 9.1.0 to 9.1.2, read only the shortest
/// width. Earlier releases read only this one, and later ones have returned to it.
fn width_in_redis_7(bytes: usize) -> usize {
    shortest_width(bytes) + usize::from(matches!(bytes, 16_383 | 2_097_151 | 268_435_455))
}

/// Returns whether all releases of Redis and Valkey agree on how a listpack stores `text`. A release that expects the
/// other width of its length restores the listpack without an error, and crashes when it reads it.
pub(super) fn is_portable(text: &[u8]) -> bool {
    // The widths differ only for long elements.
    let element_bytes = LONG_TEXT_HEADER_BYTES + text.len();
    width_in_redis_7(element_bytes) == shortest_width(element_bytes)
}

/// Returns the size of the length that follows an element of `bytes` bytes, if `rest` begins with it in either width.
pub(super) fn back_length_width(rest: &[u8], bytes: usize) -> Option<usize> {
    let is_next = |width: &usize| {
        encode_back_length(bytes, *width).get(..*width).is_some_and(|encoded| rest.starts_with(encoded))
    };
    [shortest_width(bytes), width_in_redis_7(bytes)].into_iter().find(is_next)
}

/// Encodes the length that follows an element of `bytes` bytes into the first `width` bytes of the result. It is read
/// backwards, and has seven bits per byte, most significant first.
fn encode_back_length(bytes: usize, width: usize) -> [u8; LENGTH_BYTES_MAX] {
    let mut back_length = [0; LENGTH_BYTES_MAX];
    for (index, byte) in back_length.iter_mut().take(width).enumerate() {
        let seven = (bytes >> (7 * (width - 1 - index)) & 0x7f) as u8;
        *byte = if index == 0 { seven } else { seven | 0x80 };
    }
    back_length
}

impl Listpack {
    pub(super) fn new() -> Listpack {
        Listpack { bytes: vec![0; HEADER_BYTES], count: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the size that the finished listpack will have, in bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() + 1
    }

    /// Appends an element, encoded as an integer if it is one.
    pub(super) fn push(&mut self, element: &[u8]) {
        let begin = self.bytes.len();
        match parse_i64(element) {
            Some(number) => self.number(number),
            None => self.text(element),
        }

        let element_bytes = self.bytes.len() - begin;
        let width = width_in_redis_7(element_bytes);
        self.bytes.extend(encode_back_length(element_bytes, width).iter().take(width));
        self.count += 1;
    }

    /// Appends an integer in the shortest encoding that a listpack has for it, without the length that follows.
    fn number(&mut self, number: i64) {
        let bytes = number.to_le_bytes();
        let [low, high, ..] = bytes;
        let (kind, width) = match number {
            0..=127 => return self.bytes.push(low),
            -4096..=4095 => return self.bytes.extend([high & 0x1f | 0xc0, low]),
            -32_768..=32_767 => (0xf1, 2),
            -8_388_608..=8_388_607 => (0xf2, 3),
            -2_147_483_648..=2_147_483_647 => (0xf3, 4),
            _ => (0xf4, 8),
        };

        self.bytes.push(kind);
        self.bytes.extend(bytes.iter().take(width));
    }

    /// Appends a string after the listpack header for its length, without the length that follows.
    fn text(&mut self, text: &[u8]) {
        let length = text.len();
        let [low, high, ..] = length.to_le_bytes();
        match length {
            0..64 => self.bytes.push(low | 0x80),
            64..4096 => self.bytes.extend([high | 0xe0, low]),
            _ => {
                self.bytes.push(0xf0);
                self.bytes.extend(length.to_le_bytes().iter().take(4));
            }
        }
        self.bytes.extend_from_slice(text);
    }

    /// Writes the terminator and the header, and returns the listpack.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.bytes.push(0xff);
        let bytes = u32::try_from(self.bytes.len()).unwrap_or(u32::MAX).to_le_bytes();
        let count = u16::try_from(self.count).unwrap_or(u16::MAX).to_le_bytes();
        for (byte, header_byte) in self.bytes.iter_mut().zip(bytes.into_iter().chain(count)) {
            *byte = header_byte;
        }
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use crate::rdb::blobs;

    /// Regression test: only the longer form was accepted, which newer releases of Redis and Valkey do not write.
    #[test]
    fn the_length_after_an_element_of_16383_bytes_may_have_two_or_three_bytes() {
        let text = [b'x'; 16_378];
        let read_with = |back_length: &[u8]| {
            let body = [&[1, 0, 0xf0], &16_378u32.to_le_bytes()[..], &text, back_length, &[0xff]].concat();
            let total_bytes = u32::try_from(4 + body.len()).unwrap();
            let blob = [&total_bytes.to_le_bytes()[..], &body].concat();

            let mut elements = Vec::new();
            let read = blobs::listpack(&blob, &mut |element| {
                elements.push(element.to_vec());
                Ok(())
            });
            read.is_ok() && elements == [text]
        };

        assert!(read_with(&[0x7f, 0xff]));
        assert!(read_with(&[0x00, 0xff, 0xff]));
        assert!(!read_with(&[0x7e, 0xff]));
    }
}

//! Cursors: the form in which clients see a position.
//!
//! ```text
//! cursor = "c" · base64url(stamp 8 · shard 2 · index 4 · origin 4 · checksum 3)
//! ```

use crate::stamp::{Position, Stamp};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{Buf, BufMut};
use xxhash_rust::xxh3::xxh3_64;

const CONTENT_BYTES: usize = 18;
const CHECKSUM_BYTES: usize = 3;

/// Why a cursor was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CursorError {
    /// The text is not a cursor, or has been altered.
    Malformed,
    /// The cursor was issued by another cluster or for another namespace.
    Foreign,
}

impl Position {
    /// Encodes the position for clients. `origin` identifies the cluster and the namespace.
    pub fn to_cursor(self, origin: u32) -> String {
        let mut bytes = Vec::with_capacity(CONTENT_BYTES + CHECKSUM_BYTES);
        bytes.put_u64(self.stamp.0);
        bytes.put_u16(self.shard);
        bytes.put_u32(self.index);
        bytes.put_u32(origin);
        bytes.extend(checksum(&bytes));
        format!("c{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Decodes the result of [`Position::to_cursor`].
    pub fn from_cursor(text: &[u8], origin: u32) -> Result<Position, CursorError> {
        let mut bytes = [0; CONTENT_BYTES + CHECKSUM_BYTES];
        let length =
            text.strip_prefix(b"c").and_then(|rest| URL_SAFE_NO_PAD.decode_slice(rest, &mut bytes).ok());
        let (mut content, sum) = bytes.split_at(CONTENT_BYTES);
        if length != Some(bytes.len()) || sum != checksum(content) {
            return Err(CursorError::Malformed);
        }

        let position =
            Position { stamp: Stamp(content.get_u64()), shard: content.get_u16(), index: content.get_u32() };
        if content.get_u32() == origin { Ok(position) } else { Err(CursorError::Foreign) }
    }
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let [first, second, third, ..] = xxh3_64(content).to_le_bytes();
    [first, second, third]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_that_was_altered_or_has_another_origin_is_refused() {
        let position = Position { stamp: Stamp::first_of(1_798_293_600_123).next(), shard: 1023, index: 77 };
        let cursor = position.to_cursor(7).into_bytes();
        assert_eq!(Position::from_cursor(&cursor, 7), Ok(position));
        assert_eq!(Position::from_cursor(&cursor, 8), Err(CursorError::Foreign));
        for at in 0..cursor.len() {
            let mut altered = cursor.clone();
            altered[at] = if altered[at] == b'A' { b'B' } else { b'A' };
            for text in [&altered[..], &cursor[..at], &[&cursor[..], &cursor[..=at]].concat()] {
                assert_eq!(Position::from_cursor(text, 7), Err(CursorError::Malformed), "{at}");
            }
        }
    }
}

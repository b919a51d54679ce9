//! Distinguishes the pieces of different *servings*: attempts by a source to serve the same transfer.
//!
//! A source that has restarted or has abandoned a transfer serves a repeated first fetch from scratch, from
//! another snapshot and possibly as another kind of transfer. Its piece 1 does not start where piece 0 of the
//! earlier serving ended, so a receiver that accepted both would miss the data between them.
//!
//! ```text
//! cursor of a piece = 0xff · nonce u64 · number u64 · the driver's cursor
//! ```

use std::sync::Arc;

/// The first byte of a cursor that contains a serving id. A driver's cursor never starts with it, because its
/// first byte is the transfer kind.
const MARK: u8 = 0xff;

/// Identifies one attempt of a source replica to serve a transfer. It consists of a random number that the
/// source draws at startup, and a counter that increases within that run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ServingId {
    pub(crate) nonce: u64,
    pub(crate) number: u64,
}

impl ServingId {
    /// Returns `cursor`, the I/O driver's encoded read position, prefixed with this id. The result is sent
    /// with each chunk of the transfer.
    pub(crate) fn prepend_to(self, cursor: &[u8]) -> Arc<[u8]> {
        [&[MARK], &self.nonce.to_le_bytes()[..], &self.number.to_le_bytes(), cursor].concat().into()
    }

    /// Splits a transfer's cursor into the id of the source's attempt to serve it and the I/O driver's read
    /// position. A cursor without an id, as in a transfer's first fetch, is returned whole.
    pub(crate) fn split(cursor: &[u8]) -> (Option<ServingId>, &[u8]) {
        let marked = || {
            let (nonce, rest) = cursor.strip_prefix(&[MARK])?.split_first_chunk()?;
            let (number, rest) = rest.split_first_chunk()?;
            let id = ServingId { nonce: u64::from_le_bytes(*nonce), number: u64::from_le_bytes(*number) };
            Some((Some(id), rest))
        };
        marked().unwrap_or((None, cursor))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_splits_into_the_serving_id_and_the_driver_cursor() {
        let id = ServingId { nonce: u64::MAX, number: 7 };
        for cursor in [&b""[..], b"\x01some key of twenty bytes"] {
            assert_eq!(ServingId::split(&id.prepend_to(cursor)), (Some(id), cursor));
            assert_eq!(ServingId::split(cursor), (None, cursor), "without an id");
        }
        assert_eq!(ServingId::split(b"\xffshort"), (None, &b"\xffshort"[..]));
    }
}

//! Tells the pieces of one serving from those of another serving of the same transfer.
//!
//! A source that has restarted, or has given a transfer up, serves a repeated first fetch anew:
//! from another snapshot, perhaps in another way. Its piece 1 does not begin where piece 0 of the
//! earlier serving ended, and a receiver that took both would lack what lies between them.
//!
//! ```text
//! cursor of a piece = 0xff · nonce u64 · number u64 · the driver's cursor
//! ```
//!
//! The id travels in the cursor because replicas of earlier builds hand any cursor back unread,
//! and begin from the start when they are handed one whose first byte names no way.

use std::sync::Arc;

/// No cursor of a driver begins with it: theirs begin with the number of a way.
const MARK: u8 = 0xff;

/// The source's boot nonce and a number that rises within that run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ServingId {
    pub(crate) nonce: u64,
    pub(crate) number: u64,
}

impl ServingId {
    /// The cursor that a piece of this serving carries.
    pub(crate) fn before(self, cursor: &[u8]) -> Arc<[u8]> {
        [&[MARK], &self.nonce.to_le_bytes()[..], &self.number.to_le_bytes(), cursor].concat().into()
    }

    /// The id in a cursor, and the driver's part. A source of an earlier build sends no id.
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
    fn a_cursor_gives_back_its_id_and_the_part_of_the_driver() {
        let id = ServingId { nonce: u64::MAX, number: 7 };
        for cursor in [&b""[..], b"\x01some key of twenty bytes"] {
            assert_eq!(ServingId::split(&id.before(cursor)), (Some(id), cursor));
            assert_eq!(ServingId::split(cursor), (None, cursor), "of an earlier build");
        }
        assert_eq!(ServingId::split(b"\xffshort"), (None, &b"\xffshort"[..]));
    }
}

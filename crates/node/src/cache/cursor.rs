//! The cursors of `SCAN` in strong namespaces. A cursor encodes where a scan continues, in the 53 bits
//! that JavaScript has for an integer: the shard, and a digest of the last key examined.
//!
//! ```text
//! shard index (10 bits) · digest of the last key examined (43 bits; 0: start at the shard's first key)
//! ```
//!
//! Nodes remember the keys of cursors that they have seen, up to a bound. Any other key is searched for
//! among the keys of its shard, deleted ones included. If it no longer exists, the scan restarts that shard:
//! it may return keys twice, but omits none.

use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::ShardId;
use kvorum_catalog::keys::{USER_KEYS_END, user_key};
use kvorum_catalog::namespace::SHARDS_MAX;
use kvorum_engine::{Direction, Tree, View};
use kvorum_leaderless::{CURSOR_BITS, ScanCursors};
use kvorum_model::ErrorReply;
use xxhash_rust::xxh3::xxh3_64;

/// The number of bits in a key's digest.
const DIGEST_BITS: u32 = 43;

const _: () = assert!(SHARDS_MAX as u64 <= 1 << (CURSOR_BITS - DIGEST_BITS), "a number for each shard");

/// A position in a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScanPosition {
    /// The shard's index in the namespace.
    pub(crate) shard: u16,
    /// The last key examined in the shard.
    pub(crate) after: Option<Bytes>,
}

/// A decoded cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) shard: u16,
    digest: u64,
}

impl Cursor {
    /// Reads a cursor that a client sent.
    pub(crate) fn of(number: u64) -> Result<Cursor, ErrorReply> {
        if number >> CURSOR_BITS > 0 {
            return Err(ErrorReply::new("ERR invalid cursor"));
        }
        Ok(Cursor { shard: (number >> DIGEST_BITS) as u16, digest: number & ((1 << DIGEST_BITS) - 1) })
    }

    fn to(index: &ScanPosition) -> Cursor {
        Cursor { shard: index.shard, digest: index.after.as_deref().map_or(0, digest) }
    }

    pub(crate) fn number(self) -> u64 {
        u64::from(self.shard) << DIGEST_BITS | self.digest
    }

    /// Whether the scan continues with the first key of its shard.
    pub(crate) fn is_at_start(self) -> bool {
        self.digest == 0
    }

    /// Finds the key with this cursor's digest, or returns `None` if it no longer exists. Blocks while it
    /// scans the shard's keys.
    pub(crate) fn search(self, tree: &Tree, view: &View<'_>) -> Result<Option<Bytes>> {
        let keys = tree.range(&user_key(b"")[..]..USER_KEYS_END, view, Direction::Forward)?;
        for entry in keys.with_tombstones().keys_only() {
            let key = entry?.0.slice(1..);
            if digest(&key) == self.digest {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}

fn digest(key: &[u8]) -> u64 {
    (xxh3_64(key) >> (u64::BITS - DIGEST_BITS)).max(1)
}

/// A node's cache of `SCAN` cursors with the keys at which they continue, and its random number generator.
pub(crate) struct Cursors {
    random: fastrand::Rng,
    keys: ScanCursors,
}

impl Cursors {
    pub(crate) fn new(seed: u64) -> Cursors {
        Cursors { random: fastrand::Rng::with_seed(seed), keys: ScanCursors::default() }
    }

    /// Returns a random number for choosing a random key.
    pub(crate) fn draw(&mut self) -> u64 {
        self.random.u64(..)
    }

    /// Returns the cursor for a position and remembers its key.
    pub(crate) fn give(&mut self, namespace: u16, index: &ScanPosition) -> u64 {
        let number = Cursor::to(index).number();
        if let Some(key) = &index.after {
            self.keys.remember(namespace, number, key);
        }
        number
    }

    /// Returns the key that a cursor refers to, if it is remembered.
    pub(crate) fn key(&self, shard: ShardId, cursor: Cursor) -> Option<Bytes> {
        self.keys.get(shard.namespace, cursor.number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_encodes_its_position_in_53_bits() {
        let after = |key: &'static str| Some(Bytes::from(key));
        for shard in [0, 1, SHARDS_MAX - 1] {
            for after in [None, after(""), after("key")] {
                let index = ScanPosition { shard, after };
                let cursor = Cursor::to(&index);
                assert!(cursor.number() < 1 << 53);
                assert_eq!((cursor.shard, cursor.is_at_start()), (shard, index.after.is_none()));
                assert_eq!(Cursor::of(cursor.number()), Ok(cursor));
            }
        }
        assert!(Cursor::of(1 << 53).is_err());
        let mut cursors = Cursors::new(1);
        let index = ScanPosition { shard: 3, after: after("key") };
        let cursor = Cursor::of(cursors.give(7, &index)).unwrap();
        let shard = |namespace| ShardId { namespace, index: 3 };
        assert_eq!((cursors.key(shard(7), cursor), cursors.key(shard(8), cursor)), (index.after, None));
    }
}

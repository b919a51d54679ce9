//! The cursors of `SCAN` in strong namespaces. A cursor encodes where a scan continues: the shard, and a digest of
//! the last key examined.
//!
//! ```text
//! cursor = shard index × stride + digest (below the stride; 0: start at the shard's first key)
//! ```
//!
//! The stride keeps a cursor within the 14 digits that Lua prints of a number. Before cluster version 5 it is 2^43.
//!
//! Nodes remember the keys of cursors that they have seen, up to a bound. Any other key is searched for
//! among the keys of its shard, deleted ones included. If it no longer exists, the scan goes back to the start of a
//! shard: it may return keys twice, but omits none.

use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::keys::{USER_KEYS_END, user_key};
use kvorum_catalog::namespace::{NamespaceId, SHARDS_MAX};
use kvorum_catalog::scan_cursors::{CURSOR_BITS, ScanCursors};
use kvorum_catalog::version::Feature;
use kvorum_engine::{Direction, Tree, View};
use kvorum_model::ErrorReply;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum number of bits in a key's digest.
const DIGEST_BITS: u32 = 43;
const STRIDE_MAX: u64 = 1 << DIGEST_BITS;

/// The first number that Lua does not print exactly.
const SHORT_END: u64 = 100_000_000_000_000;

/// The cursor for the start of the first shard, where 0 would end the scan.
const FIRST_SHARD: u64 = 1;

const _: () = assert!(SHARDS_MAX as u64 <= 1 << (CURSOR_BITS - DIGEST_BITS), "a number for each shard");

/// A position in a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanPosition {
    /// The shard's index in the namespace.
    pub shard: u16,
    /// The last key examined in the shard.
    pub after: Option<Bytes>,
}

/// A decoded cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    number: u64,
    stride: u64,
}

impl Cursor {
    pub(crate) fn number(self) -> u64 {
        self.number
    }

    /// Returns the index of the shard in which the scan continues.
    pub fn shard(self) -> u16 {
        (self.number / self.stride) as u16
    }

    /// Whether the scan continues with the first key of its shard.
    pub fn is_at_start(self) -> bool {
        self.number == FIRST_SHARD || self.number.is_multiple_of(self.stride)
    }

    /// Returns where the scan continues, given the key of the cursor if it was found.
    pub fn position(self, key: Option<Bytes>) -> ScanPosition {
        // A cursor without a key may have been issued before the upgrade, and then belongs to an earlier shard.
        let stride = if key.is_some() || self.is_at_start() { self.stride } else { STRIDE_MAX };
        ScanPosition { shard: Cursor { stride, ..self }.shard(), after: key }
    }

    /// Finds the key with this cursor's digest, or returns `None` if it no longer exists. Blocks while it
    /// scans the shard's keys.
    pub fn search(self, tree: &Tree, view: &View<'_>) -> Result<Option<Bytes>> {
        let keys = tree.range(&user_key(b"")[..]..USER_KEYS_END, view, Direction::Forward)?;
        for entry in keys.with_tombstones().keys_only() {
            let key = entry?.0.slice(1..);
            if digest(&key, self.stride) == self.number % self.stride {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}

fn digest(key: &[u8], stride: u64) -> u64 {
    ((xxh3_64(key) >> (u64::BITS - DIGEST_BITS)) % stride).max(1)
}

/// A node's cache of `SCAN` cursors with the keys at which they continue, and its random number generator.
pub struct Cursors {
    random: fastrand::Rng,
    keys: ScanCursors,
    /// The cluster version of the store.
    version: u16,
}

impl Cursors {
    pub(crate) fn new(seed: u64, version: u16) -> Cursors {
        Cursors { random: fastrand::Rng::with_seed(seed), keys: ScanCursors::default(), version }
    }

    pub(crate) fn raise_version(&mut self, version: u16) {
        self.version = self.version.max(version);
    }

    /// Returns a random number for choosing a random key.
    pub fn draw(&mut self) -> u64 {
        self.random.u64(..)
    }

    fn stride(&self, namespace: NamespaceId) -> u64 {
        let short = STRIDE_MAX.min(SHORT_END / u64::from(namespace.shards()));
        if Feature::ShortCursors.is_in(self.version) { short } else { STRIDE_MAX }
    }

    /// Reads a cursor that a client sent.
    pub fn read(&self, namespace: NamespaceId, number: u64) -> Result<Cursor, ErrorReply> {
        if number >> CURSOR_BITS > 0 {
            return Err(ErrorReply::new("ERR invalid cursor"));
        }
        let stride = self.stride(namespace);
        let is_short = number / stride < u64::from(namespace.shards());
        Ok(Cursor { number, stride: if is_short { stride } else { STRIDE_MAX } })
    }

    /// Returns the cursor for a position and remembers its key.
    pub fn give(&mut self, namespace: NamespaceId, position: &ScanPosition) -> u64 {
        let stride = self.stride(namespace);
        let start = u64::from(position.shard) * stride;
        let Some(key) = &position.after else { return start.max(FIRST_SHARD) };
        let number = start + digest(key, stride);
        self.keys.remember(namespace.id(), number, key);
        number
    }

    /// Returns the key that a cursor refers to, if it is remembered.
    pub fn key(&self, namespace: NamespaceId, cursor: Cursor) -> Option<Bytes> {
        // The key is in another shard if the cursor was issued with another stride.
        self.keys.get(namespace.id(), cursor.number).filter(|key| namespace.index_of(key) == cursor.shard())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::namespace::Mode;

    /// Returns namespaces of several sizes, each with positions in all parts of it.
    fn positions() -> impl Iterator<Item = (NamespaceId, ScanPosition)> {
        [1, 11, 12, 16, SHARDS_MAX].into_iter().flat_map(|shards| {
            let namespace = NamespaceId::new(40, Mode::Strong, shards);
            (0..500).map(move |number| {
                let key = Bytes::from(number.to_string());
                let shard = namespace.index_of(&key);
                (namespace, ScanPosition { shard, after: Some(key).filter(|_| number % 5 > 0) })
            })
        })
    }

    /// Regression: cursors had 15 digits, so `tostring(tonumber(cursor))` in a script rounded them.
    #[test]
    fn a_cursor_encodes_its_position_in_14_digits() {
        for (namespace, position) in positions() {
            let mut cursors = Cursors::new(1, 5);
            let number = cursors.give(namespace, &position);
            assert!((1..SHORT_END).contains(&number), "{number}");
            let cursor = cursors.read(namespace, number).unwrap();
            assert_eq!(cursor.position(cursors.key(namespace, cursor)), position);
            assert_eq!(cursors.key(NamespaceId::new(41, Mode::Strong, namespace.shards()), cursor), None);
        }
        assert!(Cursors::new(1, 5).read(NamespaceId::ZERO, 1 << 53).is_err());
    }

    #[test]
    fn a_cursor_of_another_cluster_version_skips_no_key() {
        for ((namespace, position), (issued, read)) in positions().zip([(4, 5), (5, 4)].into_iter().cycle()) {
            let mut cursors = Cursors::new(1, issued);
            let number = cursors.give(namespace, &position);
            cursors.version = read;
            let cursor = cursors.read(namespace, number).unwrap();
            let continued = cursor.position(cursors.key(namespace, cursor));
            assert!(continued == position || continued.after.is_none() && continued.shard <= position.shard);
        }
    }
}

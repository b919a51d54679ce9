//! The cursors of `SCAN` in strong namespaces. A cursor encodes where a scan continues: the shard, and a digest of
//! the last key examined.
//!
//! ```text
//! cursor = shard index × stride + digest (below the stride; 0: start at the shard's first key)
//! ```
//!
//! The stride keeps a cursor within the 14 digits that Lua prints of a number. Before cluster version 5 it was 2^43.
//!
//! Nodes remember the keys of cursors that they have seen, up to a bound. Any other key is searched for
//! among the keys of its shard, deleted ones included. If it is not found, the scan goes back to the start of a
//! shard, in a copy to the first: it may return keys twice, but omits none.
//!
//! A copy that has replaced a namespace may have other shards. Its digests, including that for the start of a shard,
//! are seeded with its number of shards, so the cursors of any other layout name no position in it.

use bytes::Bytes;
use kvorum_catalog::Result;
use kvorum_catalog::keys::{USER_KEYS_END, user_key};
use kvorum_catalog::namespace::{NamespaceId, SHARDS_MAX};
use kvorum_catalog::scan_cursors::{CURSOR_BITS, ScanCursors};
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_engine::{Direction, Tree, View};
use kvorum_model::ErrorReply;
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64_with_seed;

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
    layout: Layout,
}

/// How the positions in a namespace are numbered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Layout {
    stride: u64,
    /// The number of shards in a copy. Otherwise 0.
    seed: u64,
}

impl Layout {
    fn digest(self, key: &[u8]) -> u64 {
        ((xxh3_64_with_seed(key, self.seed) >> (u64::BITS - DIGEST_BITS)) % self.stride).max(1)
    }

    /// Returns the digest that stands for the start of a shard.
    fn start(self) -> u64 {
        // Another seed than that of the keys, so that no particular key is taken for the start.
        if self.seed == 0 { 0 } else { Layout { seed: !self.seed, ..self }.digest(b"") }
    }
}

impl Cursor {
    pub(crate) fn number(self) -> u64 {
        self.number
    }

    /// Returns the index of the shard in which the scan continues.
    pub fn shard(self) -> u16 {
        (self.number / self.layout.stride) as u16
    }

    /// Whether the scan continues with the first key of its shard.
    pub fn is_at_start(self) -> bool {
        self.number <= FIRST_SHARD || self.number % self.layout.stride == self.layout.start()
    }

    /// Returns where the scan continues, given the key of the cursor if it was found. Without the key, the scan goes back
    /// to the start of a shard, so it may repeat keys but omits none. That is the cursor's own shard only if the cursor
    /// stands for its start. The layout's `seed` is 0 unless the namespace is a copy that has replaced another.
    pub fn position(self, key: Option<Bytes>) -> ScanPosition {
        let shard = if key.is_some() || self.is_at_start() {
            self.shard()
        } else if self.layout.seed == 0 {
            // A scan continues across a restart, so the cursor may be from before cluster version 5, when each shard had
            // `STRIDE_MAX` numbers. That gives the earliest shard to which it can belong.
            (self.number / STRIDE_MAX) as u16
        } else {
            // The cursor may be one of another layout, in which its shard has other keys.
            0
        };

        ScanPosition { shard, after: key }
    }

    /// Finds the key with this cursor's digest, or returns `None` if it no longer exists. Blocks while it
    /// scans the shard's keys. Deleted keys count too, because they still mark the position.
    pub fn search(self, tree: &Tree, view: &View<'_>) -> Result<Option<Bytes>> {
        let keys = tree.range(&user_key(b"")[..]..USER_KEYS_END, view, Direction::Forward)?;
        for entry in keys.with_tombstones().keys_only() {
            let (tree_key, _) = entry?;
            // The first byte is the kind of the key, and not part of the user's key.
            let key = tree_key.slice(1..);
            if self.layout.digest(&key) == self.number % self.layout.stride {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}

/// A node's cache of `SCAN` cursors with the keys at which they continue, and its random number generator.
pub struct Cursors {
    random: fastrand::Rng,
    keys: ScanCursors,
    /// The ids of the namespaces that have replaced another as its copy.
    copies: BTreeSet<u16>,
}

impl Cursors {
    pub(crate) fn new(seed: u64) -> Cursors {
        Cursors {
            random: fastrand::Rng::with_seed(seed),
            keys: ScanCursors::default(),
            copies: BTreeSet::new(),
        }
    }

    /// Returns a random number for choosing a random key.
    pub fn draw(&mut self) -> u64 {
        self.random.u64(..)
    }

    /// Takes the settings of a namespace, before clients can use it.
    pub(crate) fn describe(&mut self, id: u16, settings: &NamespaceSettings) {
        if settings.link().first_id.is_some() {
            self.copies.insert(id);
        }
    }

    /// Returns how the namespace's cursors are numbered: how many numbers each shard has (`stride`), and the seed of
    /// the keys' digests. The stride is so small that Lua prints every cursor exactly.
    fn layout(&self, namespace: NamespaceId) -> Layout {
        let shards = u64::from(namespace.shards());
        Layout {
            stride: STRIDE_MAX.min(SHORT_END / shards),
            seed: if self.copies.contains(&namespace.id()) { shards } else { 0 },
        }
    }

    /// Decodes a `SCAN` cursor that a client sent. A cursor that lies beyond the last shard restarts the scan if another
    /// layout may have issued it, and otherwise points past the last shard, which ends the scan.
    ///
    /// A cursor is its shard's index times the layout's `stride`, plus a digest of its key. The layout changes when a
    /// copy with other shards replaces the namespace.
    pub fn read(&self, namespace: NamespaceId, number: u64) -> Result<Cursor, ErrorReply> {
        if number >> CURSOR_BITS > 0 {
            return Err(ErrorReply::new("ERR invalid cursor"));
        }

        let layout = self.layout(namespace);
        let shards = u64::from(namespace.shards());
        // Beyond the last shard are the cursors of other layouts, and then numbers that were never issued and end the scan.
        let foreign = shards * layout.stride..SHORT_END.max(shards * STRIDE_MAX);
        let number = match number {
            _ if foreign.contains(&number) => FIRST_SHARD,
            _ if number >= foreign.end => foreign.start + layout.start(),
            _ => number,
        };
        Ok(Cursor { number, layout })
    }

    /// Returns the cursor for a position and remembers its key. The cursor is the shard's index times the layout's
    /// stride, plus a digest of the key. It is never 0, which would end the scan.
    pub fn give(&mut self, namespace: NamespaceId, position: &ScanPosition) -> u64 {
        let layout = self.layout(namespace);
        let base = u64::from(position.shard) * layout.stride;
        let Some(key) = &position.after else { return (base + layout.start()).max(FIRST_SHARD) };

        let number = base + layout.digest(key);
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
                (namespace, ScanPosition { shard, after: (number % 5 > 0).then_some(key) })
            })
        })
    }

    /// Regression: cursors had 15 digits, so `tostring(tonumber(cursor))` in a script rounded them.
    #[test]
    fn a_cursor_encodes_its_position_in_14_digits() {
        for (namespace, position) in positions() {
            let mut cursors = Cursors::new(1);
            let number = cursors.give(namespace, &position);
            assert!((1..SHORT_END).contains(&number), "{number}");
            let cursor = cursors.read(namespace, number).unwrap();
            assert_eq!(cursor.position(cursors.key(namespace, cursor)), position);
            assert_eq!(cursors.key(NamespaceId::new(41, Mode::Strong, namespace.shards()), cursor), None);
        }
        assert!(Cursors::new(1).read(NamespaceId::ZERO, 1 << 53).is_err());
    }

    #[test]
    fn a_copy_knows_only_the_cursors_of_its_own_layout() {
        let copy = NamespaceId::new(41, Mode::Strong, 64);
        for ((namespace, position), is_copy) in positions().zip([false, true].into_iter().cycle()) {
            let mut cursors = Cursors::new(1);
            cursors.copies.insert(copy.id());
            cursors.copies.extend(is_copy.then_some(namespace.id()));
            let number = cursors.give(namespace, &position);

            let own = cursors.read(namespace, number).unwrap();
            assert_eq!(own.position(cursors.key(namespace, own)), position);
            let foreign = cursors.read(copy, number).unwrap();
            assert_eq!(foreign.position(None).shard, 0);
        }
    }

    #[test]
    fn a_cursor_from_before_cluster_version_5_skips_no_key() {
        let layout = Layout { stride: STRIDE_MAX, seed: 0 };
        for (namespace, position) in positions() {
            let digest = position.after.as_ref().map_or(0, |key| layout.digest(key));
            let number = u64::from(position.shard) * STRIDE_MAX + digest;

            let cursor = Cursors::new(1).read(namespace, number).unwrap();
            assert!(cursor.position(None).shard <= position.shard);
        }
    }
}

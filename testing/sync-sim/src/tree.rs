//! A model of a `kvorum-engine` tree, which stores every version of every key of a member.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use kvorum_sync::{Digest, KeyHash, Keys, OpId, ShortList};

use crate::trace::Fnv;

/// A key. Clients' keys are small; the idempotency records start at [`REQUESTS`].
pub(crate) type Key = u32;
/// A value; `None` is a tombstone.
pub(crate) type Value = Option<u64>;

/// The first of the keys that hold idempotency records.
pub(crate) const REQUESTS: Key = 1 << 20;

/// The writes of one item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct WriteSet {
    /// Whether the item clears the tree.
    pub(crate) clear: bool,
    pub(crate) puts: Vec<(Key, Value)>,
}

impl WriteSet {
    pub(crate) fn digest(&self, op: OpId) -> Digest {
        let hash = |key: Key, value: Value| {
            let mut hasher = Fnv::default();
            (op.version(), key, value).hash(&mut hasher);
            Digest(hasher.finish())
        };
        let cleared = if self.clear { hash(Key::MAX, None) } else { Digest::default() };
        self.puts.iter().fold(cleared, |sum, (key, value)| sum.with(hash(*key, *value)))
    }

    /// Returns a copy with one bit of the first value flipped.
    pub(crate) fn flipped(&self) -> Self {
        let mut flipped = self.clone();
        if let Some((_, value)) = flipped.puts.first_mut() {
            *value = Some(value.unwrap_or(0) ^ (1 << 40));
        }
        flipped
    }

    pub(crate) fn keys(&self) -> Keys {
        let hashes: Vec<KeyHash> = self.puts.iter().map(|(key, _)| hash_of(*key)).collect();
        if self.clear { Keys::All } else { Keys::Of(ShortList::of(&hashes)) }
    }
}

/// Returns the hash of a key. Keys 0 and 1 collide on purpose: a collision may delay a read, but must never
/// cause a wrong result.
pub(crate) fn hash_of(key: Key) -> KeyHash {
    KeyHash(u64::from(key.max(1)))
}

/// All versions in the tree.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tree {
    entries: BTreeMap<(Key, u64), Value>,
    clears: BTreeSet<u64>,
}

impl Tree {
    pub(crate) fn put(&mut self, op: OpId, writes: &WriteSet) {
        if writes.clear {
            self.clears.insert(op.version());
        }
        for (key, value) in &writes.puts {
            self.entries.insert((*key, op.version()), *value);
        }
    }

    pub(crate) fn retract(&mut self, op: OpId) {
        self.clears.remove(&op.version());
        self.entries.retain(|(_, version), _| *version != op.version());
    }

    /// Returns the newest version of `key` at or below `at` with its value, or version 0 if there is none. A
    /// tombstone or a clear is returned with its own version.
    pub(crate) fn newest(&self, key: Key, at: OpId) -> (u64, Value) {
        let put = self
            .entries
            .range((key, 0)..=(key, at.version()))
            .next_back()
            .map_or((0, None), |((_, v), value)| (*v, *value));
        match self.clears.range(..=at.version()).next_back() {
            // Idempotency records survive a clear, so that a retried request is still recognised.
            Some(clear) if *clear > put.0 && key < REQUESTS => (*clear, None),
            _ => put,
        }
    }

    /// Returns the writes of an item that are still in the tree.
    pub(crate) fn item(&self, op: OpId) -> Option<WriteSet> {
        let clear = self.clears.contains(&op.version());
        let of_item = self.entries.iter().filter(|((_, version), _)| *version == op.version());
        let puts: Vec<(Key, Value)> = of_item.map(|((key, _), value)| (*key, *value)).collect();
        (clear || !puts.is_empty()).then_some(WriteSet { clear, puts })
    }

    /// Returns the versions in `(since, upto]` that still have a write in the tree, in ascending order.
    pub(crate) fn between(&self, since: OpId, upto: OpId) -> BTreeSet<u64> {
        let within = |version: &u64| *version > since.version() && *version <= upto.version();
        self.entries
            .keys()
            .map(|(_, version)| *version)
            .chain(self.clears.iter().copied())
            .filter(within)
            .collect()
    }

    /// Purges the history below `floor`, and the tombstones that are the newest version at `floor`. Returns
    /// the highest purged tombstone.
    pub(crate) fn collect(&mut self, floor: OpId) -> OpId {
        let mut highest = 0;
        let cleared = self.clears.range(..=floor.version()).next_back().copied().unwrap_or(0);
        let keys: BTreeSet<Key> = self.entries.keys().map(|(key, _)| *key).collect();
        for key in keys {
            let (newest, value) = self.newest(key, floor);
            let kept = if value.is_none() { newest.max(cleared) + 1 } else { newest };
            if value.is_none() && newest > 0 {
                highest = highest.max(newest);
            }
            self.entries.retain(|(of, version), _| *of != key || *version >= kept);
        }
        self.clears.retain(|clear| *clear > cleared);
        OpId::from_version(highest.max(cleared))
    }

    pub(crate) fn drop_upto(&mut self, upto: OpId) {
        self.clears.retain(|clear| *clear > upto.version());
        self.entries.retain(|(_, version), _| *version > upto.version());
    }

    pub(crate) fn wipe(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(version: u64) -> OpId {
        OpId::from_version(version)
    }

    fn put(key: Key, value: Value) -> WriteSet {
        WriteSet { clear: false, puts: vec![(key, value)] }
    }

    #[test]
    fn a_read_sees_the_newest_version_at_or_below_its_op_id() {
        let mut tree = Tree::default();
        tree.put(op(3), &put(7, Some(30)));
        tree.put(op(5), &put(7, Some(50)));
        assert_eq!(tree.newest(7, op(4)), (3, Some(30)));
        tree.put(op(6), &WriteSet { clear: true, puts: vec![] });
        assert_eq!(tree.newest(7, OpId::MAX), (6, None));
        tree.retract(op(6));
        assert_eq!(tree.newest(7, OpId::MAX), (5, Some(50)));
    }

    #[test]
    fn collecting_keeps_what_a_view_at_the_floor_sees() {
        let mut tree = Tree::default();
        tree.put(op(1), &put(1, Some(1)));
        tree.put(op(2), &put(1, Some(2)));
        tree.put(op(3), &put(2, None));
        tree.put(op(4), &put(1, Some(4)));
        assert_eq!(tree.collect(op(3)), op(3), "the tombstone went");
        assert_eq!(tree.newest(1, op(3)), (2, Some(2)));
        assert_eq!(tree.newest(1, OpId::MAX), (4, Some(4)));
        assert_eq!(tree.newest(2, OpId::MAX), (0, None));
    }
}

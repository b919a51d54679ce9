//! Counts the keys that have expired on this node. Expiry is lazy: an expired entry is ignored and removed
//! much later. A key is therefore counted when a read or the storage engine's background work first
//! encounters it.

use crate::namespaces::Table;
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_catalog::keys::{KeyKind, shard_of_tree};
use kvorum_engine::{Cached, ExpiryListener, Version, View};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The capacity of the table of entries that reads have counted and the engine has not yet removed. Must be a
/// power of two.
const REMEMBERED: usize = 1 << 15;

/// The associativity of the hash table that remembers which expired keys were already counted: the number of
/// slots in which a given key may be stored.
const PLACES: usize = 4;

/// How many of the expired entries that the storage engine removes at once are looked up, to estimate the
/// share that was overwritten before it expired.
const LOOKED_UP_MAX: usize = 64;

/// Counts keys that have expired, by namespace.
#[derive(Default)]
pub struct ExpiredKeys {
    counts: Mutex<BTreeMap<u16, u64>>,
    /// Digests of the entries that reads have counted. Allocated on first use.
    remembered: OnceLock<Box<[AtomicU64]>>,
    namespaces: OnceLock<Weak<Table>>,
}

/// Returns a nonzero hash that identifies one version of a key, so that its expiry is counted only once.
fn digest(shard: ShardId, key: &[u8], version: Version) -> u64 {
    let place = u64::from(shard.namespace) << 16 | u64::from(shard.index);
    xxh3_64_with_seed(key, version.rotate_left(32) ^ place).max(1)
}

impl ExpiredKeys {
    /// Sets the namespaces in whose trees expired keys are looked up, to check whether they have been
    /// overwritten.
    pub(crate) fn follow(&self, namespaces: &Arc<Table>) {
        let _ = self.namespaces.set(Arc::downgrade(namespaces));
    }

    /// Counts a user key that a read has found expired, unless this version of it is remembered as counted.
    pub fn found(&self, shard: ShardId, key: &[u8], version: Version) {
        let table = self.remembered.get_or_init(|| (0..REMEMBERED).map(|_| AtomicU64::new(0)).collect());
        let digest = digest(shard, key, version);
        let places = places(table, digest);
        if places.iter().any(|place| place.load(Relaxed) == digest) {
            return;
        }

        let free = places.iter().find(|place| place.load(Relaxed) == 0);
        // If no slot is free, evict another digest. The expired key that it stood for may then be counted
        // twice.
        if let Some(place) = free.or_else(|| places.get((digest >> 32) as usize % PLACES)) {
            place.store(digest, Relaxed);
        }

        self.add(shard.namespace, 1);
    }

    /// Returns whether a read has counted the entry, and forgets it because it is being removed.
    fn forget_if_counted(&self, digest: u64) -> bool {
        let places = self.remembered.get().map(|table| places(table, digest)).unwrap_or_default();
        places.iter().any(|place| place.compare_exchange(digest, 0, Relaxed, Relaxed).is_ok())
    }

    fn add(&self, namespace: u16, keys: u64) {
        *self.counts.lock().entry(namespace).or_default() += keys;
    }

    /// Returns the number of expired keys of a namespace.
    pub fn of(&self, namespace: u16) -> u64 {
        self.counts.lock().get(&namespace).copied().unwrap_or(0)
    }

    /// Returns the number of expired keys of all namespaces, including dropped ones.
    pub fn all(&self) -> u64 {
        self.counts.lock().values().sum()
    }

    /// Resets the numbers of expired keys.
    pub fn reset(&self) {
        self.counts.lock().clear();
    }

    /// Returns whether the tree has a newer entry for the key, without reading the disk. An entry that would
    /// need a disk read is in no memtable, and is therefore treated as older.
    fn is_overwritten(&self, shard: ShardId, key: &[u8], version: Version) -> bool {
        let namespaces = self.namespaces.get().and_then(Weak::upgrade);
        let tree = namespaces.as_ref().and_then(|all| all.shard(shard)?.tree.get());
        let newest = tree.and_then(|tree| tree.version_of_cached(key, &View::newest()).ok());
        matches!(newest, Some(Cached::Ready(Some(found))) if found.version > version)
    }
}

/// Returns the slots of the table in which this digest may be stored.
fn places(table: &[AtomicU64], digest: u64) -> &[AtomicU64] {
    let first = digest as usize % (REMEMBERED / PLACES) * PLACES;
    debug_assert!(first + PLACES <= table.len(), "the bucket is within the table");
    table.get(first..first + PLACES).unwrap_or_default()
}

impl ExpiryListener for ExpiredKeys {
    /// Counts the user keys among the expired `entries` that the storage engine has removed. Their number is estimated
    /// from `sample`, without the keys that a read has already counted and those that have been overwritten.
    fn expired(&self, tree: &str, entries: u64, sample: &[(Bytes, Version)]) {
        let Some(shard) = shard_of_tree(tree) else { return };
        let is_uncounted = |(key, version): &&(Bytes, Version)| match key.split_first() {
            Some((kind, key)) => {
                *kind == KeyKind::User as u8 && !self.forget_if_counted(digest(shard, key, *version))
            }
            None => false,
        };
        let uncounted: Vec<_> = sample.iter().filter(is_uncounted).collect();

        // At most `LOOKED_UP_MAX` evenly spaced keys are looked up, and they stand for the others.
        let looked_up = uncounted.iter().step_by(uncounted.len().div_ceil(LOOKED_UP_MAX).max(1));
        let mut checked = 0_u64;
        let mut not_overwritten = 0_u64;
        for (key, version) in looked_up {
            checked += 1;
            not_overwritten += u64::from(!self.is_overwritten(shard, key, *version));
        }

        let uncounted_share = uncounted.len() as f64 / sample.len().max(1) as f64;
        let share_to_count = uncounted_share * not_overwritten as f64 / checked.max(1) as f64;
        let keys = (entries as f64 * share_to_count).round() as u64;
        if keys > 0 {
            self.add(shard.namespace, keys);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::keys::{tree_name, user_key};
    use kvorum_catalog::testing::shard_id;

    #[test]
    fn each_key_is_counted_once() {
        let (expired, shard) = (ExpiredKeys::default(), shard_id(1));
        let name = |number: u32| format!("key {number}");
        for _ in 0..3 {
            (0..1000).for_each(|number| expired.found(shard, name(number).as_bytes(), 7));
        }
        assert_eq!((expired.of(shard.namespace), expired.all()), (1000, 1000), "reads come again");
        let removed: Vec<_> =
            (500..1500).map(|number| (user_key(name(number).as_bytes()).into(), 7)).collect();
        expired.expired(&tree_name(shard), 1000, &removed);
        assert_eq!(expired.all(), 1500, "the engine meets what reads have counted");
        let other = [(Bytes::from_static(&[KeyKind::Request as u8, 1]), 7)];
        expired.expired(&tree_name(shard), 1, &other);
        expired.expired("sys", 1, &[(user_key(b"k").into(), 7)]);
        assert_eq!(expired.all(), 1500, "only users' keys count");
        // A table that was dropped unread reports only a sample of its keys.
        let some: Vec<_> = removed.iter().map(|(key, _)| (key.clone(), 8)).take(10).collect();
        expired.expired(&tree_name(shard), 20_000, &some);
        assert_eq!(expired.all(), 21_500);
    }
}

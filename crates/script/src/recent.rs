//! A cache by digest with limits on size and count, which drops the least recently used values.

use crate::script::Digest;
use foldhash::HashMap;
use std::collections::BTreeMap;

#[derive(Debug)]
pub(crate) struct LruCache<V> {
    bytes_max: usize,
    entries_max: usize,
    bytes: usize,
    entries: HashMap<Digest, CacheEntry<V>>,
    /// The digests by time of last use. The first one is evicted next.
    order: BTreeMap<u64, Digest>,
    uses: u64,
}

#[derive(Debug)]
struct CacheEntry<V> {
    value: V,
    bytes: usize,
    used: u64,
}

impl<V: Clone> LruCache<V> {
    pub(crate) fn new(bytes_max: usize, entries_max: usize) -> LruCache<V> {
        LruCache {
            bytes_max,
            entries_max,
            bytes: 0,
            entries: HashMap::default(),
            order: BTreeMap::new(),
            uses: 0,
        }
    }

    /// Adds a value of size `bytes`, unless the digest is already cached or the value exceeds the limit by
    /// itself. Then evicts the least recently used values until the cache is within its limits.
    pub(crate) fn insert(&mut self, digest: Digest, value: V, bytes: usize) {
        if bytes > self.bytes_max || self.get(&digest).is_some() {
            return;
        }

        self.bytes += bytes;
        self.uses += 1;
        self.order.insert(self.uses, digest);
        self.entries.insert(digest, CacheEntry { value, bytes, used: self.uses });

        while self.bytes > self.bytes_max || self.entries.len() > self.entries_max {
            let Some((_, oldest)) = self.order.pop_first() else { break };
            if let Some(evicted) = self.entries.remove(&oldest) {
                self.bytes -= evicted.bytes;
            }
        }
    }

    /// Returns the value, and marks it as recently used.
    pub(crate) fn get(&mut self, digest: &Digest) -> Option<V> {
        let entry = self.entries.get_mut(digest)?;
        // A value that is already the newest needs no update, so repeated runs of one script are
        // cheap.
        if entry.used != self.uses {
            self.order.remove(&entry.used);
            self.uses += 1;
            entry.used = self.uses;
            self.order.insert(self.uses, *digest);
        }
        Some(entry.value.clone())
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.entries.contains_key(digest)
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.order.clear();
        self.bytes = 0;
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

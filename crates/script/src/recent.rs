//! A cache by digest with limits on size and count, which drops the least recently used values.

use crate::script::Digest;
use foldhash::HashMap;
use std::collections::BTreeMap;

#[derive(Debug)]
pub(crate) struct LruCache<V> {
    bytes_max: usize,
    entries_max: usize,
    bytes: usize,
    known: HashMap<Digest, CacheEntry<V>>,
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
            known: HashMap::default(),
            order: BTreeMap::new(),
            uses: 0,
        }
    }

    /// Adds a value of size `bytes`, unless the digest is already cached or the value exceeds the limit by
    /// itself.
    pub(crate) fn insert(&mut self, digest: Digest, value: V, bytes: usize) {
        if bytes > self.bytes_max || self.get(&digest).is_some() {
            return;
        }
        self.bytes += bytes;
        self.uses += 1;
        self.order.insert(self.uses, digest);
        self.known.insert(digest, CacheEntry { value, bytes, used: self.uses });
        while self.bytes > self.bytes_max || self.known.len() > self.entries_max {
            let Some((_, oldest)) = self.order.pop_first() else { break };
            if let Some(gone) = self.known.remove(&oldest) {
                self.bytes -= gone.bytes;
            }
        }
    }

    /// Returns the value, and marks it as recently used.
    pub(crate) fn get(&mut self, digest: &Digest) -> Option<V> {
        let known = self.known.get_mut(digest)?;
        // A value that is already the newest needs no update, so repeated runs of one script are
        // cheap.
        if known.used != self.uses {
            self.order.remove(&known.used);
            self.uses += 1;
            known.used = self.uses;
            self.order.insert(self.uses, *digest);
        }
        Some(known.value.clone())
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.known.contains_key(digest)
    }

    pub(crate) fn clear(&mut self) {
        self.known.clear();
        self.order.clear();
        self.bytes = 0;
    }

    pub(crate) fn len(&self) -> usize {
        self.known.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

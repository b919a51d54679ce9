//! Detects repeated keys in bounded memory.

use std::collections::HashSet;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

/// The minimum number of keys that are remembered. This nearly fills a table of 2^20 entries.
const GENERATION: usize = 900_000;

/// The hashes of the latest keys.
#[derive(Default)]
pub(crate) struct RecentKeys {
    current: HashSet<u128>,
    previous: HashSet<u128>,
    /// Whether some keys are no longer remembered.
    pub(crate) has_forgotten: bool,
}

pub(crate) fn key_hash(namespace: &str, key: &[u8]) -> u128 {
    xxh3_128_with_seed(key, xxh3_64(namespace.as_bytes()))
}

impl RecentKeys {
    pub(crate) fn contains(&self, namespace: &str, key: &[u8]) -> bool {
        let hash = key_hash(namespace, key);
        self.current.contains(&hash) || self.previous.contains(&hash)
    }

    /// Remembers a key, and returns whether it is new. To bound memory, only two generations of keys are kept, and the
    /// older one is forgotten when the current one is full.
    pub(crate) fn insert(&mut self, namespace: &str, key: &[u8]) -> bool {
        if self.current.len() == GENERATION {
            self.has_forgotten |= !self.previous.is_empty();
            std::mem::swap(&mut self.current, &mut self.previous);
            self.current.clear();
        }
        let hash = key_hash(namespace, key);
        self.current.insert(hash) && !self.previous.contains(&hash)
    }
}

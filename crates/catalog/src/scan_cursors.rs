//! `SCAN` cursors. A cursor is a number and too small to hold a key, so it is a hash of the key at which a
//! call ended. Nodes cache a bounded number of the cursors that they issue, and resolve any other cursor by
//! searching their keys. A cursor is therefore valid on any node and across restarts.

use bytes::Bytes;
use std::collections::VecDeque;
use std::collections::hash_map::{Entry, HashMap};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of bits in a cursor. JavaScript clients round larger numbers.
pub const CURSOR_BITS: u32 = 53;

/// The maximum number of cached cursors. The oldest is evicted first.
const CURSORS_MAX: usize = 16_384;

/// The maximum total size of the keys of cached cursors. The oldest is evicted first.
const CURSORS_BYTES_MAX: usize = 16 << 20;

/// Returns the cursor for a key. It is never zero.
pub fn cursor_of(namespace: u16, key: &[u8]) -> u64 {
    (xxh3_64_with_seed(key, namespace.into()) >> (u64::BITS - CURSOR_BITS)).max(1)
}

/// Returns whether `cursor` refers to `key`. Also accepts the 63-bit cursors that nodes of the first release
/// issue.
pub fn is_cursor_of(cursor: u64, namespace: u16, key: &[u8]) -> bool {
    cursor == cursor_of(namespace, key) || cursor == xxh3_64_with_seed(key, namespace.into()) >> 1
}

/// A node's cache from namespace and cursor to key.
#[derive(Default)]
pub struct ScanCursors {
    keys: HashMap<(u16, u64), Bytes>,
    ages: VecDeque<(u16, u64)>,
    bytes: usize,
}

impl ScanCursors {
    /// Caches a key and returns its cursor.
    pub fn add(&mut self, namespace: u16, key: &Bytes) -> u64 {
        let cursor = cursor_of(namespace, key);
        self.remember(namespace, cursor, key);
        cursor
    }

    /// Caches a key under a cursor. If two keys have the same cursor, the lower one is kept, so that a scan
    /// resuming after it skips nothing. Evicts the oldest cursors if the cache is then too large.
    pub fn remember(&mut self, namespace: u16, cursor: u64, key: &Bytes) {
        match self.keys.entry((namespace, cursor)) {
            Entry::Occupied(known) if known.get() <= key => return,
            Entry::Occupied(mut known) => {
                let former = known.insert(key.clone());
                self.bytes = self.bytes + key.len() - former.len();
            }
            Entry::Vacant(free) => {
                free.insert(key.clone());
                self.ages.push_back((namespace, cursor));
                self.bytes += key.len();
            }
        }

        while self.keys.len() > CURSORS_MAX || self.bytes > CURSORS_BYTES_MAX {
            let Some(oldest) = self.ages.pop_front() else { break };
            self.bytes -= self.keys.remove(&oldest).map_or(0, |key| key.len());
        }
    }

    /// Returns the key of a cursor, if it is cached.
    pub fn get(&self, namespace: u16, cursor: u64) -> Option<Bytes> {
        self.keys.get(&(namespace, cursor)).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_recent_cursors_are_cached() {
        let mut scan_cursors = ScanCursors::default();
        let key = |number: usize| Bytes::from(format!("{number}"));
        let first = scan_cursors.add(7, &key(0));
        assert_eq!((scan_cursors.add(7, &key(0)), scan_cursors.get(7, first)), (first, Some(key(0))));
        assert_eq!(scan_cursors.get(8, first), None, "another namespace's");
        for number in 1..=CURSORS_MAX {
            scan_cursors.add(7, &key(number));
        }
        assert_eq!((scan_cursors.get(7, first), scan_cursors.keys.len()), (None, CURSORS_MAX));
        let large = (0..300_u16).map(|number| vec![number as u8; 60_000 + usize::from(number)]);
        let last = large.map(|key| scan_cursors.add(7, &key.into())).last().unwrap();
        assert!(scan_cursors.bytes <= CURSORS_BYTES_MAX && scan_cursors.get(7, last).is_some());
        assert_eq!(scan_cursors.bytes, scan_cursors.keys.values().map(Bytes::len).sum::<usize>());
    }
}

//! Remembers the streams on which consumer groups may be blocked.
//!
//! Their readers must be woken if the stream is overwritten. Commands such as `SET` do not read the value that
//! they replace, and this table lets them look it up for these few keys only.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use xxhash_rust::xxh3::xxh3_64;

const ENTRIES: usize = 1 << 14;

/// A direct-mapped table with fingerprints of the keys for which this node has evaluated `XREADGROUP`. If a key
/// is displaced by another, its readers notice an overwrite at their next periodic retry.
#[derive(Default)]
pub(crate) struct GroupStreams(OnceLock<Box<[AtomicU32]>>);

impl GroupStreams {
    pub(crate) fn insert(&self, key: &[u8]) {
        let table = self.0.get_or_init(|| (0..ENTRIES).map(|_| AtomicU32::new(0)).collect());
        if let Some((entry, fingerprint)) = locate(table, key) {
            entry.store(fingerprint, Relaxed);
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let found = self.0.get().and_then(|table| locate(table, key));
        found.is_some_and(|(entry, fingerprint)| entry.load(Relaxed) == fingerprint)
    }
}

/// Returns the entry and the fingerprint of a key.
fn locate<'t>(table: &'t [AtomicU32], key: &[u8]) -> Option<(&'t AtomicU32, u32)> {
    let hash = xxh3_64(key);
    Some((table.get(hash as usize % ENTRIES)?, (hash >> 32) as u32))
}

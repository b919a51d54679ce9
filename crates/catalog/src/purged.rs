//! Identifies the entries that are covered by purge markers, the range deletions that let compaction drop a
//! collection's elements. Comparisons of replicas must ignore these entries, because each replica drops them
//! at a different time.

use crate::Result;
use crate::keys::PURGE_KEYS;
use kvorum_engine::{Direction, PurgeRange, Tree, View};

/// A filter that matches purge markers and the entries that they cover. Keys must be queried in ascending
/// order.
pub struct PurgeFilter {
    /// The purged key ranges that the iteration has not reached yet, in descending order of their start.
    coming: Vec<PurgeRange>,
    active: Vec<PurgeRange>,
}

impl PurgeFilter {
    /// Builds the filter from the purge markers (range deletions) that are visible in `view`. May block on
    /// the disk.
    pub fn read(tree: &Tree, view: &View<'_>) -> Result<PurgeFilter> {
        PurgeFilter::of_collection(tree, view, &[])
    }

    /// Like [`read`](PurgeFilter::read), but only for the collections whose id begins with `incarnation`.
    pub fn of_collection(tree: &Tree, view: &View<'_>, incarnation: &[u8]) -> Result<PurgeFilter> {
        let mut coming = Vec::new();
        for entry in tree.prefix(&[&[PURGE_KEYS.marker], incarnation].concat(), view, Direction::Forward)? {
            let (key, found) = entry?;
            coming.extend(PURGE_KEYS.range(&key, found.version, &found.value));
        }

        coming.reverse();
        Ok(PurgeFilter { coming, active: Vec::new() })
    }

    /// Returns whether an entry is a purge marker or is covered by one.
    ///
    /// A purge marker deletes the older versions in a range of keys. Keys must be passed in ascending order,
    /// because ranges that end before `key` are discarded.
    pub fn has(&mut self, key: &[u8], version: u64) -> bool {
        if key.starts_with(&[PURGE_KEYS.marker]) {
            return true;
        }

        while self.coming.last().is_some_and(|next| *next.start <= *key) {
            self.active.extend(self.coming.pop());
        }
        self.active.retain(|range| range.end.as_ref().is_none_or(|end| *key < **end));
        self.active.iter().any(|range| version < range.below)
    }
}

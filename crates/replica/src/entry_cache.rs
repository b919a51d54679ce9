//! A cache of the values of a leader's latest items, so that they can be resent without reading the disk.

use crate::write_set::Payload;
use kvorum_sync::OpId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The total size of the items that several replicas have cached for resending. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct CachedBytes(Arc<AtomicUsize>);

#[derive(Debug)]
pub(super) struct EntryCache {
    payloads: BTreeMap<OpId, Payload>,
    total: CachedBytes,
    /// The size of the cached values above the commit index.
    flight_bytes: usize,
    commit_index: OpId,
}

impl EntryCache {
    pub(super) fn new(total: CachedBytes) -> EntryCache {
        EntryCache { payloads: BTreeMap::new(), total, flight_bytes: 0, commit_index: OpId::ZERO }
    }

    pub(super) fn add(&mut self, op: OpId, payload: Payload) {
        self.total.0.fetch_add(payload.len(), Relaxed);
        self.flight_bytes += payload.len();
        let replaced = self.payloads.insert(op, payload);
        debug_assert!(replaced.is_none(), "an item is proposed once");
    }

    pub(super) fn get(&self, op: OpId) -> Option<&Payload> {
        self.payloads.get(&op)
    }

    /// Returns the size in bytes of the items that are not known to be committed.
    pub(super) fn flight_bytes(&self) -> usize {
        self.flight_bytes
    }

    /// Records the commit index, and evicts the oldest committed items until the cache is within the limits.
    /// `bytes_max` is for all caches together. Items in flight are never evicted.
    pub(super) fn commit_and_evict(&mut self, commit_index: OpId, items_max: usize, bytes_max: usize) {
        if commit_index > self.commit_index {
            use std::ops::Bound::{Excluded, Included};
            let newly_committed = self.payloads.range((Excluded(self.commit_index), Included(commit_index)));
            self.flight_bytes -= newly_committed.map(|(_, payload)| payload.len()).sum::<usize>();
            self.commit_index = commit_index;
        }

        while self.total.0.load(Relaxed) > bytes_max || self.payloads.len() > items_max {
            if !self.evict_oldest(self.commit_index) {
                break;
            }
        }
    }

    /// Evicts the committed items up to `op`.
    pub(super) fn forget_upto(&mut self, op: OpId) {
        while self.evict_oldest(op.min(self.commit_index)) {}
    }

    /// Evicts the oldest item unless it is above `op_max`, and returns whether it did.
    fn evict_oldest(&mut self, op_max: OpId) -> bool {
        let Some(first) = self.payloads.first_entry().filter(|first| *first.key() <= op_max) else {
            return false;
        };

        let evicted = first.remove();
        self.total.0.fetch_sub(evicted.len(), Relaxed);
        true
    }

    pub(super) fn clear(&mut self) {
        *self = EntryCache::new(self.total.clone());
    }
}

impl Drop for EntryCache {
    fn drop(&mut self) {
        while self.evict_oldest(OpId::MAX) {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write_set::WriteSet;
    use kvorum_engine::Attributes;

    fn payload() -> Payload {
        let mut writes = WriteSet::new();
        writes.put(b"key", &[7; 100], Attributes::default());
        writes.finish()
    }

    /// Regression test: each group had the whole limit, so a leader of many namespaces exceeded its memory setting.
    #[test]
    fn all_groups_share_the_limit() {
        let total = CachedBytes::default();
        let op = OpId::from_version(1);
        let mut caches: Vec<_> = (0..10).map(|_| EntryCache::new(total.clone())).collect();
        for cache in &mut caches {
            cache.add(op, payload());
            cache.commit_and_evict(op, 100, 3 * payload().len());
        }
        assert_eq!(caches.iter().filter(|cache| cache.get(op).is_some()).count(), 3);

        caches[0].forget_upto(op);
        caches[1].clear();
        caches.truncate(2);
        assert_eq!(total.0.load(Relaxed), 0);
    }

    #[test]
    fn the_oldest_committed_items_are_evicted_but_none_in_flight() {
        let mut recent = EntryCache::new(CachedBytes::default());
        let each = payload().len();
        for version in 1..=4 {
            recent.add(OpId::from_version(version), payload());
        }
        recent.commit_and_evict(OpId::ZERO, 0, 0);
        assert_eq!(recent.flight_bytes(), 4 * each, "nothing is committed");
        recent.commit_and_evict(OpId::from_version(3), 4, 2 * each);
        assert_eq!(recent.flight_bytes(), each);
        let held: Vec<bool> = (1..=4).map(|v| recent.get(OpId::from_version(v)).is_some()).collect();
        assert_eq!(held, [false, false, true, true]);
        recent.commit_and_evict(OpId::from_version(3), 1, usize::MAX);
        assert!(recent.get(OpId::from_version(3)).is_none() && recent.get(OpId::from_version(4)).is_some());
    }
}

//! A cache of the values of a leader's latest items, so that they can be resent without reading the disk.

use crate::write_set::Payload;
use kvorum_sync::OpId;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct EntryCache {
    payloads: BTreeMap<OpId, Payload>,
    bytes: usize,
    /// The size of the cached values above the commit index.
    flight_bytes: usize,
    commit_index: OpId,
}

impl EntryCache {
    pub(super) fn add(&mut self, op: OpId, payload: Payload) {
        self.bytes += payload.len();
        self.flight_bytes += payload.len();
        self.payloads.insert(op, payload);
    }

    pub(super) fn get(&self, op: OpId) -> Option<&Payload> {
        self.payloads.get(&op)
    }

    /// Returns the size in bytes of the items that are not known to be committed.
    pub(super) fn flight_bytes(&self) -> usize {
        self.flight_bytes
    }

    /// Records the commit index, and evicts the oldest committed items until the cache is within the limits.
    /// Items in flight are never evicted.
    pub(super) fn committed(&mut self, commit_index: OpId, items_max: usize, bytes_max: usize) {
        if commit_index > self.commit_index {
            use std::ops::Bound::{Excluded, Included};
            let landed = self.payloads.range((Excluded(self.commit_index), Included(commit_index)));
            self.flight_bytes -= landed.map(|(_, payload)| payload.len()).sum::<usize>();
            self.commit_index = commit_index;
        }
        while (self.bytes > bytes_max || self.payloads.len() > items_max)
            && let Some(first) = self.payloads.first_entry().filter(|first| *first.key() <= self.commit_index)
        {
            self.bytes -= first.remove().len();
        }
    }

    pub(super) fn clear(&mut self) {
        *self = EntryCache::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write_set::WriteSet;
    use kvorum_engine::Attributes;

    #[test]
    fn the_oldest_committed_items_are_evicted_but_none_in_flight() {
        let mut recent = EntryCache::default();
        let payload = || {
            let mut writes = WriteSet::new();
            writes.put(b"key", &[7; 100], Attributes::default());
            writes.finish()
        };
        let each = payload().len();
        for version in 1..=4 {
            recent.add(OpId::from_version(version), payload());
        }
        recent.committed(OpId::ZERO, 0, 0);
        assert_eq!(recent.flight_bytes(), 4 * each, "nothing is committed");
        recent.committed(OpId::from_version(3), 4, 2 * each);
        assert_eq!(recent.flight_bytes(), each);
        let held: Vec<bool> = (1..=4).map(|v| recent.get(OpId::from_version(v)).is_some()).collect();
        assert_eq!(held, [false, false, true, true]);
        recent.committed(OpId::from_version(3), 1, usize::MAX);
        assert!(recent.get(OpId::from_version(3)).is_none() && recent.get(OpId::from_version(4)).is_some());
    }
}

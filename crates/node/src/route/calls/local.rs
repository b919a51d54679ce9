//! The replies of a call whose gateway node is the leader itself.
//!
//! Such a node can lose the outcome of the call, when it loses its leadership, but not its memory. So it keeps
//! long [records](super::record) there, and replicates only which commands have run.

use super::record::read_entries;
use crate::route::wire::forward_codec::CommandOutcome;
use bytes::Bytes;
use kvorum_execute::codec::Reader;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The size of all records that a node keeps. Further ones are replicated. They then count towards the replication window,
/// which keeps the leader from producing replies faster than it can send them.
const KEPT_BYTES_MAX: usize = 2 << 20;

/// The size of the records that a node keeps for all its calls.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeptBytes(Arc<AtomicUsize>);

/// The long records of one call. They are freed with the call.
#[derive(Debug, Clone)]
pub(crate) struct LocalRecords(Arc<Kept>);

#[derive(Debug)]
struct Kept {
    /// The entries of each record, with the index of its first command.
    records: Mutex<Vec<(u32, Bytes)>>,
    total: KeptBytes,
}

impl Drop for Kept {
    fn drop(&mut self) {
        for (_, entries) in self.records.get_mut() {
            self.total.0.fetch_sub(entries.len(), Relaxed);
        }
    }
}

impl LocalRecords {
    pub(crate) fn new(total: &KeptBytes) -> LocalRecords {
        LocalRecords(Arc::new(Kept { records: Mutex::default(), total: total.clone() }))
    }

    /// Keeps the entries of a record, unless the node has too many. This must precede the proposal of its item.
    #[must_use]
    pub(super) fn try_keep(&self, first: u32, entries: &[u8]) -> bool {
        let with_entries =
            |total: usize| Some(total + entries.len()).filter(|total| *total <= KEPT_BYTES_MAX);
        if self.0.total.0.try_update(Relaxed, Relaxed, with_entries).is_err() {
            return false;
        }

        self.0.records.lock().push((first, Bytes::copy_from_slice(entries)));
        true
    }

    /// Fills in `committed`, the outcomes from a call's committed log items, with the long replies that were kept in
    /// memory instead of being replicated. Kept replies beyond its end belong to cancelled items, and are ignored.
    pub(super) fn complete(&self, committed: &mut [CommandOutcome]) {
        for (first, entries) in self.0.records.lock().iter() {
            let mut outcomes = Vec::new();
            read_entries(&mut Reader::new(entries.clone()), &mut outcomes)
                .expect("this node has encoded the entries");

            let places = committed.iter_mut().skip(*first as usize);
            for (place, outcome) in places.zip(outcomes) {
                *place = outcome;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: a leader kept any amount of replies for its own clients. Their items were then small, so the replication
    /// window did not stop it, and many pops of large values took three times its memory setting.
    #[test]
    fn the_records_of_all_calls_share_one_limit() {
        let total = KeptBytes::default();
        let first = LocalRecords::new(&total);
        let second = LocalRecords::new(&total);
        let half = vec![0; KEPT_BYTES_MAX / 2];
        assert!(first.try_keep(0, &half) && second.try_keep(0, &half));
        assert!(!second.try_keep(1, &[0]));

        drop(first);
        assert!(second.try_keep(1, &half));
    }
}

//! The replies of a call whose gateway node is the leader itself.
//!
//! Such a node can lose the outcome of the call, when it loses its leadership, but not its memory. So it keeps
//! [records](super::record) of medium size there, and replicates only which commands have run.

use super::record::read_entries;
use crate::route::wire::forward_codec::CommandOutcome;
use bytes::Bytes;
use kvorum_execute::Reader;
use parking_lot::Mutex;
use std::sync::Arc;

/// The entries of a call's long records, each with the index of its first command. They are freed with the call.
#[derive(Debug, Clone, Default)]
pub(crate) struct LocalRecords(Arc<Mutex<Vec<(u32, Bytes)>>>);

impl LocalRecords {
    /// Keeps the entries of a record. This must precede the proposal of its item.
    pub(super) fn keep(&self, first: u32, entries: Bytes) {
        self.0.lock().push((first, entries));
    }

    /// Adds the replies to the outcomes that the committed records have. The other records belong to cancelled items.
    pub(super) fn complete(&self, committed: &mut [CommandOutcome]) {
        for (first, entries) in self.0.lock().iter() {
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

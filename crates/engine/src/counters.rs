//! Internal counters, reported through [`StoreStats`](crate::StoreStats).

use crate::types::Kind;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Totals since the store was opened.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) batches: AtomicU64,
    /// The total size of all written batches, as encoded in the log.
    pub(crate) record_bytes: AtomicU64,
    pub(crate) late: AtomicU64,
    pub(crate) retracts: AtomicU64,
    pub(crate) flushes: AtomicU64,
    pub(crate) flushed_bytes: AtomicU64,
}

impl Counters {
    /// Counts an operation. The caller holds the writer lock, so a plain load and store suffice.
    pub(crate) fn operation(&self, kind: Kind, late: bool) {
        let add = |counter: &AtomicU64| counter.store(counter.load(Relaxed) + 1, Relaxed);
        if late {
            add(&self.late);
        }
        if kind == Kind::Retract {
            add(&self.retracts);
        }
    }
}

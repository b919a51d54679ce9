//! Counts and logs the writes whose clients were told that the outcome is unknown.

use crate::base::counters;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The number of writes with an unknown outcome, over all protocols.
#[derive(Debug, Default)]
pub(crate) struct UnknownOutcomes(AtomicU64);

impl UnknownOutcomes {
    /// Records `writes` that have an unknown outcome for the same reason. `trace_id` may be empty.
    #[cold]
    pub(crate) fn record(&self, writes: usize, reason: &str, trace_id: &str) {
        counters::add(&self.0, writes);
        tracing::warn!(event = "outcome_unknown", trace_id, "the outcome of a write is unknown: {reason}");
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub(super) fn reset(&self) {
        self.0.store(0, Relaxed);
    }
}

//! Remembers whether commands have recently had to wait for a latch.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// The number of times that one wait is reported.
const REPORTS: u32 = 256;

#[derive(Default)]
pub(crate) struct Contention {
    reports_left: AtomicU32,
}

impl Contention {
    /// Records that a latch was held by another thread.
    #[cold]
    pub(crate) fn note(&self) {
        self.reports_left.store(REPORTS, Relaxed);
    }

    /// Returns whether there was a wait within the last [`REPORTS`] calls. Concurrent calls may count as one.
    pub(crate) fn is_recent(&self) -> bool {
        let Some(left) = self.reports_left.load(Relaxed).checked_sub(1) else { return false };
        self.reports_left.store(left, Relaxed);
        true
    }
}

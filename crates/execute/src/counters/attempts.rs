//! Counts how often requests are evaluated again.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The attempts of a node's requests after their first. Waiting for other requests or for capacity is no attempt.
#[derive(Debug, Default)]
pub struct Attempts {
    total: AtomicU64,
    most: AtomicU64,
}

impl Attempts {
    /// Records that a request begins its attempt with this number.
    pub(crate) fn note(&self, number: u64) {
        self.total.fetch_add(1, Relaxed);
        self.most.fetch_max(number, Relaxed);
    }

    /// Returns the number of attempts of all requests.
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    /// Returns the highest number of attempts of one request.
    pub fn most(&self) -> u64 {
        self.most.load(Relaxed)
    }
}

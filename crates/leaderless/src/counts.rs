//! A node's statistics for available namespaces.

use super::service::LeaderlessService;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Counters since the node started.
#[derive(Default)]
pub(super) struct LeaderlessStats {
    /// Acknowledged writes that lost against an existing entry with a higher version.
    pub(super) superseded: AtomicU64,
    /// Entries that a read found missing or outdated on a replica.
    pub(super) repaired: AtomicU64,
    /// Hints stored for replicas that did not respond.
    pub(super) hinted: AtomicU64,
    /// Hints delivered.
    pub(super) delivered: AtomicU64,
    /// Entries copied by anti-entropy.
    pub(super) moved: AtomicU64,
    /// Writes rejected because their version was too far in the future.
    pub(super) ahead: AtomicU64,
}

pub(super) fn add(counter: &AtomicU64, more: usize) {
    counter.fetch_add(more as u64, Relaxed);
}

impl LeaderlessService {
    /// Returns the statistics as pairs of name and value.
    pub fn figures(&self) -> Vec<(&'static str, u64)> {
        let counts = &self.counts;
        let rebuilding = self.opened().iter().filter(|(_, replica)| !replica.is_complete()).count();
        let (hint_bytes, dropped) = {
            let hints = self.hints.lock();
            (hints.all_bytes(), hints.dropped())
        };

        vec![
            ("writes_superseded", counts.superseded.load(Relaxed)),
            ("entries_repaired", counts.repaired.load(Relaxed)),
            ("entries_compared_and_moved", counts.moved.load(Relaxed)),
            ("versions_refused_ahead", counts.ahead.load(Relaxed)),
            ("hints_kept", counts.hinted.load(Relaxed)),
            ("hints_delivered", counts.delivered.load(Relaxed)),
            ("hints_dropped", dropped),
            ("hint_bytes", hint_bytes),
            ("namespaces_rebuilding", rebuilding as u64),
        ]
    }
}

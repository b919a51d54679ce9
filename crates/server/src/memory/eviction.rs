//! Disconnects clients when others wait for their memory.
//!
//! Stalled clients go first, as many at once as the waiting connections need, so that the wait does not grow with their
//! number. If none has stalled, none progresses and no memory is released, the largest user goes.

use super::{Account, EVICTION_DELAY, Memory};
use crate::base::{counters, time};
use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::timeout;

/// The maximum time for which a shortage of memory disconnects no client while a client progresses, or a
/// reply is being read from the disk. Either releases its memory by itself, unless it is very slow.
pub(super) const SPARED_FOR: Duration = Duration::from_secs(10);

/// The interval between two searches for stalled clients, while connections wait for memory.
pub(super) const SEARCH_EVERY: Duration = Duration::from_millis(100);

impl Memory {
    /// Waits until `is_relieved`, a condition that depends on free memory, holds. Meanwhile it disconnects stalled
    /// clients, and also the largest user if no memory is released for too long.
    pub(super) async fn until(&self, is_relieved: impl Fn() -> bool) {
        let mut released_at = time::now();
        while !is_relieved() {
            // Check again after subscribing, so that a release in between is not missed.
            let relieved = self.relieved.notified();
            if is_relieved() {
                return;
            }

            self.evict_stalled();
            // A client that still sends or reads will release its memory by itself, so it gets more time.
            let is_progressing = || self.accounts.lock().values().any(|account| account.is_progressing());
            let waited = released_at.elapsed();
            if waited >= SPARED_FOR || (waited >= EVICTION_DELAY && !is_progressing()) {
                self.evict_largest();
            }

            if timeout(SEARCH_EVERY, relieved).await.is_ok() {
                released_at = time::now();
            }
        }
    }

    /// Disconnects stalled clients, the largest first, until their memory suffices for all waiting connections. It
    /// spares clients with `CLIENT NO-EVICT`. Every waiting connection calls it, so it searches at most once in
    /// `SEARCH_EVERY`.
    fn evict_stalled(&self) {
        let now = time::now();
        let mut searched_at = self.searched_at.lock();
        if searched_at.is_some_and(|at| now.duration_since(at) < SEARCH_EVERY) {
            return;
        }
        *searched_at = Some(now);

        let accounts = self.accounts.lock();
        let has_stalled = |account: &&Account| !account.is_spared() && account.has_stalled(now);
        let stalled = accounts.values().map(|account| &**account).filter(has_stalled);
        let mut stalled: Vec<_> = stalled.map(|account| (account.own_bytes(), account)).collect();
        stalled.sort_by_key(|(bytes, _)| Reverse(*bytes));

        let mut missing =
            (self.held_bytes() + self.wanted_bytes.load(Relaxed)).saturating_sub(self.bytes_max);
        for (bytes, account) in stalled {
            if missing == 0 || bytes == 0 {
                break;
            }
            // A client that is already being disconnected will release its memory too.
            missing = missing.saturating_sub(bytes);
            self.queue.lock().note_stalled();
            self.disconnect(account, "it is too slow while others wait for client memory");
        }
    }

    /// Disconnects the client with the largest memory use, at most one in [`EVICTION_DELAY`], since its memory is
    /// released a moment later. It spares clients with `CLIENT NO-EVICT`, and for a limited time does nothing while a
    /// reply is being fetched for any client.
    pub(crate) fn evict_largest(&self) {
        let accounts = self.accounts.lock();
        let now = time::now();
        if self.closed_at.lock().is_some_and(|at| now.duration_since(at) < EVICTION_DELAY) {
            return;
        }

        // Such a reply releases its memory by itself, which may end the shortage.
        if accounts.values().any(|account| account.is_fetching_reply()) {
            let since = *self.spared_since.lock().get_or_insert(now);
            if now.duration_since(since) < SPARED_FOR {
                return;
            }
        }

        let is_candidate = |account: &&Account| {
            account.own_bytes() > 0 && !account.is_spared() && account.task.lock().is_some()
        };
        let candidates = accounts.values().map(|account| &**account).filter(is_candidate);
        if let Some(largest) = candidates.max_by_key(|account| account.own_bytes()) {
            self.disconnect(largest, "it was the largest user of client memory");
        }
    }

    /// Closes the connection of `account` to free its memory, and logs `why`. Does nothing if that has already been
    /// done.
    fn disconnect(&self, account: &Account, why: &str) {
        let Some(task) = account.task.lock().take() else { return };
        // Restart the pause between two evictions, and the time for which a reply that is being fetched defers one.
        *self.closed_at.lock() = Some(time::now());
        *self.spared_since.lock() = None;
        counters::add(&self.counters.closed_over_limit, 1);
        tracing::warn!(
            event = "client_closed",
            "closed the connection of {}: {why}, with {} of {} bytes; the limit is {}",
            account.peer,
            account.held_bytes.load(Relaxed),
            self.held_bytes(),
            self.bytes_max
        );
        task.abort();
    }
}

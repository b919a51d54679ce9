//! Keys that expire soon. They are only tracked while expiry notifications are enabled or
//! client-side caching is in use; otherwise compaction removes them in its own time.
//!
//! Keys are added as they are written. Earlier ones are found by a scan of all keys, which is
//! repeated when the queue had to drop some, when the shards that this node leads or the tracked
//! types of keys change, and at intervals, because this node does not see what another leader wrote
//! shortly before a leader change.

use bytes::Bytes;
use kvorum_catalog::NamespaceId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// Limit for the tracked keys in bytes.
const KEYS_BYTES_MAX: usize = 16 << 20;

/// Estimated overhead of a key in bytes.
const KEY_OVERHEAD_BYTES: usize = 96;

/// The maximum number of expired keys that are taken from the queue at a time.
const AT_ONCE: usize = 1_000;

/// How long the result of a scan for keys that expire soon stays valid.
const GOOD_FOR_MS: u64 = 600_000;

/// The interval for checking which shards this node leads, which is slow if there are many.
const CHECK_EVERY_MS: u64 = 1_000;

/// A new scan starts this long before the end of the tracked period.
const AHEAD_MS: u64 = 10_000;

/// The types of keys that are tracked in a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TrackedTypes {
    All,
    /// Only the expiry of hash fields is reported, so keys of other types need no tracking.
    Hashes,
}

/// The namespaces, types of keys and shards that a scan for keys that expire soon covers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Scope {
    pub(super) namespaces: Vec<(NamespaceId, TrackedTypes)>,
    /// The namespace and index of each shard that this node leads; `None` if it is standalone.
    pub(super) led: Option<BTreeSet<(String, u16)>>,
}

/// The keys that expire next.
#[derive(Default)]
pub(crate) struct ExpiryQueue(Mutex<QueueState>);

#[derive(Default)]
struct QueueState {
    /// The tracked keys in order of expiry, as (last millisecond in which the key exists, namespace name,
    /// key).
    keys: BTreeSet<(u64, Arc<str>, Bytes)>,
    bytes: usize,
    /// All keys that expire before this time are in `keys`.
    until: u64,
    /// Time of the last scan; 0: none yet.
    read_at: u64,
    /// The time of the last check of which namespaces and shards must be tracked.
    checked_at: u64,
    /// The namespaces and shards that the last scan for expiring keys covered.
    scope: Scope,
}

impl ExpiryQueue {
    /// Tracks a key that expires at `expires_at`, unless that is beyond the period that the queue covers. If the queue
    /// gets too large, the keys that expire last are dropped, and the period ends before them.
    pub(super) fn add(&self, database: &Arc<str>, key: &[u8], expires_at: u64) {
        let mut state = self.0.lock();
        // The covered period is known only once a scan has begun.
        let has_scanned = state.read_at > 0;
        if expires_at >= state.until && has_scanned {
            return;
        }

        if state.keys.insert((expires_at, Arc::clone(database), Bytes::copy_from_slice(key))) {
            state.bytes += key.len() + KEY_OVERHEAD_BYTES;
        }

        while state.bytes > KEYS_BYTES_MAX
            && let Some((dropped_expiry, _, key)) = state.keys.pop_last()
        {
            state.bytes -= key.len() + KEY_OVERHEAD_BYTES;
            state.until = dropped_expiry;
        }
    }

    /// Removes all keys and stops tracking.
    pub(super) fn clear(&self) {
        *self.0.lock() = QueueState::default();
    }

    /// Returns whether the set of namespaces and shards to track was checked within the last
    /// `CHECK_EVERY_MS`.
    pub(super) fn is_scope_fresh(&self, now_ms: u64) -> bool {
        self.0.lock().checked_at.abs_diff(now_ms) < CHECK_EVERY_MS
    }

    /// Forces a new check of the scope (the keys that a scan must cover), even if the last check was recent.
    pub(super) fn invalidate_scope(&self) {
        self.0.lock().checked_at = 0;
    }

    /// Returns whether the last scan for expiring keys is still valid for the namespaces and shards in
    /// `scope`. Also records the time of this check for `is_scope_fresh`.
    pub(super) fn is_complete(&self, scope: &Scope, now_ms: u64) -> bool {
        let mut state = self.0.lock();
        let was_set_back = now_ms < state.checked_at.max(state.read_at);
        state.checked_at = now_ms;

        let is_fresh = !was_set_back && state.read_at > 0 && state.read_at + GOOD_FOR_MS > now_ms;
        is_fresh && state.until > now_ms + AHEAD_MS && state.scope == *scope
    }

    /// Records the start of a scan. Keys written in the meantime are added by the writes
    /// themselves.
    pub(super) fn begin(&self, scope: &Scope, now_ms: u64) {
        let mut state = self.0.lock();
        state.until = u64::MAX;
        state.read_at = now_ms.max(1);
        state.scope = scope.clone();
    }

    /// Removes and returns expired keys with the names of their namespaces, up to a limit. `skipped` holds the times that a
    /// step of the clock has jumped over. Keys that expire in it may not be due yet, and are only removed.
    pub(super) fn take(&self, now_ms: u64, skipped: &Range<u64>) -> Vec<(Arc<str>, Bytes)> {
        let mut state = self.0.lock();
        let mut taken = Vec::new();

        while taken.len() < AT_ONCE
            && state.keys.first().is_some_and(|(expires_at, _, _)| *expires_at < now_ms)
        {
            let Some((expires_at, database, key)) = state.keys.pop_first() else { break };
            state.bytes -= key.len() + KEY_OVERHEAD_BYTES;
            if !skipped.contains(&expires_at) {
                taken.push((database, key));
            }
        }

        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_returned_once_expired_and_the_latest_are_evicted_when_full() {
        let (due, zero) = (ExpiryQueue::default(), Arc::<str>::from("0"));
        for at in [30, 10, 20] {
            due.add(&zero, format!("k{at}").as_bytes(), at);
        }
        let names =
            |taken: Vec<(Arc<str>, Bytes)>| -> Vec<Bytes> { taken.into_iter().map(|(_, key)| key).collect() };
        assert_eq!(
            names(due.take(10, &(0..0))),
            Vec::<Bytes>::new(),
            "it lives through its last millisecond"
        );
        assert_eq!(names(due.take(21, &(0..0))), ["k10", "k20"]);
        let long = vec![b'x'; KEYS_BYTES_MAX / 2];
        due.add(&zero, &long, 50);
        due.add(&zero, &long, 40);
        assert_eq!(due.0.lock().until, 50, "all keys are to be read again before that");
        assert_eq!(names(due.take(100, &(0..0))).len(), 2);
        assert_eq!(due.0.lock().bytes, 0);
    }
}

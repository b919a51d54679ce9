//! The state that the commands of an evicting namespace share with its evictor (in `kvorum-node`).
//!
//! Writes are charged to the namespace's balance as in any limited namespace. A low balance wakes the evictor,
//! and an empty one makes writers wait for it instead of failing.

use kvorum_catalog::eviction::Eviction;
use kvorum_catalog::settings::NamespaceSettings;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a write waits for eviction to make space. It is executed afterwards in any case.
pub const SPACE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The number of consecutive measurements without an evictable key after which writers stop waiting. One is
/// not enough, because it misses a write that was charged but not yet stored.
const EMPTY_MEASUREMENTS_MIN: u8 = 2;

/// The eviction state of a namespace.
#[derive(Default)]
pub struct EvictionState {
    is_on: AtomicBool,
    is_volatile: AtomicBool,
    /// The balance below which the evictor has work to do.
    wake_below: AtomicI64,
    /// The number of consecutive measurements that found a nearly full namespace without an evictable key.
    empty_measurements: AtomicU8,
    /// The number of keys that this node has evicted.
    pub evicted: AtomicU64,
    /// Wakes the evictor.
    pub needed: Notify,
    /// Wakes the writers that wait for space.
    pub(super) freed: Notify,
}

/// Returns the policy and the size limit if a namespace with these settings evicts now. While expiry is held,
/// the namespace mirrors another server, and only that server may decide which keys go.
pub fn active_eviction(settings: &NamespaceSettings) -> Option<(Eviction, u64)> {
    let is_on = !settings.eviction.is_off() && settings.expiry_held_since.is_none();
    let bytes_max = settings.bytes_max?;
    is_on.then_some((settings.eviction, bytes_max))
}

impl EvictionState {
    /// Applies new settings, and wakes the evictor and the waiting writers so that they check them.
    pub(super) fn apply_settings(&self, settings: &NamespaceSettings) {
        self.is_volatile.store(settings.eviction == Eviction::VolatileLru, Relaxed);
        self.is_on.store(active_eviction(settings).is_some(), Relaxed);
        self.needed.notify_one();
        self.freed.notify_waiters();
    }

    /// Returns whether the namespace evicts keys.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Returns whether the policy finds nothing to evict, so that the namespace is full at its limit.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_volatile.load(Relaxed) && self.empty_measurements.load(Relaxed) >= EMPTY_MEASUREMENTS_MIN
    }

    /// Records whether the evictor can make room, because it has a key to evict or the namespace is not nearly full.
    pub fn note_progress(&self, is_possible: bool) {
        let next = |count: u8| if is_possible { (count > 0).then_some(0) } else { count.checked_add(1) };
        _ = self.empty_measurements.try_update(Relaxed, Relaxed, next);
    }

    /// Sets the balance below which a write wakes the evictor.
    pub fn set_wake_below(&self, balance: i64) {
        self.wake_below.store(balance, Relaxed);
    }

    /// Returns whether the evictor has work to do at this balance.
    pub fn is_needed_at(&self, balance: i64) -> bool {
        balance < self.wake_below.load(Relaxed) && !self.is_stuck()
    }
}

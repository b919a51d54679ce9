//! The state that the commands of an evicting namespace share with its evictor (`crate::eviction`).
//!
//! Writes are charged to the namespace's balance as in any limited namespace. A low balance wakes the evictor,
//! and an empty one makes writers wait for it instead of failing.

use super::{Namespace, Table};
use kvorum_catalog::eviction::Eviction;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_model::{Args, CommandSpec, Flags};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a write waits for eviction to make space. It is executed afterwards in any case.
pub(crate) const SPACE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The number of consecutive measurements without an evictable key after which writers stop waiting. One is
/// not enough, because it misses a write that was charged but not yet stored.
const EMPTY_MEASUREMENTS_MIN: u8 = 2;

/// The eviction state of a namespace.
#[derive(Default)]
pub(crate) struct EvictionState {
    is_on: AtomicBool,
    is_volatile: AtomicBool,
    /// The balance below which the evictor has work to do.
    wake_below: AtomicI64,
    /// The number of measurements that found no evictable key since the last write of one.
    empty_measurements: AtomicU8,
    /// The number of keys that this node has evicted.
    pub(crate) evicted: AtomicU64,
    /// Wakes the evictor.
    pub(crate) needed: Notify,
    /// Wakes the writers that wait for space.
    pub(super) freed: Notify,
}

/// Returns the policy and the size limit if a namespace with these settings evicts now. While expiry is held,
/// the namespace mirrors another server, and only that server may decide which keys go.
pub(crate) fn active_eviction(settings: &NamespaceSettings) -> Option<(Eviction, u64)> {
    let is_on = !settings.eviction.is_off() && settings.expiry_held_since.is_none();
    settings.bytes_max.filter(|_| is_on).map(|bytes_max| (settings.eviction, bytes_max))
}

/// Returns whether a command can increase the size of its namespace.
fn may_grow(spec: &CommandSpec) -> bool {
    spec.flags.has(Flags::DENYOOM) || spec.runs_scripts() && spec.is_write()
}

impl EvictionState {
    /// Applies new settings.
    pub(super) fn describe(&self, settings: &NamespaceSettings) {
        self.is_volatile.store(settings.eviction == Eviction::VolatileLru, Relaxed);
        self.is_on.store(active_eviction(settings).is_some(), Relaxed);
        self.needed.notify_one();
        self.freed.notify_waiters();
    }

    /// Returns whether the namespace evicts keys.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Returns whether the policy finds nothing to evict, so that the namespace is full at its limit.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_volatile.load(Relaxed) && self.empty_measurements.load(Relaxed) >= EMPTY_MEASUREMENTS_MIN
    }

    /// Records whether the namespace has a key that `volatile-lru` can evict.
    pub(crate) fn note_candidates(&self, has_any: bool) {
        let next = |count: u8| if has_any { (count > 0).then_some(0) } else { count.checked_add(1) };
        _ = self.empty_measurements.fetch_update(Relaxed, Relaxed, next);
    }

    /// Sets the balance below which a write wakes the evictor.
    pub(crate) fn set_wake_below(&self, balance: i64) {
        self.wake_below.store(balance, Relaxed);
    }

    /// Returns whether the evictor has work to do at this balance.
    pub(crate) fn is_needed_at(&self, balance: i64) -> bool {
        balance < self.wake_below.load(Relaxed) && !self.is_stuck()
    }
}

impl Namespace {
    /// Returns whether a write should wait because the namespace is full and eviction is about to make space.
    pub(crate) fn awaits_eviction(&self) -> bool {
        self.eviction.is_on() && self.balance() <= 0 && !self.eviction.is_stuck()
    }

    /// Waits until eviction has made space, but no longer than `time_max`.
    pub(crate) async fn await_eviction(&self, time_max: Duration) {
        let has_space = async {
            loop {
                let freed = self.eviction.freed.notified();
                if !self.awaits_eviction() {
                    return;
                }
                self.eviction.needed.notify_one();
                freed.await;
            }
        };
        _ = tokio::time::timeout(time_max, has_space).await;
    }
}

impl Table {
    /// Returns the namespace if it evicts keys. On a node where none ever has, this costs one load.
    #[inline]
    pub(crate) fn evicting(&self, id: NamespaceId) -> Option<&Namespace> {
        if !self.has_evicting.load(Relaxed) {
            return None;
        }
        self.get(id.id()).filter(|namespace| namespace.eviction.is_on())
    }

    /// Returns the namespace if a command must wait for eviction before it is evaluated.
    #[inline]
    pub(crate) fn awaited_by(&self, id: NamespaceId, spec: &CommandSpec) -> Option<&Namespace> {
        self.evicting(id).filter(|namespace| may_grow(spec) && namespace.awaits_eviction())
    }

    /// Records that a command uses its keys at `now_ms`.
    #[inline]
    pub(crate) fn note_command(&self, id: NamespaceId, spec: &CommandSpec, args: Args<'_>, now_ms: u64) {
        if self.evicting(id).is_some() && !spec.flags.has(Flags::KEEPS_IDLE) {
            spec.keys_of(args).for_each(|key| self.last_uses.note(id.id(), key, now_ms));
        }
    }

    /// Records that keys are used at `now_ms`.
    #[inline]
    pub(crate) fn note_uses<'k>(&self, id: NamespaceId, keys: impl Iterator<Item = &'k [u8]>, now_ms: u64) {
        if self.evicting(id).is_some() {
            keys.for_each(|key| self.last_uses.note(id.id(), key, now_ms));
        }
    }

    /// Records that keys are written at `now_ms`. Each comes with its new expiry time.
    #[inline]
    pub(crate) fn note_writes<'k>(
        &self,
        id: NamespaceId,
        writes: impl Iterator<Item = (&'k [u8], Option<u64>)>,
        now_ms: u64,
    ) {
        let Some(namespace) = self.evicting(id) else { return };
        for (key, expires_at) in writes {
            self.last_uses.note(id.id(), key, now_ms);
            if expires_at.is_some() {
                namespace.eviction.note_candidates(true);
            }
        }
    }
}

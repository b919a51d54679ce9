//! Enforces the `max-size` of a namespace.
//!
//! Every write is charged at once with its full size, also one that another node sends to this one. A
//! measurement corrects the balance for overwritten and deleted data: once a second, and before a write is
//! refused. It leaves the charges of running transactions alone, because it cannot see their writes. Commands that
//! cannot need more space are always executed.
//!
//! In a namespace that evicts, the evictor measures instead, and writes wait for it before they are charged.

use super::usage::{LocalShare, Usage, UsageMeter};
use super::{Namespace, Table};
use kvorum_catalog::settings::{NamespaceSettings, size_text};
use kvorum_catalog::{Error, Mode, NamespaceId, Result};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The value that stands for the remaining space of a namespace without a `max-size` limit.
const UNLIMITED: i64 = i64::MAX;

/// The minimum interval between flushes of a full namespace. Small tables cause extra compactions.
const FLUSHED_EVERY: Duration = Duration::from_secs(3);

/// A write triggers a measurement of its namespace only if the previous one found at least `max-size /
/// REMEASURE_DIVISOR` bytes free. That bounds the cost of measurements per byte written, and a full namespace
/// refuses writes without measuring.
const REMEASURE_DIVISOR: u64 = 16;

/// The space accounting of a namespace.
pub(super) struct Space {
    /// The balance: the number of bytes that may still be written. Negative if the namespace is over its
    /// limit.
    left: AtomicI64,
    /// The sum of all [`PendingCharge`]s. They have been subtracted from `left`.
    pending: AtomicI64,
    /// With eviction: the bytes that other leaders have replicated to this node since the last measurement ended.
    replicated: AtomicI64,
    /// The same for the interval before. The last measurement may have missed those too, because it takes time.
    replicated_before: AtomicI64,
    /// Whether the namespace was last logged as full.
    is_logged_full: AtomicBool,
    /// The time of the last flush for reclaiming space, on the node's monotonic clock.
    flushed_ms: AtomicU64,
    /// The state for measuring the namespace's size. Locked during a measurement.
    meter: Mutex<UsageMeter>,
    /// The result of the last measurement, readable while the next one runs.
    usage: Mutex<Usage>,
}

impl Default for Space {
    fn default() -> Space {
        Space {
            left: AtomicI64::new(UNLIMITED),
            pending: AtomicI64::default(),
            replicated: AtomicI64::default(),
            replicated_before: AtomicI64::default(),
            is_logged_full: AtomicBool::default(),
            flushed_ms: AtomicU64::default(),
            meter: Mutex::default(),
            usage: Mutex::default(),
        }
    }
}

impl Space {
    /// Changes the limit from `former` to `bytes_max`, where `None` is unlimited. The space left moves by their
    /// difference, which keeps the known usage. Without a former limit, the usage is unknown and counts as zero.
    pub(super) fn change_limit(&self, former: Option<u64>, bytes_max: Option<u64>) {
        let Some(bytes_max) = bytes_max.map(signed) else {
            self.left.store(UNLIMITED, Relaxed);
            return;
        };

        match former.map(signed) {
            Some(former) => _ = self.left.fetch_add(bytes_max - former, Relaxed),
            None => self.left.store(bytes_max, Relaxed),
        }
    }

    /// Returns the bytes left under `max-size`, ignoring the charges of running transactions. A measurement of the
    /// namespace's size must not replace those charges, because it does not see their uncommitted writes.
    fn settled_balance(&self) -> i64 {
        self.left.load(Relaxed).saturating_add(self.pending.load(Relaxed))
    }
}

/// What a running transaction has been charged in one namespace. It is given back on drop, or else a transaction that
/// wrote nothing would make the next writes fail.
pub(crate) struct PendingCharge<'n> {
    namespace: &'n Namespace,
    bytes: u64,
}

impl<'n> PendingCharge<'n> {
    pub(crate) fn new(namespace: &'n Namespace) -> PendingCharge<'n> {
        PendingCharge { namespace, bytes: 0 }
    }

    /// Adds `bytes` that the namespace has been charged already.
    pub(crate) fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.namespace.space.pending.fetch_add(signed(bytes), Relaxed);
    }

    /// Makes the charge final, because the writes will be stored.
    pub(crate) fn keep(mut self) {
        self.settle();
    }

    /// Ends the pending state of the charge.
    fn settle(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        self.namespace.space.pending.fetch_sub(signed(bytes), Relaxed);
    }
}

impl Drop for PendingCharge<'_> {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.namespace.release_space(self.bytes);
            self.settle();
        }
    }
}

/// Describes what occupies a full namespace.
fn explain(usage: Usage, bytes_max: u64) -> String {
    let mib = |bytes: u64| format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20));
    let charged = usage.charged_bytes();
    let measured = match usage.live_bytes {
        Some(live) => format!("keys and values take {}", mib(live)),
        None => format!("data takes {}, including old versions that are not compacted yet", mib(charged)),
    };

    let rest = if charged < bytes_max { ", and the latest writes take the rest" } else { "" };
    format!("{measured}{rest}")
}

/// Describes what to do about a full namespace.
fn advise(settings: &NamespaceSettings) -> String {
    let history = settings.pairs().into_iter().find(|(setting, _)| *setting == "history");
    match history {
        Some((_, history)) if settings.history_ms > 0 => format!(
            "deleted data can count until the history of {history} has passed. A shorter history would \
             permanently discard the earlier values that a rewind needs; instead wait, delete keys, or raise the limit"
        ),
        _ => "delete keys, or raise the limit".to_owned(),
    }
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(UNLIMITED - 1)
}

impl Namespace {
    /// Returns whether the namespace has no `max-size`.
    pub(crate) fn is_unlimited(&self) -> bool {
        self.space.left.load(Relaxed) == UNLIMITED
    }

    /// Subtracts `bytes` from the space left under the namespace's `max-size`, or fails if the namespace is
    /// full.
    pub fn take_space(&self, bytes: u64) -> Result<()> {
        if !self.is_unlimited() {
            self.check_space()?;
            self.charge(bytes);
        }
        Ok(())
    }

    /// Fails if the namespace is full.
    pub(crate) fn check_space(&self) -> Result<()> {
        let left = self.balance();
        if left > 0 { Ok(()) } else { self.check_overdraft(left) }
    }

    /// Returns whether writes of `bytes` in total fit, so that none of them has to wait or fails.
    pub(crate) fn has_space_for(&self, bytes: impl FnOnce() -> u64) -> bool {
        self.is_unlimited() || self.balance() > signed(bytes())
    }

    /// Subtracts `bytes` from the space left, and wakes the evictor if that is running low.
    pub(crate) fn charge(&self, bytes: u64) {
        self.adjust_space(-signed(bytes));
        if self.eviction.is_on() && self.eviction.is_needed_at(self.balance()) {
            self.eviction.needed.notify_one();
        }
    }

    /// Fails unless a write may be executed although the balance `left` is used up. The balance is the space that
    /// remains under `max-size`. A write may go on in a standby cluster, if a new measurement finds space, or if
    /// eviction works and is behind by less than the whole limit.
    fn check_overdraft(&self, left: i64) -> Result<()> {
        let settings = self.settings();
        let Some(bytes_max) = settings.bytes_max else { return Ok(()) };
        // The source has enforced the same limit, and a refusal here would stop the replication of all namespaces.
        if self.is_in_standby_cluster() {
            return Ok(());
        }

        let obstacle = match self.eviction.is_on() {
            false if self.has_space_after_measuring(bytes_max) => return Ok(()),
            false => "",
            true if self.eviction.is_stuck() => "volatile-lru finds no key with a time to live, and ",
            // The write has waited for eviction, or belongs to a transaction or script that has.
            true if left > -signed(bytes_max) => return Ok(()),
            true => "eviction has fallen behind, and ",
        };

        let name = self.name();
        let limit = size_text(bytes_max);
        let reason = explain(*self.space.usage.lock(), bytes_max);
        let advice = advise(&settings);
        Err(Error::NamespaceFull(format!(
            "the namespace {name} has reached its max-size of {limit}: {obstacle}{reason}; {advice}"
        )))
    }

    /// Returns the number of bytes that may still be written. Negative if the namespace is over its limit.
    pub fn balance(&self) -> i64 {
        self.space.left.load(Relaxed)
    }

    /// Returns the bytes that counted towards `max-size` at the last measurement, or 0 without a limit.
    pub fn used_bytes(&self) -> u64 {
        if self.is_unlimited() { 0 } else { self.space.usage.lock().charged_bytes() }
    }

    /// Gives `bytes` back to the space left under `max-size`, for evicted keys or for writes that were charged but not
    /// stored, and wakes the writers that wait for space.
    pub fn release_space(&self, bytes: u64) {
        self.adjust_space(signed(bytes));
        self.eviction.freed.notify_waiters();
    }

    /// Records a measurement by the evictor: the size of the live keys, and the correction of the balance.
    pub fn set_measured(&self, live_bytes: u64, correction: i64) {
        *self.space.usage.lock() = Usage::of_live(live_bytes);
        self.adjust_space(correction);
        self.space.replicated_before.store(self.space.replicated.swap(0, Relaxed), Relaxed);

        self.eviction.freed.notify_waiters();
        self.log_if_changed(self.eviction.is_stuck() && self.balance() <= 0);
    }

    /// Measures the namespace after writes have used up its allowance under `max-size`, and returns whether
    /// there is space after all, because those writes only replaced other data.
    ///
    /// This blocks the writer for one bounded count of the live data. It happens only if all free space was
    /// written between two periodic measurements, so in practice the namespace is small and its data is in
    /// memory.
    fn has_space_after_measuring(&self, bytes_max: u64) -> bool {
        let had_space =
            |usage: Usage| bytes_max.saturating_sub(usage.charged_bytes()) >= bytes_max / REMEASURE_DIVISOR;
        if !had_space(*self.space.usage.lock()) {
            return false;
        }

        let mut meter = self.space.meter.lock();
        // Another thread may have measured while this one waited for the lock.
        let has_space = self.balance() > 0;
        let earlier = meter.last;
        if has_space || !had_space(earlier) {
            return has_space;
        }

        let balance = self.space.settled_balance();
        let usage = meter.measure(self, bytes_max);
        // If the trees have not changed, the writes that used up the space are in a batch that is not applied
        // yet. The measurement misses them, so it must not be used to correct the remaining space.
        if usage.is_unchanged_since(&earlier) {
            return false;
        }

        let free = self.correct_balance(balance, usage, bytes_max);
        free > self.space.pending.load(Relaxed)
    }

    /// Corrects the remaining space to match `usage`. `balance` is the settled balance as read before the
    /// measurement; writes that were charged since then stay charged. Returns by how many bytes `usage` is below
    /// the limit.
    fn correct_balance(&self, balance: i64, usage: Usage, bytes_max: u64) -> i64 {
        let free = signed(bytes_max) - signed(usage.charged_bytes());
        if balance != UNLIMITED {
            self.adjust_space(free.saturating_sub(balance));
        }
        *self.space.usage.lock() = usage;
        free
    }

    /// Adds `bytes` to the space left under the namespace's `max-size`, unless that limit has been lifted.
    fn adjust_space(&self, bytes: i64) {
        let add = |left: i64| (left != UNLIMITED).then(|| left.saturating_add(bytes).min(UNLIMITED - 1));
        let _ = self.space.left.try_update(Relaxed, Relaxed, add);
    }

    /// Charges a write of `bytes` that another node has replicated to this one. With eviction, that node
    /// makes space for its writes itself, so they are charged only if this node takes over.
    pub fn note_written(&self, bytes: usize) {
        if self.eviction.is_on() {
            self.space.replicated.fetch_add(signed(bytes as u64), Relaxed);
        } else if self.space.left.load(Relaxed) != UNLIMITED {
            self.space.left.fetch_sub(signed(bytes as u64), Relaxed);
        }
    }

    /// Charges an evicting namespace for the recent writes of other leaders, which its balance may not include yet, and
    /// asks for a new measurement. Called when this node has become the leader of one of its groups.
    pub fn note_new_leadership(&self) {
        if !self.eviction.is_on() {
            return;
        }

        // The charge can be too high. Writers should then wait for the measurement instead of being refused.
        // They wait only while eviction does not count as stuck, which this call resets.
        self.eviction.note_progress(true);

        let recent = self.space.replicated.swap(0, Relaxed);
        let earlier = self.space.replicated_before.swap(0, Relaxed);
        let charge = recent.saturating_add(earlier).min(self.balance().max(0));
        self.adjust_space(-charge);
        self.eviction.needed.notify_one();
    }

    /// Measures the namespace. Returns whether its memtables should be flushed, so that compaction can
    /// reclaim garbage: at most once in `FLUSHED_EVERY`, while its size with garbage is at the limit. The measurement
    /// corrects the space left under `bytes_max`. `share` is the part of the namespace that this node stores. `now` is
    /// the monotonic time, and `unix_ms` the time by which keys expire.
    pub fn measure(&self, share: LocalShare, bytes_max: u64, now: Duration, unix_ms: u64) -> bool {
        let space = &self.space;
        let mut meter = space.meter.lock();
        meter.share = share;
        meter.now = now;
        // An available namespace keeps expired keys for its grace period, which is too long to wait for their space.
        let is_available = self.id().mode() == Mode::Available;
        meter.expired_by_ms = is_available.then(|| unix_ms.saturating_sub(1));

        let balance = space.settled_balance();
        let usage = meter.measure(self, bytes_max);
        let free = self.correct_balance(balance, usage, bytes_max);
        drop(meter);
        let is_full = free <= 0;
        self.log_if_changed(is_full);

        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        let is_due =
            now_ms.saturating_sub(space.flushed_ms.load(Relaxed)) >= FLUSHED_EVERY.as_millis() as u64;
        let should_flush = is_due && usage.stored_bytes >= bytes_max;
        if should_flush {
            space.flushed_ms.store(now_ms, Relaxed);
        }
        should_flush
    }

    /// Logs that the namespace has become full or writable.
    fn log_if_changed(&self, is_full: bool) {
        if self.space.is_logged_full.swap(is_full, Relaxed) != is_full {
            let name = self.name();
            if is_full {
                tracing::warn!(
                    event = "namespace_full",
                    namespace = name,
                    "the namespace {name} has reached its max-size: it refuses writes that add data"
                );
            } else {
                tracing::info!(
                    event = "namespace_writable",
                    namespace = name,
                    "the namespace {name} accepts writes again"
                );
            }
        }
    }
}

impl Table {
    /// Returns the namespace if it has a `max-size`.
    #[inline]
    pub(crate) fn limited(&self, id: NamespaceId) -> Option<&Namespace> {
        self.get(id.id()).filter(|namespace| !namespace.is_unlimited())
    }
}

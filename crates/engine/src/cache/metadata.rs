//! Keeps the indexes and filters of tables within their share of the cache budget.
//!
//! While all of them fit, nothing happens here. Otherwise those stay that save the most work for their size. A lookup
//! reloads an evicted index, because it cannot do without. It does not reload a filter, which is much larger than the one
//! block that it could save: the background does that once enough lookups have missed it.

use crate::error::Result;
use arc_swap::{ArcSwapOption, Guard};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The fixed cost of a read from a file, as the number of bytes that could be loaded in the same time.
const READ_COST_BYTES: f64 = 16_384.0;
/// An eviction frees this part of the limit, so that evictions are rare.
const FREED_PART: u64 = 16;
/// The interval at which filters are reloaded and the counts of uses decay.
const BALANCE_EVERY: Duration = Duration::from_secs(1);
/// The most that is reloaded at a time, because the thread also flushes.
const RELOADED_BYTES_MAX: u64 = 16 << 20;

/// The two parts of a table's metadata.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartKind {
    Indexes,
    Filter,
}

/// A table whose metadata can be evicted.
pub(crate) trait Owner: Send + Sync {
    /// Returns the state of a part, or `None` if the table has no such part.
    fn usage(&self, kind: PartKind) -> Option<&Usage>;
    fn evict(&self, kind: PartKind);
    fn reload_filter(&self) -> Result<()>;
}

/// What the ranking needs to know about a part.
pub(crate) struct Usage {
    bytes: u64,
    /// The recent lookups that have needed the index, or that the filter has or would have answered.
    uses: AtomicU32,
    is_loaded: AtomicBool,
}

impl Usage {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// The place of a part, which may be empty.
pub(crate) struct Slot<T> {
    pub(crate) usage: Usage,
    value: ArcSwapOption<T>,
    registry: Arc<Registry>,
}

impl<T> Slot<T> {
    /// Returns an empty place for a part of this size.
    pub(crate) fn new(bytes: usize, registry: &Arc<Registry>) -> Slot<T> {
        let usage = Usage { bytes: bytes as u64, uses: AtomicU32::new(0), is_loaded: AtomicBool::new(false) };
        Slot { usage, value: ArcSwapOption::empty(), registry: Arc::clone(registry) }
    }

    #[inline]
    pub(crate) fn get(&self) -> Guard<Option<Arc<T>>> {
        self.value.load()
    }

    /// Stores or evicts the index or filter, and updates the registry's total of loaded bytes. The lock keeps the two
    /// in agreement when several threads set the slot.
    pub(crate) fn set(&self, value: Option<Arc<T>>) {
        let _changing = self.registry.changing.lock();
        let is_loaded = value.is_some();
        self.value.store(value);

        let was_loaded = self.usage.is_loaded.swap(is_loaded, Relaxed);
        match (was_loaded, is_loaded) {
            (false, true) => _ = self.registry.loaded_bytes.fetch_add(self.usage.bytes, Relaxed),
            (true, false) => _ = self.registry.loaded_bytes.fetch_sub(self.usage.bytes, Relaxed),
            _ => {}
        }
    }

    /// Counts a use. Nothing is written while all parts fit, because the threads would contend for the counter.
    #[inline]
    pub(crate) fn note_use(&self) {
        if self.registry.has_evicted.load(Relaxed) {
            // A lost update only makes the estimate less precise.
            self.usage.uses.store(self.usage.uses.load(Relaxed).saturating_add(1), Relaxed);
        }
    }
}

impl<T> Drop for Slot<T> {
    fn drop(&mut self) {
        if self.usage.is_loaded.load(Relaxed) {
            self.registry.loaded_bytes.fetch_sub(self.usage.bytes, Relaxed);
        }
    }
}

/// The open tables of a store.
#[derive(Default)]
pub(crate) struct Registry {
    owners: Mutex<BTreeMap<u64, Weak<dyn Owner>>>,
    loaded_bytes: AtomicU64,
    /// Whether some part may be absent.
    has_evicted: AtomicBool,
    /// Keeps the value of a slot in agreement with its accounting.
    changing: Mutex<()>,
    /// Held while parts are ranked. It has the time of the last balancing.
    ranking: Mutex<Duration>,
}

struct Candidate {
    owner: Arc<dyn Owner>,
    kind: PartKind,
    bytes: u64,
    uses: u32,
    is_loaded: bool,
}

impl Candidate {
    /// Returns the work that the part saves for each of its bytes. A loaded part counts double, so that two parts of
    /// similar value do not keep displacing each other.
    fn value(&self) -> f64 {
        let bytes = self.bytes.max(1) as f64;
        let cost_of_miss = match self.kind {
            PartKind::Indexes => READ_COST_BYTES + bytes,
            PartKind::Filter => READ_COST_BYTES,
        };
        let weight = if self.is_loaded { 2.0 } else { 1.0 };
        weight * (f64::from(self.uses) + 1.0) * cost_of_miss / bytes
    }

    /// Returns whether this is an absent filter whose misses have cost as much as loading it would.
    fn is_missed(&self) -> bool {
        let wasted_bytes = f64::from(self.uses) * READ_COST_BYTES;
        self.kind == PartKind::Filter && !self.is_loaded && wasted_bytes >= self.bytes as f64
    }
}

impl Registry {
    pub(super) fn add(&self, file: u64, owner: Weak<dyn Owner>) {
        self.owners.lock().insert(file, owner);
    }

    pub(super) fn remove(&self, file: u64) {
        self.owners.lock().remove(&file);
    }

    #[inline]
    pub(super) fn loaded_bytes(&self) -> u64 {
        self.loaded_bytes.load(Relaxed)
    }

    /// Evicts parts if `bytes` more would exceed the limit.
    ///
    /// The parts are the indexes and filters of open tables. Those that save the least work for their size go
    /// first, and somewhat more is freed than necessary, so that evictions are rare.
    pub(super) fn make_room(&self, bytes: u64, limit_bytes: u64) {
        let fits = || self.loaded_bytes() + bytes <= limit_bytes;
        if fits() {
            return;
        }

        let _ranking = self.ranking.lock();
        // Another thread may have made room while this one waited for the lock.
        if !fits() {
            let mut candidates = self.candidates();
            candidates.retain(|candidate| candidate.is_loaded);
            self.evict_all_but_best(
                candidates,
                (limit_bytes - limit_bytes / FREED_PART).saturating_sub(bytes),
            );
        }
    }

    /// Evicts indexes and filters of tables that exceed `limit_bytes`. While some are evicted, and at most once per
    /// `BALANCE_EVERY`, also decays the counts of uses and reloads the filters that lookups have missed, in place of
    /// less valuable indexes and filters. Blocks.
    pub(super) fn balance(&self, limit_bytes: u64, now: Duration) {
        self.make_room(0, limit_bytes);

        let mut last_time = self.ranking.lock();
        if !self.has_evicted.load(Relaxed) || now < *last_time + BALANCE_EVERY {
            return;
        }
        *last_time = now;

        let mut candidates = self.candidates();
        if candidates.iter().all(|candidate| candidate.is_loaded) {
            self.has_evicted.store(false, Relaxed);
        }

        for usage in candidates.iter().filter_map(|candidate| candidate.owner.usage(candidate.kind)) {
            let uses = usage.uses.load(Relaxed);
            // Forget an eighth of the uses, so that recent ones count most.
            usage.uses.store(uses - uses.div_ceil(8), Relaxed);
        }

        if !candidates.iter().any(Candidate::is_missed) {
            return;
        }

        candidates.retain(|candidate| candidate.is_loaded || candidate.is_missed());
        let best = self.evict_all_but_best(candidates, limit_bytes);
        // Reloading a filter may have to make room for it, which takes the same lock.
        drop(last_time);

        let mut reloaded_bytes = 0;
        for candidate in best.iter().filter(|candidate| !candidate.is_loaded) {
            if reloaded_bytes >= RELOADED_BYTES_MAX {
                break;
            }
            reloaded_bytes += candidate.bytes;
            if let Err(error) = candidate.owner.reload_filter() {
                tracing::warn!(%error, "cannot read the filter of a table; lookups read its blocks instead");
            }
        }
    }

    /// Returns the indexes and the filter of every open table, whether loaded or evicted, as candidates for staying
    /// in memory.
    fn candidates(&self) -> Vec<Candidate> {
        // A table that is dropped takes the lock, so no reference may be released under it.
        let owners: Vec<_> = self.owners.lock().values().filter_map(Weak::upgrade).collect();

        let mut candidates = Vec::with_capacity(2 * owners.len());
        for owner in &owners {
            for kind in [PartKind::Indexes, PartKind::Filter] {
                let Some(usage) = owner.usage(kind) else { continue };
                candidates.push(Candidate {
                    owner: Arc::clone(owner),
                    kind,
                    bytes: usage.bytes,
                    uses: usage.uses.load(Relaxed),
                    is_loaded: usage.is_loaded.load(Relaxed),
                });
            }
        }
        candidates
    }

    /// Returns the most valuable candidates that fit into `bytes`, and evicts the others.
    fn evict_all_but_best(&self, mut candidates: Vec<Candidate>, mut bytes: u64) -> Vec<Candidate> {
        candidates.sort_by(|one, other| other.value().total_cmp(&one.value()));

        let mut best = Vec::new();
        for candidate in candidates {
            if candidate.bytes <= bytes {
                bytes -= candidate.bytes;
                best.push(candidate);
            } else if candidate.is_loaded {
                candidate.owner.evict(candidate.kind);
                self.has_evicted.store(true, Relaxed);
            }
        }
        best
    }
}

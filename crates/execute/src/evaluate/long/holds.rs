//! Keeps the keys of a long unit unchanged while it runs. Their writers wait, and so do readers that would see one of
//! them expire.
//!
//! Units whose keys overlap run in the order of their *turns*, and a running unit never waits for another hold, so
//! there is no deadlock. Other requests wait only for running units, and get their chance before the next one starts.

use crate::base::commit_records::user_lock;
use kvorum_catalog::boot_time::now;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{NamespaceId, ShardId, ShardRange};
use kvorum_commit::Scope;
use kvorum_model::expired_since;
use kvorum_sync::Moment;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Notify;

/// The time after which a request no longer delays others if it makes no progress, for example because its client does
/// not read earlier replies.
const IDLE_MICROS_MAX: u64 = 2_000_000;

/// How often a waiting request checks whether a hold has lapsed.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The keys of a unit.
#[derive(Debug, Clone)]
pub(crate) struct Claim {
    pub(crate) shards: Vec<ShardRange>,
    pub(crate) keys: Scope,
    /// Whether the unit only needs a snapshot, so that writers need not wait.
    pub(crate) is_read_only: bool,
}

impl Claim {
    fn is_in(&self, shards: ShardRange) -> bool {
        self.shards.iter().any(|own| own.overlaps(shards))
    }

    fn shares_shards(&self, other: &Claim) -> bool {
        other.shards.iter().any(|shards| self.is_in(*shards))
    }

    fn contains(&self, shard: ShardId, key: &[u8]) -> bool {
        self.is_in(shard.into()) && self.keys.contains(user_lock(key))
    }

    /// Returns whether the units must not start together. Even a reader would show that time has passed, which a unit
    /// with all keys must be able to rule out.
    fn excludes(&self, other: &Claim) -> bool {
        let has_all = self.keys == Scope::All || other.keys == Scope::All;
        let are_writers = !self.is_read_only && !other.is_read_only;
        self.shares_shards(other) && (has_all || are_writers && self.keys.overlaps(&other.keys))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Queued,
    /// The entry is a [`LockTurn`].
    Locking,
    Holding,
    /// The unit runs on its snapshot, and writers do not wait for it.
    Released,
    /// The unit has ended, and the requests that have waited for it come next.
    Ended,
}

#[derive(Debug)]
struct Entry {
    turn: u64,
    claim: Claim,
    phase: Phase,
    /// The time of the unit, in Unix milliseconds, while it runs.
    time_ms: Option<u64>,
    /// Whether a request may have seen one of the keys expire since that time.
    is_exposed: bool,
    /// The number of [`Waiter`]s.
    waiters: usize,
    idle_since: Option<Moment>,
}

impl Entry {
    fn has_lapsed(&self) -> bool {
        self.idle_since.is_some_and(|since| now().micros_since(since) >= IDLE_MICROS_MAX)
    }

    fn is_holding(&self) -> bool {
        self.phase == Phase::Holding && !self.has_lapsed()
    }

    /// Locks and claims on all keys borrow the turn of the unit that they follow.
    fn order(&self) -> impl Ord {
        (self.turn, self.phase == Phase::Locking, self.claim.keys == Scope::All)
    }

    fn needs_keys(&self) -> bool {
        matches!(self.phase, Phase::Queued | Phase::Holding) && !self.claim.is_read_only && !self.has_lapsed()
    }

    /// Returns whether this unit or lock keeps the unit `queued` from starting. Their claims must exclude each other, and
    /// this one must hold its keys, be ahead of a writer in the queue, or still have waiting requests.
    fn precedes(&self, queued: &Entry) -> bool {
        let is_first = match self.phase {
            Phase::Queued | Phase::Locking => self.order() < queued.order() && !queued.claim.is_read_only,
            Phase::Holding => true,
            Phase::Released | Phase::Ended => self.waiters > 0,
        };
        is_first && self.claim.excludes(&queued.claim) && !self.has_lapsed()
    }

    /// A lock on all keys rarely leads to a write of a held one, so it waits only for a unit that needs all keys too.
    fn blocks_lock(&self, lock: &Claim) -> bool {
        let own = &self.claim.keys;
        let overlaps = *own == Scope::All || lock.keys != Scope::All && own.overlaps(&lock.keys);
        self.needs_keys() && self.claim.shares_shards(lock) && overlaps
    }

    fn release(&mut self, phase: Phase) {
        self.phase = phase;
        self.is_exposed = true;
        self.idle_since = Some(now());
    }
}

type Entries = BTreeMap<u64, Entry>;

/// Returns the entries that may delay others. A claim on all keys does not while it waits for an older unit with named
/// keys, which may run, or wait for a thread, for minutes. An entry is a request on the slow path (a unit) with the
/// keys that it claims. Lower ids are older.
fn delaying(all: &Entries) -> impl Iterator<Item = &Entry> {
    let named =
        Vec::from_iter(all.iter().filter(|(_, unit)| unit.needs_keys() && unit.claim.keys != Scope::All));
    all.iter().filter_map(move |(id, entry)| {
        let can_be_passed = entry.phase == Phase::Queued
            && entry.claim.keys == Scope::All
            && named.iter().any(|(older, unit)| *older < id && unit.precedes(entry));
        (!can_be_passed).then_some(entry)
    })
}

/// The holds of a node by their ids. Their number is bounded by that of the requests in progress.
#[derive(Debug, Default)]
pub struct KeyHolds {
    all: Mutex<Entries>,
    /// The number of units that hold keys or are about to, which every write checks.
    writers: AtomicUsize,
    next_id: AtomicU64,
    changed: Notify,
}

/// A unit's place in the queue, and then its hold, until this is dropped.
#[derive(Debug)]
pub(crate) struct Hold {
    holds: Arc<KeyHolds>,
    id: u64,
}

/// A request that has met a hold. No other unit starts on those keys until this is dropped.
#[derive(Debug)]
pub struct Waiter {
    holds: Arc<KeyHolds>,
    id: u64,
}

/// The place of a flush or a transaction across groups in the queue. Later units wait until this is dropped.
pub struct LockTurn(Hold);

impl KeyHolds {
    pub(crate) fn is_empty(&self) -> bool {
        self.writers.load(SeqCst) == 0
    }

    /// Queues a unit. It keeps the turn of its `former` run. A unit is a request on the slow path, `claim` has the keys
    /// that it will hold, and lower turns run first. A claim on all keys moves up to the earliest turn of the units
    /// with named keys in its shards.
    pub(crate) fn queue(self: &Arc<Self>, claim: Claim, former: Option<&Hold>) -> Hold {
        let id = self.next_id.fetch_add(1, SeqCst);
        let mut turn = former.map_or(id, |former| former.with_entry(|entry| entry.turn));
        if claim.keys == Scope::All {
            // All later units wait for this one, so it must not wait for the whole backlog of one key.
            let is_named = |unit: &&Entry| {
                unit.needs_keys() && unit.claim.keys != Scope::All && unit.claim.shares_shards(&claim)
            };
            turn = self.all.lock().values().filter(is_named).map(|unit| unit.turn).fold(turn, u64::min);
        }
        self.writers.fetch_add(usize::from(!claim.is_read_only), SeqCst);

        let phase = Phase::Queued;
        let idle_since = Some(now());
        let entry = Entry { turn, claim, phase, time_ms: None, is_exposed: false, waiters: 0, idle_since };
        self.all.lock().insert(id, entry);
        Hold { holds: Arc::clone(self), id }
    }

    /// Registers a waiter with the first unit other than `own` that holds its keys and satisfies `is_met`. Returns
    /// `None` if there is no such unit. It does not block.
    fn register_waiter(
        self: &Arc<Self>,
        own: Option<&Hold>,
        is_met: impl Fn(&Entry) -> bool,
    ) -> Option<Waiter> {
        let mut all = self.all.lock();
        let mut others = all.iter_mut().filter(|(id, _)| own.is_none_or(|own| own.id != **id));
        let (&id, entry) = others.find(|(_, entry)| entry.is_holding() && is_met(entry))?;
        entry.waiters += 1;
        Some(Waiter { holds: Arc::clone(self), id })
    }

    /// Returns a wait if a unit other than `own` holds `key`.
    pub(crate) fn waiter_for_key(
        self: &Arc<Self>,
        own: Option<&Hold>,
        namespace: NamespaceId,
        key: &[u8],
    ) -> Option<Waiter> {
        self.register_waiter(own, |entry| entry.claim.contains(shard_of(namespace, key), key))
    }

    /// Like [`KeyHolds::waiter_for_key`], but only for a unit that may have seen the key before it expired.
    pub(crate) fn waiter_for_live_key(
        self: &Arc<Self>,
        own: Option<&Hold>,
        namespace: NamespaceId,
        key: &[u8],
        expires_at: Option<u64>,
    ) -> Option<Waiter> {
        self.register_waiter(own, |entry| {
            let was_live = entry.time_ms.is_some_and(|time_ms| expired_since(expires_at, time_ms).is_none());
            was_live && entry.claim.contains(shard_of(namespace, key), key)
        })
    }

    /// Returns a wait if a unit other than `own` holds all keys of any of `shards`.
    pub(crate) fn waiter_for_all_keys(
        self: &Arc<Self>,
        own: Option<&Hold>,
        shards: ShardRange,
    ) -> Option<Waiter> {
        self.register_waiter(own, |entry| entry.claim.keys == Scope::All && entry.claim.is_in(shards))
    }

    fn any(&self, is_wanted: impl Fn(&Entry) -> bool) -> bool {
        !self.is_empty()
            && self.all.lock().values().any(|entry| !entry.claim.is_read_only && is_wanted(entry))
    }

    /// Queues a lock on `keys` behind the first unit that needs any of them. Returns `None` if there is no such unit. A
    /// unit is a request on the slow path, and the lock is that of a flush or a transaction across groups.
    pub fn queue_lock(self: &Arc<Self>, shards: ShardRange, keys: &Scope) -> Option<LockTurn> {
        if self.is_empty() {
            return None;
        }

        let claim = Claim { shards: vec![shards], keys: keys.clone(), is_read_only: false };
        let turn =
            delaying(&self.all.lock()).filter(|unit| unit.blocks_lock(&claim)).map(|unit| unit.turn).min()?;
        // The lock borrows the turn of that unit, and is ordered right after it.
        let place = self.queue(claim, None);
        place.with_entry(|entry| {
            entry.phase = Phase::Locking;
            entry.turn = turn;
        });
        Some(LockTurn(place))
    }

    /// Returns whether a running unit holds `key` by its name.
    pub fn names(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        self.any(|entry| {
            entry.is_holding()
                && entry.claim.keys != Scope::All
                && entry.claim.contains(shard_of(namespace, key), key)
        })
    }

    /// Returns whether a unit may still publish a collection under `key`, or extend its life.
    pub fn may_publish(&self, shard: ShardId, key: &[u8]) -> bool {
        self.any(|entry| entry.time_ms.is_some() && entry.claim.contains(shard, key))
    }

    /// Returns the time against which a read of many keys checks expiry. Such a read does not wait for the long
    /// requests (units) that hold keys, so it may see a key expire that one of them has seen alive. Those units are
    /// marked as exposed, and must then check their expiry times. One that holds all keys must not fail, so the read
    /// uses that unit's earlier time instead.
    pub fn time_for_scan(&self, shards: ShardRange, mut now_ms: u64) -> u64 {
        if self.is_empty() {
            return now_ms;
        }

        for entry in self.all.lock().values_mut().filter(|entry| entry.claim.is_in(shards)) {
            match entry.time_ms {
                Some(time_ms) if entry.is_holding() && entry.claim.keys == Scope::All => {
                    now_ms = now_ms.min(time_ms);
                }
                Some(_) => entry.is_exposed = true,
                None => {}
            }
        }
        now_ms
    }

    /// Records that a transaction across groups may see any of `keys` expire.
    pub fn expose(&self, shards: ShardRange, keys: &Scope) {
        if !self.is_empty() {
            for entry in self.all.lock().values_mut() {
                entry.is_exposed |= entry.claim.is_in(shards) && entry.claim.keys.overlaps(keys);
            }
        }
    }

    /// Returns the earliest time at which a unit is running. Data that expires later must not be freed.
    pub fn earliest_time_ms(&self) -> u64 {
        self.all.lock().values().filter_map(|entry| entry.time_ms).min().unwrap_or(u64::MAX)
    }

    async fn wait_until(&self, is_ready: impl Fn(&Entries) -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_ready(&self.all.lock()) {
                return;
            }
            _ = tokio::time::timeout(CHECK_EVERY, changed).await;
        }
    }

    /// Changes an entry, and wakes all waiting requests if `change` returns true. The entry is removed once its unit has
    /// ended and it has no waiters left.
    fn change(&self, id: u64, change: impl FnOnce(&mut Entry) -> bool) {
        let mut all = self.all.lock();
        let entry = all.get_mut(&id).expect("an entry outlives its hold and its waiters");
        let wakes = change(entry);
        if entry.phase == Phase::Ended && entry.waiters == 0 {
            all.remove(&id);
        }

        drop(all);
        if wakes {
            self.changed.notify_waiters();
        }
    }
}

impl Hold {
    fn with_entry<T>(&self, access: impl FnOnce(&mut Entry) -> T) -> T {
        access(self.holds.all.lock().get_mut(&self.id).expect("an entry outlives its hold"))
    }

    fn is_next(&self, all: &Entries) -> bool {
        let own = &all[&self.id];
        !delaying(all).any(|other| other.precedes(own))
    }

    pub(crate) async fn wait_for_turn(&self) {
        self.holds.wait_until(|all| self.is_next(all)).await;
    }

    /// Starts the unit at `time_ms`, unless another one comes first. The caller holds the latches of its shards. Returns
    /// whether it did. The other units whose keys it may use are marked as exposed, because it may see those keys expire.
    pub(crate) fn start(&self, time_ms: u64, may_use_any_key: bool) -> bool {
        let mut all = self.holds.all.lock();
        if !self.is_next(&all) {
            return false;
        }

        let mut own = all.remove(&self.id).expect("an entry outlives its hold");
        for other in all.values_mut().filter(|other| other.claim.shares_shards(&own.claim)) {
            other.is_exposed |= may_use_any_key || other.claim.keys.overlaps(&own.claim.keys);
        }

        // A unit that only reads needs nothing but its snapshot, so writers do not wait for it.
        own.phase = if own.claim.is_read_only { Phase::Released } else { Phase::Holding };
        own.time_ms = Some(time_ms);
        own.is_exposed = false;
        all.insert(self.id, own);
        self.holds.changed.notify_waiters();
        true
    }

    /// Holds one more key, which others may already have seen expire.
    pub(crate) fn add(&self, key: &[u8]) {
        self.with_entry(|entry| {
            entry.is_exposed |= !entry.claim.keys.contains(user_lock(key));
            entry.claim.keys.insert(user_lock(key));
        });
    }

    /// Lets the writers of the keys go on, although the unit is still running.
    pub(crate) fn release(&self) {
        self.holds.change(self.id, |entry| {
            entry.release(Phase::Released);
            true
        });
    }

    pub(crate) fn expose(&self) {
        self.with_entry(|entry| entry.is_exposed = true);
    }

    /// Returns whether a request may have seen one of the keys expire since the unit started.
    pub(crate) fn is_exposed(&self) -> bool {
        self.with_entry(|entry| entry.is_exposed || entry.has_lapsed())
    }

    /// Records whether the unit is working or waiting for its turn. Otherwise the hold lapses soon.
    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.with_entry(|entry| entry.idle_since = (!is_busy).then(now));
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.change(self.id, |entry| {
            self.holds.writers.fetch_sub(usize::from(!entry.claim.is_read_only), SeqCst);
            entry.release(Phase::Ended);
            entry.time_ms = None;
            true
        });
    }
}

impl LockTurn {
    /// Returns whether the lock may be taken, because no unit that needs its keys holds them or has an earlier turn.
    pub fn has_come(&self) -> bool {
        let all = self.0.holds.all.lock();
        let own = &all[&self.0.id];
        !delaying(&all)
            .any(|unit| unit.blocks_lock(&own.claim) && (unit.is_holding() || unit.turn <= own.turn))
    }
}

impl Waiter {
    pub(crate) async fn wait(&self) {
        self.holds.wait_until(|all| !all[&self.id].is_holding()).await;
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.holds.change(self.id, |entry| {
            entry.waiters -= 1;
            entry.waiters == 0
        });
    }
}

#[cfg(test)]
mod tests;

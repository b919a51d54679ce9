//! Keeps the number of keys of large trees from one `DBSIZE` to the next, so that only the keys that have been
//! written in between are read again.
//!
//! A count belongs to a snapshot, in which the former entries of those keys are looked up. It also has the nearest
//! expiry times, because keys expire without a write.

use kvorum_catalog::Result;
use kvorum_catalog::keys::{keys_estimate, range_in, user_key};
use kvorum_engine::{Baseline, ChangeMark, FoundKind, Snapshot, Tree, TreeId, View};
use kvorum_model::expired_since;
use kvorum_model::is_internal_key;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The number of keys from which the count of a tree is kept.
const KEYS_MIN: u64 = 2_048;

/// A count is kept for this many calls of [`KeyCounts::forget_unused`], because its snapshot keeps compaction from
/// freeing space. Monitoring usually asks at least once a minute.
const UNUSED_SECONDS_MAX: u32 = 90;

/// Looking up a changed key twice costs about as much as iterating over this many keys.
const LOOKUP_COST: u64 = 8;

/// The maximum number of changed keys that are looked up, which bounds their memory.
const CHANGED_MAX: u64 = 1 << 17;

/// A count has at most one expiry time for this many keys. All keys are read again when the last of these times has
/// passed, so that costs at most this many reads for each key that has expired.
const KEYS_PER_EXPIRY: u64 = 16;

/// The memory of one expiry time, in bytes.
const EXPIRY_BYTES: u64 = 32;

/// How long expiry times are kept after they have passed, for a concurrent count whose time is slightly earlier.
const PASSED_MS: u64 = 10_000;

/// The number of keys at some time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counted {
    pub(crate) keys: u64,
    /// A time that has been reached, at which every key that was left out had expired.
    pub(crate) expired: Option<u64>,
}

/// The counts of all trees of a node.
pub struct KeyCounts {
    /// Each count is locked while it is updated, so that concurrent commands do not all read the whole tree.
    trees: Mutex<HashMap<TreeId, Kept>>,
    expiries_max: u64,
}

#[derive(Default)]
struct Kept {
    count: Arc<Mutex<Option<TreeCount>>>,
    /// The number of expiry times that the count may have.
    expiries_max: u64,
    unused_seconds: u32,
    last: Option<LastResult>,
}

/// A result that is repeated while its tree has the same mark, at these times.
struct LastResult {
    mark: ChangeMark,
    times_ms: RangeInclusive<u64>,
    counted: Counted,
}

/// The keys of a tree in one snapshot, at any time in `from_ms..=until_ms`.
struct TreeCount {
    baseline: Baseline,
    from_ms: u64,
    until_ms: u64,
    /// The number of keys that exist throughout that period.
    lasting: u64,
    /// The numbers of the others by their expiry times, which are in `from_ms..until_ms`.
    expiring: BTreeMap<u64, u64>,
    /// Like [`Counted::expired`], for the keys that have expired by `from_ms`.
    expired: Option<u64>,
    expiries_max: usize,
}

impl KeyCounts {
    /// Returns an empty cache that uses about `bytes_max` at most.
    pub(crate) fn new(bytes_max: u64) -> KeyCounts {
        KeyCounts { trees: Mutex::default(), expiries_max: bytes_max / EXPIRY_BYTES }
    }

    /// Counts the keys that a tree has in `snapshot` at the time `now_ms`. Blocks, unless the handle of the tree does not
    /// wait.
    pub(crate) fn count(&self, tree: &Tree, snapshot: &Snapshot, now_ms: u64) -> Result<Counted> {
        let mark = tree.change_mark(snapshot);
        if let Some(counted) = mark.and_then(|mark| self.unchanged(tree.id(), mark, now_ms)) {
            return Ok(counted);
        }

        let (counted, until_ms) = self.count_again(tree, snapshot, now_ms)?;
        let mut trees = self.trees.lock();
        let kept = trees.entry(tree.id()).or_default();
        kept.last = mark.map(|mark| LastResult { mark, times_ms: now_ms..=until_ms, counted });
        Ok(counted)
    }

    /// Returns the last result for a tree, if no key has been written or has expired since.
    fn unchanged(&self, tree: TreeId, mark: ChangeMark, now_ms: u64) -> Option<Counted> {
        let mut trees = self.trees.lock();
        let kept = trees.get_mut(&tree)?;
        kept.unused_seconds = 0;

        let last = kept.last.as_ref()?;
        (last.mark == mark && last.times_ms.contains(&now_ms)).then_some(last.counted)
    }

    /// Returns the count, and the last time at which it holds.
    fn count_again(&self, tree: &Tree, snapshot: &Snapshot, now_ms: u64) -> Result<(Counted, u64)> {
        let result = |count: &TreeCount| (count.at(now_ms), count.next_expiry(now_ms));
        let estimate = keys_estimate(tree);
        if estimate < KEYS_MIN {
            self.trees.lock().remove(&tree.id());
            return Ok(result(&TreeCount::read(tree, snapshot, now_ms, 0)?));
        }
        if !tree.may_wait() {
            return Err(kvorum_engine::Error::WouldRead.into());
        }

        let (kept, expiries_max) = self.reserve(tree.id(), estimate / KEYS_PER_EXPIRY);
        let mut kept = kept.lock();
        let changed_max = (estimate / LOOKUP_COST).min(CHANGED_MAX) as usize;
        let updated = kept.take().map(|count| count.update(tree, snapshot, now_ms, changed_max));
        let count = match updated.transpose()?.flatten() {
            Some(count) => count,
            None => TreeCount::read(tree, snapshot, now_ms, expiries_max as usize)?,
        };
        Ok(result(kept.insert(count)))
    }

    /// Returns the place for the count of a tree, and how many of the `wanted` expiry times it may have.
    fn reserve(&self, tree: TreeId, wanted: u64) -> (Arc<Mutex<Option<TreeCount>>>, u64) {
        let mut trees = self.trees.lock();
        let free = self.expiries_max.saturating_sub(trees.values().map(|kept| kept.expiries_max).sum());
        let kept = trees.entry(tree).or_default();
        // The first tree must leave room for the other shards of its namespace.
        kept.expiries_max = kept.expiries_max.max(wanted.min(free / 16));
        kept.unused_seconds = 0;
        (Arc::clone(&kept.count), kept.expiries_max)
    }

    /// Drops the counts that are no longer asked for. Called once a second.
    pub fn forget_unused(&self) {
        self.trees.lock().retain(|_, kept| {
            kept.unused_seconds += 1;
            kept.unused_seconds <= UNUSED_SECONDS_MAX
        });
    }

    /// Drops all counts, so that compaction can free the space of deleted keys.
    pub fn forget_all(&self) {
        self.trees.lock().clear();
    }
}

impl TreeCount {
    /// Reads all keys.
    fn read(tree: &Tree, snapshot: &Snapshot, now_ms: u64, expiries_max: usize) -> Result<TreeCount> {
        let mut count = TreeCount {
            baseline: tree.baseline(snapshot),
            from_ms: now_ms,
            until_ms: u64::MAX,
            lasting: 0,
            expiring: BTreeMap::new(),
            expired: None,
            expiries_max,
        };
        for entry in range_in(tree, b"", None, &View::newest().of(snapshot))? {
            let (key, found) = entry?;
            if !is_internal_key(&key[1..]) {
                count.add(found.expires_at);
            }
        }
        Ok(count)
    }

    /// Moves the count to another snapshot and time. Returns `None` if all keys must be read.
    fn update(
        mut self,
        tree: &Tree,
        snapshot: &Snapshot,
        now_ms: u64,
        changed_max: usize,
    ) -> Result<Option<TreeCount>> {
        if !self.covers(now_ms) {
            return Ok(None);
        }
        let baseline = tree.baseline(snapshot);
        let Some(changed) = tree.changed_keys(&user_key(b""), &self.baseline, snapshot, changed_max)? else {
            return Ok(None);
        };
        self.forget_before(now_ms.saturating_sub(PASSED_MS));
        let former = std::mem::replace(&mut self.baseline, baseline);
        let expiry_in = |key: &[u8], snapshot: &Snapshot| -> Result<Option<Option<u64>>> {
            let found = tree.version_of(key, &View::newest().of(snapshot))?;
            Ok(found.filter(|found| found.kind == FoundKind::Value).map(|found| found.expires_at))
        };
        for key in changed.into_iter().filter(|key| !is_internal_key(&key[1..])) {
            // Compaction may have removed a former entry that has expired. It then stays in the count, as expired.
            expiry_in(&key, former.snapshot())?.into_iter().for_each(|expiry| self.remove(expiry));
            expiry_in(&key, snapshot)?.into_iter().for_each(|expiry| self.add(expiry));
        }
        Ok(self.covers(now_ms).then_some(self))
    }

    fn covers(&self, now_ms: u64) -> bool {
        (self.from_ms..=self.until_ms).contains(&now_ms)
    }

    fn forget_before(&mut self, from_ms: u64) {
        self.from_ms = self.from_ms.max(from_ms);
        let later = self.expiring.split_off(&self.from_ms);
        let earlier = std::mem::replace(&mut self.expiring, later);
        self.expired = self.expired.max(expired_since(earlier.into_keys().next_back(), self.from_ms));
    }

    fn add(&mut self, expires_at: Option<u64>) {
        if let Some(expired) = expired_since(expires_at, self.from_ms) {
            self.expired = self.expired.max(Some(expired));
        } else if let Some(time) = expires_at.filter(|time| *time < self.until_ms) {
            *self.expiring.entry(time).or_default() += 1;
            if self.expiring.len() > self.expiries_max
                && let Some((last, keys)) = self.expiring.pop_last()
            {
                (self.until_ms, self.lasting) = (last, self.lasting + keys);
            }
        } else {
            self.lasting += 1;
        }
    }

    fn remove(&mut self, expires_at: Option<u64>) {
        let keys = match expires_at.filter(|time| *time < self.until_ms) {
            Some(time) if time < self.from_ms => return,
            Some(time) => self.expiring.entry(time).or_default(),
            None => &mut self.lasting,
        };
        debug_assert!(*keys > 0, "the key was counted");
        *keys = keys.saturating_sub(1);
        if let Some(time) = expires_at.filter(|_| *keys == 0) {
            self.expiring.remove(&time);
        }
    }

    /// Returns the last time up to which no further key expires.
    fn next_expiry(&self, now_ms: u64) -> u64 {
        self.expiring.range(now_ms..).next().map_or(self.until_ms, |(time, _)| *time)
    }

    /// Returns the count at a time that it covers. A key still exists in the millisecond in which it expires.
    fn at(&self, now_ms: u64) -> Counted {
        let passed = self.expiring.range(..now_ms).next_back().map(|(time, _)| *time);
        let expiring: u64 = self.expiring.range(now_ms..).map(|(_, keys)| keys).sum();
        Counted { keys: self.lasting + expiring, expired: self.expired.max(expired_since(passed, now_ms)) }
    }
}

#[cfg(test)]
#[path = "key_counts_tests.rs"]
mod tests;

//! Keeps the number of keys of each tree from one `DBSIZE` to the next, so that only the keys that have been
//! written in between are read again.
//!
//! A count belongs to a snapshot, in which the former entries of those keys are looked up. It also has the nearest
//! expiry times, because keys expire without a write.

use foldhash::HashMap;
use kvorum_catalog::Result;
use kvorum_catalog::keys::{KeyKind, end_of_prefix, keys_estimate, user_key};
use kvorum_engine::{Baseline, ChangeMark, FoundKind, Snapshot, Tree, TreeId, View};
use kvorum_model::{CLAIM_PREFIX, INTERNAL_PREFIX, expired_since, is_internal_key};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// A count is kept for this many calls of [`KeyCounts::forget_unused`], because its snapshot keeps compaction from
/// freeing space. Monitoring usually asks at least once a minute.
const UNUSED_SECONDS_MAX: u32 = 90;

/// A tree with fewer keys is cheap to read again, so its count is kept only between calls in quick succession.
const LARGE_TREE_KEYS: u64 = 2_048;
const SMALL_UNUSED_SECONDS_MAX: u32 = 1;

/// Looking up a changed key twice costs about as much as iterating over this many keys.
const LOOKUP_COST: u64 = 8;

/// The number of changed keys that are always looked up, and the maximum, which bounds their memory.
const CHANGED_MIN: u64 = 4;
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
    trees: Mutex<HashMap<TreeId, CacheEntry>>,
    expiries_max: u64,
}

#[derive(Default)]
struct CacheEntry {
    count: Arc<Mutex<Option<TreeCount>>>,
    /// The number of expiry times that the count may have.
    expiries_max: u64,
    /// The number of calls of [`KeyCounts::forget_unused`] that the count survives.
    seconds_left: u32,
    /// The last result. It is dropped every second, so that the count moves on to a newer snapshot.
    recent: Option<RecentCount>,
}

/// A result that holds at any time in `times`, for all snapshots in which the tree has this mark.
struct RecentCount {
    mark: ChangeMark,
    times: RangeInclusive<u64>,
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
    /// The sum of those numbers.
    expiring_keys: u64,
    /// Like [`Counted::expired`], for the keys that have expired by `from_ms`.
    expired: Option<u64>,
    expiries_max: usize,
}

impl KeyCounts {
    /// Returns an empty cache that uses about `bytes_max` at most.
    pub(crate) fn new(bytes_max: u64) -> KeyCounts {
        KeyCounts { trees: Mutex::default(), expiries_max: bytes_max / EXPIRY_BYTES }
    }

    /// Returns the result of a recent [`KeyCounts::count`], if it still holds. Does not block.
    pub(crate) fn recent(&self, tree: &Tree, snapshot: &Snapshot, now_ms: u64) -> Option<Counted> {
        let mark = tree.change_mark(snapshot)?;
        let trees = self.trees.lock();
        let recent = trees.get(&tree.id())?.recent.as_ref()?;
        (recent.mark == mark && recent.times.contains(&now_ms)).then_some(recent.counted)
    }

    /// Counts the keys that a tree has in `snapshot` at the time `now_ms`. Blocks, unless the handle of the tree does not
    /// wait. If possible, it updates the tree's cached count from the keys that have changed since. Otherwise it reads
    /// all keys.
    pub(crate) fn count(&self, tree: &Tree, snapshot: &Snapshot, now_ms: u64) -> Result<Counted> {
        let mark = tree.change_mark(snapshot);
        let estimate = keys_estimate(tree);
        let slot = self.slot_of(tree.id(), estimate);
        let cached = if tree.may_wait() { Some(slot.lock()) } else { slot.try_lock() };
        let mut cached = cached.ok_or(kvorum_engine::Error::WouldRead)?;

        // With more changed keys than this, looking them up would cost more than reading all keys.
        let changed_max = (estimate / LOOKUP_COST).clamp(CHANGED_MIN, CHANGED_MAX) as usize;
        if let Some(count) = &mut *cached
            && count.update(tree, snapshot, now_ms, changed_max)?
        {
            return Ok(self.remember_result(tree.id(), count, mark, now_ms));
        }

        let expiries_max = self.reserve_expiries(tree.id(), estimate / KEYS_PER_EXPIRY);
        let count = TreeCount::read(tree, snapshot, now_ms, expiries_max as usize)?;
        Ok(self.remember_result(tree.id(), cached.insert(count), mark, now_ms))
    }

    /// Returns a count at the time `now_ms`, and keeps that result for [`KeyCounts::recent`]. It holds until the next
    /// key expires or the tree changes. Without a `mark` that identifies the tree's content, nothing is kept.
    fn remember_result(
        &self,
        tree: TreeId,
        count: &TreeCount,
        mark: Option<ChangeMark>,
        now_ms: u64,
    ) -> Counted {
        let counted = count.at(now_ms);
        let next_expiry = count.expiring.range(now_ms..).next().map_or(count.until_ms, |(time, _)| *time);

        if let Some(entry) = self.trees.lock().get_mut(&tree) {
            entry.recent = mark.map(|mark| RecentCount { mark, times: now_ms..=next_expiry, counted });
        }
        counted
    }

    /// Returns the place for the count of a tree with about this many keys, and keeps it for a while.
    fn slot_of(&self, tree: TreeId, keys: u64) -> Arc<Mutex<Option<TreeCount>>> {
        let mut trees = self.trees.lock();
        let entry = trees.entry(tree).or_default();
        entry.seconds_left =
            if keys < LARGE_TREE_KEYS { SMALL_UNUSED_SECONDS_MAX } else { UNUSED_SECONDS_MAX };
        Arc::clone(&entry.count)
    }

    /// Reserves memory for up to `wanted` distinct expiry times in the count of a tree, out of the budget of all trees.
    /// Returns the tree's reservation, which never shrinks.
    fn reserve_expiries(&self, tree: TreeId, wanted: u64) -> u64 {
        let mut trees = self.trees.lock();
        let free = self.expiries_max.saturating_sub(trees.values().map(|entry| entry.expiries_max).sum());
        let entry = trees.entry(tree).or_default();
        // The first tree must leave room for the other shards of its namespace.
        entry.expiries_max = entry.expiries_max.max(wanted.min(free / 16));
        entry.expiries_max
    }

    /// Drops the counts that are no longer asked for. Also drops all recent results, so that each count that is in use
    /// moves on to a newer snapshot. Called once a second.
    pub fn forget_unused(&self) {
        self.trees.lock().retain(|_, entry| {
            let is_kept = entry.seconds_left > 0;
            entry.seconds_left = entry.seconds_left.saturating_sub(1);
            entry.recent = None;
            is_kept
        });
    }

    /// Drops all counts, so that compaction can free the space of deleted keys.
    pub fn forget_all(&self) {
        self.trees.lock().clear();
    }
}

impl TreeCount {
    /// Counts all keys that the tree has in `snapshot`, except those that Kvorum stores for itself. Records up to
    /// `expiries_max` distinct expiry times, so that the count also holds for some time after `now_ms`.
    fn read(tree: &Tree, snapshot: &Snapshot, now_ms: u64, expiries_max: usize) -> Result<TreeCount> {
        let mut count = TreeCount {
            baseline: tree.baseline(snapshot),
            from_ms: now_ms,
            until_ms: u64::MAX,
            lasting: 0,
            expiring: BTreeMap::new(),
            expiring_keys: 0,
            expired: None,
            expiries_max,
        };

        let user_keys = &[KeyKind::User as u8][..]..&[KeyKind::User as u8 + 1][..];
        let internal_start = user_key(CLAIM_PREFIX.min(INTERNAL_PREFIX));
        let internal_end = end_of_prefix(&user_key(CLAIM_PREFIX.max(INTERNAL_PREFIX)));
        let internal_end = internal_end.expect("other kinds of keys follow");
        let internal_keys = &internal_start[..]..&internal_end[..];

        // The tree counts keys itself where it can, and passes on those that may expire or may be internal.
        let unvisited = tree.count_or_visit(user_keys, internal_keys, snapshot, &mut |key, found| {
            if !is_internal_key(&key[1..]) {
                count.add(found.expires_at);
            }
        })?;
        count.lasting += unvisited;
        Ok(count)
    }

    /// Moves the count to another snapshot and time: for each changed key, subtracts its former entry and adds its new
    /// one. Returns `false` if all keys must be read, because the count does not cover `now_ms`, or the changed keys
    /// are unknown or more than `changed_max`. An error leaves the count as it was.
    fn update(&mut self, tree: &Tree, snapshot: &Snapshot, now_ms: u64, changed_max: usize) -> Result<bool> {
        if !self.covers(now_ms) {
            return Ok(false);
        }

        let baseline = tree.baseline(snapshot);
        let Some(changed) =
            tree.changed_keys(&[KeyKind::User as u8], &self.baseline, snapshot, changed_max)?
        else {
            return Ok(false);
        };

        // This gives `None` for an absent key, and `Some(None)` for one that never expires.
        let expiry_in = |key: &[u8], snapshot: &Snapshot| -> Result<Option<Option<u64>>> {
            let found = tree.version_of(key, &View::newest().of(snapshot))?;
            Ok(found.filter(|found| found.kind == FoundKind::Value).map(|found| found.expires_at))
        };
        let mut removed = Vec::new();
        let mut added = Vec::new();
        for key in changed.into_iter().filter(|key| !is_internal_key(&key[1..])) {
            // Compaction may have removed a former entry that has expired. It then stays in the count, as expired.
            removed.extend(expiry_in(&key, self.baseline.snapshot())?);
            added.extend(expiry_in(&key, snapshot)?);
        }

        self.baseline = baseline;
        // Recent expiry times are kept for a concurrent count whose time is slightly earlier.
        self.forget_before(now_ms.saturating_sub(PASSED_MS));
        for expiry in removed {
            self.remove(expiry);
        }
        for expiry in added {
            self.add(expiry);
        }

        // Too many new expiry times may have shortened the period that the count covers.
        Ok(self.covers(now_ms))
    }

    fn covers(&self, now_ms: u64) -> bool {
        (self.from_ms..=self.until_ms).contains(&now_ms)
    }

    /// Moves the start of the period that the count covers up to `from_ms`, and drops the keys that have expired by
    /// then.
    fn forget_before(&mut self, from_ms: u64) {
        self.from_ms = self.from_ms.max(from_ms);
        while let Some(first) = self.expiring.first_entry().filter(|first| *first.key() < self.from_ms) {
            let (time, keys) = first.remove_entry();
            self.expiring_keys -= keys;
            self.expired = self.expired.max(expired_since(Some(time), self.from_ms));
        }
    }

    /// Counts a key with this expiry time, unless it has expired before the period that the count covers. If there are
    /// then too many distinct expiry times, the period is shortened to end at the latest of them. Keys that exist
    /// throughout the period count as `lasting`, and need no expiry time.
    fn add(&mut self, expires_at: Option<u64>) {
        if let Some(expired) = expired_since(expires_at, self.from_ms) {
            self.expired = self.expired.max(Some(expired));
        } else if let Some(time) = expires_at.filter(|time| *time < self.until_ms) {
            *self.expiring.entry(time).or_default() += 1;
            self.expiring_keys += 1;

            if self.expiring.len() > self.expiries_max
                && let Some((last, keys)) = self.expiring.pop_last()
            {
                self.until_ms = last;
                self.expiring_keys -= keys;
                self.lasting += keys;
            }
        } else {
            self.lasting += 1;
        }
    }

    /// Removes a key with this expiry time from the count. A key that has expired before the period that the count covers
    /// is not part of it.
    fn remove(&mut self, expires_at: Option<u64>) {
        let Some(time) = expires_at.filter(|time| *time < self.until_ms) else {
            // The key exists throughout the period, so it was counted without its expiry time.
            debug_assert!(self.lasting > 0, "the key was counted");
            self.lasting = self.lasting.saturating_sub(1);
            return;
        };

        let Some(keys) = self.expiring.get_mut(&time) else {
            debug_assert!(time < self.from_ms, "the key was counted");
            return;
        };
        *keys -= 1;
        self.expiring_keys -= 1;
        if *keys == 0 {
            self.expiring.remove(&time);
        }
    }

    /// Returns the count at a time that it covers. A key still exists in the millisecond in which it expires.
    fn at(&self, now_ms: u64) -> Counted {
        let passed = self.expiring.range(..now_ms);
        let last_passed = passed.clone().next_back().map(|(time, _)| *time);
        let passed_keys: u64 = passed.map(|(_, keys)| keys).sum();

        let keys = self.lasting + self.expiring_keys - passed_keys;
        Counted { keys, expired: self.expired.max(expired_since(last_passed, now_ms)) }
    }
}

#[cfg(test)]
#[path = "key_counts_tests.rs"]
mod tests;

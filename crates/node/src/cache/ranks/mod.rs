//! Caches for large sorted sets, which let commands avoid reading entries that they do not return:
//!
//! - The **boundary cache** holds the first members and the empty ranges. Reads use it to skip the tombstones
//!   of popped members, which are scanned only once. For a small set with many tombstones it holds all
//!   members.
//! - The **rank index** holds members with their ranks, all of them if memory allows. `ZRANK`, `ZCOUNT` and a
//!   `ZRANGE` deep inside the set start at the nearest indexed member.
//!
//! Empty ranges are also cached for the pending entries of streams.
//!
//! The cached data is valid for one version of the set's metadata entry, which every write to the set
//! changes. Local writers keep it up to date ([`RankChanges`]). Any other change to the tree (a write by
//! another leader, a retraction, a clear) shows as a different version and evicts the set. Callers must hold
//! the latch of the set's shard.

mod buckets;
mod cached_set;
mod changes;
mod empty_ranges;
mod front;

pub(crate) use buckets::{Bucket, BucketPosition, Key, halve};
pub(crate) use cached_set::Scanned;
pub(crate) use changes::{RankChanges, version_in};
pub(crate) use empty_ranges::{EmptyRange, successor};

use cached_set::CachedSet;
use hashbrown::HashMap;
use kvorum_engine::{TreeId, Version};
use kvorum_model::Incarnation;
use parking_lot::Mutex;
use std::collections::vec_deque;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// By default the caches may use the node's memory divided by this.
const MEMORY_PART: u64 = 64;

/// All members are cached for sets of up to this multiple of [`RankSettings::every`], and stay cached up to
/// twice that size.
const WHOLE_EVERY_MAX: u64 = 16;
/// A sorted set is cached completely only after commands have skipped this multiple of `RankSettings::every`
/// in tombstones of its removed members.
const WHOLE_CROSSED_EVERY_MIN: u64 = 8;

/// The settings of the caches for large sorted sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RankSettings {
    /// A command that would skip more members than this uses the rank index. The index holds at least one in
    /// `every` members, and all of them if memory allows. 0 disables the caches.
    pub every: u32,
    /// The memory limit of the caches; `None` for 1/64 of the node's memory.
    pub bytes_max: Option<u64>,
}

impl Default for RankSettings {
    fn default() -> RankSettings {
        RankSettings { every: 512, bytes_max: None }
    }
}

/// Identifies the score index of a sorted set by its tree and its incarnation, the unique id that prefixes
/// the keys of the set's members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct SetId {
    pub(crate) tree: TreeId,
    pub(crate) incarnation: Incarnation,
}

/// A sorted set in its current state in the tree.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VersionedSet<'k> {
    pub(crate) id: SetId,
    /// The user-visible key of the sorted set.
    pub(crate) owner: &'k [u8],
    /// The version of the set's metadata entry.
    pub(crate) version: Version,
}

/// A node's caches for large sorted sets: their first members, the key ranges without members, and the
/// indexes that map members to ranks.
pub(crate) struct Ranks {
    every: u64,
    bytes_max: usize,
    known: Mutex<SetCaches>,
    /// The number of cached sets, readable without the lock.
    sets: AtomicUsize,
    bytes: AtomicU64,
    /// Held during a scan, so that other commands that need the same scan do not repeat it.
    pub(crate) scanning: Mutex<()>,
}

#[derive(Default)]
struct SetCaches {
    sets: HashMap<SetId, CachedSet>,
    bytes: usize,
    /// A counter that increases with each access, for LRU eviction.
    uses: u64,
}

impl Ranks {
    pub(crate) fn new(settings: RankSettings, memory_bytes: u64) -> Ranks {
        let bytes_max = settings.bytes_max.unwrap_or(memory_bytes / MEMORY_PART);
        Ranks {
            every: settings.every.into(),
            bytes_max: usize::try_from(bytes_max).unwrap_or(usize::MAX),
            known: Mutex::default(),
            sets: AtomicUsize::new(0),
            bytes: AtomicU64::new(0),
            scanning: Mutex::new(()),
        }
    }

    /// Returns the maximum number of members that a command skips one by one, or `None` if the caches are
    /// disabled.
    pub(crate) fn every(&self) -> Option<u64> {
        Some(self.every).filter(|every| *every > 0)
    }

    /// Returns the memory limit in bytes.
    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Returns the memory usage in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Returns whether no sorted set has cached data.
    pub(crate) fn is_empty(&self) -> bool {
        self.sets.load(Relaxed) == 0
    }

    /// Returns whether the sorted set `id` has cached data.
    pub(crate) fn knows(&self, id: SetId) -> bool {
        !self.is_empty() && self.known.lock().sets.contains_key(&id)
    }

    /// Runs `work` on the cache entry of a set. The entry is evicted if it belongs to another version, or if
    /// `work` returns `None`. With `begins`, a missing entry is created.
    fn with<T>(
        &self,
        set: VersionedSet<'_>,
        begins: bool,
        work: impl FnOnce(&mut CachedSet) -> Option<T>,
    ) -> Option<T> {
        if self.is_empty() && !begins {
            return None;
        }
        let mut known = self.known.lock();
        let known = &mut *known;
        known.uses += 1;
        let is_same = |known: &CachedSet| known.version == set.version && *known.owner == *set.owner;
        if known.sets.get(&set.id).is_some_and(|known| !is_same(known)) {
            self.forget(known, set.id);
        }
        if begins && !known.sets.contains_key(&set.id) {
            let new = CachedSet::new(set.owner, set.version);
            known.bytes += new.bytes();
            known.sets.insert(set.id, new);
        }
        let found = known.sets.get_mut(&set.id)?;
        found.used = known.uses;
        let before = found.bytes();
        let done = work(found);
        known.bytes = known.bytes + found.bytes() - before;
        if done.is_none() {
            self.forget(known, set.id);
        }
        self.make_room(known);
        done
    }

    fn forget(&self, known: &mut SetCaches, id: SetId) {
        if let Some(forgotten) = known.sets.remove(&id) {
            known.bytes -= forgotten.bytes();
        }
        self.sets.store(known.sets.len(), Relaxed);
        self.bytes.store(known.bytes as u64, Relaxed);
    }

    /// If the caches exceed their limit, shrinks them to three quarters of it: first by thinning out rank
    /// indexes, then by evicting whole sets. The least recently used sets go first.
    fn make_room(&self, known: &mut SetCaches) {
        if known.bytes > self.bytes_max {
            let enough = self.bytes_max / 4 * 3;
            let mut by_use: Vec<_> = known.sets.iter().map(|(id, set)| (set.used, *id)).collect();
            by_use.sort_unstable_by_key(|(used, _)| *used);
            let mut is_thinner = true;
            while std::mem::take(&mut is_thinner) {
                for (_, id) in &by_use {
                    let Some(set) = known.sets.get_mut(id).filter(|_| known.bytes > enough) else { break };
                    let before = set.bytes();
                    is_thinner |= set.thin_out(self.every);
                    known.bytes = known.bytes + set.bytes() - before;
                }
            }
            for (_, id) in by_use {
                if known.bytes <= enough {
                    break;
                }
                self.forget(known, id);
            }
        }
        self.sets.store(known.sets.len(), Relaxed);
        self.bytes.store(known.bytes as u64, Relaxed);
    }

    /// Returns the first part of a range that may contain members, or the last part if `is_backward`. Returns
    /// `None` if the whole range is empty.
    pub(crate) fn next_part(
        &self,
        set: VersionedSet<'_>,
        (low, high): (&[u8], &[u8]),
        is_backward: bool,
    ) -> Option<(Key, Key)> {
        let found =
            self.with(set, false, |known| Some(known.empty_ranges.next_part((low, high), is_backward)));
        found.unwrap_or_else(|| Some((low.into(), high.into())))
    }

    /// Calls `each` with the first `count` members of a range, or the last ones if `is_backward`. Returns
    /// `false` if they are not cached. `each` must not access these caches.
    pub(crate) fn visit_front(
        &self,
        set: VersionedSet<'_>,
        (range, is_backward): ((&[u8], &[u8]), bool),
        count: usize,
        mut each: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> bool {
        if is_backward {
            return self
                .of_whole(set, range, |all| all.rev().take(count).try_for_each(|key| each(key)))
                .is_some();
        }
        let visit =
            |known: &mut CachedSet| Some(known.front.of(range, count).map(|mut all| all.try_for_each(each)));
        self.with(set, false, visit).flatten().is_some()
    }

    /// Calls `look` with the members of a range. Returns `None` unless all members of the set are cached.
    /// `look` must not access these caches.
    pub(crate) fn of_whole<T>(
        &self,
        set: VersionedSet<'_>,
        range: (&[u8], &[u8]),
        look: impl FnOnce(vec_deque::Iter<'_, Key>) -> T,
    ) -> Option<T> {
        self.with(set, false, |known| Some(known.front.all_of(range).map(look))).flatten()
    }

    /// Returns the size of the largest set that may be loaded completely.
    pub(crate) fn whole_members_max(&self) -> u64 {
        self.every * WHOLE_EVERY_MAX
    }

    /// Records that a command has skipped `crossed` tombstones of a set. Returns whether all its members
    /// should be cached now.
    pub(crate) fn is_worth_whole(&self, set: VersionedSet<'_>, crossed: u64) -> bool {
        let first = self.every * WHOLE_CROSSED_EVERY_MIN;
        self.with(set, true, |known| Some(known.is_worth_whole(crossed, first))) == Some(true)
    }

    /// Returns the exclusive upper bound of the sorted set's cached first members, from which a scan can
    /// continue to cache more. The key is empty if no member is cached. Returns `None` if the set has no
    /// cache entry, or if the number of cached first members has reached its limit.
    pub(crate) fn front_end(&self, set: VersionedSet<'_>) -> Option<Key> {
        self.with(set, false, |known| {
            let (end, has_room) = known.front.end();
            Some(has_room.then(|| end.into()))
        })
        .flatten()
    }

    /// Appends `members` to the cached first members of a sorted set. They must be all of its members from
    /// the bound that `front_end` returned up to the key `end`. `low` is a lower bound for the keys of the
    /// set.
    pub(crate) fn extend_front(&self, set: VersionedSet<'_>, low: &[u8], members: Vec<Key>, end: Key) {
        self.with(set, false, |known| {
            known.front.extend(members, end);
            // Record the range before the first member as empty, so that scans skip the tombstones of popped
            // members.
            known.empty_ranges.add(EmptyRange {
                from: low.into(),
                to: known.front.first().into(),
                crossed: 0,
            });
            Some(())
        });
    }

    /// Records ranges in which a set has no members.
    pub(crate) fn note_empty_ranges(
        &self,
        set: VersionedSet<'_>,
        empty_ranges: impl IntoIterator<Item = EmptyRange>,
    ) {
        self.with(set, true, |known| {
            empty_ranges.into_iter().for_each(|void| known.empty_ranges.add(void));
            Some(())
        });
    }

    /// Returns the bucket (a key range with its member count) of a sorted set's rank index that contains
    /// `key`, or `None` if the set has no rank index.
    pub(crate) fn of_key(&self, set: VersionedSet<'_>, key: &[u8]) -> Option<BucketPosition> {
        self.with(set, false, |known| Some(known.buckets.as_ref().and_then(|all| all.of_key(key)))).flatten()
    }

    /// Returns the bucket (a key range with its member count) of a sorted set's rank index that contains the
    /// member with this rank.
    pub(crate) fn of_rank(&self, set: VersionedSet<'_>, rank: u64) -> Option<BucketPosition> {
        self.with(set, false, |known| Some(known.buckets.as_ref().and_then(|all| all.of_rank(rank))))
            .flatten()
    }

    /// Returns the number of members, or `None` if the set has no rank index.
    pub(crate) fn count(&self, set: VersionedSet<'_>) -> Option<u64> {
        self.with(set, false, |known| Some(known.buckets.as_ref().map(buckets::Buckets::count))).flatten()
    }

    /// Splits a bucket (a key range with its member count) of a sorted set's rank index: replaces the one
    /// that starts at `from` with `parts`.
    pub(crate) fn split(&self, set: VersionedSet<'_>, from: &[u8], parts: Vec<Bucket>) {
        self.with(set, false, |known| {
            if let Some(buckets) = &mut known.buckets {
                buckets.split(from, parts);
            }
            Some(())
        });
    }

    /// Starts recording the changes to a sorted set that is about to be scanned, so that writes made during
    /// the scan can be applied to its result.
    pub(crate) fn begin_scan(&self, set: VersionedSet<'_>) {
        self.with(set, true, |known| {
            known.begin_log();
            Some(())
        });
    }

    /// Returns whether a scan of the set is still pending.
    pub(crate) fn awaits_scan(&self, id: SetId) -> bool {
        self.known.lock().sets.get(&id).is_some_and(CachedSet::is_logging)
    }

    /// Adds the result of a scan of the set at `version` to the cache.
    pub(crate) fn learn(&self, id: SetId, version: Version, scanned: Scanned) {
        let now = self.known.lock().sets.get(&id).map(|known| (known.owner.clone(), known.version));
        // If the scanned version is newer than the cached one, the set was changed by a write that did not
        // update the cache, so discard the scan.
        let Some((owner, latest)) = now.filter(|(_, latest)| *latest >= version) else { return };
        let set = VersionedSet { id, owner: &owner, version: latest };
        self.with(set, false, |known| known.learn(version, scanned).then_some(()));
    }
}

//! Caches for large sorted sets, which let commands avoid reading entries that they do not return:
//!
//! - A set that is read often, or by rank, is **cached whole** if it fits.
//! - For other sets, the **boundary cache** holds the first members and the empty ranges. Reads use it to skip the
//!   tombstones of popped members, which are scanned only once.
//! - For a set that does not fit, the **rank index** holds a sample of the members with their ranks. `ZRANK`, `ZCOUNT`
//!   and a `ZRANGE` deep inside the set start at the nearest indexed member.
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
mod chunk;
mod empty_ranges;
mod front;
mod members;

pub(crate) use buckets::{Bucket, BucketPosition, Key, halve};
pub(crate) use cached_set::{BUCKET_MEMBERS_MIN, Scanned};
pub use changes::RankChanges;
pub(crate) use changes::version_in;
pub(crate) use empty_ranges::{EmptyRange, successor};
pub(crate) use members::Members;

use cached_set::CachedSet;
use hashbrown::HashMap;
use kvorum_engine::{TreeId, Version};
use kvorum_model::{Anchor, ElementRange, Incarnation};
use parking_lot::Mutex;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// By default the caches may use the node's memory divided by this.
const MEMORY_PART: u64 = 8;

/// One set is loaded whole only if it takes at most the caches' memory divided by this.
const WHOLE_PART: usize = 2;

/// The settings of the caches for large sorted sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RankSettings {
    /// A command that would skip more members than this uses the rank index. The index holds at least one in
    /// `every` members. 0 disables the caches.
    pub every: u32,
    /// The memory limit of the caches; `None` for an eighth of the node's memory.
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
pub struct Ranks {
    every: u64,
    bytes_max: usize,
    known: Mutex<SetCaches>,
    /// The number of cached sets, readable without the lock.
    sets: AtomicUsize,
    bytes: AtomicU64,
    /// Held during a scan, so that other commands that need the same scan do not repeat it.
    pub(crate) scanning: Mutex<()>,
}

/// What an access does if the set has no current cache entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Skip,
    Create,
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
    pub fn bytes(&self) -> u64 {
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

    /// Runs `work` on the cache entry of a set, and returns its result, or `None` if there is no entry. An entry of
    /// another version is evicted first, and counts as missing. The entry is also evicted if `work` returns `None`,
    /// which means that it is inconsistent. Afterwards the caches are shrunk if they exceed their limit.
    fn with_entry<T>(
        &self,
        set: VersionedSet<'_>,
        if_missing: IfMissing,
        work: impl FnOnce(&mut CachedSet) -> Option<T>,
    ) -> Option<T> {
        if self.is_empty() && if_missing == IfMissing::Skip {
            return None;
        }

        let mut caches = self.known.lock();
        let caches = &mut *caches;
        caches.uses += 1;

        let is_current = |cached: &CachedSet| cached.version == set.version && *cached.owner == *set.owner;
        if caches.sets.get(&set.id).is_some_and(|cached| !is_current(cached)) {
            self.forget(caches, set.id);
        }

        if if_missing == IfMissing::Create && !caches.sets.contains_key(&set.id) {
            let new = CachedSet::new(set.owner, set.version);
            caches.bytes += new.bytes();
            caches.sets.insert(set.id, new);
        }

        let cached = caches.sets.get_mut(&set.id)?;
        cached.used = caches.uses;
        let before = cached.bytes();

        // The node outlives a panic of an evaluation, so a set that it may have left half changed is dropped too.
        let result = catch_unwind(AssertUnwindSafe(|| work(cached)));
        caches.bytes = caches.bytes + cached.bytes() - before;

        if !matches!(result, Ok(Some(_))) {
            self.forget(caches, set.id);
        }
        self.make_room(caches);
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn forget(&self, caches: &mut SetCaches, id: SetId) {
        if let Some(forgotten) = caches.sets.remove(&id) {
            caches.bytes -= forgotten.bytes();
        }
        self.sets.store(caches.sets.len(), Relaxed);
        self.bytes.store(caches.bytes as u64, Relaxed);
    }

    /// If the caches exceed their limit, shrinks them to three quarters of it: first by replacing members with
    /// rank indexes and thinning those out, then by evicting whole sets. The least recently used sets go first.
    /// In any case, updates the totals that are read without the lock.
    fn make_room(&self, caches: &mut SetCaches) {
        if caches.bytes > self.bytes_max {
            let target_bytes = self.bytes_max / 4 * 3;
            let mut by_use: Vec<_> = caches.sets.iter().map(|(id, set)| (set.used, *id)).collect();
            by_use.sort_unstable_by_key(|(used, _)| *used);

            // Each round thins every set by one step, until the target is reached or no set can be thinned further.
            let mut has_thinned = true;
            while has_thinned {
                has_thinned = false;
                for (_, id) in &by_use {
                    if caches.bytes <= target_bytes {
                        break;
                    }

                    let Some(set) = caches.sets.get_mut(id) else { break };
                    let before = set.bytes();
                    has_thinned |= set.thin_out(self.every);
                    caches.bytes = caches.bytes + set.bytes() - before;
                }
            }

            for (_, id) in by_use {
                if caches.bytes <= target_bytes {
                    break;
                }
                self.forget(caches, id);
            }
        }

        self.sets.store(caches.sets.len(), Relaxed);
        self.bytes.store(caches.bytes as u64, Relaxed);
    }

    /// Returns the first part of a range that may contain members, or the last part if `is_backward`. Returns
    /// `None` if the whole range is known to be empty. For a set without cached data, the part is the whole range.
    pub(crate) fn next_part(
        &self,
        set: VersionedSet<'_>,
        (low, high): (&[u8], &[u8]),
        is_backward: bool,
    ) -> Option<(Key, Key)> {
        let found = self.with_entry(set, IfMissing::Skip, |cached| {
            Some(cached.empty_ranges.next_part(low, high, is_backward))
        });
        found.unwrap_or_else(|| Some((low.into(), high.into())))
    }

    /// Calls `visitor` with the first `count` members of a range, or the last ones if `is_backward`, without the prefix
    /// of their keys. Returns `false` if they are not cached. `visitor` must not access these caches.
    pub(crate) fn visit_front(
        &self,
        set: VersionedSet<'_>,
        range: &ElementRange<'_>,
        visitor: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> bool {
        let bounds = range.bounds();
        let count = range.elements_max();
        let visited = self.with_entry(set, IfMissing::Skip, |cached| {
            Some(cached.front.visit(bounds, range.is_backward(), count, visitor))
        });
        visited == Some(true)
    }

    /// Returns the number of members in a range, or `None` unless the set is cached whole.
    pub(crate) fn count_in_whole(&self, set: VersionedSet<'_>, low: &[u8], high: &[u8]) -> Option<u64> {
        self.with_entry(set, IfMissing::Skip, |cached| Some(cached.front.count(low, high)))
            .flatten()
            .map(|count| count as u64)
    }

    /// Returns the member with this rank, or the last one if there is none, together with its actual rank. Returns
    /// `None` unless the set is cached whole, and `Some(None)` if it is empty.
    pub(crate) fn anchor_in_whole(&self, set: VersionedSet<'_>, rank: u64) -> Option<Option<Anchor>> {
        let anchor = |all: &Members| {
            let rank = usize::try_from(rank).unwrap_or(usize::MAX).min(all.len().saturating_sub(1));
            all.get(rank).map(|member| (member.into(), rank as u64))
        };
        self.with_entry(set, IfMissing::Skip, |cached| Some(cached.front.all().map(anchor))).flatten()
    }

    /// Returns the memory that one set may take when it is loaded whole, in bytes.
    pub(crate) fn whole_bytes_max(&self) -> usize {
        self.bytes_max / WHOLE_PART
    }

    /// Returns whether a set of `count` members may fit into that memory.
    pub(crate) fn may_fit_whole(&self, count: u64) -> bool {
        count <= (self.whole_bytes_max() / Members::MEMBER_BYTES_MIN) as u64
    }

    /// Records the cost of a read from the tree, in entries. Returns the number of members for which it has become
    /// worthwhile to load the whole set.
    pub(crate) fn note_read(&self, set: VersionedSet<'_>, cost: u64) -> u64 {
        self.with_entry(set, IfMissing::Create, |cached| Some(cached.note_read(cost))).unwrap_or(0)
    }

    /// Returns the exclusive upper bound of the sorted set's cached first members, from which a scan can
    /// continue to cache more. The key is empty if no member is cached. Returns `None` if the set has no
    /// cache entry, or if the number of cached first members has reached its limit.
    pub(crate) fn front_end(&self, set: VersionedSet<'_>) -> Option<Key> {
        self.with_entry(set, IfMissing::Skip, |cached| Some(cached.front.open_end().map(Key::from))).flatten()
    }

    /// Appends `members` to the cached first members of a sorted set. They must be all of its members from
    /// the bound that `front_end` returned up to the key `end`. `low` is a lower bound for the keys of the
    /// set.
    pub(crate) fn extend_front(&self, set: VersionedSet<'_>, low: &[u8], members: &[Key], end: Key) {
        self.with_entry(set, IfMissing::Skip, |cached| {
            cached.front.extend(members, end);
            // Record the range before the first member as empty, so that scans skip the tombstones of popped
            // members.
            cached.empty_ranges.add(EmptyRange { from: low.into(), to: cached.front.first(low), crossed: 0 });
            Some(())
        });
    }

    /// Records ranges in which a set has no members, so that later reads can skip their tombstones.
    pub(crate) fn note_empty_ranges(
        &self,
        set: VersionedSet<'_>,
        empty_ranges: impl IntoIterator<Item = EmptyRange>,
    ) {
        self.with_entry(set, IfMissing::Create, |cached| {
            for range in empty_ranges {
                cached.empty_ranges.add(range);
            }
            Some(())
        });
    }

    /// Returns the bucket (a key range with its member count) of a sorted set's rank index that contains
    /// `key`, or `None` if the set has no rank index.
    pub(crate) fn of_key(&self, set: VersionedSet<'_>, key: &[u8]) -> Option<BucketPosition> {
        self.with_entry(set, IfMissing::Skip, |cached| {
            Some(cached.buckets.as_ref().and_then(|all| all.of_key(key)))
        })
        .flatten()
    }

    /// Returns the bucket (a key range with its member count) of a sorted set's rank index that contains the
    /// member with this rank.
    pub(crate) fn of_rank(&self, set: VersionedSet<'_>, rank: u64) -> Option<BucketPosition> {
        self.with_entry(set, IfMissing::Skip, |cached| {
            Some(cached.buckets.as_ref().and_then(|all| all.of_rank(rank)))
        })
        .flatten()
    }

    /// Returns the number of members, or `None` if the set has no rank index.
    pub(crate) fn count(&self, set: VersionedSet<'_>) -> Option<u64> {
        self.with_entry(set, IfMissing::Skip, |cached| {
            Some(cached.buckets.as_ref().map(buckets::Buckets::count))
        })
        .flatten()
    }

    /// Splits a bucket (a key range with its member count) of a sorted set's rank index: replaces the one
    /// that starts at `from` with `parts`.
    pub(crate) fn split(&self, set: VersionedSet<'_>, from: &[u8], parts: Vec<Bucket>) {
        self.with_entry(set, IfMissing::Skip, |cached| {
            if let Some(buckets) = &mut cached.buckets {
                buckets.split(from, parts);
            }
            Some(())
        });
    }

    /// Starts recording the changes to a sorted set that is about to be scanned, so that writes made during
    /// the scan can be applied to its result. `is_whole` means that the scan tries to load all members.
    pub(crate) fn begin_scan(&self, set: VersionedSet<'_>, is_whole: bool) {
        self.with_entry(set, IfMissing::Create, |cached| {
            cached.begin_log(is_whole);
            Some(())
        });
    }

    /// Returns whether a scan of the set is still pending.
    pub(crate) fn awaits_scan(&self, id: SetId) -> bool {
        self.known.lock().sets.get(&id).is_some_and(CachedSet::is_logging)
    }

    /// Adds the result of a scan of the set at `version` to the cache.
    pub(crate) fn learn(&self, id: SetId, version: Version, scanned: Scanned) {
        let current = self.known.lock().sets.get(&id).map(|cached| (cached.owner.clone(), cached.version));
        // If the scanned version is newer than the cached one, the set was changed by a write that did not
        // update the cache, so discard the scan.
        let Some((owner, latest)) = current.filter(|(_, latest)| *latest >= version) else { return };

        let set = VersionedSet { id, owner: &owner, version: latest };
        self.with_entry(set, IfMissing::Skip, |cached| cached.learn(version, scanned).then_some(()));
    }
}

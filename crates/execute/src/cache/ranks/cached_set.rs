//! The cache entry of one sorted set: its cached members, its empty ranges, and its rank index.

use super::buckets::{Bucket, Buckets, Key};
use super::empty_ranges::{EmptyRange, EmptyRanges};
use super::front::Front;
use super::members::Members;
use kvorum_engine::Version;

/// The maximum number of member changes that are recorded while a sorted set is being scanned for its caches.
/// With more, the scan has to start again.
const LOG_CHANGES_MAX: usize = 1 << 17;

/// The number of members in each bucket of the finest rank index. A set with room for more is cached whole.
pub(crate) const BUCKET_MEMBERS_MIN: u64 = 8;

/// The memory overhead of a logged change in addition to its key.
const CHANGE_BYTES: usize = size_of::<LoggedChange>() + 16;

/// The memory overhead of a set in addition to its keys.
const SET_BYTES: usize = size_of::<CachedSet>() + 64;

/// The cached data of a sorted set at one version of its metadata entry. Every command that changes a member
/// writes that entry, so the data is valid as long as the entry has this version.
#[derive(Debug, Default)]
pub(super) struct CachedSet {
    /// The user-visible key of the sorted set.
    pub(super) owner: Box<[u8]>,
    pub(super) version: Version,
    pub(super) empty_ranges: EmptyRanges,
    pub(super) front: Front,
    /// An upper bound for the keys of the members, if one is known.
    last: Option<Key>,
    pub(super) buckets: Option<Buckets>,
    /// The changes made to the set while a scan reads an earlier state of it. `None` if no scan is pending.
    log: Option<Log>,
    /// The cost of the reads from the tree since the last attempt to cache all members, in entries.
    /// `whole_load_attempts` counts the attempts.
    read_cost: u64,
    whole_load_attempts: u32,
    /// The value of the LRU counter when this set's cache entry was last accessed.
    pub(super) used: u64,
}

/// The changes since a scan was requested.
#[derive(Debug, Default)]
struct Log {
    /// The version of the set before the first change.
    from: Version,
    changes: Vec<LoggedChange>,
    bytes: usize,
}

#[derive(Debug)]
struct LoggedChange {
    version: Version,
    key: Key,
    is_added: bool,
}

/// The result of a scan of an earlier version of a set.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Scanned {
    /// A range without members.
    EmptyRange(EmptyRange),
    /// The member counts, per bucket of the rank index, for the keys from `from` up to but not including
    /// `to`.
    Counted { from: Key, to: Option<Key>, buckets: Vec<Bucket>, every: u64, last: Option<Key> },
    /// All members of the set, and the range of all its possible keys.
    Whole { members: Members, low: Key, high: Key, has_long_names: bool },
}

impl Log {
    /// Returns the changes after `version`.
    fn since(&self, version: Version) -> impl Iterator<Item = &LoggedChange> {
        self.changes.iter().filter(move |change| change.version > version)
    }

    /// Returns the members that were added after `version`.
    fn added_since(&self, version: Version) -> impl Iterator<Item = Key> {
        self.since(version).filter(|change| change.is_added).map(|change| change.key.clone())
    }
}

impl CachedSet {
    pub(super) fn new(owner: &[u8], version: Version) -> CachedSet {
        CachedSet { owner: owner.into(), version, ..CachedSet::default() }
    }

    /// Returns the memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        let last = self.last.as_ref().map_or(0, |key| key.len());
        let log = self.log.as_ref().map_or(0, |log| log.bytes + log.changes.len() * CHANGE_BYTES);
        let buckets = self.buckets.as_ref().map_or(0, Buckets::bytes);

        SET_BYTES + self.owner.len() + last + self.empty_ranges.bytes() + self.front.bytes() + log + buckets
    }

    /// Applies the addition or removal of a member to the cached members, the known empty ranges and the rank index.
    /// Returns `false` if the cached data turns out to be inconsistent.
    #[must_use]
    pub(super) fn change(&mut self, version: Version, key: &[u8], is_added: bool) -> bool {
        // A pending scan reads an earlier state, and needs the changes since. With too many, it is given up.
        if let Some(log) = &mut self.log {
            log.bytes += key.len();
            log.changes.push(LoggedChange { version, key: key.into(), is_added });
            if log.changes.len() > LOG_CHANGES_MAX {
                self.log = None;
            }
        }

        self.front.change(key, is_added);
        if is_added {
            self.empty_ranges.split_at_member(key);
        }

        // A member beyond the last one may start a new bucket (a key range with its count) of the rank index.
        let is_new_last = is_added && self.last.as_ref().is_some_and(|last| **last < *key);
        if is_new_last {
            self.last = Some(key.into());
        }

        let Some(buckets) = &mut self.buckets else { return true };
        if is_new_last && buckets.append(key) {
            return true;
        }
        buckets.change(key, is_added)
    }

    /// Saves memory: replaces the members of a set that is cached whole with a rank index, or halves the rank index
    /// unless its buckets already have a target size of `every_max` or more. Returns whether it did either.
    pub(super) fn thin_out(&mut self, every_max: u64) -> bool {
        let every = BUCKET_MEMBERS_MIN.min(every_max);
        let Some((buckets, last)) = self.front.take_as_buckets(every as usize) else {
            return self.buckets.as_mut().is_some_and(|buckets| buckets.thin_out(every_max));
        };

        self.buckets = Some(Buckets::new(buckets, every));
        self.last = last;
        true
    }

    /// Records the cost of a read from the tree. Returns the number of members for which the reads so far have made it
    /// worthwhile to load the whole set. Reads count half as much after each attempt, because it may not have helped.
    pub(super) fn note_read(&mut self, cost: u64) -> u64 {
        if self.front.all().is_none() {
            self.read_cost += cost;
        }
        self.read_cost.unbounded_shr(self.whole_load_attempts)
    }

    /// Starts logging changes, for a scan that reads this or a later version. `is_whole` means that it tries to
    /// load all members.
    pub(super) fn begin_log(&mut self, is_whole: bool) {
        if is_whole && self.log.is_none() {
            self.read_cost = 0;
            self.whole_load_attempts = self.whole_load_attempts.saturating_add(1);
        }
        self.log.get_or_insert_with(|| Log { from: self.version, ..Log::default() });
    }

    /// Returns whether changes to the sorted set are being recorded for a scan that has not finished yet.
    pub(super) fn is_logging(&self) -> bool {
        self.log.is_some()
    }

    /// Adds the result of a scan at `version` and replays the changes since. Returns `false` if the cached
    /// data turns out to be inconsistent. A scan whose later changes were not all logged is ignored.
    #[must_use]
    pub(super) fn learn(&mut self, version: Version, scanned: Scanned) -> bool {
        // A scan that began before this log misses changes. The log stays for the scan that has requested it.
        let Some(log) = self.log.take_if(|log| log.from <= version) else { return true };

        match scanned {
            Scanned::EmptyRange(range) => {
                self.empty_ranges.add(range);
                for key in log.added_since(version) {
                    self.empty_ranges.split_at_member(&key);
                }
            }
            Scanned::Whole { members, low, high, has_long_names } => {
                self.front = Front::whole(members, low, high, has_long_names);
                for change in log.since(version) {
                    self.front.change(&change.key, change.is_added);
                }

                // With all members in memory, the other caches are not needed.
                self.buckets = None;
                self.last = None;
                self.empty_ranges = EmptyRanges::default();
            }
            Scanned::Counted { from, to, buckets, every, last } => {
                let mut counted = Buckets::new(buckets, every);
                let is_inside = |key: &[u8]| *from <= *key && to.as_ref().is_none_or(|to| *key < **to);
                for change in log.since(version).filter(|change| is_inside(&change.key)) {
                    if !counted.change(&change.key, change.is_added) {
                        return false;
                    }
                }

                // The scan has recounted one bucket of an existing rank index, or else the whole set.
                if let Some(known) = &mut self.buckets {
                    known.split(&from, counted.into_parts());
                } else if from.is_empty() && to.is_none() {
                    self.last = last.into_iter().chain(log.added_since(version)).max();
                    self.buckets = Some(counted);
                }
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the entry was dropped and created again during a scan, which then missed the writes in between.
    #[test]
    fn a_scan_that_is_older_than_the_log_is_discarded() {
        let whole = || Scanned::Whole {
            members: Members::default(),
            low: b"\x20incarnatioZ"[..].into(),
            high: b"\x20incarnatio["[..].into(),
            has_long_names: false,
        };
        let mut known = CachedSet::new(b"q", 5);
        known.begin_log(true);
        assert!(known.learn(4, whole()) && known.front.all().is_none());
        assert!(known.learn(5, whole()) && known.front.all().is_some());
    }

    #[test]
    fn a_set_that_is_cached_whole_follows_changes_and_can_become_a_rank_index() {
        let (low, high) = (b"\x20incarnatioZ", b"\x20incarnatio[");
        let key = |number: u64| [&low[..], &number.to_be_bytes()].concat();
        let (mut known, mut members) = (CachedSet::new(b"q", 1), Members::default());
        known.begin_log(true);
        assert!(
            known.change(2, &key(5), true)
                && known.change(3, &key(1), false)
                && known.change(4, &key(2), true)
        );
        [1_u64, 5].iter().for_each(|number| members.push(&number.to_be_bytes()));
        let whole =
            Scanned::Whole { members, low: low[..].into(), high: high[..].into(), has_long_names: false };
        assert!(known.learn(2, whole));
        assert!(known.front.all().unwrap().iter().eq([2_u64, 5].map(u64::to_be_bytes).iter()));
        assert!((10..1_000).all(|number| known.change(5, &key(number), true)));
        assert_eq!(known.front.count(&key(500), high), Some(500));
        let bytes = known.bytes();
        assert!(known.thin_out(512) && known.bytes() < bytes / 2 && known.front.all().is_none());
        let bucket = known.buckets.as_ref().unwrap().of_key(&key(500)).unwrap();
        assert_eq!((&bucket.from[..], bucket.before, bucket.count), (&key(496)[..], 488, 8));
        assert_eq!(known.buckets.unwrap().count(), 992);
    }
}

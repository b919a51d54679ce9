//! The totals of one shard's keys, to which keys can be added and from which they can be removed.

use super::scope::Scope;
use super::walk::KeyInfo;
use kvorum_execute::namespaces::KeyHash;
use std::collections::{BTreeMap, HashMap};
use std::ops::{AddAssign, SubAssign};

/// Keys that expire within the same period of this length are counted together. They stop counting when the period
/// begins, so expired keys never cause an eviction.
const EXPIRY_PERIOD_MS: u64 = 1_000;

/// The maximum number of such periods. Keys that expire later count as lasting until the shard is counted again.
const EXPIRY_PERIODS_MAX: usize = 1_024;

/// The maximum number of sampled keys in a namespace, and the least such maximum for one shard.
const SAMPLED_MAX: usize = 8_192;
const SAMPLED_IN_SHARD_MIN: usize = 32;

/// The total size of some keys, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) all: u64,
    /// The part that the policy may evict.
    pub(super) evictable: u64,
}

impl AddAssign for Size {
    fn add_assign(&mut self, more: Size) {
        *self = Size { all: self.all + more.all, evictable: self.evictable + more.evictable };
    }
}

impl SubAssign for Size {
    fn sub_assign(&mut self, less: Size) {
        *self = Size {
            all: self.all.saturating_sub(less.all),
            evictable: self.evictable.saturating_sub(less.evictable),
        };
    }
}

/// The totals of a set of keys that shrinks as they expire.
pub(super) struct Tally {
    /// The size of all keys but the oversized ones.
    size: Size,
    /// The sizes of those that expire before `known_until_ms`, by the start of their period.
    expiring: BTreeMap<u64, Size>,
    known_until_ms: u64,
    /// Keys that expire before this time do not count. It is the start of a period.
    counted_from_ms: u64,
    /// The evictable keys that would not fit even into the empty cache.
    oversized: BTreeMap<Vec<u8>, KeyInfo>,
    /// The evictable keys whose hashes begin with `sample_bits` zeros, with their expiry times.
    sample: HashMap<KeyHash, Option<u64>>,
    sample_bits: u32,
    sample_max: usize,
}

fn period_of(time_ms: u64) -> u64 {
    time_ms - time_ms % EXPIRY_PERIOD_MS
}

impl Tally {
    pub(super) fn new(scope: &Scope, now_ms: u64) -> Tally {
        Tally {
            size: Size::default(),
            expiring: BTreeMap::new(),
            known_until_ms: u64::MAX,
            counted_from_ms: period_of(now_ms) + EXPIRY_PERIOD_MS,
            oversized: BTreeMap::new(),
            sample: HashMap::new(),
            sample_bits: 0,
            sample_max: (SAMPLED_MAX / usize::from(scope.all_shards)).max(SAMPLED_IN_SHARD_MIN),
        }
    }

    /// Returns the size of the keys, without the oversized ones.
    pub(super) fn size(&self) -> Size {
        self.size
    }

    /// Returns the earliest expiry time of the keys that count. Other keys must be neither added nor removed.
    pub(super) fn counted_from_ms(&self) -> u64 {
        self.counted_from_ms
    }

    pub(super) fn oversized(&self) -> impl Iterator<Item = (&[u8], KeyInfo)> {
        self.oversized.iter().map(|(key, info)| (&key[..], *info))
    }

    /// Returns a random sample of the evictable keys, each with the number of keys that it stands for.
    pub(super) fn sample(&self) -> impl Iterator<Item = (KeyHash, u64)> {
        self.sample.keys().map(|hash| (*hash, 1 << self.sample_bits))
    }

    /// Returns whether keys have expired unnoticed, or so many have gone that the sample is too small.
    pub(super) fn is_outdated(&self) -> bool {
        self.counted_from_ms > self.known_until_ms
            || self.sample_bits > 0 && self.sample.len() < self.sample_max / 16
    }

    /// Removes the keys that have expired at `now_ms`, or expire within the same period of `EXPIRY_PERIOD_MS`, so that
    /// expired keys never cause an eviction.
    pub(super) fn pass_time(&mut self, now_ms: u64) {
        let from_ms = period_of(now_ms) + EXPIRY_PERIOD_MS;
        if from_ms <= self.counted_from_ms {
            return;
        }

        self.counted_from_ms = from_ms;
        while let Some(period) = self.expiring.first_entry().filter(|period| *period.key() < from_ms) {
            self.size -= period.remove();
        }

        let counts = |expires_at: Option<u64>| expires_at.is_none_or(|time| time >= from_ms);
        self.oversized.retain(|_, info| counts(info.expires_at));
        self.sample.retain(|_, expires_at| counts(*expires_at));
    }

    /// Counts a key: in the total size, in the period in which it expires, and in the random sample if it is evictable
    /// and its hash qualifies. A key that would not fit even into the empty cache is only listed as oversized.
    pub(super) fn add(&mut self, scope: &Scope, key: &[u8], info: KeyInfo) {
        let Some(size) = size_unless_oversized(scope, info) else {
            self.oversized.insert(key.to_vec(), info);
            return;
        };
        self.size += size;

        if let Some(time) = info.expires_at.filter(|time| *time < self.known_until_ms) {
            *self.expiring.entry(period_of(time)).or_default() += size;
            if self.expiring.len() > EXPIRY_PERIODS_MAX {
                // Forget the latest period. Keys that expire from then on count as lasting until the next full count.
                self.known_until_ms = self.expiring.pop_last().map_or(u64::MAX, |(period, _)| period);
            }
        }

        let hash = KeyHash::of(scope.namespace.id(), key);
        if size.evictable > 0 && hash.leading_zeros() >= self.sample_bits {
            self.sample.insert(hash, info.expires_at);
            while self.sample.len() > self.sample_max {
                // Each further bit halves the share of the keys that are sampled.
                self.sample_bits += 1;
                self.sample.retain(|hash, _| hash.leading_zeros() >= self.sample_bits);
            }
        }
    }

    /// Removes a key that was added with the same `info`. That must happen before it is added again.
    pub(super) fn remove(&mut self, scope: &Scope, key: &[u8], info: KeyInfo) {
        let Some(size) = size_unless_oversized(scope, info) else {
            self.oversized.remove(key);
            return;
        };
        self.size -= size;

        if let Some(period) = info.expires_at.map(period_of)
            && let Some(of_period) = self.expiring.get_mut(&period)
        {
            *of_period -= size;
            if of_period.all == 0 {
                self.expiring.remove(&period);
            }
        }

        let hash = KeyHash::of(scope.namespace.id(), key);
        let may_be_sampled = hash.leading_zeros() >= self.sample_bits;
        if may_be_sampled {
            self.sample.remove(&hash);
        }
    }
}

/// Returns the size of a key, or `None` if it is oversized.
fn size_unless_oversized(scope: &Scope, info: KeyInfo) -> Option<Size> {
    let evictable = if scope.may_evict(info.has_expiry) { info.bytes } else { 0 };
    (evictable <= scope.bytes_max).then_some(Size { all: info.bytes, evictable })
}

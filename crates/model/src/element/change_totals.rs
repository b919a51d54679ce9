//! Adds up the pending changes in a key range without visiting each of them. Otherwise a script that alternates writes
//! with ranks would take quadratic time.

use super::TreeKey;
use std::ops::{Add, Sub};
use std::sync::{Mutex, PoisonError};

/// The number of changes in a new bucket. A bucket is split when a read finds twice as many in it.
pub(super) const BUCKET_CHANGES: i64 = 128;

/// The sums over some changes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) changes: i64,
    /// The number of entries that the changes add, less the number that they remove.
    pub(super) growth: i64,
}

impl Add for Totals {
    type Output = Totals;

    fn add(self, other: Totals) -> Totals {
        Totals { changes: self.changes + other.changes, growth: self.growth + other.growth }
    }
}

impl Sub for Totals {
    type Output = Totals;

    fn sub(self, other: Totals) -> Totals {
        Totals { changes: self.changes - other.changes, growth: self.growth - other.growth }
    }
}

/// The changes from `first` up to the next bucket.
#[derive(Debug, Default)]
struct Bucket {
    first: TreeKey,
    totals: Totals,
}

/// Buckets in ascending order, which cover all keys. There are none until a read needs them.
#[derive(Debug, Default)]
pub(super) struct ChangeTotals(Mutex<Vec<Bucket>>);

impl ChangeTotals {
    /// Returns the totals of the changes below `end`. `changes_from` lists the changes in order, from a key on. The
    /// totals of whole buckets (groups of adjacent changes) are cached, so only the bucket that contains `end` is
    /// visited, after splitting it if it has grown too large.
    pub(super) fn before<'c, I>(&self, end: &[u8], changes_from: impl Fn(&[u8]) -> I) -> Totals
    where
        I: Iterator<Item = (&'c TreeKey, Totals)>,
    {
        let mut buckets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if buckets.is_empty() {
            *buckets = split(TreeKey::default(), changes_from(&[]));
        }

        let place = bucket_index_of(&buckets, end);
        if let Some(large) = buckets.get(place).filter(|bucket| bucket.totals.changes >= 2 * BUCKET_CHANGES) {
            let count = usize::try_from(large.totals.changes).unwrap_or(usize::MAX);
            let parts = split(large.first.clone(), changes_from(&large.first).take(count));
            buckets.splice(place..=place, parts);
        }

        let (earlier, rest) = buckets.split_at(bucket_index_of(&buckets, end));
        let earlier_totals = earlier.iter().fold(Totals::default(), |sum, bucket| sum + bucket.totals);
        let first = rest.first().map_or(end, |bucket| &bucket.first);
        changes_from(first)
            .take_while(|(key, _)| key.as_slice() < end)
            .fold(earlier_totals, |sum, (_, one)| sum + one)
    }

    /// Records that the totals of `key` have changed by `difference`.
    pub(super) fn adjust(&mut self, key: &[u8], difference: Totals) {
        let buckets = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        let place = bucket_index_of(buckets, key);
        if let Some(bucket) = buckets.get_mut(place) {
            bucket.totals = bucket.totals + difference;
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

fn bucket_index_of(buckets: &[Bucket], key: &[u8]) -> usize {
    buckets.partition_point(|bucket| bucket.first.as_slice() <= key).saturating_sub(1)
}

/// Divides `changes`, which are in key order, into buckets of `BUCKET_CHANGES` changes. A bucket keeps only its lowest
/// key and the sum of its changes. The first one begins at `first`.
fn split<'c>(first: TreeKey, changes: impl Iterator<Item = (&'c TreeKey, Totals)>) -> Vec<Bucket> {
    let mut buckets = vec![Bucket { first, totals: Totals::default() }];
    for (key, totals) in changes {
        match buckets.last_mut() {
            Some(last) if last.totals.changes < BUCKET_CHANGES => last.totals = last.totals + totals,
            _ => buckets.push(Bucket { first: key.clone(), totals }),
        }
    }
    buckets
}

impl Clone for ChangeTotals {
    fn clone(&self) -> ChangeTotals {
        ChangeTotals::default()
    }
}

/// The buckets are only a cache, so they never make two sets of changes differ.
impl PartialEq for ChangeTotals {
    fn eq(&self, _other: &ChangeTotals) -> bool {
        true
    }
}

impl Eq for ChangeTotals {}

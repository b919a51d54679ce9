//! The cached key ranges of a sorted set that are known to be empty. Such a range has no members but any
//! number of tombstones, which readers can skip.
//!
//! The first range usually ends at the first member, because everything before it was popped. If members of
//! several priorities are popped, each priority may have a range of its own.

use super::buckets::Key;

/// The maximum number of empty ranges per set. Beyond it, the inner range with the fewest tombstones is
/// evicted.
const EMPTY_RANGES_MAX: usize = 64;

/// The memory overhead of a range in addition to its keys.
const EMPTY_RANGE_BYTES: usize = size_of::<EmptyRange>() + 32;

/// A half-open range of keys that contains no member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EmptyRange {
    pub(crate) from: Key,
    pub(crate) to: Key,
    /// The number of tombstones that were skipped in the range.
    pub(crate) crossed: u64,
}

/// Disjoint empty ranges in ascending order.
#[derive(Debug, Default)]
pub(super) struct EmptyRanges(Vec<EmptyRange>);

impl EmptyRanges {
    /// Returns the memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0.iter().map(|range| range.from.len() + range.to.len() + EMPTY_RANGE_BYTES).sum()
    }

    /// Adds a range without members, and merges it with the ranges that it overlaps or touches, summing their
    /// tombstones (`crossed`). May evict another range if there are too many.
    pub(super) fn add(&mut self, mut new: EmptyRange) {
        if new.from >= new.to {
            return;
        }

        let first = self.0.partition_point(|range| range.to < new.from);
        let end = self.0.partition_point(|range| range.from <= new.to);
        for old in self.0.drain(first..end) {
            new.crossed = new.crossed.saturating_add(old.crossed);
            new.from = new.from.min(old.from);
            new.to = new.to.max(old.to);
        }

        self.0.insert(first, new);
        self.evict_if_too_many();
    }

    /// Records a new member, splitting the empty range that contains it into the parts below and above the key. A part
    /// without any possible key is dropped.
    pub(super) fn split_at_member(&mut self, key: &[u8]) {
        let index = self.0.partition_point(|range| *range.to <= *key);
        let Some(range) = self.0.get_mut(index).filter(|range| *range.from <= *key) else { return };

        let from = Key::from(successor(key));
        let to = std::mem::replace(&mut range.to, key.into());
        let above_key = EmptyRange { from, to, crossed: range.crossed };
        let is_nothing_below_key = range.from >= range.to;

        if above_key.from < above_key.to {
            self.0.insert(index + 1, above_key);
        }
        if is_nothing_below_key {
            self.0.remove(index);
        }

        self.evict_if_too_many();
    }

    /// Evicts the inner range with the fewest tombstones if there are too many ranges.
    fn evict_if_too_many(&mut self) {
        // Keep the first and the last range, because queues are popped at the ends.
        let inner = self.0.iter().enumerate().skip(1).take(self.0.len().saturating_sub(2));
        if self.0.len() > EMPTY_RANGES_MAX
            && let Some((least, _)) = inner.min_by_key(|(_, range)| range.crossed)
        {
            self.0.remove(least);
        }
    }

    /// Returns the first part of a range that may contain members, or the last part if `is_backward`. Returns
    /// `None` if the whole range is empty. The range is `low..high`. The part begins after any known empty range that
    /// covers its start, and ends at the next one.
    pub(super) fn next_part(&self, low: &[u8], high: &[u8], is_backward: bool) -> Option<(Key, Key)> {
        let mut low = low;
        let mut high = high;

        if is_backward {
            let mut before = self.0.partition_point(|range| *range.from < *high);
            let previous = before.checked_sub(1).and_then(|index| self.0.get(index));
            if let Some(range) = previous
                && *range.to >= *high
            {
                high = &*range.from;
                before -= 1;
            }

            let range = before.checked_sub(1).and_then(|index| self.0.get(index));
            low = range.map_or(low, |range| low.max(&*range.to));
        } else {
            let mut next = self.0.partition_point(|range| *range.to <= *low);
            if let Some(range) = self.0.get(next)
                && *range.from <= *low
            {
                low = &*range.to;
                next += 1;
            }

            high = self.0.get(next).map_or(high, |range| high.min(&*range.from));
        }

        (low < high).then(|| (low.into(), high.into()))
    }
}

/// Returns the smallest key that is greater than `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn key(number: u8) -> Key {
        Box::new([number])
    }

    /// Returns the members that a reader finds when it skips the empty ranges.
    fn found(
        empty_ranges: &EmptyRanges,
        members: &BTreeSet<Key>,
        low: u8,
        high: u8,
        is_backward: bool,
    ) -> Vec<Key> {
        let (mut low, mut high, mut found) = (key(low), key(high), Vec::new());
        while low < high
            && let Some((from, to)) = empty_ranges.next_part(&low, &high, is_backward)
        {
            assert!(low <= from && from < to && to <= high);
            let part = members.range(from.clone()..to.clone()).cloned();
            if is_backward {
                found.extend(part.rev());
                high = from;
            } else {
                found.extend(part);
                low = to;
            }
        }
        found
    }

    #[test]
    fn empty_ranges_never_hide_a_member() {
        let mut dice = fastrand::Rng::with_seed(3);
        for _ in 0..200 {
            let (mut empty_ranges, mut members) = (EmptyRanges::default(), BTreeSet::new());
            for _ in 0..100 {
                let (one, other) = (dice.u8(..), dice.u8(..));
                if dice.bool() {
                    members.insert(key(one));
                    empty_ranges.split_at_member(&key(one));
                } else {
                    // Add the range that a reader would have skipped to reach the next member.
                    let from = key(one);
                    let to = members.range(from.clone()..).next().cloned().unwrap_or(key(255));
                    empty_ranges.add(EmptyRange { from, to, crossed: 1 });
                    members.remove(&key(other));
                }
                assert!(
                    empty_ranges.0.len() <= EMPTY_RANGES_MAX
                        && empty_ranges.0.windows(2).all(|pair| pair[0].to < pair[1].from)
                );
                let (low, high) = (one.min(other), one.max(other));
                let mut expected: Vec<_> = members.range(key(low)..key(high)).cloned().collect();
                assert_eq!(found(&empty_ranges, &members, low, high, false), expected);
                expected.reverse();
                assert_eq!(found(&empty_ranges, &members, low, high, true), expected);
            }
        }
    }
}

//! Caches the first members of a sorted set that is popped like a queue. They are loaded in batches and kept
//! up to date by writers, so most pops need no scan.
//!
//! For a small set whose scores change often, such as a leaderboard, all members are cached, so that no
//! command has to skip the tombstones between them.

use super::buckets::Key;
use kvorum_model::is_named_by_key;
use std::collections::{VecDeque, vec_deque};

/// The maximum number of a sorted set's first members that are cached, unless the whole set is cached.
const MEMBERS_MAX: usize = 256;

/// The memory overhead of a member in addition to its key.
const MEMBER_BYTES: usize = size_of::<Key>() + 16;

/// The cached first members of a sorted set: all those before the key `end`. Only their keys are cached, so
/// none of them has a name long enough to be stored in its entry's value.
#[derive(Debug, Default)]
pub(super) struct Front {
    members: VecDeque<Key>,
    /// The exclusive upper bound of the cached members. Empty while nothing is cached.
    end: Key,
    key_bytes: usize,
    /// The size up to which the sorted set stays cached completely, in members. `None` if only its first
    /// members are cached.
    whole_max: Option<usize>,
}

impl Front {
    /// Caches all members of a set whose keys are always below `end`. If the set grows beyond `members_max`,
    /// only the first members are kept.
    pub(super) fn whole(members: Vec<Key>, end: Key, members_max: usize) -> Front {
        let mut front = Front { whole_max: Some(members_max), ..Front::default() };
        front.extend(members, end);
        front
    }

    /// Returns whether all members are cached.
    pub(super) fn is_whole(&self) -> bool {
        self.whole_max.is_some()
    }

    /// Returns the members of a range, or `None` unless the whole set is cached.
    pub(super) fn all_of(&self, (low, high): (&[u8], &[u8])) -> Option<vec_deque::Iter<'_, Key>> {
        self.is_whole().then(|| {
            let from = self.place(low);
            self.members.range(from..self.place(high).max(from))
        })
    }

    /// Returns the memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.key_bytes + self.end.len() + self.members.len() * MEMBER_BYTES
    }

    /// Returns the exclusive upper bound of the sorted set's cached first members, and whether there is room
    /// to cache more.
    pub(super) fn end(&self) -> (&[u8], bool) {
        (&self.end, self.members.len() < MEMBERS_MAX)
    }

    /// Returns a key before which the set has no member.
    pub(super) fn first(&self) -> &[u8] {
        self.members.front().unwrap_or(&self.end)
    }

    /// Returns the first `count` members of a range, or all if it has fewer. Returns `None` if they are not
    /// all cached.
    pub(super) fn of(
        &self,
        (low, high): (&[u8], &[u8]),
        count: usize,
    ) -> Option<impl Iterator<Item = &[u8]>> {
        let from = self.place(low);
        let is_known = *high <= *self.end || self.members.len() - from >= count;
        let members = self.members.range(from..).map(|key| &**key);
        is_known.then(|| members.take(count).take_while(move |key| *key < high))
    }

    fn place(&self, key: &[u8]) -> usize {
        // Skip the binary search in the usual case, where the key is at or before the set's first member.
        if *key <= *self.first() { 0 } else { self.members.partition_point(|member| **member < *key) }
    }

    /// Extends the cached first members of a sorted set by `members`, which must be all those from the
    /// previous upper bound up to the new one, `end`.
    pub(super) fn extend(&mut self, members: Vec<Key>, end: Key) {
        self.end = end;
        for key in members {
            self.change(&key, true);
        }
    }

    /// Applies the addition or removal of a member.
    pub(super) fn change(&mut self, key: &[u8], is_added: bool) {
        if *key >= *self.end {
            return;
        }
        let is_last = self.members.back().is_none_or(|last| **last < *key);
        let at = if is_last { self.members.len() } else { self.place(key) };
        match (self.members.get(at).is_some_and(|member| **member == *key), is_added) {
            (true, false) => self.key_bytes -= self.members.remove(at).map_or(0, |gone| gone.len()),
            (false, true) => {
                self.key_bytes += key.len();
                self.members.insert(at, key.into());
                if !is_named_by_key(key) {
                    self.end_before(at.min(MEMBERS_MAX));
                } else if self.members.len() > self.whole_max.unwrap_or(MEMBERS_MAX) {
                    self.end_before(MEMBERS_MAX);
                }
            }
            _ => {}
        }
    }

    /// Evicts the members from index `at` on.
    fn end_before(&mut self, at: usize) {
        while self.members.len() > at
            && let Some(last) = self.members.pop_back()
        {
            self.key_bytes -= last.len();
            self.end = last;
        }
        if self.whole_max.take().is_some() {
            self.members.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_cached_first_members_always_match_the_set() {
        let (mut dice, mut answers) = (fastrand::Rng::with_seed(7), 0);
        let key = |number: u16| -> Key {
            let name = if number % 701 == 700 { 400 } else { 0 };
            [&number.to_be_bytes()[..], &vec![0; name]].concat().into()
        };
        for _ in 0..20 {
            let (mut front, mut members) = (Front::default(), BTreeSet::new());
            for _ in 0..2_000 {
                let one = key(dice.u16(..1_000));
                if dice.u8(..20) == 0 && *front.end < *one {
                    let more = members.range(front.end.clone()..one.clone()).cloned().collect();
                    front.extend(more, one);
                } else if dice.u8(..3) > 0 {
                    front.change(&one, true);
                    members.insert(one);
                } else {
                    front.change(&one, false);
                    members.remove(&one);
                }
                let (low, count) = (dice.u16(..300), dice.usize(1..40));
                let (low, high) = (key(low), key(low + dice.u16(..900)));
                if let Some(found) = front.of((&low, &high), count) {
                    assert!(found.eq(members.range(low.clone()..high.clone()).take(count).map(|key| &**key)));
                    answers += 1;
                }
                assert!(front.members.len() <= MEMBERS_MAX && front.members.iter().all(|key| key.len() == 2));
                assert_eq!(front.key_bytes, 2 * front.members.len());
            }
        }
        assert!(answers > 10_000, "{answers}");
    }
}

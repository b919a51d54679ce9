//! The cached members of a sorted set, which writers keep up to date.
//!
//! Of a set that is only popped like a queue, the first members are cached. They are loaded in batches, so most pops
//! need no scan. Of a set that is read often or by rank, such as a leaderboard, all members are cached if they fit.

use super::buckets::{Bucket, Key};
use super::members::{Members, Position};
use kvorum_model::{is_by_score, is_named_by_key, rest_of};
use std::ops::{ControlFlow, Range};

/// The maximum number of a sorted set's first members that are cached, unless the whole set is cached.
const MEMBERS_MAX: usize = 256;

/// All members of a sorted set before the key `end`.
#[derive(Debug, Default)]
pub(super) struct Front {
    members: Members,
    /// Empty while nothing is cached.
    end: Key,
    /// The common prefix of the set's keys, if the whole set is cached. `end` is then above all of them.
    whole_prefix: Option<Key>,
    /// Whether a member's name may be too long for its key. Such a member must be read from the tree.
    has_long_names: bool,
}

impl Front {
    /// Caches all members of a set whose keys begin with `prefix` and are always below `end`.
    pub(super) fn whole(members: Members, prefix: Key, end: Key, has_long_names: bool) -> Front {
        Front { members, end, whole_prefix: Some(prefix), has_long_names }
    }

    /// If the whole set is cached, drops its members and returns what a rank index needs instead: buckets (start keys
    /// with member counts) of `every` members each, and the key of the last member. Otherwise changes nothing.
    pub(super) fn take_as_buckets(&mut self, every: usize) -> Option<(Vec<Bucket>, Option<Key>)> {
        let prefix = self.whole_prefix.take()?;
        let members = std::mem::take(self).members;

        let key = |member: &[u8]| Key::from([&prefix, member].concat());
        let bucket =
            |(rank, first)| Bucket { from: key(first), count: every.min(members.len() - rank) as u64 };

        let buckets = members.iter().enumerate().step_by(every).map(bucket).collect();
        let last = members.iter().next_back().map(key);
        Some((buckets, last))
    }

    /// Returns the members if all are cached.
    pub(super) fn all(&self) -> Option<&Members> {
        self.whole_prefix.as_ref().map(|_| &self.members)
    }

    /// Returns the number of members in a range, or `None` unless all members are cached.
    pub(super) fn count(&self, low: &[u8], high: &[u8]) -> Option<usize> {
        let Range { start, end } = self.positions(low, high);
        self.all().map(|all| all.rank(end).saturating_sub(all.rank(start)))
    }

    /// Returns the memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.members.bytes() + self.end.len()
    }

    /// Returns the exclusive upper bound of the cached members, if there is room to cache more.
    pub(super) fn open_end(&self) -> Option<&[u8]> {
        (self.all().is_none() && self.members.len() < MEMBERS_MAX).then_some(&self.end)
    }

    /// Returns a key before which the set has no member. `prefix` is the common prefix of its keys.
    pub(super) fn first(&self, prefix: &[u8]) -> Key {
        self.members.get(0).map_or_else(|| self.end.clone(), |first| [prefix, first].concat().into())
    }

    /// Passes the first `count` members of a range to `visitor`, or the last ones if `is_backward`, without the prefix of
    /// their keys. Returns `false`, and passes none, unless they are all cached.
    pub(super) fn visit(
        &self,
        (low, high): (&[u8], &[u8]),
        is_backward: bool,
        count: usize,
        visitor: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> bool {
        let members = self.members.range(self.positions(low, high));
        // All members before `end` are cached.
        let is_complete = *high <= *self.end;
        if is_backward {
            return is_complete && self.visit_named(members.rev().take(count), visitor);
        }

        let has_enough = is_complete || members.clone().take(count).count() == count;
        has_enough && self.visit_named(members.take(count), visitor)
    }

    /// Passes `members` to `visitor`, unless one has a name that is too long for its key. Returns whether it did.
    fn visit_named<'m>(
        &self,
        mut members: impl Iterator<Item = &'m [u8]> + Clone,
        visitor: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> bool {
        let are_named = !self.has_long_names || members.clone().all(is_named_by_key);
        if are_named {
            _ = members.try_for_each(visitor);
        }
        are_named
    }

    /// Returns the positions of the cached members between two tree keys. A key beyond the set's score index stands for
    /// the end, and its bare prefix for the start.
    fn positions(&self, low: &[u8], high: &[u8]) -> Range<Position> {
        let position = |key: &[u8]| match rest_of(key) {
            _ if !is_by_score(key) => self.members.end(),
            [] => Members::start(),
            rest => self.members.seek(rest),
        };
        position(low)..position(high)
    }

    /// Extends the cached first members by `members`, which must be all those from the previous upper bound up to the
    /// new one, `end`.
    pub(super) fn extend(&mut self, members: &[Key], end: Key) {
        self.end = end;
        for key in members {
            self.change(key, true);
        }
    }

    /// Applies the addition or removal of a sorted set's member, if its key is within the cached range. Unless the whole
    /// set is cached, a member beyond `MEMBERS_MAX` is dropped, and the range then ends before it.
    pub(super) fn change(&mut self, key: &[u8], is_added: bool) {
        let member = rest_of(key);
        if *key >= *self.end {
            return;
        }
        if !is_added {
            self.members.remove(member);
            return;
        }

        self.members.insert(member);
        self.has_long_names |= !is_named_by_key(member);

        if self.all().is_none()
            && let Some(last) = self.members.get(MEMBERS_MAX).map(<[u8]>::to_vec)
        {
            self.members.remove(&last);
            let set_prefix = &key[..key.len() - member.len()];
            self.end = [set_prefix, &last].concat().into();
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
            [&b"\x20incarnatioZ"[..], &number.to_be_bytes(), &vec![0; name]].concat().into()
        };
        for _ in 0..20 {
            let (mut front, mut members) = (Front::default(), BTreeSet::new());
            for _ in 0..2_000 {
                let one = key(dice.u16(..1_000));
                if dice.u8(..20) == 0 && *front.end < *one {
                    let more: Vec<_> = members.range(front.end.clone()..one.clone()).cloned().collect();
                    front.extend(&more, one);
                } else if dice.u8(..3) > 0 {
                    front.change(&one, true);
                    members.insert(one);
                } else {
                    front.change(&one, false);
                    members.remove(&one);
                }
                let (low, count, is_backward) = (dice.u16(..600), dice.usize(1..40), dice.u8(..4) == 0);
                let (low, high, mut found) = (key(low), key(low + dice.u16(..600)), Vec::new());
                let is_cached = front.visit((&low, &high), is_backward, count, |member| {
                    assert!(is_named_by_key(member));
                    found.push(member.to_vec());
                    ControlFlow::Continue(())
                });
                let mut expected: Vec<_> = members.range(low..high).map(|key| rest_of(key)).collect();
                if is_backward {
                    expected.reverse();
                }
                expected.truncate(if is_cached { count } else { 0 });
                assert!(found == expected && front.members.len() <= MEMBERS_MAX);
                answers += usize::from(is_cached);
            }
        }
        assert!(answers > 10_000, "{answers}");
    }
}

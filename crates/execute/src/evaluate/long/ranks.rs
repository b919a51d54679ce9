//! Ranks in large sorted sets during a run, without reading a set from its start for each command.
//!
//! The node's [caches](crate::cache::ranks) describe the newest state, so they serve only while a set is unchanged since
//! the snapshot. The run also remembers some of the members that it has passed.

use super::view::UnitView;
use crate::cache::ranks::{BucketPosition, Ranks, SetId, VersionedSet, version_in};
use kvorum_catalog::keys::shard_of;
use kvorum_model::{Anchor, ElementRange, Hints, Stop, incarnation_in, incarnation_of, rest_of};
use std::ops::ControlFlow;

fn start_of(bucket: &BucketPosition) -> Anchor {
    (rest_of(&bucket.from).into(), bucket.before)
}

impl UnitView<'_> {
    /// Returns `None` for a staged collection, which is still growing.
    fn set_id(&self, range: &ElementRange<'_>) -> Option<SetId> {
        let low = range.bounds().0;
        let tree = self.tree(range.owner()).filter(|_| !self.is_staged(range.owner(), low))?;
        Some(SetId { tree: tree.id(), incarnation: incarnation_of(low)? })
    }

    /// Calls `read` on the node's caches of a sorted set, under the latch. Returns `None` unless they describe the set as
    /// it is in the snapshot.
    fn cached<T>(
        &self,
        range: &ElementRange<'_>,
        read: impl FnOnce(&Ranks, VersionedSet<'_>) -> Option<T>,
    ) -> Result<Option<T>, Stop> {
        let local = self.run.local;
        let owner = range.owner();
        let Some(id) = self.set_id(range).filter(|id| local.ranks.knows(*id)) else { return Ok(None) };

        let stored = self.stored(owner)?.filter(|found| incarnation_in(&found.value) == Some(id.incarnation));
        let Some(version) = stored.map(|found| found.version) else { return Ok(None) };
        let Some((_, shard)) = local.namespaces.first_of_group(shard_of(self.namespace, owner)) else {
            return Ok(None);
        };

        let _latch = shard.latch();
        let is_write = false;
        let is_current = self.tree(owner).and_then(|tree| version_in(tree, owner, is_write)) == Some(version);
        Ok(if is_current { read(&local.ranks, VersionedSet { id, owner, version }) } else { None })
    }

    /// Skips the tombstones at which a range is known to begin. Returns `None` if nothing else is in it. The node caches
    /// such stretches only for members by score and for pending stream entries. Without a current cache, the range is
    /// returned as it is.
    pub(super) fn without_empty_start<'k>(
        &self,
        range: &ElementRange<'k>,
    ) -> Result<Option<ElementRange<'k>>, Stop> {
        let (low, high) = range.bounds();
        if low >= high {
            return Ok(None);
        }

        let first_part = if range.is_by_score() || range.is_pending() {
            self.cached(range, |ranks, set| Some(ranks.next_part(set, (low, high), range.is_backward())))?
        } else {
            None
        };
        let Some(first_part) = first_part else { return Ok(Some(range.clone())) };
        Ok(first_part.map(|(from, to)| {
            if range.is_backward() { range.within(low, &to) } else { range.within(&from, high) }
        }))
    }

    fn count_each(&self, range: &ElementRange<'_>) -> Result<u64, Stop> {
        let mut count = 0;
        self.visit(range, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }

    /// Steps through the members of `range`, the first of which has `rank`, and remembers some with their ranks as
    /// starting points for later lookups. Returns the rank after the last.
    fn step_through(&self, set: SetId, range: &ElementRange<'_>, mut rank: u64) -> Result<u64, Stop> {
        let every = self.run.local.ranks.every().unwrap_or(u64::MAX);
        self.visit(range, &mut |rest, _| {
            if rank.is_multiple_of(every) {
                self.run.anchors.borrow_mut().add(set, rest, rank);
            }
            rank += 1;
            ControlFlow::Continue(())
        })?;
        Ok(rank)
    }

    /// Returns the number of members before the tree key `key`. It counts from the nearest earlier member whose rank is
    /// known, to this run or to the node's rank index.
    fn rank_of(&self, set: SetId, whole: &ElementRange<'_>, key: &[u8]) -> Result<u64, Stop> {
        let remembered = self.run.anchors.borrow().last(set, |(rest, _)| *whole.key(rest) <= *key);
        let indexed = self.cached(whole, |ranks, set| ranks.of_key(set, key))?;
        let (rest, rank) = remembered.max(indexed.as_ref().map(start_of).unwrap_or_default());
        self.step_through(set, &whole.within(&whole.key(&rest), key), rank)
    }
}

impl Hints for UnitView<'_> {
    /// Counts the elements of a range. For many members of a sorted set it subtracts two ranks, or uses the node's cache,
    /// instead of reading them all.
    fn quick_count(&self, range: &ElementRange<'_>) -> Result<Option<u64>, Stop> {
        let set = self.set_id(range).filter(|_| range.is_by_score());
        let Some((set, few)) = set.zip(self.anchored_every()) else {
            return self.count_each(range).map(Some);
        };

        let (low, high) = range.bounds();
        if low >= high {
            return Ok(Some(0));
        }
        if let Some(count) = self.cached(range, |ranks, set| ranks.count_in_whole(set, low, high))? {
            return Ok(Some(count));
        }

        // A few members are counted directly, which is cheaper than finding two ranks.
        let count = self.count_each(&range.clone().limit(few))?;
        if count < few as u64 {
            return Ok(Some(count));
        }
        let whole = range.whole();
        Ok(Some(self.rank_of(set, &whole, high)? - self.rank_of(set, &whole, low)?))
    }

    /// Returns a position in a sorted set at or before `rank`, with its own rank. It comes from the node's caches, or
    /// else from the members that this run remembers after stepping up to that rank. Returns `None` for a staged
    /// collection.
    fn anchor(&self, range: &ElementRange<'_>, rank: u64) -> Result<Option<Anchor>, Stop> {
        let Some(set) = self.set_id(range) else { return Ok(None) };
        let shared = self.cached(range, |ranks, set| {
            ranks
                .anchor_in_whole(set, rank)
                .unwrap_or_else(|| ranks.of_rank(set, rank).as_ref().map(start_of))
        })?;
        if shared.is_some() {
            return Ok(shared);
        }

        let nearest = || self.run.anchors.borrow().last(set, |(_, known)| *known <= rank);
        let (rest, known) = nearest();
        let whole = range.whole();
        let ahead = usize::try_from(rank - known).unwrap_or(usize::MAX);
        self.step_through(set, &whole.within(&whole.key(&rest), whole.bounds().1).limit(ahead), known)?;
        Ok(Some(nearest()))
    }

    fn anchored_every(&self) -> Option<usize> {
        usize::try_from(self.run.local.ranks.every()?).ok()
    }
}

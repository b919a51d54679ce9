//! Reads the members of large sorted sets by score. Reads skip known empty ranges, and counts and rank
//! lookups use the rank index.

use super::elements::StopReason;
use super::rank_scan::{RankScan, WantedRanks};
use super::tree_elements::WantedElements;
use crate::cache::ranks::{Bucket, BucketPosition, EmptyRange, SetId, VersionedSet, version_in};
use crate::evaluate::disk::cache_miss::Needs;
use crate::evaluate::site::Site;
use crate::evaluate::view::BufferView;
use kvorum_catalog::keys::shard_of;
use kvorum_engine::Tree;
use kvorum_model::{
    Anchor, ElementChanges, ElementRange, Stop, View, Visit, count_in, incarnation_of, rest_of,
};
use std::ops::ControlFlow;

/// A read of at most this many members may be a pop from the end of a queue.
const FEW: usize = 16;

/// The rank index of a sorted set counts members in key ranges (buckets). A bucket that has grown beyond this
/// multiple of the usual size is scanned again and split.
const BUCKET_SIZES_MAX: u64 = 8;

/// Starting a scan of a tree costs about as much as reading this many entries in order.
const SCAN_COST: u64 = 16;

/// Even a small set is loaded whole only after reads that have cost this multiple of `RankSettings::every`, because the
/// command has to wait for another thread.
const WHOLE_COST_EVERY_MIN: u64 = 8;

impl<S: Site> BufferView<'_, '_, S> {
    /// Returns the id and stored version of a range's set, or `None` if the set is not stored yet, its metadata is not in
    /// memory, or the caches are disabled.
    pub(crate) fn versioned_set<'k>(
        &self,
        tree: &Tree,
        range: &ElementRange<'k>,
    ) -> Option<VersionedSet<'k>> {
        self.local.ranks.every()?;
        let incarnation = incarnation_of(range.bounds().0)?;
        let owner = range.owner();
        let version = version_in(tree, owner, self.is_write)?;

        // A set that is newer than the stored key was created by an earlier command of this buffer. If the evaluation is
        // abandoned, another set gets its incarnation, so nothing may be cached under it.
        let is_stored = incarnation.op_id() <= version;
        is_stored.then_some(VersionedSet { id: SetId { tree: tree.id(), incarnation }, owner, version })
    }

    /// Returns the `Stop` that makes the request wait for a scan of a range of a sorted set, which fills the set's
    /// caches. The set's changes are recorded from now on, to be applied to the scan's result.
    fn stop_for_scan(
        &self,
        (tree, set): (&Tree, VersionedSet<'_>),
        range: &ElementRange<'_>,
        wanted: WantedRanks,
    ) -> Stop {
        self.local.ranks.begin_scan(set, matches!(wanted, WantedRanks::Whole));

        let shard = shard_of(self.namespace, set.owner);
        let owner = set.owner.to_vec();
        let (low, high) = range.bounds();
        let low = low.into();
        let high = high.into();
        let scan = RankScan { shard, tree: tree.clone(), id: set.id, owner, low, high, wanted };
        self.stop_for(Needs::Ranks(Box::new(scan)))
    }

    /// Visits members by score, or pending stream entries, skipping known empty ranges. Tombstones are thus
    /// crossed once, not by every reader. Stops the evaluation if the rest needs the disk or too much work, or if the
    /// set has been read so often that it is worth loading whole.
    pub(crate) fn visit_skipping_empty_ranges(
        &self,
        tree: &Tree,
        range: &ElementRange<'_>,
        each: Visit<'_>,
    ) -> Result<(), Stop> {
        let ranks = &self.local.ranks;
        let is_backward = range.is_backward();
        // While no set is cached, this one's version is looked up only if there is something to record.
        let set = if ranks.is_empty() { None } else { self.versioned_set(tree, range) };
        let versioned_set = || set.or_else(|| self.versioned_set(tree, range));
        let mut rest = range.clone();

        loop {
            // The next part that may have members: everything if nothing is cached, and none if the rest is empty.
            let part = match set.map(|set| ranks.next_part(set, rest.bounds(), is_backward)) {
                None => rest.clone(),
                Some(Some((low, high))) => rest.within(&low, &high),
                Some(None) => return Ok(()),
            };
            let mut summary = self.visit_entries(tree, &part, &mut *each)?;

            let (low, high) = rest.bounds();
            let (from, to) = part.bounds();
            let is_empty_range = summary.elements == 0 && summary.cut.is_none() && !summary.is_enough;
            if is_empty_range && low < from && to < high {
                // The only member between two empty ranges is gone, so merge them.
                summary.empty_ranges.push(EmptyRange { from: from.into(), to: to.into(), crossed: 0 });
            }

            if !summary.empty_ranges.is_empty()
                && let Some(set) = versioned_set()
            {
                ranks.note_empty_ranges(set, summary.empty_ranges);
            }

            if range.is_by_score()
                && let Some(set) = versioned_set()
            {
                self.note_read_cost(tree, set, range, SCAN_COST + summary.elements as u64 + summary.crossed)?;
            }

            if let Some(cut) = summary.cut {
                // A visit that has stopped without a member has probably met a long run of tombstones. Another thread
                // then finds the end of that run, so that it can be cached.
                let may_be_empty_range = match cut {
                    StopReason::Limit => summary.elements == 0,
                    StopReason::Cold => {
                        summary.elements == 0 && rest.elements_max() <= FEW && self.fetched.rank_scans == 0
                    }
                };
                if may_be_empty_range
                    && self.may_prefetch()
                    && let Some(set) = versioned_set()
                {
                    return Err(self.stop_for_scan((tree, set), &part, WantedRanks::Next { is_backward }));
                }
                return Err(self.stop_for_elements(WantedElements::range(self.namespace, &part)));
            }

            let (low, high) = if is_backward { (low, from) } else { (to, high) };
            if summary.is_enough || low >= high {
                return Ok(());
            }
            rest = rest.within(low, high).limit(rest.elements_max() - summary.elements);
        }
    }

    /// Records the cost of a read from the tree, in entries. Requests that the set be cached whole once its reads have
    /// cost as much as loading it would. That request stops the evaluation.
    fn note_read_cost(
        &self,
        tree: &Tree,
        set: VersionedSet<'_>,
        range: &ElementRange<'_>,
        cost: u64,
    ) -> Result<(), Stop> {
        let ranks = &self.local.ranks;
        // The set's reads so far have cost as much as loading this many members.
        let worthwhile_members = ranks.note_read(set, cost);
        if worthwhile_members < ranks.every().unwrap_or(0) * WHOLE_COST_EVERY_MIN || !self.may_prefetch() {
            return Ok(());
        }

        let count = self.get(range.owner())?.and_then(|record| count_in(&record.value));
        if count.is_some_and(|count| count <= worthwhile_members && ranks.may_fit_whole(count)) {
            return Err(self.stop_for_scan((tree, set), &range.whole(), WantedRanks::Whole));
        }
        Ok(())
    }

    /// Counts the members of a range, including the changes of earlier commands.
    pub(crate) fn count_stored(&self, range: &ElementRange<'_>) -> Result<u64, Stop> {
        let before = self.count_in_tree(range)?;
        let changes = self.overlay.elements(self.namespace);
        Ok(changes.map_or(before, |all| all.count_after(self.shard(range.owner()), range, before)))
    }

    /// Counts the elements that the tree has in `range`, from the cached members or the rank index of a sorted set if
    /// possible. If a set has neither and the range has many members, stops the evaluation for a scan that builds them.
    fn count_in_tree(&self, range: &ElementRange<'_>) -> Result<u64, Stop> {
        let (low, high) = range.bounds();
        if low >= high {
            return Ok(0);
        }

        self.check_latched(range.owner())?;
        let Some(tree) = self.site.tree(self.namespace, range.owner()) else { return Ok(0) };
        // Only the members of a sorted set in score order have caches.
        let set = self.versioned_set(tree, range).filter(|_| range.is_by_score());
        let Some(set) = set else { return self.count_each(range) };

        let ranks = &self.local.ranks;
        if let Some(count) = ranks.count_in_whole(set, low, high) {
            return Ok(count);
        }

        if let Some(total) = ranks.count(set) {
            // A bound that has nothing after the set's prefix stands for the start or the end of the set.
            let rank = |key: &[u8], rank_if_unbounded| match rest_of(key) {
                [] => Ok(rank_if_unbounded),
                _ => self.rank_in_tree(tree, set, range, key),
            };
            return Ok(rank(high, total)?.saturating_sub(rank(low, 0)?));
        }

        if !self.may_prefetch() {
            return self.count_each(range);
        }
        // Building a rank index for the set is slower than counting a few members, so first count directly,
        // up to a small limit.
        let few = usize::try_from(ranks.every().unwrap_or(0)).unwrap_or(usize::MAX).saturating_mul(2);
        let count = self.count_each(&range.clone().limit(few))?;
        if count < few as u64 {
            return Ok(count);
        }
        Err(self.stop_for_scan((tree, set), &range.whole(), WantedRanks::Whole))
    }

    fn count_each(&self, range: &ElementRange<'_>) -> Result<u64, Stop> {
        let mut count = 0;
        self.visit_tree(range, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }

    /// Returns the range of sorted set members that `place`, a bucket of the rank index, covers. If it has
    /// too many members to step through, requests a scan that splits it instead.
    fn bucket<'k>(
        &self,
        set: (&Tree, VersionedSet<'_>),
        range: &ElementRange<'k>,
        place: &BucketPosition,
    ) -> Result<ElementRange<'k>, Stop> {
        let whole = range.whole();
        let (low, high) = whole.bounds();
        let from = if place.from.is_empty() { low } else { &place.from };
        let bucket = whole.within(from, place.to.as_deref().unwrap_or(high));

        let size_max = self.local.ranks.every().unwrap_or(0).saturating_mul(BUCKET_SIZES_MAX);
        if place.count > size_max && self.may_prefetch() {
            let wanted = WantedRanks::Counted { from: place.from.clone(), to: place.to.clone() };
            return Err(self.stop_for_scan(set, &bucket, wanted));
        }
        Ok(bucket)
    }

    /// Returns the number of stored members before `key`, in a set that has a rank index. The index has that number for
    /// the start of the key's bucket (a key range), so only the members between there and `key` are counted.
    fn rank_in_tree(
        &self,
        tree: &Tree,
        set: VersionedSet<'_>,
        range: &ElementRange<'_>,
        key: &[u8],
    ) -> Result<u64, Stop> {
        let ranks = &self.local.ranks;
        let whole = range.whole();
        let Some(place) = ranks.of_key(set, key) else {
            return self.count_each(&whole.within(whole.bounds().0, key));
        };
        if *place.from == *key {
            return Ok(place.before);
        }

        let bucket = self.bucket((tree, set), range, &place)?;
        let before = self.count_in_bucket(set, &bucket.within(bucket.bounds().0, key), &place)?;
        Ok(place.before + before)
    }

    /// Counts the sorted set members in `first`, a range at the start of the rank index's bucket `place`. A
    /// bucket with many members is split along the way. A bucket is a key range with its member count, and
    /// `place.every` is the target for that count.
    fn count_in_bucket(
        &self,
        set: VersionedSet<'_>,
        first: &ElementRange<'_>,
        place: &BucketPosition,
    ) -> Result<u64, Stop> {
        let whole = first.whole();
        let mut parts = Vec::new();
        let mut count = 0;
        let mut part = Bucket { from: place.from.clone(), count: 0 };

        self.visit_tree(first, &mut |rest, _| {
            // When a bucket of the rank index is split, no new bucket may have fewer members than the target
            // `every`, so the last one takes the remainder.
            if part.count == place.every && place.count.saturating_sub(count) >= place.every {
                let next = Bucket { from: [whole.bounds().0, rest].concat().into(), count: 0 };
                parts.push(std::mem::replace(&mut part, next));
            }
            part.count += 1;
            count += 1;
            ControlFlow::Continue(())
        })?;
        debug_assert!(count <= place.count, "{count} members where {} were counted", place.count);

        if !parts.is_empty() {
            // The last part also has the bucket's members beyond `first`.
            part.count += place.count.saturating_sub(count);
            parts.push(part);
            self.local.ranks.split(set, &place.from, parts);
        }
        Ok(count)
    }

    /// Returns a sorted set member at or before `rank`, from which the caller can step to that rank. Takes
    /// into account the changes of earlier commands that are not stored yet.
    pub(crate) fn anchor_stored(&self, range: &ElementRange<'_>, rank: u64) -> Result<Option<Anchor>, Stop> {
        let no_changes = ElementChanges::default();
        let changes = self.overlay.elements(self.namespace).unwrap_or(&no_changes);
        changes.anchor_after(self.shard(range.owner()), range, rank, |rank| self.anchor_in_tree(range, rank))
    }

    /// Returns a position in a stored sorted set at or before `rank`, with its own rank, from the cached members or the
    /// rank index. If the set has neither, stops the evaluation for a scan that builds them. `None` means that no such
    /// position is available.
    fn anchor_in_tree(&self, range: &ElementRange<'_>, rank: u64) -> Result<Option<Anchor>, Stop> {
        self.check_latched(range.owner())?;
        let Some(tree) = self.site.tree(self.namespace, range.owner()) else { return Ok(None) };
        let Some(set) = self.versioned_set(tree, range) else { return Ok(None) };

        if let Some(anchor) = self.local.ranks.anchor_in_whole(set, rank) {
            return Ok(anchor);
        }

        match self.local.ranks.of_rank(set, rank) {
            Some(mut place) => {
                let mut bucket = self.bucket((tree, set), range, &place)?;
                let inside = rank.saturating_sub(place.before);
                if inside >= place.every && place.count >= place.every * 2 {
                    // Split this bucket of the rank index, so that this and later lookups can start counting
                    // members closer to the wanted rank.
                    let first = bucket.clone().limit(usize::try_from(inside + 1).unwrap_or(usize::MAX));
                    self.count_in_bucket(set, &first, &place)?;
                    place = self.local.ranks.of_rank(set, rank).unwrap_or(place);
                    bucket = self.bucket((tree, set), range, &place)?;
                }
                Ok(Some((rest_of(bucket.bounds().0).into(), place.before)))
            }
            None if self.may_prefetch() => {
                Err(self.stop_for_scan((tree, set), &range.whole(), WantedRanks::Whole))
            }
            None => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests;

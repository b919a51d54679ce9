//! Serves the members of a large sorted set from an in-memory cache instead of a scan.

use crate::cache::ranks::{Key, VersionedSet, successor};
use crate::evaluate::site::Site;
use crate::evaluate::view::BufferView;
use bytes::Bytes;
use kvorum_engine::Tree;
use kvorum_model::{ElementRange, Stop, Visit};
use std::ops::ControlFlow;

/// The minimum number of members read at once when the cache of a sorted set's first members is extended.
const READ_MEMBERS_MIN: usize = 24;
/// A read of more members than this does not extend the cache of a sorted set's first members, because the
/// overhead of its own scan is negligible.
const ASKED_MEMBERS_MAX: usize = 128;

impl<S: Site> BufferView<'_, '_, S> {
    /// Visits a range of a sorted set's members from the cache, if the range is at the start of a set that is
    /// being popped or all members are cached. If a short forward read misses, it extends the cache and tries once more.
    /// Returns whether it has visited the range. Otherwise the caller must read the tree.
    pub(crate) fn visit_front(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<bool, Stop> {
        let ranks = &self.local.ranks;
        if !range.is_by_score() || ranks.is_empty() {
            return Ok(false);
        }

        self.check_latched(range.owner())?;
        let Some(tree) = self.site.tree(self.namespace, range.owner()) else { return Ok(false) };
        let Some(set) = self.versioned_set(tree, range) else { return Ok(false) };

        let no_value = Bytes::new();
        let mut visit_cached = || ranks.visit_front(set, range, |member| each(member, &(&no_value).into()));
        let may_extend = !range.is_backward() && range.elements_max() <= ASKED_MEMBERS_MAX;
        if visit_cached() {
            return Ok(true);
        }
        Ok(may_extend && self.extend_front(tree, set, range)? && visit_cached())
    }

    /// Extends the cached first members of a sorted set with members that are in memory, if the range starts
    /// among them. Only a write, such as a pop, starts caching a set's first members. Returns whether the cache may have
    /// grown, so that the read is worth another try.
    fn extend_front(
        &self,
        tree: &Tree,
        set: VersionedSet<'_>,
        range: &ElementRange<'_>,
    ) -> Result<bool, Stop> {
        let ranks = &self.local.ranks;
        let whole = range.whole();
        let (low, _) = range.bounds();
        let (set_low, set_high) = whole.bounds();

        let Some(end) = ranks.front_end(set) else { return Ok(false) };
        // `end` is the exclusive bound of the cached members, and is empty while there are none.
        let from = if end.is_empty() { set_low } else { &end };
        if low > from || end.is_empty() && !self.is_write {
            return Ok(false);
        }

        // Skip the ranges that are known to be empty. If nothing else follows, all members are cached already.
        let is_backward = false;
        let Some((from, to)) = ranks.next_part(set, (from, set_high), is_backward) else {
            ranks.extend_front(set, set_low, &[], set_high.into());
            return Ok(true);
        };

        let part = whole.within(&from, &to).limit(range.elements_max().max(READ_MEMBERS_MIN));
        let mut members: Vec<Key> = Vec::with_capacity(part.elements_max());
        let summary = self.visit_entries(tree, &part, &mut |rest, _| {
            members.push([set_low, rest].concat().into());
            ControlFlow::Continue(())
        })?;

        // If the visit has stopped early, the cache is complete only up to the last member that it has read.
        let is_whole = summary.cut.is_none() && !summary.is_enough;
        let end = if is_whole { to } else { members.last().map_or(from, |last| successor(last).into()) };
        ranks.extend_front(set, set_low, &members, end);
        Ok(true)
    }
}

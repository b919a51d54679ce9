//! Serves the first members of a large sorted set from its boundary cache instead of a scan.

use super::site::Site;
use super::view::BufferView;
use crate::ranks::{Key, SetNow, behind};
use bytes::Bytes;
use kvorum_engine::Tree;
use kvorum_model::{ElementRange, Stop, Visit, rest_of};
use std::ops::ControlFlow;

/// The minimum number of members read at once.
const READ_MEMBERS_MIN: usize = 24;
/// For more members than this, the overhead of a scan is negligible.
const ASKED_MEMBERS_MAX: usize = 128;

impl<S: Site> BufferView<'_, '_, S> {
    /// Visits a range of the stored members from the cache, if it is at the front of a sorted set that is
    /// being popped or all members are cached. Returns whether it did.
    pub(super) fn visit_front(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<bool, Stop> {
        let ranks = self.tools.ranks;
        if !range.is_by_score() || ranks.is_empty() {
            return Ok(false);
        }
        self.check_latched(range.owner())?;
        let Some(tree) = self.site.tree(self.namespace, range.owner()) else { return Ok(false) };
        let Some(set) = self.set_now(tree, range) else { return Ok(false) };
        let (no_value, count) = (Bytes::new(), range.elements_max());
        let part = (range.bounds(), range.is_backward());
        let mut visit = || ranks.visit_front(set, part, count, |key| each(rest_of(key), &no_value));
        let may_extend = !range.is_backward() && count <= ASKED_MEMBERS_MAX;
        Ok(visit() || may_extend && self.extend_front((tree, set), range)? && visit())
    }

    /// Extends the cached front with members that are in memory, if the range starts within it. Only a write,
    /// such as a pop, starts a new front.
    fn extend_front(&self, (tree, set): (&Tree, SetNow<'_>), range: &ElementRange<'_>) -> Result<bool, Stop> {
        let (ranks, whole) = (self.tools.ranks, range.whole());
        let ((low, _), (first, last)) = (range.bounds(), whole.bounds());
        let Some(end) = ranks.front_end(set) else { return Ok(false) };
        let from = if end.is_empty() { first } else { &end };
        if low > from || end.is_empty() && !self.is_write {
            return Ok(false);
        }
        let Some((from, to)) = ranks.next_part(set, (from, last), false) else {
            ranks.extend_front(set, first, Vec::new(), last.into());
            return Ok(true);
        };
        let part = whole.within(&from, &to).limit(range.elements_max().max(READ_MEMBERS_MIN));
        let mut members: Vec<Key> = Vec::with_capacity(part.elements_max());
        let seen = self.visit_entries(tree, &part, &mut |rest, _| {
            members.push([first, rest].concat().into());
            ControlFlow::Continue(())
        })?;
        let is_whole = seen.cut.is_none() && !seen.is_enough;
        let end = if is_whole { to } else { members.last().map_or(from, |last| behind(last).into()) };
        ranks.extend_front(set, first, members, end);
        Ok(true)
    }
}

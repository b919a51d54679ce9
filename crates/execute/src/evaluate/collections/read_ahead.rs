//! Element read-ahead shared by the commands of one buffer. When many `ZPOPMIN` commands are pipelined, each
//! starts at the same element of the tree, which changes only after the last of them. The second command
//! reads more than it needs, and the rest are served from here.

use crate::cache::ranks::version_in;
use crate::evaluate::site::Site;
use crate::evaluate::view::BufferView;
use bytes::Bytes;
use kvorum_engine::{Tree, TreeId, Version};
use kvorum_model::{ElementRange, ElementValue, Stop, TreeKey, Visit};
use smallvec::SmallVec;
use std::ops::ControlFlow;

/// The largest read of a collection, in elements, whose result is cached for later commands of the same
/// pipeline.
const KEPT_ELEMENTS_MAX: usize = 256;
/// The initial read-ahead. Later reads double the number of cached elements, up to the maximum.
const AHEAD_ELEMENTS_MIN: usize = 16;
const AHEAD_ELEMENTS_MAX: usize = 128;
/// The maximum size of a collection element that is cached for later commands of the same pipeline.
const ELEMENT_BYTES_MAX: usize = 1 << 10;

/// The first elements of a range, as a tree has them.
pub(crate) struct ReadAhead {
    /// The keys of elements and the versions are unique only within one tree.
    tree: TreeId,
    low: TreeKey,
    high: TreeKey,
    is_backward: bool,
    /// The version of the metadata entry, which every write to the collection changes.
    version: Version,
    /// The key suffixes and values of the elements.
    elements: Vec<(SmallVec<u8, 32>, Bytes)>,
    /// Whether the range has no further elements.
    is_whole: bool,
}

impl ReadAhead {
    fn of(tree: TreeId, range: &ElementRange<'_>, version: Version) -> ReadAhead {
        let (low, high) = range.bounds();
        let is_backward = range.is_backward();
        let elements = Vec::with_capacity(AHEAD_ELEMENTS_MIN);
        ReadAhead {
            tree,
            low: low.into(),
            high: high.into(),
            is_backward,
            version,
            elements,
            is_whole: false,
        }
    }

    /// Returns the cached elements for `range`, if it is the same range or only starts later. After many pops, a
    /// command skips the elements that the earlier ones have removed. Returns `None` if the collection no longer has
    /// the cached `version`, or if no cached element is left.
    fn continued_at(mut self, range: &ElementRange<'_>, version: Version) -> Option<ReadAhead> {
        let (low, high) = range.bounds();
        let cached_low = &self.low[..];
        let cached_high = &self.high[..];
        let is_rest = if self.is_backward {
            low == cached_low && high <= cached_high
        } else {
            high == cached_high && low >= cached_low
        };
        if !is_rest || self.is_backward != range.is_backward() || self.version != version {
            return None;
        }

        if (low, high) != (cached_low, cached_high) {
            let skipped = self
                .elements
                .iter()
                .take_while(|(rest, _)| !(low..high).contains(&&range.key(rest)[..]))
                .count();
            // A read that starts far ahead, such as at a random member of a set, continues nothing.
            if skipped == self.elements.len() {
                return None;
            }
            self.elements.drain(..skipped);
            self.low = low.into();
            self.high = high.into();
        }
        Some(self)
    }

    fn keep(&mut self, rest: &[u8], value: &ElementValue<'_>) {
        self.elements.push((SmallVec::from(rest), value.to_bytes()));
    }

    /// Returns the part of `range` after the cached elements.
    fn after_cached<'k>(&self, range: &ElementRange<'k>) -> ElementRange<'k> {
        match self.elements.last() {
            Some((last, _)) => range.clone().beyond(last),
            None => range.clone(),
        }
    }
}

impl<S: Site> BufferView<'_, '_, S> {
    /// Visits a range of stored elements, caching them for later commands of the buffer. The buffer is the pipeline or
    /// transaction. Only short reads by a write that has further commands after it, such as a pop, start a cache. Other
    /// reads use one that continues at their range, or else read the tree.
    pub(crate) fn visit_with_read_ahead(
        &self,
        range: &ElementRange<'_>,
        visit: Visit<'_>,
    ) -> Result<(), Stop> {
        let should_cache =
            self.is_write && self.has_next_command && range.elements_max() <= KEPT_ELEMENTS_MAX;
        let cached = self.read_ahead.take();
        if !should_cache && cached.is_none() {
            return self.visit_tree(range, visit);
        }
        let Some(tree) = self.site.tree(self.namespace, range.owner()) else {
            return self.visit_tree(range, visit);
        };
        let Some(version) = version_in(tree, range.owner(), self.is_write) else {
            return self.visit_tree(range, visit);
        };

        let cached = cached.filter(|cached| cached.tree == tree.id());
        let cached = cached.and_then(|cached| cached.continued_at(range, version));
        let is_continued = cached.is_some();
        if !is_continued && !should_cache {
            return self.visit_tree(range, visit);
        }

        self.check_latched(range.owner())?;
        let mut cached = cached.unwrap_or_else(|| ReadAhead::of(tree.id(), range, version));
        let mut left = range.elements_max();

        let mut show = |rest: &[u8], value: &ElementValue<'_>| {
            left = left.saturating_sub(1);
            if visit(rest, value).is_break() {
                left = 0;
            }
            if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };

        let shown = cached.elements.iter().try_for_each(|(rest, value)| show(rest, &value.into()));
        if shown.is_continue() && !cached.is_whole {
            let remainder =
                cached.after_cached(range).limit(range.elements_max().saturating_sub(cached.elements.len()));
            let mut is_enough = false;
            self.visit_tree(&remainder, &mut |rest, value| {
                cached.keep(rest, value);
                let shown = show(rest, value);
                is_enough = shown.is_break();
                shown
            })?;
            cached.is_whole = !is_enough;
            // This is at least the second command on this range, so more will probably follow.
            if is_continued && should_cache && is_enough {
                self.read_further(tree, range, &mut cached)?;
            }
        }

        let is_short =
            cached.elements.iter().all(|(rest, value)| rest.len() + value.len() <= ELEMENT_BYTES_MAX);
        self.read_ahead.set(is_short.then_some(cached));
        Ok(())
    }

    /// Reads further elements ahead, as far as they are in memory.
    fn read_further(
        &self,
        tree: &Tree,
        range: &ElementRange<'_>,
        cached: &mut ReadAhead,
    ) -> Result<(), Stop> {
        let count = cached.elements.len().clamp(AHEAD_ELEMENTS_MIN, AHEAD_ELEMENTS_MAX);
        let remainder = cached.after_cached(range).limit(count);
        let summary = self.visit_entries(tree, &remainder, &mut |rest, value| {
            cached.keep(rest, value);
            ControlFlow::Continue(())
        })?;

        cached.is_whole = summary.cut.is_none() && !summary.is_enough;
        Ok(())
    }

    /// Returns the bounds of the range from which an earlier command of the pipeline has cached elements, if that lies
    /// within `range` and in the same tree.
    pub(crate) fn kept_part(&self, range: &ElementRange<'_>) -> Option<(TreeKey, TreeKey)> {
        let cached = self.read_ahead.take();
        let (low, high) = range.bounds();
        let part = cached.as_ref().filter(|cached| low <= &cached.low[..] && &cached.high[..] <= high);
        let tree = || self.site.tree(self.namespace, range.owner()).map(Tree::id);
        let part = part.filter(|cached| Some(cached.tree) == tree());
        let part = part.map(|cached| (cached.low.clone(), cached.high.clone()));
        self.read_ahead.set(cached);
        part
    }
}

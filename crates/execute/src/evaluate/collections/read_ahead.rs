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
    elements: Vec<(SmallVec<[u8; 32]>, Bytes)>,
    /// Whether the range has no further elements.
    is_whole: bool,
}

impl ReadAhead {
    fn of(tree: TreeId, range: &ElementRange<'_>, version: Version) -> ReadAhead {
        let ((low, high), is_backward) = (range.bounds(), range.is_backward());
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
    /// command skips the elements that the earlier ones have removed.
    fn continued_at(mut self, range: &ElementRange<'_>, version: Version) -> Option<ReadAhead> {
        let ((low, high), (own_low, own_high)) = (range.bounds(), (&self.low[..], &self.high[..]));
        let is_rest = if self.is_backward {
            low == own_low && high <= own_high
        } else {
            high == own_high && low >= own_low
        };
        if !is_rest || self.is_backward != range.is_backward() || self.version != version {
            return None;
        }
        if (low, high) != (own_low, own_high) {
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
            (self.low, self.high) = (low.into(), high.into());
        }
        Some(self)
    }

    fn keep(&mut self, rest: &[u8], value: &ElementValue<'_>) {
        self.elements.push((SmallVec::from_slice(rest), value.to_bytes()));
    }

    /// Returns the part of `range` after the cached elements.
    fn behind<'k>(&self, range: &ElementRange<'k>) -> ElementRange<'k> {
        match self.elements.last() {
            Some((last, _)) => range.clone().beyond(last),
            None => range.clone(),
        }
    }
}

impl<S: Site> BufferView<'_, '_, S> {
    /// Visits a range of stored elements, caching them for later commands of the buffer.
    pub(crate) fn visit_together(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        let is_kept = self.is_write && self.has_next_command && range.elements_max() <= KEPT_ELEMENTS_MAX;
        let known = self.read_ahead.take();
        let tree = self.site.tree(self.namespace, range.owner()).filter(|_| is_kept || known.is_some());
        let Some((tree, version)) =
            tree.and_then(|tree| Some((tree, version_in(tree, range.owner(), self.is_write)?)))
        else {
            return self.visit_tree(range, each);
        };
        let known = known.filter(|known| known.tree == tree.id());
        let known = known.and_then(|known| known.continued_at(range, version));
        let is_again = known.is_some();
        if !is_again && !is_kept {
            return self.visit_tree(range, each);
        }
        self.check_latched(range.owner())?;
        let mut known = known.unwrap_or_else(|| ReadAhead::of(tree.id(), range, version));
        let mut left = range.elements_max();
        let mut show = |rest: &[u8], value: &ElementValue<'_>| {
            left = left.saturating_sub(1);
            if each(rest, value).is_break() {
                left = 0;
            }
            if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let shown = known.elements.iter().try_for_each(|(rest, value)| show(rest, &value.into()));
        if shown.is_continue() && !known.is_whole {
            let behind = known.behind(range).limit(range.elements_max().saturating_sub(known.elements.len()));
            let mut is_enough = false;
            self.visit_tree(&behind, &mut |rest, value| {
                known.keep(rest, value);
                let shown = show(rest, value);
                is_enough = shown.is_break();
                shown
            })?;
            known.is_whole = !is_enough;
            if is_again && is_kept && is_enough {
                self.read_on(tree, range, &mut known)?;
            }
        }
        let is_short =
            known.elements.iter().all(|(rest, value)| rest.len() + value.len() <= ELEMENT_BYTES_MAX);
        self.read_ahead.set(Some(known).filter(|_| is_short));
        Ok(())
    }

    /// Reads further elements ahead, as far as they are in memory.
    fn read_on(&self, tree: &Tree, range: &ElementRange<'_>, known: &mut ReadAhead) -> Result<(), Stop> {
        let count = known.elements.len().clamp(AHEAD_ELEMENTS_MIN, AHEAD_ELEMENTS_MAX);
        let behind = known.behind(range).limit(count);
        let seen = self.visit_entries(tree, &behind, &mut |rest, value| {
            known.keep(rest, value);
            ControlFlow::Continue(())
        })?;
        known.is_whole = seen.cut.is_none() && !seen.is_enough;
        Ok(())
    }

    /// Returns the part of `range` from which an earlier command has cached elements.
    pub(crate) fn kept_part(&self, range: &ElementRange<'_>) -> Option<(TreeKey, TreeKey)> {
        let known = self.read_ahead.take();
        let (low, high) = range.bounds();
        let part = known.as_ref().filter(|known| low <= &known.low[..] && &known.high[..] <= high);
        let tree = || self.site.tree(self.namespace, range.owner()).map(Tree::id);
        let part = part.filter(|known| Some(known.tree) == tree());
        let part = part.map(|known| (known.low.clone(), known.high.clone()));
        self.read_ahead.set(known);
        part
    }
}

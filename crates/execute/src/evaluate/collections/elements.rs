//! How commands read the elements of collections that are stored with one entry per element.
//!
//! A command that changes an element also writes the metadata entry under the collection's key. A reply that
//! depends on that entry therefore covers the elements too, and elements read from disk remain current until
//! that entry is written.

use super::tree_elements::{WantedElements, direction};
use crate::base::thresholds::Thresholds;
use crate::cache::ranks::{EmptyRange, successor};
use crate::evaluate::disk::cache_miss::Needs;
use crate::evaluate::disk::fetched::FetchedElements;
use crate::evaluate::site::Site;
use crate::evaluate::view::{BufferView, stop};
use bytes::Bytes;
use kvorum_engine::{Cached, Found, ScanLimit, Tree, View as TreeView, Visited};
use kvorum_model::{
    Effects, ElementChanges, ElementKey, ElementRange, ElementValue, ErrorReply, Stop, Value, View, Visit,
    WholeRead, merge_changes, rest_of,
};
use smallvec::SmallVec;
use std::ops::ControlFlow;

/// Tombstones between two elements are counted in steps of this size. A run of tombstones that long is worth
/// caching, so that later scans can skip it.
const STEP: ScanLimit = ScanLimit { entries: 16, bytes: u64::MAX };
const NOTHING: ScanLimit = ScanLimit { entries: 0, bytes: 0 };

#[cfg(test)]
thread_local! {
    /// The number of stored entries that this thread has examined in memory while reading collections.
    pub(crate) static LOOKED_AT: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// The result of iterating over a range of a collection's elements.
#[derive(Default)]
pub(crate) struct VisitSummary {
    pub(crate) elements: usize,
    /// The approximate number of tombstones skipped.
    pub(crate) crossed: u64,
    /// The ranges that contain many tombstones and no elements.
    pub(crate) empty_ranges: SmallVec<[EmptyRange; 1]>,
    /// Whether the visit ended because the visitor stopped or the requested number of elements was reached.
    pub is_enough: bool,
    /// Why the visit stopped before the end of the range.
    pub(crate) cut: Option<StopReason>,
}

/// Why the rest of a range of a collection's elements cannot be read on this thread, which must not block.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// The scan limit was reached.
    Limit,
    /// The data is not in memory.
    Cold,
}

impl<S: Site> BufferView<'_, '_, S> {
    /// Fails unless the latch of the collection's shard is held. Without the latch, the elements could be
    /// inconsistent with the metadata under the collection's key.
    pub(crate) fn check_latched(&self, owner: &[u8]) -> Result<(), Stop> {
        match self.site.pending_reads(self.namespace, owner) {
            Some(_) => Ok(()),
            None => Err(self.lacks(Needs::Latches)),
        }
    }

    /// Returns the prefetched elements, unless their collection has been written since.
    fn fetched_elements(&self, wanted: &WantedElements) -> Option<&FetchedElements> {
        let found = self.fetched.elements(wanted)?;
        let pending_reads = self.site.pending_reads(self.namespace, &wanted.owner)?;
        found.mark.is_some_and(|mark| pending_reads.is_newest(&wanted.owner, mark)).then_some(found)
    }

    pub(crate) fn fetched_whole(&self, all: &ElementRange<'_>) -> WholeRead {
        let pending_reads = self.site.pending_reads(self.namespace, all.owner());
        if !pending_reads.is_some_and(|pending_reads| pending_reads.is_wanted(all.owner())) {
            return WholeRead::None;
        }
        let fetched = self.fetched_elements(&WantedElements::range(self.namespace, all));
        fetched.map_or(WholeRead::Awaited, |_| WholeRead::Done)
    }

    pub(crate) fn stored_element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        let changes = self.overlay.elements(self.namespace);
        if let Some(change) = changes.and_then(|all| all.get(self.shard(key.owner()), key.tree_key())) {
            return Ok(change.value.as_ref().map(Value::to_bytes));
        }
        self.check_latched(key.owner())?;
        let Some(tree) = self.site.tree(self.namespace, key.owner()) else { return Ok(None) };

        // A write that reads an element of a list nearly always pops it.
        let found = match self.is_write && key.is_in_list() {
            true => tree.get_to_delete(key.tree_key()),
            false => tree.get_cached(key.tree_key(), &TreeView::newest()),
        };
        match found.map_err(stop)? {
            Cached::Ready(found) => Ok(found.filter(Found::is_value).map(|found| found.value)),
            Cached::WouldRead => {
                let wanted = WantedElements::one(self.namespace, key);
                match self.fetched_elements(&wanted) {
                    Some(found) => Ok(found.entries.first().map(|(_, value)| value.clone())),
                    None => Err(self.lacks_elements(wanted)),
                }
            }
        }
    }

    pub(crate) fn stored_elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        let none = ElementChanges::default();
        let changes = self.overlay.elements(self.namespace).unwrap_or(&none);
        merge_changes(self.shard(range.owner()), range, changes, each, |range, each| {
            if self.visit_front(range, &mut *each)? { Ok(()) } else { self.visit_together(range, each) }
        })
    }

    pub(crate) fn visit_tree(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        self.check_latched(range.owner())?;
        let Some(tree) = self.site.tree(self.namespace, range.owner()) else { return Ok(()) };
        if caches_empty_ranges(range) {
            return self.visit_skipping_empty_ranges(tree, range, each);
        }
        match self.visit_entries(tree, range, each)?.cut {
            None => Ok(()),
            Some(_) => Err(self.lacks_elements(WantedElements::range(self.namespace, range))),
        }
    }

    /// Visits the elements of a range without blocking. They come from the request's prefetch if it has read this
    /// range. Otherwise they come from the tree's caches, up to the first element that needs the disk.
    pub(crate) fn visit_entries(
        &self,
        tree: &Tree,
        range: &ElementRange<'_>,
        each: Visit<'_>,
    ) -> Result<VisitSummary, Stop> {
        let mut seen = VisitSummary { is_enough: range.elements_max() == 0, ..VisitSummary::default() };
        if self.fetched.has_elements()
            && let Some(found) = self.fetched_elements(&WantedElements::range(self.namespace, range))
        {
            // `each` returns `Break` when it needs no more elements, which ends the iteration.
            let visited = found.entries.iter().try_for_each(|(key, value)| each(rest_of(key), &value.into()));
            seen.elements = found.entries.len();
            seen.is_enough = visited.is_break() || seen.elements >= range.elements_max();
            return Ok(seen);
        }
        let (low, high) = range.bounds();
        let way = direction(range.is_backward());
        let mut scan = tree.scan_cached(low..high, &TreeView::newest(), way, STEP).map_err(stop)?;
        let mut passing = RangeVisitor {
            range,
            each,
            seen,
            thresholds: &self.local.limits.thresholds,
            looked_at: 0,
            bytes: 0,
            crossed: 0,
            last: None,
            caches_empty_ranges: caches_empty_ranges(range),
        };
        while !passing.seen.is_enough && passing.seen.cut.is_none() {
            let visited = scan.visit_values(STEP.entries, &mut |key, value, buffer| {
                passing.show(key, &ElementValue::within(buffer, value))
            });
            match visited.map_err(stop)? {
                // The visitor has stopped. Continue with a zero limit, only to learn whether the range has
                // ended too.
                Visited::Enough => scan.renew(NOTHING),
                Visited::End => {
                    passing.end_empty_range(None);
                    break;
                }
                Visited::LimitReached if passing.may_continue() => {
                    passing.looked_at += STEP.entries;
                    passing.crossed += STEP.entries;
                    passing.seen.crossed += STEP.entries;
                    scan.renew(STEP);
                }
                Visited::LimitReached => passing.seen.cut = Some(StopReason::Limit),
                Visited::WouldRead => passing.seen.cut = Some(StopReason::Cold),
            }
        }
        self.crossed.set(self.crossed.get() + passing.seen.crossed);
        #[cfg(test)]
        LOOKED_AT.set(LOOKED_AT.get() + passing.looked_at);
        Ok(passing.seen)
    }

    /// Assigns unique ids (incarnations) to the large collections that a command creates. The id prefixes the
    /// keys of a collection's elements.
    pub(crate) fn settle_incarnations(&self, effects: &mut Effects<'_>) -> Result<(), Stop> {
        if effects.requested_incarnations() > 0 && !self.local.supports_elements() {
            return Err(self.lacks(Needs::Format));
        }
        let before = self.incarnations.get();
        let Some(after) = before.checked_add(effects.requested_incarnations()) else {
            return Err(ErrorReply::unsupported("ERR too many large collections are written at once").into());
        };
        self.incarnations.set(after);
        effects.settle_incarnations(before, |owner| {
            let rewritten_at = self.overlay.version(self.namespace, owner);
            self.site.next_version(self.namespace, owner, rewritten_at)
        });
        Ok(())
    }
}

/// Returns whether scans of this kind of range cache the stretches that hold only tombstones, so that later
/// scans can skip them.
fn caches_empty_ranges(range: &ElementRange<'_>) -> bool {
    range.is_by_score() || range.is_pending()
}

/// The state of a scan that passes the elements of a range from a tree to a visitor.
struct RangeVisitor<'p, 'k> {
    range: &'p ElementRange<'k>,
    each: Visit<'p>,
    seen: VisitSummary,
    thresholds: &'p Thresholds,
    looked_at: u64,
    bytes: u64,
    /// The number of tombstones since the last live element.
    crossed: u64,
    /// The key of the last live element. Tracked only if the scan records the stretches that hold only
    /// tombstones.
    last: Option<Vec<u8>>,
    caches_empty_ranges: bool,
}

impl RangeVisitor<'_, '_> {
    fn may_continue(&self) -> bool {
        self.looked_at < self.thresholds.latched_entries && self.bytes < self.thresholds.latched_bytes
    }

    fn show(&mut self, key: &[u8], value: &ElementValue<'_>) -> ControlFlow<()> {
        if self.caches_empty_ranges {
            self.end_empty_range(Some(key));
            let last = self.last.get_or_insert_default();
            last.clear();
            last.extend_from_slice(key);
        }
        self.looked_at += 1;
        self.bytes += (key.len() + value.len()) as u64;
        self.seen.elements += 1;
        let visited = (self.each)(rest_of(key), value);
        self.seen.is_enough = visited.is_break() || self.seen.elements >= self.range.elements_max();
        if self.seen.is_enough || !self.may_continue() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Records the run of tombstones that ends at `next`, or at the end of the range, as an empty range.
    fn end_empty_range(&mut self, next: Option<&[u8]>) {
        if self.crossed == 0 || !self.caches_empty_ranges {
            return;
        }
        let ((low, high), last) = (self.range.bounds(), self.last.as_deref());
        let (before, after) = if self.range.is_backward() { (next, last) } else { (last, next) };
        let from = before.map_or_else(|| low.into(), |key| successor(key).into());
        let crossed = std::mem::take(&mut self.crossed);
        self.seen.empty_ranges.push(EmptyRange { from, to: after.unwrap_or(high).into(), crossed });
    }
}

#[cfg(test)]
mod tests;

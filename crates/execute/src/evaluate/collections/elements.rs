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
    pub(crate) empty_ranges: SmallVec<EmptyRange, 1>,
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
            None => Err(self.stop_for(Needs::Latches)),
        }
    }

    /// Returns the prefetched elements, unless their collection has been written since.
    fn fetched_elements(&self, wanted: &WantedElements) -> Option<&FetchedElements> {
        let found = self.fetched.elements(wanted)?;
        let pending_reads = self.site.pending_reads(self.namespace, &wanted.owner)?;
        found.mark.is_some_and(|mark| pending_reads.is_newest(&wanted.owner, mark)).then_some(found)
    }

    /// Returns the state of a read of the whole range `all` from disk: `None` if no request is reading its collection,
    /// `Done` if this request has current prefetched elements for it, and otherwise `Awaited`.
    pub(crate) fn fetched_whole(&self, all: &ElementRange<'_>) -> WholeRead {
        let pending_reads = self.site.pending_reads(self.namespace, all.owner());
        let is_wanted = pending_reads.is_some_and(|pending_reads| pending_reads.is_wanted(all.owner()));
        if !is_wanted {
            return WholeRead::None;
        }

        let fetched = self.fetched_elements(&WantedElements::range(self.namespace, all));
        if fetched.is_some() { WholeRead::Done } else { WholeRead::Awaited }
    }

    /// Returns one element of a large collection without blocking, from the writes of earlier commands, the tree's caches
    /// or the request's prefetch. Stops the evaluation if it needs a disk read or the latch.
    pub(crate) fn stored_element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        let changes = self.overlay.elements(self.namespace);
        if let Some(changes) = changes
            && let Some(change) = changes.get(self.shard(key.owner()), key.tree_key())
        {
            return Ok(change.value.as_ref().map(Value::to_bytes));
        }

        self.check_latched(key.owner())?;
        let Some(tree) = self.site.tree(self.namespace, key.owner()) else { return Ok(None) };

        // A write that reads an element of a list nearly always pops it.
        let found = if self.is_write && key.is_in_list() {
            tree.get_to_delete(key.tree_key())
        } else {
            tree.get_cached(key.tree_key(), &TreeView::newest())
        };
        match found.map_err(stop)? {
            Cached::Ready(found) => Ok(found.filter(Found::is_value).map(|found| found.value)),
            Cached::WouldRead => {
                let wanted = WantedElements::one(self.namespace, key);
                match self.fetched_elements(&wanted) {
                    Some(found) => Ok(found.entries.first().map(|(_, value)| value.clone())),
                    None => Err(self.stop_for_elements(wanted)),
                }
            }
        }
    }

    /// Visits the elements of a range, merged with the unstored writes of earlier commands. The stored ones come from the
    /// cached members of a sorted set if possible, and otherwise from the tree.
    pub(crate) fn stored_elements(&self, range: &ElementRange<'_>, visit: Visit<'_>) -> Result<(), Stop> {
        let no_changes = ElementChanges::default();
        let changes = self.overlay.elements(self.namespace).unwrap_or(&no_changes);
        merge_changes(self.shard(range.owner()), range, changes, visit, |range, visit| {
            if self.visit_front(range, &mut *visit)? {
                Ok(())
            } else {
                self.visit_with_read_ahead(range, visit)
            }
        })
    }

    /// Visits the elements that the tree has in `range`, without the unstored writes of earlier commands. Stops the
    /// evaluation if they need a disk read or more work than is allowed under the latch.
    pub(crate) fn visit_tree(&self, range: &ElementRange<'_>, visit: Visit<'_>) -> Result<(), Stop> {
        self.check_latched(range.owner())?;
        let Some(tree) = self.site.tree(self.namespace, range.owner()) else { return Ok(()) };
        if caches_empty_ranges(range) {
            return self.visit_skipping_empty_ranges(tree, range, visit);
        }

        match self.visit_entries(tree, range, visit)?.cut {
            None => Ok(()),
            Some(_) => Err(self.stop_for_elements(WantedElements::range(self.namespace, range))),
        }
    }

    /// Visits the elements of a range without blocking. They come from the request's prefetch if it has read this
    /// range. Otherwise they come from the tree's caches, up to the first element that needs the disk. The visit also
    /// stops at the limits for work under the latch. The summary's `cut` says why it has stopped early, if it has.
    pub(crate) fn visit_entries(
        &self,
        tree: &Tree,
        range: &ElementRange<'_>,
        visit: Visit<'_>,
    ) -> Result<VisitSummary, Stop> {
        let mut summary = VisitSummary { is_enough: range.elements_max() == 0, ..VisitSummary::default() };
        if self.fetched.has_elements()
            && let Some(found) = self.fetched_elements(&WantedElements::range(self.namespace, range))
        {
            // `visit` returns `Break` when it needs no more elements, which ends the iteration.
            let visited =
                found.entries.iter().try_for_each(|(key, value)| visit(rest_of(key), &value.into()));
            summary.elements = found.entries.len();
            summary.is_enough = visited.is_break() || summary.elements >= range.elements_max();
            return Ok(summary);
        }

        let (low, high) = range.bounds();
        let way = direction(range.is_backward());
        let mut scan = tree.scan_cached(low..high, &TreeView::newest(), way, STEP).map_err(stop)?;
        let mut visitor = RangeVisitor {
            range,
            visit,
            summary,
            thresholds: &self.local.limits.thresholds,
            looked_at: 0,
            bytes: 0,
            crossed: 0,
            last: None,
            caches_empty_ranges: caches_empty_ranges(range),
        };

        while !visitor.summary.is_enough && visitor.summary.cut.is_none() {
            let visited = scan.visit_values(STEP.entries, &mut |key, value, buffer| {
                visitor.show(key, &ElementValue::within(buffer, value))
            });
            match visited.map_err(stop)? {
                // The visitor has stopped. Continue with a zero limit, only to learn whether the range has
                // ended too.
                Visited::Enough => scan.renew(NOTHING),
                Visited::End => {
                    visitor.end_empty_range(None);
                    break;
                }
                // The scan has skipped a step's worth of tombstones, which count as `crossed`.
                Visited::LimitReached if visitor.may_continue() => {
                    visitor.looked_at += STEP.entries;
                    visitor.crossed += STEP.entries;
                    visitor.summary.crossed += STEP.entries;
                    scan.renew(STEP);
                }
                Visited::LimitReached => visitor.summary.cut = Some(StopReason::Limit),
                Visited::WouldRead => visitor.summary.cut = Some(StopReason::Cold),
            }
        }

        self.crossed.set(self.crossed.get() + visitor.summary.crossed);
        #[cfg(test)]
        LOOKED_AT.set(LOOKED_AT.get() + visitor.looked_at);
        Ok(visitor.summary)
    }

    /// Assigns unique ids (incarnations) to the large collections that a command creates. The id prefixes the
    /// keys of a collection's elements. Stops the evaluation if the data directory's format must first be raised to
    /// allow such collections.
    pub(crate) fn settle_incarnations(&self, effects: &mut Effects<'_>) -> Result<(), Stop> {
        if effects.requested_incarnations() > 0 && !self.local.supports_elements() {
            return Err(self.stop_for(Needs::Format));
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
    visit: Visit<'p>,
    summary: VisitSummary,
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

    /// Passes an element to the visitor. Breaks once the visitor has enough, or the scan has reached its limits. If empty
    /// ranges are cached, it first records the run of tombstones between the previous element and this one.
    fn show(&mut self, key: &[u8], value: &ElementValue<'_>) -> ControlFlow<()> {
        if self.caches_empty_ranges {
            self.end_empty_range(Some(key));
            let last = self.last.get_or_insert_default();
            last.clear();
            last.extend_from_slice(key);
        }

        self.looked_at += 1;
        self.bytes += (key.len() + value.len()) as u64;
        self.summary.elements += 1;

        let visited = (self.visit)(rest_of(key), value);
        self.summary.is_enough = visited.is_break() || self.summary.elements >= self.range.elements_max();
        if self.summary.is_enough || !self.may_continue() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Records the run of tombstones that ends at the element `next`, or at the end of the range, as an empty range that
    /// later scans can skip. `crossed` is the number of tombstones since the previous element, `last`.
    fn end_empty_range(&mut self, next: Option<&[u8]>) {
        if self.crossed == 0 || !self.caches_empty_ranges {
            return;
        }

        let (low, high) = self.range.bounds();
        let last = self.last.as_deref();
        let (before, after) = if self.range.is_backward() { (next, last) } else { (last, next) };
        let from = before.map_or_else(|| low.into(), |key| successor(key).into());

        let crossed = std::mem::take(&mut self.crossed);
        self.summary.empty_ranges.push(EmptyRange { from, to: after.unwrap_or(high).into(), crossed });
    }
}

#[cfg(test)]
mod tests;

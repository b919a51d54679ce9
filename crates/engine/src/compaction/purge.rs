//! Purge markers: ordinary entries that declare the older versions in a range of keys to be garbage. Reads
//! ignore them.
//!
//! The active markers are determined once, before a compaction begins, by reading all of the tree's markers
//! in order. They are then part of its fixed [`Rules`]:
//!
//! - A marker is *active* when the history at its version is gone and every view sees it. No remaining reader
//!   can then need the range.
//! - It covers versions **below** its own. Entries at the same or a later version are kept.
//! - It *may be dropped* when no covered entry is left or can still arrive: tombstones of its version may be
//!   purged, the memtables hold nothing older, and every table that overlaps the range was written with all
//!   markers up to this one applied.

use super::rules::{Rules, Span};
use crate::codec::{Reader, put_varint};
use crate::error::Result;
use crate::invariant::Invariant;
use crate::iter::Bounds;
use crate::mutations::{Mutation, has_test_mutation};
use crate::options::PurgeKeys;
use crate::sst::{Head, Properties};
use crate::types::{Kind, Version};
use bytes::Bytes;
use std::ops::Bound;

/// The maximum number of purge markers (range deletions) that one compaction applies. Further markers wait
/// for the next compaction.
const ACTIVE_MARKERS_MAX: usize = 16 << 10;

impl PurgeKeys {
    /// Encodes the value of a marker. `entries` estimates how many entries it covers, so that enough garbage
    /// can trigger a compaction. `end` is the exclusive end of the range, as a key without its first byte;
    /// with `None`, the range is all keys with the marker's prefix.
    pub fn value(entries: u64, end: Option<&[u8]>) -> Vec<u8> {
        let mut value = Vec::new();
        put_varint(&mut value, entries);
        value.extend_from_slice(end.unwrap_or_default());
        value
    }

    /// Returns the range that an entry declares garbage, or `None` if it is not a valid marker or its range is empty.
    ///
    /// The range starts at the marker's key, with the first byte `covered` in place of `marker`. The value holds an
    /// estimate of the covered entries, and optionally the end of the range. Without one, the start is a prefix.
    pub fn range(&self, key: &[u8], version: Version, value: &[u8]) -> Option<PurgeRange> {
        let rest = key.strip_prefix(&[self.marker])?;
        let mut reader = Reader::new(value);
        let entries = reader.varint()?;
        let end = value.get(reader.position()..).filter(|end| !end.is_empty());

        let covered = |rest: &[u8]| Bytes::from([&[self.covered], rest].concat());
        let start = covered(rest);
        let end = match end {
            Some(end) => Some(covered(end)),
            None => match Bounds::prefix(&start).high {
                Bound::Excluded(end) => Some(end),
                _ => None,
            },
        };

        let is_empty = end.as_ref().is_some_and(|end| *end <= start);
        (!is_empty).then_some(PurgeRange { start, end, below: version, entries })
    }
}

/// The range of keys and versions that a purge marker declares garbage.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PurgeRange {
    /// The first key of the range.
    pub start: Bytes,
    /// The exclusive end of the range, or `None` if it is unbounded.
    pub end: Option<Bytes>,
    /// The marker's version. Lower versions are garbage.
    pub below: Version,
    /// The estimated number of covered entries.
    pub entries: u64,
}

/// A purge marker (range deletion) that compaction may apply, because no reader can still need the entries
/// that it covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Purge {
    /// The marker's key.
    marker: Bytes,
    version: Version,
    /// The first covered key.
    start: Bytes,
    /// The exclusive end of the range, or `None` if it is unbounded.
    end: Option<Bytes>,
    /// The largest `end` among this marker and all markers whose ranges start before it.
    reach: Option<Bytes>,
    /// The estimated number of covered entries.
    entries: u64,
    /// Whether the marker itself may be purged.
    may_go: bool,
}

impl Purge {
    fn of(keys: PurgeKeys, key: &Bytes, version: Version, value: &[u8]) -> Option<Purge> {
        let PurgeRange { start, end, entries, .. } = keys.range(key, version, value)?;
        Some(Purge { marker: key.clone(), version, start, reach: end.clone(), end, entries, may_go: false })
    }

    fn covers(&self, key: &[u8]) -> bool {
        *self.start <= *key && is_before(key, self.end.as_ref())
    }

    /// Returns whether this purge marker (range deletion) is no longer needed, and lies within the key range
    /// and the version range of the table that `p` describes. Compacting that table may then remove it.
    fn goes_with(&self, p: &Properties) -> bool {
        let is_within = p.smallest_version <= self.version && self.version <= p.largest_version;
        self.may_go && is_within && p.covers(&self.marker)
    }

    fn covers_part_of(&self, p: &Properties) -> bool {
        *self.start <= *p.largest_key && is_before(&p.smallest_key, self.end.as_ref())
    }
}

fn is_before(key: &[u8], end: Option<&Bytes>) -> bool {
    end.is_none_or(|end| *key < **end)
}

/// The purge markers (range deletions) of a tree that compaction may apply, sorted by the start of their
/// range.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Purges {
    acting: Vec<Purge>,
}

/// Collects the purge markers (range deletions) that a compaction may apply into [`Purges`], given all of the
/// tree's marker entries.
pub(crate) struct PurgeCollector<'r> {
    keys: PurgeKeys,
    rules: &'r Rules,
    last: Option<(Bytes, Version)>,
    found: Purges,
    /// Every purge marker (range deletion) up to this version has either been collected or was undone.
    complete_upto: Version,
}

impl<'r> PurgeCollector<'r> {
    pub(crate) fn new(keys: PurgeKeys, rules: &'r Rules) -> PurgeCollector<'r> {
        PurgeCollector { keys, rules, last: None, found: Purges::default(), complete_upto: Version::MAX }
    }

    /// Processes the next purge marker entry, and collects the marker if compaction may apply it. Entries
    /// must be sorted by key and then by descending version, with the newest first for each key and version.
    pub(crate) fn offer(
        &mut self,
        key: &Bytes,
        head: &Head,
        value: impl FnOnce() -> Result<Bytes>,
    ) -> Result<()> {
        // Only the newest entry of a key and version counts. It may be a retraction, which undoes the marker.
        let is_decided =
            self.last.as_ref().is_some_and(|(last, version)| last == key && *version == head.version);
        if is_decided && !has_test_mutation(Mutation::PurgeTakenBack) {
            return Ok(());
        }

        self.last = Some((key.clone(), head.version));
        if !matches!(head.kind, Kind::Value | Kind::BlobPointer) {
            return Ok(());
        }

        let rules = self.rules;
        // A purge marker is applied only when it can no longer be undone: the history at its version must be
        // gone, and the memtables must hold no retractions.
        let is_settled = rules.shadows(head.version) && !rules.memory.has_retracts;
        let is_seen_by_all = rules.oldest_view_seeing(head.sequence) == 0;
        let can_apply = (is_settled || has_test_mutation(Mutation::PurgeAboveFloor))
            && (is_seen_by_all || has_test_mutation(Mutation::PurgeUnseen));

        if !can_apply || self.found.acting.len() >= ACTIVE_MARKERS_MAX {
            // This marker is left out, so the collection is complete only below its version.
            self.complete_upto = self.complete_upto.min(head.version.saturating_sub(1));
            return Ok(());
        }
        self.found.acting.extend(Purge::of(self.keys, key, head.version, &value()?));
        Ok(())
    }

    /// Returns the purge markers (range deletions) that compaction may apply, and the version up to which no
    /// other marker exists in tables or memtables.
    pub(crate) fn finish(mut self) -> (Purges, Version) {
        // Give each marker the largest end of its own range and all earlier ones, so that a backward search knows
        // when to stop. The outer `None` means that there was no marker yet, and the inner one an unbounded end.
        let mut reach: Option<Option<Bytes>> = None;
        for purge in &mut self.found.acting {
            let end = match reach {
                Some(before) => before.zip(purge.end.clone()).map(|(before, end)| before.max(end)),
                None => purge.end.clone(),
            };
            purge.reach.clone_from(&end);
            reach = Some(end);
        }

        let known_upto = self.complete_upto.min(self.rules.memory.smallest_version.saturating_sub(1));
        let known_upto = if has_test_mutation(Mutation::PurgeOverstated) { Version::MAX } else { known_upto };
        (self.found, known_upto)
    }
}

impl Purges {
    pub(crate) fn is_empty(&self) -> bool {
        self.acting.is_empty()
    }

    /// Returns the markers that overlap the key range of a table.
    fn over<'p>(&'p self, p: &'p Properties) -> impl Iterator<Item = &'p Purge> {
        self.over_range(&p.smallest_key, &p.largest_key).filter(|purge| purge.covers_part_of(p))
    }

    fn over_range<'p>(&'p self, smallest: &'p [u8], largest: &[u8]) -> impl Iterator<Item = &'p Purge> {
        let end = self.acting.partition_point(|purge| *purge.start <= *largest);
        let before = self.acting.get(..end).expect_or_default().iter().rev();
        before.take_while(|purge| is_before(smallest, purge.reach.as_ref()))
    }

    /// Determines for each purge marker (range deletion) whether the marker itself may be dropped, given that
    /// the tables in `others` are not rewritten.
    ///
    /// A marker must stay while its version is above the limit for dropping tombstones, while a memtable may hold
    /// entries that it covers, or while one of `others` overlaps its range and was written without applying it.
    pub(crate) fn mark_droppable(mut self, rules: &Rules, others: &[Span]) -> Purges {
        let all = &mut self.acting;
        for purge in all.iter_mut() {
            let is_below_drop_limit = purge.version <= rules.forget_upto()
                || has_test_mutation(Mutation::PurgeMarkerUnknownElsewhere);
            let in_memory = rules.memory.smallest_version <= purge.version;
            purge.may_go = is_below_drop_limit
                && (!in_memory || has_test_mutation(Mutation::PurgeMarkerBeforeMemtables));
        }

        if has_test_mutation(Mutation::PurgeMarkerBeforeTables) {
            return self;
        }

        for other in others.iter().filter(|other| other.has_data) {
            let end = all.partition_point(|purge| *purge.start <= *other.largest_key);
            for purge in all.get_mut(..end).expect_or_default().iter_mut().rev() {
                // `reach` is the largest end of this range and all earlier ones, so none of them overlaps the
                // table.
                if !is_before(&other.smallest_key, purge.reach.as_ref()) {
                    break;
                }
                let has_unpurged_versions =
                    other.smallest_version < purge.version && other.purged_upto < purge.version;
                if has_unpurged_versions && is_before(&other.smallest_key, purge.end.as_ref()) {
                    purge.may_go = false;
                }
            }
        }
        self
    }

    /// Returns whether the purge marker (range deletion) with this key and version may itself be dropped.
    pub(crate) fn marker_may_go(&self, key: &[u8], version: Version) -> bool {
        // Markers are sorted by key and then by descending version, which the bitwise `!` expresses.
        let before = |purge: &Purge| (&purge.marker[..], !purge.version) < (key, !version);
        let index = self.acting.partition_point(before);
        self.acting.get(index).is_some_and(|p| *p.marker == *key && p.version == version && p.may_go)
    }

    /// Returns the highest version of a purge marker (range deletion) that is no longer needed and may be
    /// stored in the table with the properties `p`.
    pub(crate) fn highest_in(&self, p: &Properties) -> Option<Version> {
        self.acting.iter().filter(|purge| purge.goes_with(p)).map(|purge| purge.version).max()
    }

    /// Returns whether a single purge marker (range deletion) covers every entry of the table with the
    /// properties `p`.
    pub(crate) fn cover_all(&self, p: &Properties) -> bool {
        let covers_all = |purge: &Purge| {
            (purge.covers(&p.smallest_key) || has_test_mutation(Mutation::PurgeTableInPart))
                && purge.covers(&p.largest_key)
                && (p.largest_version < purge.version || has_test_mutation(Mutation::PurgeTableWithNewer))
        };
        p.entries > 0 && self.over(p).any(covers_all)
    }

    /// Estimates how many of a table's entries purge markers (range deletions) cover, so that rewriting the
    /// table would drop them. A marker's entries may be in any table that overlaps its range, so they count
    /// for each such table until it has been rewritten once.
    pub(crate) fn garbage_in(&self, p: &Properties) -> u64 {
        if self.is_empty() || p.entries == 0 {
            return 0;
        }
        let acts = |purge: &&Purge| purge.version > p.purged_upto && purge.version > p.smallest_version;
        self.over(p).filter(acts).map(|purge| purge.entries).fold(0, u64::saturating_add).min(p.entries)
    }

    /// Returns the number of purge markers (range deletions) that are no longer needed and may be stored in
    /// the table with the properties `p`.
    pub(crate) fn droppable_markers_in(&self, p: &Properties) -> u64 {
        self.acting.iter().filter(|purge| purge.goes_with(p)).count() as u64
    }
}

/// Tracks the purge markers (range deletions) that cover the current key. Keys must be visited in ascending
/// order.
pub(crate) struct Sweep<'r> {
    purges: &'r Purges,
    next: usize,
    active: Vec<&'r Purge>,
}

impl<'r> Sweep<'r> {
    pub(crate) fn new(purges: &'r Purges) -> Sweep<'r> {
        Sweep { purges, next: 0, active: Vec::new() }
    }

    /// Advances to `key` and returns the version below which its entries are garbage, or 0 if none are.
    pub(crate) fn enter(&mut self, key: &[u8]) -> Version {
        let acting = &self.purges.acting;
        while let Some(purge) = acting.get(self.next).filter(|purge| *purge.start <= *key) {
            self.active.push(purge);
            self.next += 1;
        }

        self.active.retain(|purge| is_before(key, purge.end.as_ref()));
        let below = self.active.iter().map(|purge| purge.version).max().unwrap_or(0);
        if has_test_mutation(Mutation::PurgeAtItsVersion) { below.saturating_add(1) } else { below }
    }
}

//! Estimates garbage from table properties, to find tables that can be dropped unread and tables that are
//! worth rewriting although no level is too large.

use super::purge::Purges;
use super::rules::{MemorySpan, Rules, Span};
use super::strategy::{LEVELS, Shape, overlap};
use crate::sst::{Properties, TableMeta};
use crate::types::{Sequence, Version};
use std::collections::HashMap;

/// A table is rewritten when at least one entry in this many is garbage.
const GARBAGE_PART: u64 = 5;

/// The limits that a tree's GC watermarks (floors) and snapshots put on garbage collection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GcLimits<'a> {
    /// The version below which history may be dropped, or `None` for a tree without history.
    pub(crate) floor: Option<Version>,
    /// Tombstones up to this version may be purged.
    pub(crate) tombstone_floor: Version,
    /// Entries that expired by this time are deleted.
    pub(crate) expiry_floor: u64,
    /// Notes (the caller's opaque records, stored by version) below this version may be dropped.
    pub(crate) notes_floor: Version,
    /// The version of the highest clear (a tombstone for the whole tree) that every reader sees and that can
    /// no longer be undone.
    pub(crate) settled_clear: Option<Version>,
    /// The oldest sequence that a reader may use, or `u64::MAX` if there is no snapshot.
    pub(crate) oldest_view: Sequence,
    /// The purge markers (range deletions that only compaction applies) that are in effect.
    pub(crate) purges: &'a Purges,
    /// A summary of the memtables.
    pub(crate) memory: MemorySpan,
    /// The estimated number of garbage entries in each table right after it was written, by table id. These
    /// entries were either misestimated or cannot be dropped, so they do not justify a rewrite.
    pub(crate) baseline: &'a HashMap<u64, Baseline>,
}

/// The estimated garbage of a table right after a compaction has written it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Baseline {
    pub(crate) entries: u64,
    /// How many GC watermarks were above all entries of the table when it was written.
    passed_limits: usize,
}

/// Tables that can be dropped unread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DroppableTables {
    pub(crate) tables: Vec<u64>,
    /// The highest version of a tombstone that is dropped with the tables, counting expired entries as
    /// tombstones.
    pub(crate) collects: Version,
}

impl GcLimits<'_> {
    /// Returns the version up to which compaction may drop tombstones. In a tree that keeps history, this is
    /// at most the oldest readable version.
    fn forget_upto(&self) -> Version {
        self.floor.map_or(self.tombstone_floor, |floor| floor.min(self.tombstone_floor))
    }

    /// Returns the baseline of a table that was written under these limits.
    pub(crate) fn baseline_of(&self, p: &Properties) -> Baseline {
        Baseline { entries: self.estimate(p, true) + self.purged(p), passed_limits: self.passed_limits(p) }
    }

    /// Returns how much of a table's estimated garbage does not justify a rewrite.
    ///
    /// The estimate assumes evenly distributed versions. If a GC watermark lies within a table whose versions have a
    /// gap, the baseline can include entries that become garbage only later. It is therefore ignored once another
    /// watermark is above all entries of the table.
    fn excused(&self, table: &TableMeta) -> u64 {
        let holds = |baseline: &&Baseline| baseline.passed_limits >= self.passed_limits(&table.properties);
        self.baseline.get(&table.id).filter(holds).map_or(0, |baseline| baseline.entries)
    }

    fn passed_limits(&self, p: &Properties) -> usize {
        let passed = [
            p.shadowed == 0 || self.floor.is_none_or(|floor| floor >= p.largest_version),
            p.largest_tombstone.is_none_or(|largest| self.forget_upto() >= largest),
            p.note_versions.is_none_or(|(_, largest)| self.notes_floor > largest),
            p.expiry.is_none_or(|(_, latest)| self.expiry_floor >= latest),
        ];
        passed.into_iter().filter(|has_passed| *has_passed).count()
    }

    /// Returns all tables that contain only garbage.
    pub(crate) fn unread(&self, shape: &Shape<'_>) -> Option<DroppableTables> {
        let mut disposal = DroppableTables { tables: Vec::new(), collects: 0 };
        for (level, tables) in shape.levels.iter().enumerate() {
            for (index, table) in tables.iter().enumerate() {
                if let Some(collects) = self.can_drop_unread(shape, (level, index), table) {
                    disposal.tables.push(table.id);
                    disposal.collects = disposal.collects.max(collects);
                }
            }
        }
        (!disposal.tables.is_empty()).then_some(disposal)
    }

    /// Returns `None` if the table cannot be dropped unread. Otherwise returns an upper bound on the versions
    /// of the deletions that are lost with it.
    fn can_drop_unread(
        &self,
        shape: &Shape<'_>,
        index: (usize, usize),
        table: &TableMeta,
    ) -> Option<Version> {
        let p = &table.properties;
        if p.note_versions.is_some_and(|(_, largest)| largest >= self.notes_floor) {
            return None;
        }
        if p.entries == 0 && p.clears == 0 {
            return Some(0);
        }
        if let Some(clear) = self.settled_clear.filter(|&clear| p.largest_version < clear) {
            return Some(clear);
        }
        if p.clears == 0 && self.purges.cover_all(p) {
            // A purge marker (a range deletion) covers the whole table. Dropping it need not raise the
            // watermark of dropped tombstones: a replica that lacks a deletion in this table also lacks that
            // marker, or has no data below it.
            return Some(0);
        }
        self.is_fully_expired(shape, index, table).then_some(p.largest_version)
    }

    /// Returns whether all entries have expired, and the tombstones that they would become shadow nothing.
    fn is_fully_expired(&self, shape: &Shape<'_>, index: (usize, usize), table: &TableMeta) -> bool {
        let p = &table.properties;
        let expired = p.expiry.is_some_and(|(_, latest)| latest <= self.expiry_floor)
            && p.expiring == p.entries
            && (p.tombstones, p.retracts, p.clears) == (0, 0, 0);
        expired
            && p.largest_version <= self.forget_upto()
            && p.largest_sequence <= self.oldest_view
            && self.memory.smallest_version > p.largest_version
            && !self.memory.has_retracts
            && shape.levels.iter().enumerate().all(|(level, tables)| {
                tables.iter().enumerate().all(|(at, other)| {
                    other.id == table.id
                        || !overlap(other, table)
                        || apart(&other.properties, p, (level, at) > index)
                })
            })
    }

    /// Returns the table with the largest share of garbage, if that share justifies a rewrite.
    pub(crate) fn worst<'t>(&self, shape: &Shape<'t>) -> Option<(usize, &'t TableMeta)> {
        let garbage = |level: usize, table: &'t TableMeta| {
            let p = &table.properties;
            let all = (p.entries + p.notes + p.clears).max(1);
            // Checking whether any deeper table overlaps this one costs more than estimating garbage from its
            // properties. So compute the best-case estimate first, and check only if that would justify a
            // rewrite.
            let most = self.estimate(p, true);
            let bottom =
                || (level + 1..LEVELS).all(|below| !shape.levels[below].iter().any(|t| overlap(t, table)));
            let deep = level > 0 && most >= all / GARBAGE_PART && bottom();
            let found = if deep { most } else { self.estimate(p, false) };
            let found = found + self.idle_clears(shape, table) + self.purged(p);
            let found = found.saturating_sub(self.excused(table));
            (found.saturating_mul(1000) / all, level, table)
        };
        let tables = shape
            .levels
            .iter()
            .enumerate()
            .flat_map(|(level, tables)| tables.iter().map(move |t| (level, *t)));
        let worst = tables
            .map(|(level, table)| garbage(level, table))
            .max_by_key(|(part, _, table)| (*part, table.id));
        worst.filter(|(part, _, _)| *part >= 1000 / GARBAGE_PART).map(|(_, level, table)| (level, table))
    }

    /// Returns a table with any expired value, of which a rewrite leaves none. The usual
    /// estimate misses a few large values, and any number of them beside one entry that expires much later.
    pub(crate) fn any_expired<'t>(&self, shape: &Shape<'t>) -> Option<(usize, &'t TableMeta)> {
        let mut tables = shape
            .levels
            .iter()
            .enumerate()
            .flat_map(|(level, tables)| tables.iter().map(move |t| (level, *t)));
        tables.find(|(_, table)| {
            table.properties.expiry.is_some_and(|(earliest, _)| earliest <= self.expiry_floor)
        })
    }

    /// Estimates the number of a table's entries that purge markers (range deletions that only compaction
    /// applies) cover, plus the table's own markers that have nothing left to cover.
    pub(crate) fn purged(&self, p: &Properties) -> u64 {
        self.purges.garbage_in(p) + self.purges.idle_in(p)
    }

    /// Returns whether purge markers (range deletions that only compaction applies) cover at least `1 /
    /// GARBAGE_PART` of a table's entries. That justifies rewriting the table on its own, without merging it
    /// with others.
    pub(crate) fn is_purged(&self, table: &TableMeta) -> bool {
        let baseline = self.excused(table);
        let purged = self.purged(&table.properties).saturating_sub(baseline);
        purged > 0 && purged >= table.properties.entries / GARBAGE_PART
    }

    /// Returns the number of a table's clears (tombstones for the whole tree) that can be dropped because
    /// they no longer cover any data.
    fn idle_clears(&self, shape: &Shape<'_>, table: &TableMeta) -> u64 {
        let p = &table.properties;
        let Some(highest) =
            p.largest_tombstone.filter(|&highest| p.clears > 0 && highest <= self.forget_upto())
        else {
            return 0;
        };
        let above = |other: &&TableMeta| other.id == table.id || other.properties.smallest_version > highest;
        let idle = p.largest_sequence <= self.oldest_view
            && self.memory.smallest_version > highest
            && shape.levels.iter().flatten().all(above);
        if idle { p.clears } else { 0 }
    }

    /// Estimates how many of a table's entries a rewrite would drop. `bottom` means that no deeper table
    /// overlaps its keys. Versions and expiry times are assumed to be evenly distributed.
    pub(crate) fn estimate(&self, p: &Properties, bottom: bool) -> u64 {
        if p.largest_sequence > self.oldest_view {
            return 0;
        }
        let below = |upto: Version| part_of(p.smallest_version, p.largest_version, upto);
        let shadowed = scale(p.shadowed, self.floor.map_or(1000, below));
        let released = p
            .note_versions
            .map_or(0, |(low, high)| scale(p.notes, part_of(low, high, self.notes_floor.saturating_sub(1))));
        let cleared = self.settled_clear.map_or(0, |clear| scale(p.entries, below(clear)));
        let expired =
            p.expiry.map_or(0, |(low, high)| scale(p.expiring, part_of(low, high, self.expiry_floor)));
        let forgotten = if self.memory.has_retracts || self.memory.smallest_version <= p.smallest_version {
            0
        } else {
            let largest = p.largest_tombstone.unwrap_or(p.largest_version);
            scale(p.tombstones, part_of(p.smallest_version, largest, self.forget_upto()))
        };
        // In upper levels, it pays to move tombstones down to the entries that they shadow. Expired entries
        // become tombstones.
        let deleted = if bottom { expired + forgotten } else { expired.max(forgotten) };
        (shadowed + cleared + deleted).min(p.entries) + released
    }
}

/// Returns whether the entries of table `other` can neither reappear when a tombstone in table `this` is
/// dropped, nor undo that tombstone. `older` means that `other` is the older table.
fn apart(other: &Properties, this: &Properties, older: bool) -> bool {
    if older {
        other.smallest_version > this.largest_version
    } else {
        other.retracts == 0 && other.smallest_late.is_none_or(|late| late > this.largest_version)
    }
}

/// Returns the fraction of the range from `low` to `high` that is at or below `upto`, in thousandths.
fn part_of(low: u64, high: u64, upto: u64) -> u64 {
    if upto < low {
        return 0;
    }
    if upto >= high {
        return 1000;
    }
    (u128::from(upto - low) * 1000 / u128::from(high - low)) as u64
}

fn scale(count: u64, thousandths: u64) -> u64 {
    (u128::from(count) * u128::from(thousandths) / 1000) as u64
}

/// Returns a summary of each table's key and version ranges.
pub(crate) fn spans<'a>(tables: impl Iterator<Item = &'a TableMeta>) -> Vec<Span> {
    tables.map(|table| Span::of(&table.properties)).collect()
}

impl Rules {
    /// Returns the garbage collection limits of these rules, which the compaction strategy uses to estimate
    /// garbage.
    pub(crate) fn gc_limits<'a>(
        &'a self,
        tombstone_floor: Version,
        baseline: &'a HashMap<u64, Baseline>,
    ) -> GcLimits<'a> {
        GcLimits {
            floor: self.floor,
            tombstone_floor,
            expiry_floor: self.expiry_floor,
            notes_floor: self.notes_floor,
            settled_clear: Rules { drop_upto: tombstone_floor, ..self.clone() }
                .settled_clear()
                .map(|(version, _)| version),
            oldest_view: self.views.first().copied().unwrap_or(Sequence::MAX),
            purges: &self.purges,
            memory: self.memory,
            baseline,
        }
    }
}

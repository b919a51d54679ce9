//! Estimates garbage from table properties, to find tables that can be dropped unread and tables that are
//! worth rewriting although no level is too large.

use super::purge::Purges;
use super::rules::{MemorySpan, Present, Rules};
use super::strategy::{Shape, overlap};
use crate::sst::{Properties, TableMeta};
use crate::types::{Sequence, Version};
use std::collections::HashMap;

/// Unless space is short, a table is rewritten when this share of its entries is garbage, in thousandths.
pub(super) const GARBAGE_MIN: u64 = 200;

/// The limits that a tree's GC watermarks (floors) and snapshots put on garbage collection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GcLimits<'a> {
    /// The version below which history may be dropped, or `None` for a tree without history.
    pub(crate) floor: Option<Version>,
    /// The limits up to which entries move to the past, if any do.
    pub(crate) present: Option<Present>,
    /// The version of the highest clear below which entries move to the past.
    pub(crate) present_clear: Option<Version>,
    /// The smallest version in the past, or `u64::MAX` if there is none.
    pub(crate) smallest_in_past: Version,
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

    /// Returns the version up to which shadowed entries leave the present, or `None` if all do.
    fn shadowed_upto(&self) -> Option<Version> {
        self.present.map(|present| present.floor).or(self.floor)
    }

    /// Returns the version up to which tombstones leave the present.
    fn deleted_upto(&self) -> Version {
        self.present.map_or(self.forget_upto(), |present| present.floor)
    }

    /// Returns the time by which expired entries leave the present.
    fn expired_by(&self) -> u64 {
        self.present.map_or(self.expiry_floor, |present| present.expired_by)
    }

    /// Returns whether the entries that a table shadows in older tables can all be dropped.
    pub(super) fn is_settled(&self, p: &Properties) -> bool {
        self.floor.is_none_or(|floor| p.largest_version <= floor) && p.largest_sequence <= self.oldest_view
    }

    /// Returns the baseline of a table that was just written to `level` under these limits: its estimated garbage,
    /// which the compaction could not drop and which therefore does not justify another rewrite.
    pub(crate) fn baseline_of(&self, p: &Properties, level: usize) -> Baseline {
        let mut garbage = self.garbage(p);
        if level == 0 && p.largest_tombstone.is_some_and(|largest| largest <= self.deleted_upto()) {
            // These tombstones have survived because they shadow deeper entries, which a further merge would free.
            garbage.tombstones = 0;
        }
        Baseline { entries: garbage.total(p, true) + self.purged(p), passed_limits: self.passed_limits(p) }
    }

    /// Returns the baseline of a table, if a compaction has written it and that baseline still holds.
    ///
    /// The estimate assumes evenly distributed versions. If a GC watermark lies within a table whose versions have a
    /// gap, the baseline can include entries that become garbage only later. It is therefore ignored once another
    /// watermark is above all entries of the table.
    pub(super) fn baseline(&self, table: &TableMeta) -> Option<&Baseline> {
        let holds = |baseline: &&Baseline| baseline.passed_limits >= self.passed_limits(&table.properties);
        self.baseline.get(&table.id).filter(holds)
    }

    /// Returns how much of a table's estimated garbage does not justify a rewrite.
    pub(super) fn excused(&self, table: &TableMeta) -> u64 {
        self.baseline(table).map_or(0, |baseline| baseline.entries)
    }

    /// Counts the GC watermarks that no longer hold back any garbage of a table, because they have passed all entries
    /// that they apply to. A rise of this count shows that a rewrite may now drop more.
    fn passed_limits(&self, p: &Properties) -> usize {
        // One condition for each kind of garbage: shadowed versions, tombstones, notes, expired entries that may leave
        // the levels, and expired entries that may be deleted.
        let waits_for_floor = p.shadowed > 0 || self.present.is_some() && p.expiring > 0;
        let passed = [
            !waits_for_floor || self.shadowed_upto().is_none_or(|floor| floor >= p.largest_version),
            p.largest_tombstone.is_none_or(|largest| self.deleted_upto() >= largest),
            p.note_versions.is_none_or(|(_, largest)| self.notes_floor > largest),
            p.expiry.is_none_or(|(_, latest)| self.expired_by() >= latest),
            p.expiry.is_none_or(|(_, latest)| self.expiry_floor >= latest),
        ];
        passed.into_iter().filter(|has_passed| *has_passed).count()
    }

    /// Returns all tables that contain only garbage and can be dropped without being read, or `None` if there are
    /// none.
    pub(crate) fn droppable_tables(&self, shape: &Shape<'_>) -> Option<DroppableTables> {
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

    /// Returns `None` if the table cannot be dropped unread. Otherwise returns an upper bound on the versions of the
    /// deletions that are lost with it. A table can be dropped if it has no note (an opaque record of the caller)
    /// that is still needed, and its data is absent, covered by a clear or a purge marker, or all expired. `index` is
    /// its level and its position there.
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
    ///
    /// `index` is the table's level and its position there; a greater pair means an older table. No snapshot may be
    /// older than the table, and no memtable or table of old history may hold a version that its entries hide.
    fn is_fully_expired(&self, shape: &Shape<'_>, index: (usize, usize), table: &TableMeta) -> bool {
        let p = &table.properties;
        let expired = p.expiry.is_some_and(|(_, latest)| latest <= self.expiry_floor)
            && p.expiring == p.entries
            && (p.tombstones, p.retracts, p.clears) == (0, 0, 0);
        expired
            && p.largest_version <= self.forget_upto()
            && p.largest_sequence <= self.oldest_view
            && self.memory.smallest_version.min(self.smallest_in_past) > p.largest_version
            && !self.memory.has_retracts
            && shape.levels.iter().enumerate().all(|(level, tables)| {
                tables.iter().enumerate().all(|(position, other)| {
                    other.id == table.id
                        || !overlap(other, table)
                        || is_independent(&other.properties, p, (level, position) > index)
                })
            })
    }

    /// Returns the table with the largest share of garbage, if that is at least `garbage_min` thousandths.
    ///
    /// The result includes the table's level. Garbage that the table already had when a compaction wrote it is
    /// "excused", and does not count. Clears (tombstones for the whole tree) that cover nothing count too, but
    /// against the fixed threshold `GARBAGE_MIN`. A table that nothing deeper overlaps has more garbage, because its
    /// deletions can be dropped.
    pub(crate) fn table_with_most_garbage<'t>(
        &self,
        shape: &Shape<'t>,
        garbage_min: u64,
    ) -> Option<(usize, &'t TableMeta)> {
        let share = |(level, table): (usize, &'t TableMeta)| {
            let p = &table.properties;
            let all = (p.entries + p.notes + p.clears).max(1);
            let share_of = |entries: u64| entries.saturating_mul(1000) / all;

            // Checking whether any deeper table overlaps this one costs more than estimating garbage from its
            // properties. So compute the best-case estimate first, and check only if that would justify a
            // rewrite.
            let best_case = self.estimate(p, true);
            let is_bottom = level > 0
                && best_case > 0
                && share_of(best_case) >= garbage_min
                && shape.is_bottom(level, table);
            let found = if is_bottom { best_case } else { self.estimate(p, false) };
            let found = (found + self.purged(p)).saturating_sub(self.excused(table));

            // A clear takes no space, so a shortage does not make it more urgent.
            let with_clears = share_of(found + self.droppable_clears(shape, table));
            let is_worth_it = found > 0 && share_of(found) >= garbage_min || with_clears >= GARBAGE_MIN;
            is_worth_it.then_some((with_clears, level, table))
        };
        let worst = shape.tables().filter_map(share).max_by_key(|(share, _, table)| (*share, table.id));
        worst.map(|(_, level, table)| (level, table))
    }

    /// Returns a table with any expired value, of which a rewrite leaves none. The usual estimate misses a small share.
    pub(crate) fn any_expired<'t>(&self, shape: &Shape<'t>) -> Option<(usize, &'t TableMeta)> {
        let has_expired =
            |p: &Properties| p.expiry.is_some_and(|(earliest, _)| earliest <= self.expiry_floor);
        shape.tables().find(|(_, table)| has_expired(&table.properties))
    }

    /// Estimates the number of a table's entries that purge markers (range deletions that only compaction
    /// applies) cover, plus the table's own markers that have nothing left to cover.
    pub(crate) fn purged(&self, p: &Properties) -> u64 {
        self.purges.garbage_in(p) + self.purges.droppable_markers_in(p)
    }

    /// Returns whether purge markers (range deletions that only compaction applies) cover a large
    /// share of a table's entries. That justifies rewriting the table on its own, without merging it
    /// with others.
    pub(crate) fn is_purged(&self, table: &TableMeta) -> bool {
        let baseline = self.excused(table);
        let purged = self.purged(&table.properties).saturating_sub(baseline);
        purged > 0 && purged >= scale(table.properties.entries, GARBAGE_MIN)
    }

    /// Returns the number of a table's clears (tombstones for the whole tree) that can be dropped because
    /// they no longer cover any data.
    fn droppable_clears(&self, shape: &Shape<'_>, table: &TableMeta) -> u64 {
        let p = &table.properties;

        let Some(highest) =
            p.largest_tombstone.filter(|&highest| p.clears > 0 && highest <= self.forget_upto())
        else {
            return 0;
        };

        // A clear covers nothing if every snapshot sees it and all other sources hold only higher versions.
        let above = |other: &&TableMeta| other.id == table.id || other.properties.smallest_version > highest;
        let idle = p.largest_sequence <= self.oldest_view
            && self.memory.smallest_version.min(self.smallest_in_past) > highest
            && shape.levels.iter().flatten().all(above);
        if idle { p.clears } else { 0 }
    }

    /// Estimates how many of a table's entries a rewrite would take out of the present. `bottom` means that no deeper
    /// table overlaps its keys.
    pub(crate) fn estimate(&self, p: &Properties, bottom: bool) -> u64 {
        self.garbage(p).total(p, bottom)
    }

    /// Returns whether a rewrite may remove more than `excused` entries from a table, however few that are.
    pub(super) fn may_have_garbage(&self, p: &Properties, excused: u64) -> bool {
        let has_expired = p.expiry.is_some_and(|(earliest, _)| earliest <= self.expired_by());
        self.estimate(p, true) > excused || has_expired
    }

    /// Estimates a table's garbage by kind from its properties, assuming that versions are evenly distributed.
    /// Reports none while a snapshot is older than the table's last write.
    fn garbage(&self, p: &Properties) -> Garbage {
        if p.largest_sequence > self.oldest_view {
            return Garbage::default();
        }

        let below = |upto: Version| part_of(p.smallest_version, p.largest_version, upto);
        // Expiring entries with this first byte serve only reads of earlier states, so they leave the levels like
        // shadowed ones.
        let past_keys = self.present.and_then(|present| p.first_bytes.of(present.past_keys?));
        let superseded = p.shadowed + past_keys.unwrap_or(0).min(p.expiring);
        let cleared =
            self.present_clear.or(self.settled_clear).map_or(0, |clear| scale(p.entries, below(clear)));
        let notes_upto = self.notes_floor.saturating_sub(1);

        // A tombstone must stay while a memtable may undo it, or may hold a lower version that it hides.
        let tombstones_wait = self.memory.has_retracts || self.memory.smallest_version <= p.smallest_version;
        let largest_tombstone = p.largest_tombstone.unwrap_or(p.largest_version);
        let tombstones =
            scale(p.tombstones, part_of(p.smallest_version, largest_tombstone, self.deleted_upto()));

        Garbage {
            hidden: scale(superseded, self.shadowed_upto().map_or(1000, below)) + cleared,
            expired: expired_entries(p, self.expired_by()),
            tombstones: if tombstones_wait { 0 } else { tombstones },
            notes: p.note_versions.map_or(0, |(low, high)| scale(p.notes, part_of(low, high, notes_upto))),
        }
    }
}

/// The estimated numbers of a table's entries that need not stay in the present.
#[derive(Default)]
struct Garbage {
    /// The entries that leave wherever the table is rewritten.
    hidden: u64,
    expired: u64,
    tombstones: u64,
    notes: u64,
}

impl Garbage {
    fn total(&self, p: &Properties, bottom: bool) -> u64 {
        // In upper levels, it pays to move tombstones down to the entries that they shadow. Expired entries
        // become tombstones.
        let deleted = if bottom { self.expired + self.tombstones } else { self.expired.max(self.tombstones) };
        (self.hidden + deleted).min(p.entries) + self.notes
    }
}

/// Estimates the part of a table that has expired by `time`, as a number of entries of average size.
fn expired_entries(p: &Properties, time: u64) -> u64 {
    match (p.expiry, &p.expiry_spread) {
        (Some((earliest, _)), Some(spread)) if earliest <= time => {
            (p.entries * spread.expired_by(time)).div_ceil(1000)
        }
        // The rewrite of a table from an earlier release records the distribution.
        (Some((earliest, _)), None) if earliest <= time => p.expiring,
        _ => 0,
    }
}

/// Returns whether the entries of table `other` can neither reappear when a tombstone in table `this` is
/// dropped, nor undo that tombstone. `older` means that `other` is the older table.
fn is_independent(other: &Properties, this: &Properties, older: bool) -> bool {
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

impl Rules {
    /// Returns the garbage collection limits of these rules, which the compaction strategy uses to estimate
    /// garbage.
    pub(crate) fn gc_limits<'a>(
        &'a self,
        tombstone_floor: Version,
        baseline: &'a HashMap<u64, Baseline>,
    ) -> GcLimits<'a> {
        let forget_upto = self.floor.map_or(tombstone_floor, |floor| floor.min(tombstone_floor));
        GcLimits {
            floor: self.floor,
            present: self.present,
            present_clear: self.present_clear(),
            smallest_in_past: self.smallest_in_past(),
            tombstone_floor,
            expiry_floor: self.expiry_floor,
            notes_floor: self.notes_floor,
            settled_clear: self.settled_clear_upto(forget_upto).map(|(version, _)| version),
            oldest_view: self.views.first().copied().unwrap_or(Sequence::MAX),
            purges: &self.purges,
            memory: self.memory,
            baseline,
        }
    }
}

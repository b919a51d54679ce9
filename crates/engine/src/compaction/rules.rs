//! The information about the rest of the tree that a compaction needs to decide whether to keep an entry:
//! which views may still read it, and which other sources may hold its key.

use super::purge::Purges;
use crate::checksum::key_hash;
use crate::iter::{ClearMark, Clears};
use crate::mutations::{Mutation, has_test_mutation};
use crate::sst::{Properties, Table};
use crate::types::{InternalEntry, Sequence, Version};
use crate::version::{Run, TableFile};
use bytes::Bytes;
use std::cell::OnceCell;
use std::sync::Arc;

/// The key and version ranges of a table that is not an input of the compaction.
#[derive(Debug, Clone)]
pub(crate) struct Span {
    pub(crate) smallest_key: Bytes,
    pub(crate) largest_key: Bytes,
    /// Whether the table has entries with keys. If not, its smallest and largest key are meaningless.
    pub(crate) has_data: bool,
    pub(crate) smallest_version: Version,
    pub(crate) largest_version: Version,
    pub(crate) smallest_late: Option<Version>,
    pub(crate) has_retracts: bool,
    pub(crate) note_versions: Option<(Version, Version)>,
    /// All purge markers (range deletions that only compaction applies) up to this version were applied when
    /// the table was written.
    pub(crate) purged_upto: Version,
    pub(crate) filter: Option<KeyFilter>,
}

/// The filter of a table that is already open. It shows that most keys in the table's range are not in the table, so
/// that a key which was created and deleted between two flushes leaves no tombstone.
#[derive(Clone)]
pub(crate) struct KeyFilter(Arc<Table>);

impl std::fmt::Debug for KeyFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyFilter").finish_non_exhaustive()
    }
}

/// Returns a summary of each table's keys and versions.
pub(crate) fn spans<'a>(tables: impl Iterator<Item = &'a Arc<TableFile>>) -> Vec<Span> {
    let span = |file: &Arc<TableFile>| Span {
        filter: file.table_if_open().cloned().map(KeyFilter),
        ..Span::of(&file.meta.properties)
    };
    tables.map(span).collect()
}

impl Span {
    /// Returns the summary of a run of the past, which has no notes and nothing that could undo another source.
    pub(crate) fn of_run(run: &Run) -> Span {
        // The tables of a run are sorted by key, so the first has the smallest key and the last the largest.
        let mut properties = run.tables.iter().map(|file| &file.meta.properties);
        let first = Span::of(properties.next().expect("a run has a table"));
        let span = properties.fold(first, |span, next| Span {
            largest_key: next.largest_key.clone(),
            purged_upto: span.purged_upto.min(next.purged_upto),
            ..span
        });
        Span { smallest_version: run.smallest_version, largest_version: run.largest_version, ..span }
    }

    fn of(properties: &Properties) -> Span {
        Span {
            smallest_key: properties.smallest_key.clone(),
            largest_key: properties.largest_key.clone(),
            has_data: properties.entries > 0,
            smallest_version: properties.smallest_version,
            largest_version: properties.largest_version,
            smallest_late: properties.smallest_late,
            has_retracts: properties.retracts > 0,
            note_versions: properties.note_versions,
            purged_upto: properties.purged_upto,
            filter: None,
        }
    }

    fn holds(&self, version: Version) -> bool {
        self.smallest_version <= version && version <= self.largest_version
    }
}

/// A summary of the memtables, over all keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemorySpan {
    /// The smallest version of a data entry, or `u64::MAX` if there is none.
    pub(crate) smallest_version: Version,
    /// Whether the memtables hold retract markers, each of which undoes the write of one key and version.
    pub(crate) has_retracts: bool,
}

impl MemorySpan {
    /// The summary of empty memtables.
    pub(crate) const EMPTY: MemorySpan = MemorySpan { smallest_version: Version::MAX, has_retracts: false };
    /// The summary of memtables that may hold anything.
    pub(crate) const UNKNOWN: MemorySpan = MemorySpan { smallest_version: 0, has_retracts: true };
}

/// The limits up to which entries move from the present to the past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Present {
    /// Entries that are shadowed or deleted at this version move. Nothing at or below it can be written any more.
    pub(crate) floor: Version,
    /// Entries that expired by this time move.
    pub(crate) expired_by: u64,
    /// Entries whose key begins with this byte move before their expiry time.
    pub(crate) past_keys: Option<u8>,
}

/// The rules of one compaction, fixed before it begins.
#[derive(Debug, Clone)]
pub(crate) struct Rules {
    /// The sequences that readers may use, in ascending order: those of snapshots, and the published sequence
    /// if the inputs hold later entries.
    pub(crate) views: Vec<Sequence>,
    /// The version below which history may be dropped, or `None` for a tree without history.
    pub(crate) floor: Option<Version>,
    /// The limits of the present, or `None` if no entry moves to the past.
    pub(crate) present: Option<Present>,
    /// Tombstones, including clears (tombstones for the whole tree), may be dropped up to this version. Writes at
    /// or below it, or below `floor`, are already rejected.
    pub(crate) drop_upto: Version,
    /// Entries that expired by this time are deleted.
    pub(crate) expiry_floor: u64,
    /// Notes (the caller's opaque records, stored by version) below this version may be dropped.
    pub(crate) notes_floor: Version,
    /// The tree's clears (tombstones for the whole tree), collected from all of its memtables and tables.
    pub(crate) clears: Arc<Clears>,
    /// The purge markers (range deletions that only compaction applies) that are in effect.
    pub(crate) purges: Arc<Purges>,
    /// Every purge marker (range deletion) up to this version is in `purges` or covers no existing entry.
    pub(crate) purged_upto: Version,
    /// Tables that are older than the inputs where keys overlap.
    pub(crate) older: Vec<Span>,
    /// Tables that are newer than the inputs.
    pub(crate) newer: Vec<Span>,
    /// The runs of the past.
    pub(crate) past: Vec<Span>,
    /// A summary of the memtables, which are newer than any table.
    pub(crate) memory: MemorySpan,
}

impl Rules {
    /// Returns the rules for a flush during log replay, which ignore all garbage collection limits. The
    /// remaining log records were written before the limits reached their current values, so any entry may
    /// still be undone, or followed by a write with a lower version.
    pub(crate) fn of_replay(clears: Arc<Clears>, views: Vec<Sequence>) -> Rules {
        Rules {
            views,
            floor: Some(0),
            present: None,
            drop_upto: 0,
            expiry_floor: 0,
            notes_floor: 0,
            clears,
            purges: Arc::default(),
            purged_upto: 0,
            older: Vec::new(),
            newer: Vec::new(),
            past: Vec::new(),
            memory: MemorySpan::UNKNOWN,
        }
    }

    /// Returns the index of the oldest snapshot in `views` that sees the sequence, or the number of snapshots
    /// if only reads of the newest state see it.
    #[inline]
    pub(crate) fn oldest_view_seeing(&self, sequence: Sequence) -> usize {
        self.views.partition_point(|&view| view < sequence)
    }

    /// Returns whether an entry at `version` permanently shadows the lower versions of its key. It does if
    /// the tree keeps no history at that version, so that nothing below it can be read and the entry cannot
    /// be undone.
    pub(crate) fn shadows(&self, version: Version) -> bool {
        self.floor.is_none_or(|floor| version <= floor)
    }

    /// Returns the version up to which compaction may drop tombstones that every snapshot sees.
    pub(super) fn forget_upto(&self) -> Version {
        self.floor.map_or(self.drop_upto, |floor| floor.min(self.drop_upto))
    }

    /// Returns the highest clear (a tombstone for the whole tree) that every reader sees and that can no
    /// longer be undone, as its version and the first sequence of its batch.
    pub(crate) fn settled_clear(&self) -> Option<(Version, Sequence)> {
        self.settled_clear_upto(self.forget_upto())
    }

    /// Returns the version of the highest clear below which all entries move to the past.
    pub(crate) fn present_clear(&self) -> Option<Version> {
        self.settled_clear_upto(self.present?.floor).map(|(version, _)| version)
    }

    /// Like [`Rules::settled_clear`], among the clears up to `version`.
    pub(super) fn settled_clear_upto(&self, version: Version) -> Option<(Version, Sequence)> {
        let settled = |mark: &&ClearMark| {
            mark.retracted.is_none()
                && mark.cleared.version <= version
                && self.oldest_view_seeing(mark.cleared.sequence) == 0
        };
        self.clears.marks.iter().rev().find(settled).map(|mark| (mark.cleared.version, mark.cleared.batch))
    }

    /// Returns the smallest version in the past, or `u64::MAX` if there is none.
    pub(crate) fn smallest_in_past(&self) -> Version {
        self.past.iter().map(|span| span.smallest_version).min().unwrap_or(Version::MAX)
    }

    /// Returns whether the entry must keep its sequence number, which shows that it survives a clear (a
    /// tombstone for the whole tree) of the same version.
    pub(crate) fn stands_with_clear(&self, entry: &InternalEntry) -> bool {
        self.clears.marks.iter().any(|mark| {
            mark.cleared.version == entry.version
                && mark.cleared.batch <= entry.sequence
                && entry.sequence > 0
        })
    }

    /// Returns whether the clear (a tombstone for the whole tree) at `version` may be dropped, because it
    /// covers nothing outside the compaction's inputs.
    pub(crate) fn clear_may_go(&self, version: Version) -> bool {
        version <= self.forget_upto()
            && self.older.iter().chain(&self.newer).all(|span| span.smallest_version > version)
            && self.smallest_in_past() > version
            && self.memory.smallest_version > version
    }

    /// Returns whether an older table outside the compaction's inputs may hold a note (an opaque record of
    /// the caller) of this version.
    pub(crate) fn note_elsewhere(&self, version: Version) -> bool {
        let holds =
            |span: &Span| span.note_versions.is_some_and(|(low, high)| low <= version && version <= high);
        self.older.iter().any(holds)
    }
}

/// Evaluates the rules for the current key. Keys must be visited in ascending order, because the overlapping
/// tables are tracked incrementally.
pub(crate) struct KeyRules<'r> {
    rules: &'r Rules,
    older: Sweep<'r>,
    newer: Sweep<'r>,
    smallest_in_past: Version,
    key: Option<Bytes>,
    /// The hash of the current key, once a filter has needed it.
    hash: OnceCell<u64>,
}

impl<'r> KeyRules<'r> {
    pub(crate) fn new(rules: &'r Rules) -> KeyRules<'r> {
        KeyRules {
            rules,
            older: Sweep::new(&rules.older),
            newer: Sweep::new(&rules.newer),
            smallest_in_past: rules.smallest_in_past(),
            key: None,
            hash: OnceCell::new(),
        }
    }

    pub(crate) fn enter(&mut self, key: Bytes) {
        self.older.enter(&key);
        self.newer.enter(&key);
        self.key = Some(key);
        self.hash.take();
    }

    /// Returns the current key, or `None` before the first.
    pub(crate) fn key(&self) -> Option<&Bytes> {
        self.key.as_ref()
    }

    /// Returns whether a table in `tables` satisfies `test` and may have the current key.
    fn any(&self, tables: &Sweep<'_>, test: impl Fn(&Span) -> bool) -> bool {
        let hash = || *self.hash.get_or_init(|| key_hash(self.key.as_deref().unwrap_or_default()));
        let may_have_key =
            |span: &Span| span.filter.as_ref().is_none_or(|filter| filter.0.filter_admits(hash()));
        tables.active.iter().any(|span| test(span) && may_have_key(span))
    }

    /// Returns whether an older table outside the compaction's inputs may hold the current key at this
    /// version.
    pub(crate) fn older_may_hold(&self, version: Version) -> bool {
        self.any(&self.older, |span| span.holds(version))
    }

    /// Returns whether an older table outside the compaction's inputs may hold the current key at this or a
    /// higher version.
    pub(crate) fn older_may_reach(&self, version: Version) -> bool {
        self.any(&self.older, |span| span.largest_version >= version)
    }

    /// Returns whether a memtable or a newer table may hold a retract marker that undoes an entry of the
    /// current key.
    pub(crate) fn newer_may_retract(&self) -> bool {
        self.rules.memory.has_retracts || self.any(&self.newer, |span| span.has_retracts)
    }

    /// Returns whether a memtable or a newer table may hold the current key at this or a lower version, or may undo
    /// one of its entries.
    pub(crate) fn newer_may_interfere(&self, version: Version) -> bool {
        self.rules.memory.smallest_version <= version
            || self.newer_may_retract()
            || self.any(&self.newer, |span| span.smallest_late.is_some_and(|late| late <= version))
    }

    /// Returns whether the present may hold the current key at this or a lower version outside the compaction's
    /// inputs.
    pub(crate) fn others_may_be_below(&self, version: Version) -> bool {
        self.newer_may_interfere(version) || self.any(&self.older, |span| span.smallest_version <= version)
    }

    /// Returns whether a tombstone of the current key may be dropped, given that every snapshot sees it and
    /// that it shadows all lower versions in the compaction's inputs.
    pub(crate) fn tombstone_may_go(&self, version: Version) -> bool {
        version <= self.rules.forget_upto()
            && (self.smallest_in_past > version || has_test_mutation(Mutation::TombstoneDroppedBeforePast))
            && !self.others_may_be_below(version)
    }
}

/// Tracks the tables whose range contains the current key, as keys ascend.
struct Sweep<'r> {
    /// The tables, sorted by smallest key.
    spans: Vec<&'r Span>,
    next: usize,
    active: Vec<&'r Span>,
}

impl<'r> Sweep<'r> {
    fn new(spans: &'r [Span]) -> Sweep<'r> {
        let mut spans: Vec<_> = spans.iter().filter(|span| span.has_data).collect();
        spans.sort_by(|a, b| a.smallest_key.cmp(&b.smallest_key));
        Sweep { spans, next: 0, active: Vec::new() }
    }

    fn enter(&mut self, key: &[u8]) {
        while let Some(span) = self.spans.get(self.next).filter(|span| *span.smallest_key <= *key) {
            self.active.push(span);
            self.next += 1;
        }
        self.active.retain(|span| *span.largest_key >= *key);
    }
}

//! The state shared by all handles of a tree: its memtables and files, and its garbage collection limits
//! (floors).

use crate::blob::BlobSet;
use crate::cache::Pinned;
use crate::compaction::TreeCompactions;
use crate::error::{Error, Result};
use crate::iter::{Bounds, Cleared, Clears, Cursor, LevelCursor, MemoryCursor, TableCursor};
use crate::memtable::{HashMemtable, Memtable, Summary};
use crate::mutations::{Mutation, has_test_mutation};
use crate::objects::TreeMemory;
use crate::options::{KeySections, TreeSettings};
use crate::sst::{Access, Head, Reading};
use crate::types::{Kind, Sequence, Space, TreeId, Version};
use crate::version::{Files, FloorKind, Levels, Past, Run, TableFile, TreeRecord};
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU64,
    Ordering::{Acquire, Relaxed, Release},
};

/// Once level 0 has this many tables, memtables are no longer flushed early to remove garbage that slows down
/// scans.
const GARBAGE_FLUSH_TABLES_MAX: usize = 8;

/// The memory of a tree without its data, which the caches give up. That includes the fixed part of a memtable.
const TREE_BYTES: usize =
    size_of::<TreeState>() + size_of::<TreeRecord>() + size_of::<Sources>() + size_of::<HashMemtable>();

pub(crate) struct TreeState {
    pub(crate) id: TreeId,
    pub(crate) settings: TreeSettings,
    pub(crate) name: RwLock<Arc<str>>,
    pub(crate) sources: ArcSwap<Sources>,
    floors: [AtomicU64; FloorKind::ALL.len()],
    /// The version up to which dead entries may move to the past, or 0 if none may.
    present_floor: AtomicU64,
    /// The highest version of a deletion that may have moved to the past.
    pub(crate) moved_deletions: AtomicU64,
    /// Entries that expired by this time leave the present.
    expired_by: AtomicU64,
    /// Entries that expired after this time are kept for reads of the past. It is 0 until the caller has set it.
    expiry_horizon: AtomicU64,
    /// The largest version in the sealed memtables and the tables. A write at or below it is marked as late,
    /// so that lookups do not stop at it but also search the older memtables and tables.
    pub(crate) sealed_largest: AtomicU64,
    /// The sequence up to which all writes are in tables.
    pub(crate) flushed: AtomicU64,
    pub(crate) dropped: AtomicBool,
    /// Whether reads fail once the tree is dropped, instead of finding it empty.
    pub(crate) fails_when_dropped: AtomicBool,
    /// Taken with [`Shared::lock`](crate::store::Shared::lock).
    pub(crate) memory: Mutex<TreeMemory>,
    /// Locked during a compaction of the tree, so that only one runs at a time.
    pub(crate) compactions: Mutex<TreeCompactions>,
    /// Entries that are shadowed at this version may have been dropped before they reached a memtable. It acts as a history
    /// floor, and becomes one when the writes that shadow them are durable.
    superseded: AtomicU64,
    /// Counts the events that can change what an existing snapshot sees: ingestions, and lowerings of the expiry floor.
    pub(crate) unlogged_changes: AtomicU64,
    _pinned: Pinned,
}

/// The entries that a reader needs, so that sources without any can be skipped.
#[derive(Clone, Copy)]
pub(crate) enum Wanted {
    /// All entries of the present, that is, of the memtables and levels. The past is left out.
    Present,
    /// The same, and those up to the version `at` in the runs of the past from this index on.
    WithPast { first_run: usize, at: Version },
    /// The entries of the present and the past with a higher version.
    VersionsAbove(Version),
    /// The entries of tables with a higher sequence. Memtables are left out.
    FlushedAbove(Sequence),
}

/// The memtables and files of a tree at one point in time. It is never modified, only replaced.
#[derive(Clone, Default)]
pub(crate) struct Sources {
    pub(crate) active: Option<Arc<dyn Memtable>>,
    /// Full memtables that wait to be flushed, the newest first.
    pub(crate) sealed: Vec<Arc<dyn Memtable>>,
    pub(crate) levels: Arc<Levels>,
    pub(crate) past: Arc<Past>,
    pub(crate) blobs: Arc<BlobSet>,
    pub(crate) clears: Option<Arc<Clears>>,
    /// The number of dead entries that scans have passed over. All states of a tree share it.
    pub(crate) skipped: Arc<AtomicU64>,
}

impl Sources {
    pub(crate) fn memtables(&self) -> impl Iterator<Item = &Arc<dyn Memtable>> {
        self.active.iter().chain(self.sealed.iter())
    }

    /// Iterates over the tables of the present and of the past, the newest first.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<TableFile>> {
        self.levels.tables().chain(self.past.tables())
    }

    /// Returns whether the active memtable should be flushed to remove its garbage. Returns `false` while
    /// flushes or compactions are lagging, because more sources would not make scans faster.
    pub(crate) fn wants_garbage_flush(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.has_costly_garbage())
            && self.sealed.is_empty()
            && self.levels.level(0).len() < GARBAGE_FLUSH_TABLES_MAX
    }

    /// Returns cursors over the tree's memtables and the tables of its levels, the newest first. The past (tables
    /// of old entries that only reads of earlier states need) is left out.
    pub(crate) fn cursors(
        &self,
        space: Space,
        bounds: &Bounds,
        backward: bool,
    ) -> Result<Vec<Box<dyn Cursor>>> {
        self.cursors_of(space, bounds, backward, Wanted::Present, Reading::Cache)
    }

    /// Returns cursors over the entries of `space`, the newest source first: the memtables, the tables of the
    /// levels, and the runs of the past. The past holds old entries that only reads of earlier states need, and a
    /// run is a list of its tables with disjoint keys.
    ///
    /// `wanted` selects whole sources, so the cursors may also return unwanted entries. Tables and runs are skipped
    /// if their metadata rules out a wanted entry. Memtables are not examined: `FlushedAbove` skips all of them,
    /// and the other variants none. With `Reading::Memory`, this fails with `WouldRead` instead of waiting.
    ///
    /// Only `WithPast` and `VersionsAbove` include the past.
    pub(crate) fn cursors_of(
        &self,
        space: Space,
        bounds: &Bounds,
        backward: bool,
        wanted: Wanted,
        reading: Reading,
    ) -> Result<Vec<Box<dyn Cursor>>> {
        // A memtable needs no disk, but sorts its entries on demand. `Access::Cached` refuses a long sort.
        let access = if reading == Reading::Memory { Access::Cached } else { Access::Wait };
        let has_wanted = |table: &&Arc<TableFile>| match wanted {
            Wanted::Present | Wanted::WithPast { .. } => true,
            Wanted::VersionsAbove(version) => table.meta.properties.largest_version > version,
            Wanted::FlushedAbove(sequence) => table.meta.properties.largest_sequence > sequence,
        };

        let mut cursors: Vec<Box<dyn Cursor>> = Vec::new();
        if !matches!(wanted, Wanted::FlushedAbove(_)) {
            for memtable in self.memtables() {
                let memtable = Arc::clone(memtable);
                cursors.push(Box::new(MemoryCursor::new(memtable, space, bounds, backward, access)?));
            }
        }

        for (level, tables) in self.levels.iter().enumerate().filter(|(_, tables)| !tables.is_empty()) {
            let tables = match wanted {
                Wanted::Present | Wanted::WithPast { .. } => Cow::Borrowed(tables),
                _ => Cow::Owned(Arc::new(tables.iter().filter(has_wanted).cloned().collect())),
            };
            // Below level 0, the tables of a level have disjoint keys and are sorted by them, so one cursor reads
            // them in turn. That order does not hold for the other spaces (notes and clears), which need a cursor
            // for each table.
            if level > 0 && space == Space::Data {
                if !tables.is_empty() {
                    cursors.push(Box::new(LevelCursor::new(&tables, bounds, backward, reading)?));
                }
                continue;
            }

            for table in tables.iter() {
                let properties = &table.meta.properties;
                let is_needed = properties.entries_of(space) > 0
                    && (space != Space::Data
                        || bounds.overlaps(&properties.smallest_key, &properties.largest_key));
                if is_needed {
                    cursors.push(Box::new(TableCursor::new(table, space, bounds, backward, reading)?));
                }
            }
        }

        // The past has only data entries.
        if space == Space::Data {
            for run in self.runs_with(wanted) {
                cursors.push(Box::new(LevelCursor::new(&run.tables, bounds, backward, reading)?));
            }
        }
        Ok(cursors)
    }

    /// Returns the runs of the past (sorted lists of tables with old entries, which only reads of earlier states
    /// need) that may have a `wanted` entry, the newest first.
    pub(super) fn runs_with(&self, wanted: Wanted) -> impl Iterator<Item = &Arc<Run>> {
        let runs = self.past.runs();
        let (first_run, above, at) = match wanted {
            // Starting after the last run selects none.
            Wanted::Present | Wanted::FlushedAbove(_) => (runs.len(), None, 0),
            Wanted::WithPast { first_run, at } => (first_run, None, at),
            Wanted::VersionsAbove(version) => (0, Some(version), Version::MAX),
        };
        let has_wanted =
            move |run: &&Arc<Run>| run.smallest_version <= at && Some(run.largest_version) > above;
        runs.iter().skip(first_run).rev().filter(has_wanted)
    }

    /// Returns the first sequence that is not yet in tables.
    pub(crate) fn first_unflushed(&self) -> Option<Sequence> {
        self.memtables().map(|memtable| memtable.summary().first_sequence).filter(|&first| first > 0).min()
    }
}

impl TreeState {
    /// Creates the state of a tree from its manifest record, without memtables. Reads the tables that hold clears
    /// (tombstones for the whole tree), because readers need those in memory.
    pub(crate) fn new(id: TreeId, record: &TreeRecord, files: &Arc<Files>) -> Result<TreeState> {
        let levels = Levels::of(record, files);
        let largest = levels.tables().map(|t| t.meta.properties.largest_version).max().unwrap_or(0);
        let clears = read_clears(&levels)?;
        let blobs = Arc::new(BlobSet::new(files, record.blobs.values().copied()));
        let past = Arc::new(Past::of(&record.past, files));
        // The present floor, up to which dead entries move to the past, is not stored. It was at least as high as the
        // one with which the runs of the past were written.
        let present_floor = past.until().version;
        let sources = Sources { levels: Arc::new(levels), past, blobs, clears, ..Sources::default() };

        Ok(TreeState {
            id,
            settings: if record.newest_only {
                TreeSettings::newest_only()
            } else {
                TreeSettings::with_history()
            },
            name: RwLock::new(record.name.as_str().into()),
            sources: ArcSwap::from_pointee(sources),
            floors: FloorKind::ALL.map(|floor| AtomicU64::new(record.lasting_floor(floor))),
            present_floor: AtomicU64::new(present_floor),
            moved_deletions: AtomicU64::new(present_floor),
            expired_by: AtomicU64::new(0),
            expiry_horizon: AtomicU64::new(0),
            sealed_largest: AtomicU64::new(largest),
            flushed: AtomicU64::new(record.flushed),
            dropped: AtomicBool::new(false),
            fails_when_dropped: AtomicBool::new(false),
            memory: Mutex::default(),
            compactions: Mutex::default(),
            superseded: AtomicU64::new(0),
            unlogged_changes: AtomicU64::new(0),
            _pinned: files.cache.pin(TREE_BYTES as u64),
        })
    }

    pub(crate) fn floor(&self, floor: FloorKind) -> u64 {
        self.floors[floor as usize - 1].load(Acquire)
    }

    pub(crate) fn raise_floor(&self, floor: FloorKind, value: u64) {
        self.floors[floor as usize - 1].fetch_max(value, Release);
    }

    pub(crate) fn present_floor(&self) -> Version {
        self.present_floor.load(Acquire)
    }

    pub(crate) fn raise_present_floor(&self, floor: Version) {
        self.present_floor.fetch_max(floor, Release);
    }

    /// Returns whether a burst of deletions has ended, and a flush would now remove them.
    pub(crate) fn has_removable_deletions(&self, sources: &Sources) -> bool {
        let history = if self.settings.newest_only { Version::MAX } else { self.floor(FloorKind::History) };
        // A flush can move tombstones up to the present floor to the past, and drop those that both other floors allow.
        let floor = self.present_floor().max(history.min(self.floor(FloorKind::Tombstone)));
        sources.active.as_ref().is_some_and(|active| active.summary().is_mostly_deleted(floor))
            && sources.levels.level(0).len() < GARBAGE_FLUSH_TABLES_MAX
    }

    /// Returns the time by which expired entries leave the present.
    pub(crate) fn expired_by(&self) -> u64 {
        self.expired_by.load(Acquire)
    }

    /// Returns the time after which expired entries are kept for reads of the past.
    pub(crate) fn expiry_horizon(&self) -> u64 {
        self.expiry_horizon.load(Acquire)
    }

    /// Sets the limits of expiry, which are the only ones that may be lowered. Entries that expired by the lower of
    /// the two times may become tombstones. Those that expired by `expired_by` but after `horizon` are dead for
    /// current reads, but are kept for reads of the past.
    pub(crate) fn set_expiry(&self, expired_by: u64, horizon: u64) {
        let floor = expired_by.min(horizon);
        self.expiry_horizon.store(horizon, Release);
        let floor_before = self.floors[FloorKind::Expiry as usize - 1].swap(floor, Release);
        let expired_by_before = self.expired_by.swap(expired_by, Release);

        // A lower limit can change what existing snapshots see, although nothing was written to the log.
        if floor_before > floor || expired_by_before > expired_by {
            self.unlogged_changes.fetch_add(1, Release);
        }
    }

    /// Creates the active memtable. The tree's lock must be held.
    #[cold]
    pub(crate) fn begin_memtable(&self, sections: Option<KeySections>) -> Arc<dyn Memtable> {
        let fresh: Arc<dyn Memtable> = Arc::new(HashMemtable::new(sections));
        self.sources.rcu(|sources| Sources { active: Some(Arc::clone(&fresh)), ..Sources::clone(sources) });
        fresh
    }

    /// Moves the active memtable, if there is one, to the front of the sealed ones, which wait for a flush. The tree's
    /// lock must be held.
    pub(crate) fn seal(&self) {
        let Some(active) = self.sources.load().active.clone() else { return };
        // Raise the highest version outside the active memtable. Later writes at or below it are marked as
        // late, so that lookups do not stop at them but also search older data.
        self.sealed_largest.fetch_max(active.summary().largest_version, Relaxed);

        self.sources.rcu(|sources| {
            let mut sealed = Vec::with_capacity(sources.sealed.len() + 1);
            sealed.push(Arc::clone(&active));
            sealed.extend(sources.sealed.iter().cloned());
            Sources { active: None, sealed, ..Sources::clone(sources) }
        });
    }

    /// Returns the total bytes and entries of the active and the sealed memtables. The other fields keep their
    /// defaults.
    pub(crate) fn memtables_summary(&self) -> Summary {
        let mut total = Summary::default();
        for memtable in self.sources.load().memtables() {
            let summary = memtable.summary();
            total.bytes += summary.bytes;
            total.entries += summary.entries;
        }
        total
    }

    /// Returns the version at or below which writes are rejected.
    pub(crate) fn write_floor(&self) -> Version {
        if self.settings.newest_only {
            return self.floor(FloorKind::Gc);
        }
        self.read_floor().max(self.present_floor())
    }

    /// Returns the version below which reads fail.
    #[inline]
    fn read_floor(&self) -> Version {
        self.floor(FloorKind::History).max(self.superseded())
    }

    pub(crate) fn superseded(&self) -> Version {
        self.superseded.load(Acquire)
    }

    /// Records that an entry which is shadowed at `version` was dropped, so that reads below that version fail from now
    /// on. A tree without history has no such reads. The tree's lock must be held.
    #[inline]
    pub(crate) fn note_superseded(&self, version: Version) {
        if version > self.superseded()
            && !self.settings.newest_only
            && !has_test_mutation(Mutation::SupersededWithoutFloor)
        {
            self.superseded.store(version, Release);
        }
    }

    /// Fails with `HistoryGone` if entries that a read at the version `at` needs may have been dropped, and with
    /// `Dropped` if the tree was dropped and is set to fail its reads then.
    ///
    /// Must be called after the sources were loaded, because they may be replaced at any time before.
    pub(crate) fn check_readable(&self, at: Version) -> Result<()> {
        if self.dropped.load(Acquire) && self.fails_when_dropped.load(Acquire) {
            return Err(Error::Dropped);
        }

        let floor = self.read_floor();
        if at < floor { Err(Error::HistoryGone { asked: at, floor }) } else { Ok(()) }
    }

    /// Fails if the tree was dropped: with `Dropped` if its reads fail so too, and otherwise with `Invalid`.
    pub(crate) fn check_exists(&self) -> Result<()> {
        if self.dropped.load(Acquire) {
            self.check_readable(Version::MAX)?;
            return Err(Error::Invalid(format!("tree {} ({}) was dropped", self.name.read(), self.id)));
        }
        Ok(())
    }

    /// Applies a clear (a tombstone for the whole tree), or the operation that undoes one, to the list of
    /// clears that readers use.
    pub(crate) fn note_clear(&self, head: &Head, payload: &[u8]) {
        self.sources.rcu(|sources| {
            let clears = sources.clears.as_deref().cloned().unwrap_or_default();
            Sources {
                clears: Some(Arc::new(with_operation(&clears, head, payload))),
                ..Sources::clone(sources)
            }
        });
    }
}

/// Returns `clears` (the tombstones for the whole tree) with one more operation applied. `head` is either a clear,
/// whose payload is the first sequence of its batch, or a marker that undoes the earlier clears of its version.
pub(crate) fn with_operation(clears: &Clears, head: &Head, payload: &[u8]) -> Clears {
    if head.kind == Kind::Clear {
        clears.with(Cleared {
            version: head.version,
            sequence: head.sequence,
            batch: batch_of(payload, head.sequence),
        })
    } else {
        clears.without(head.version, head.sequence)
    }
}

/// Encodes the payload of a clear, which is the first sequence of its batch. Writes of that batch at the same
/// version survive the clear.
pub(crate) fn clear_payload(batch: Sequence) -> [u8; 8] {
    batch.to_le_bytes()
}

fn batch_of(payload: &[u8], sequence: Sequence) -> Sequence {
    payload.try_into().map_or(sequence, Sequence::from_le_bytes)
}

/// Reads the clears (tombstones for the whole tree) and the operations that undo them from the tables, and
/// applies them in sequence order.
fn read_clears(levels: &Levels) -> Result<Option<Arc<Clears>>> {
    let mut operations: Vec<(Head, Bytes)> = Vec::new();
    for table in levels.tables().filter(|t| t.meta.properties.clears > 0) {
        let mut cursor = TableCursor::new(table, Space::Clears, &Bounds::all(), false, Reading::Cache)?;
        while let Some(head) = cursor.head().copied() {
            operations.push((head, cursor.payload()?));
            cursor.advance()?;
        }
    }
    if operations.is_empty() {
        return Ok(None);
    }

    operations.sort_by_key(|(head, _)| head.sequence);
    let clears = operations
        .iter()
        .fold(Clears::default(), |clears, (head, payload)| with_operation(&clears, head, payload));
    Ok(Some(Arc::new(clears)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Kind;

    #[test]
    fn a_memtable_is_not_flushed_for_garbage_while_another_awaits_its_flush() {
        let active: Arc<dyn Memtable> = Arc::new(HashMemtable::default());
        let head =
            Head { version: 1, sequence: 1, kind: Kind::Tombstone, late: false, expires_at: None, tag: 0 };
        active.insert(Space::Data, &head, 0, b"key", b"");
        let mut sources = Sources { active: Some(Arc::clone(&active)), ..Sources::default() };
        while !sources.wants_garbage_flush() {
            active.record_skipped(1);
        }
        sources.sealed.push(Arc::new(HashMemtable::default()));
        assert!(!sources.wants_garbage_flush());
    }
}

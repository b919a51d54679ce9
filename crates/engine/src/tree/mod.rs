//! A tree: one map `(key, version) → entry` of a store.

mod delta;
mod ingest;
mod landmarks;
mod live_bytes;
mod lookup;
mod misses;
mod origin;
mod scan;
mod state;

pub use delta::{Delta, DeltaEntry};
pub use ingest::Exported;
pub(crate) use ingest::{link, new_folder};
pub use live_bytes::CountBudget;
pub(crate) use state::{Sources, TreeState, clear_payload};

use crate::error::{Error, Result};
use crate::iter::{Bounds, Cursor, Merge, Range, ScanLimit};
use crate::options::TreeSettings;
use crate::sst::Access;
use crate::store::Shared;
use crate::types::{Kind, Sequence, Space, TreeId, Version};
use crate::version::FloorKind;
use crate::view::{Cached, Direction, Found, FoundVersion, View};
use bytes::Bytes;
use std::ops::RangeBounds;
use std::sync::Arc;

/// A handle to a tree. Cheap to clone.
#[derive(Clone)]
pub struct Tree {
    shared: Arc<Shared>,
    state: Arc<TreeState>,
}

impl Tree {
    /// The damage that has been found in a file of this tree, if any. It costs one atomic load in an undamaged store.
    pub fn damage(&self) -> Option<crate::Error> {
        self.shared.damage_of(&self.state)
    }

    pub(crate) fn new(shared: Arc<Shared>, state: Arc<TreeState>) -> Tree {
        Tree { shared, state }
    }

    pub(crate) fn state(&self) -> &Arc<TreeState> {
        &self.state
    }

    /// Its name.
    pub fn name(&self) -> Arc<str> {
        Arc::clone(&self.state.name.read())
    }

    /// Its number, never given to another tree of the store.
    pub fn id(&self) -> TreeId {
        self.state.id
    }

    /// How it was created.
    pub fn settings(&self) -> TreeSettings {
        self.state.settings
    }

    /// What the view sees of a key; a tombstone is an answer too. May wait for the disk.
    ///
    /// # Errors
    /// `HistoryGone` below the floor; `Io` and `Damaged` of the files read.
    pub fn get(&self, key: &[u8], view: &View<'_>) -> Result<Option<Found>> {
        match self.get_by(key, view, Access::Wait)? {
            Cached::Ready(found) => Ok(found),
            Cached::WouldRead => unreachable!("a lookup that may wait never answers that it would have to"),
        }
    }

    /// As [`Tree::get`], if that is possible without waiting for the disk.
    ///
    /// # Errors
    /// As [`Tree::get`].
    pub fn get_cached(&self, key: &[u8], view: &View<'_>) -> Result<Cached> {
        self.get_by(key, view, Access::Cached)
    }

    /// As [`Tree::get_cached`] of the newest state, for a caller that is about to write the key. It costs less where the key was written not long ago:
    /// memtables are asked before hot rows, and what they have is not made a hot row, which the write would take out again.
    ///
    /// # Errors
    /// As [`Tree::get`].
    pub fn get_to_write(&self, key: &[u8]) -> Result<Cached> {
        self.get_by_writer(key)
    }

    /// Begins to bring into the processor's caches what [`Tree::get_to_write`] and a write of the key will look at first. Waits for nothing.
    pub fn prefetch_to_write(&self, key: &[u8]) {
        let hash = crate::checksum::key_hash(key);
        let sources = self.state.sources.load();
        self.shared.rows.iter().for_each(|rows| rows.prefetch_index(&[hash]));
        sources.active.iter().for_each(|memtable| memtable.prefetch(hash));
    }

    /// As [`Tree::get_to_write`], without the value. What it finds never becomes a hot row.
    ///
    /// # Errors
    /// As [`Tree::get`].
    pub fn version_to_write(&self, key: &[u8]) -> Result<Cached<Option<FoundVersion>>> {
        self.version_by_writer(key)
    }

    /// As [`Tree::get_cached`] of the newest state, but appends the value to `out`, behind what `begin` adds for its length. For a reader that would
    /// copy the value there anyway.
    ///
    /// # Errors
    /// As [`Tree::get`]; then nothing was appended.
    pub fn append_cached(
        &self,
        key: &[u8],
        out: &mut Vec<u8>,
        begin: &dyn Fn(&mut Vec<u8>, usize),
    ) -> Result<Cached<Option<FoundVersion>>> {
        self.append_by(key, out, begin)
    }

    /// As [`Tree::get`] without the value, which is not read where it is stored apart.
    ///
    /// # Errors
    /// As [`Tree::get`].
    pub fn version_of(&self, key: &[u8], view: &View<'_>) -> Result<Option<FoundVersion>> {
        match self.version_by(key, view, Access::Wait)? {
            Cached::Ready(found) => Ok(found),
            Cached::WouldRead => unreachable!("a lookup that may wait never answers that it would have to"),
        }
    }

    /// As [`Tree::version_of`], if that is possible without waiting for the disk.
    ///
    /// # Errors
    /// As [`Tree::get`].
    pub fn version_of_cached(&self, key: &[u8], view: &View<'_>) -> Result<Cached<Option<FoundVersion>>> {
        self.version_by(key, view, Access::Cached)
    }

    /// Streams what the view sees of a range of keys: the newest visible entry of each, in key order or backwards. Deleted keys are left out,
    /// unless [`Range::with_tombstones`] asks for them.
    ///
    /// # Errors
    /// `HistoryGone` below the floor; `Io` and `Damaged` of the files read, also by the iterator, which then ends.
    pub fn range<'k>(
        &self,
        keys: impl RangeBounds<&'k [u8]>,
        view: &View<'_>,
        direction: Direction,
    ) -> Result<Range> {
        Ok(Range::new(self.scan(keys, view, direction, ScanLimit::NONE)?))
    }

    /// As [`Tree::range`] over the keys that begin with `prefix`.
    ///
    /// # Errors
    /// As [`Tree::range`].
    pub fn prefix(&self, prefix: &[u8], view: &View<'_>, direction: Direction) -> Result<Range> {
        let scan = self.scan_by(&Bounds::prefix(prefix), view, direction, Access::Wait, ScanLimit::NONE)?;
        Ok(Range::new(scan))
    }

    fn pin(&self, view: &View<'_>) -> (Arc<Sources>, Sequence) {
        self.state.pin(|| view.snapshot.map_or_else(|| self.shared.visible(), |s| s.sequence()))
    }

    /// The note of exactly this version.
    ///
    /// # Errors
    /// `Io` and `Damaged` of the files read.
    pub fn note(&self, version: Version) -> Result<Option<Bytes>> {
        Ok(self.notes(version..=version)?.pop().map(|(_, note)| note))
    }

    /// The notes of a range of versions, the highest version first. Released ones may be among them still.
    ///
    /// # Errors
    /// `Io` and `Damaged` of the files read.
    pub fn notes(&self, versions: impl RangeBounds<Version>) -> Result<Vec<(Version, Bytes)>> {
        let (sources, upto) = self.pin(&View::default());
        let mut merge =
            Merge::new(sources.cursors(Space::Notes, &Bounds::all(), false)?, Space::Notes, false);
        let mut notes = Vec::new();
        let mut decided = None;
        while let Some(head) = merge.head().copied() {
            // Of one version the newest operation decides, be it note or retract.
            if head.sequence <= upto && decided != Some(head.version) && versions.contains(&head.version) {
                decided = Some(head.version);
                if head.kind == Kind::Note {
                    notes.push((head.version, merge.payload()?));
                }
            }
            merge.advance()?;
        }
        Ok(notes)
    }

    /// Releases the notes below a version. A crash soon after may bring some back.
    pub fn retain_notes_from(&self, version: Version) {
        self.state.raise_floor(FloorKind::Notes, version);
        self.shared.floors_rose();
    }

    /// Raises the floor of the history: reads below it answer `HistoryGone`, writes at or below it `BelowFloor`, and compaction may drop what is
    /// shadowed at it. A lower one than before changes nothing. It is durable before anything is dropped on its account, and soon anyway.
    ///
    /// # Errors
    /// `Invalid` for a tree without history, or a dropped one.
    pub fn set_floor(&self, floor: Version) -> Result<()> {
        self.state.check_exists()?;
        if self.state.settings.newest_only {
            return Err(Error::Invalid(format!("tree {} keeps no history and so has no floor", self.name())));
        }
        self.raise(FloorKind::History, floor)
    }

    /// Raises the floor up to which compaction may drop tombstones and clears.
    ///
    /// # Errors
    /// `Invalid` for a dropped tree.
    pub fn set_tombstone_floor(&self, floor: Version) -> Result<()> {
        self.state.check_exists()?;
        self.raise(FloorKind::Tombstone, floor)
    }

    /// The floor up to which compaction may drop tombstones and clears: the highest that was set, also in an earlier life, unless a crash came before it
    /// was durable (then nothing was dropped on its account).
    pub fn tombstone_floor(&self) -> Version {
        self.state.floor(FloorKind::Tombstone)
    }

    /// Up to which version compaction may have dropped tombstones and clears: what deleted a key at a higher one is there still. It rises before
    /// anything is dropped.
    pub fn dropped_tombstones(&self) -> Version {
        self.state.floor(FloorKind::Gc)
    }

    /// Sets the time up to which compaction turns expired entries into tombstones. It may be lowered, as a clock may have been wrong, and is set anew
    /// in each life: until then nothing counts as expired.
    ///
    /// # Errors
    /// `Invalid` for a dropped tree.
    pub fn set_expiry_floor(&self, floor: u64) -> Result<()> {
        self.state.check_exists()?;
        self.state.set_expiry_floor(floor);
        Ok(())
    }

    fn raise(&self, floor: FloorKind, value: u64) -> Result<()> {
        if value <= self.state.floor(floor) {
            return Ok(());
        }
        self.state.check_exists()?;
        self.state.raise_floor(floor, value);
        self.shared.floors_rose();
        Ok(())
    }

    /// About how many entries have a key that begins with this byte, older versions and tombstones counted in. Tables of earlier programs count whole.
    pub fn entries_with(&self, first: u8) -> u64 {
        let sources = self.state.sources.load();
        let in_memory = sources
            .memtables()
            .map(|memtable| memtable.entries_with(first).unwrap_or_else(|| memtable.summary().entries));
        let in_tables = sources.levels.tables().map(|table| {
            let properties = &table.meta.properties;
            properties.first_bytes.of(first).unwrap_or(properties.entries)
        });
        in_memory.sum::<u64>() + in_tables.sum::<u64>()
    }

    /// What it holds.
    pub fn stats(&self) -> TreeStats {
        let memory = self.state.memory();
        let sources = self.state.sources.load();
        let tables = sources.levels.tables();
        let (count, entries, bytes) = tables.fold((0, 0, 0), |(count, entries, bytes), table| {
            (count + 1, entries + table.meta.properties.entries, bytes + table.meta.file_bytes)
        });
        TreeStats {
            entries: memory.entries + entries,
            memtable_bytes: memory.bytes,
            tables: count,
            table_bytes: bytes,
            blob_bytes: sources.blobs.iter().map(|blob| blob.meta.file_bytes).sum(),
        }
    }
}

impl std::fmt::Debug for Tree {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tree").field("id", &self.state.id).field("name", &self.name()).finish()
    }
}

/// What a tree holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct TreeStats {
    /// Entries of all versions, tombstones among them: an upper bound of the keys.
    pub entries: u64,
    /// Memory of its memtables.
    pub memtable_bytes: u64,
    /// Tables.
    pub tables: u64,
    /// Their bytes on disk.
    pub table_bytes: u64,
    /// Bytes on disk of the large values that its tables point to, and of those that they do not any more.
    pub blob_bytes: u64,
}

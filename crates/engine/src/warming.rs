//! Warming: a store that fits into its hot rows is read into them as soon as reads show that it pays.
//!
//! A read that no row answers costs several times as much as one that a row does, and without this every key would have to be read once in that way:
//! with ten million keys most reads would for minutes. To read them all in order costs about a tenth of that for each.
//!
//! Keys may be written meanwhile. So a row is kept only if its key has no entry that the scan does not see, and only under a stamp that was taken
//! before that was looked up.

use crate::cache::{RowKey, Rows};
use crate::checksum::key_hash;
use crate::error::Result;
use crate::iter::{Bounds, Merge, Scan, ScanLimit, ScanParts, Scanned, Visibility};
use crate::mutations::{Mutation, is_mutated};
use crate::sst::{Access, Head, Reading};
use crate::store::Shared;
use crate::tree::{Sources, TreeState};
use crate::types::{Kind, Sequence, Space, Version};
use crate::view::Found;
use bytes::Bytes;
use parking_lot::Mutex;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::sync::atomic::{
    AtomicU64,
    Ordering::{Acquire, Relaxed},
};

/// A read that memtables answer costs about as much more than one that a row does as it costs to warm a key. One that tables answer costs so many
/// times that.
const TABLES_COST: u64 = 8;
/// The first time it pays when reads have cost one part in so many of what it will: who reads a store that was just opened or loaded, reads on. Later it pays
/// when they have cost as much: then it is no more than twice what the best choice would have cost.
const FIRST_PART: u64 = 64;
/// Less is never worth it.
const COST_MIN: u64 = 4096;
/// What a row takes beside its key and its value, about.
const ROW_OVERHEAD_BYTES: u64 = 48;
/// So many tenths of the rows' memory may be filled: what reads keep meanwhile has a place, too.
const FILLED_TENTHS_MAX: u64 = 9;
/// Keys that are kept at once, so that the waits for the rows' index overlap.
const PORTION_KEYS: usize = 256;
/// Portions of one turn. Compactions wait for it: it takes about a tenth of a second.
const TURN_PORTIONS: usize = 1024;

/// When to warm, and how far it has come.
pub(crate) struct Warming {
    /// What reads have cost that no row answered, since the store was warmed.
    cost: AtomicU64,
    /// From this cost on it is looked whether it pays.
    look_at: AtomicU64,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// What is still to be read; the last one first.
    trees: Vec<Arc<TreeState>>,
    /// The last key of it that was read.
    behind: Option<Bytes>,
    has_warmed: bool,
}

impl Default for Warming {
    fn default() -> Warming {
        Warming { cost: AtomicU64::new(0), look_at: AtomicU64::new(COST_MIN), progress: Mutex::default() }
    }
}

impl Warming {
    /// Looks again when reads have cost so much.
    fn look_at(&self, cost: u64) {
        self.look_at.store(cost.max(COST_MIN), Relaxed);
    }
}

impl Shared {
    /// A value was read that no row had: from memtables, or from tables.
    pub(crate) fn note_cold_read(&self, from_tables: bool) {
        let cost = if from_tables { TABLES_COST } else { 1 };
        let before = self.warming.cost.fetch_add(cost, Relaxed);
        let look_at = self.warming.look_at.load(Relaxed);
        if before < look_at && before + cost >= look_at {
            self.signals.compaction_wanted();
        }
    }

    /// Gives the hot rows more memory if the data has outgrown them. They are empty afterwards.
    pub(crate) fn fit_rows(&self) {
        let Some(rows) = self.rows.as_ref().filter(|rows| rows.can_grow()) else { return };
        let data_bytes = self.tree_states().iter().map(|tree| size(&tree.sources.load()).1).sum();
        if let Some(part_bytes) = rows.part_bytes_for(data_bytes) {
            let _writer = self.writer.lock();
            rows.grow(part_bytes);
        }
    }

    /// Reads some more keys into hot rows, if it pays. Answers whether there is more to do now.
    pub(crate) fn warm_some(&self) -> bool {
        let Some(rows) = &self.rows else { return false };
        let now = self.parts.clock.monotonic();
        if self.check_open().is_err() || !self.rate_limiter.owed(now).is_zero() {
            return false;
        }
        let mut progress = self.warming.progress.lock();
        let Progress { trees, behind, has_warmed } = &mut *progress;
        if trees.is_empty() {
            *trees = self.worth_warming(rows, !*has_warmed);
        }
        let Some(tree) = trees.last() else { return false };
        let more = self.warm(rows, tree, behind).unwrap_or_else(|error| {
            tracing::warn!(%error, "keys could not be read into memory ahead; reads that need them get the error");
            false
        });
        if !more {
            (*behind, _) = (None, trees.pop());
        }
        if trees.is_empty() {
            *has_warmed = true;
            self.warming.cost.store(0, Relaxed);
            self.warming.look_at(0);
        }
        !trees.is_empty()
    }

    /// All trees, if it pays to read them now, and they fit.
    fn worth_warming(&self, rows: &Rows, is_first: bool) -> Vec<Arc<TreeState>> {
        let cost = self.warming.cost.load(Relaxed);
        if cost < self.warming.look_at.load(Relaxed) {
            return Vec::new();
        }
        self.fit_rows();
        let trees = self.tree_states();
        let (entries, bytes) = trees
            .iter()
            .map(|tree| size(&tree.sources.load()))
            .fold((0, 0), |(entries, bytes), (more_entries, more_bytes)| {
                (entries + more_entries, bytes + more_bytes)
            });
        let due = if is_first { entries / FIRST_PART } else { entries };
        if cost < due {
            self.warming.look_at(due);
            Vec::new()
        } else if bytes > rows.log_bytes() / 10 * FILLED_TENTHS_MAX {
            // There may be less some time, or more memory.
            self.warming.look_at(cost + entries);
            Vec::new()
        } else {
            trees
        }
    }

    /// Reads a part of a tree, from behind a key on, and says how far it came. Answers whether there may be more.
    fn warm(&self, rows: &Rows, tree: &TreeState, behind: &mut Option<Bytes>) -> Result<bool> {
        // Before its sources: a row is valid in the era that these are of. A tree that has none now is gone, or not worth waiting for.
        let Some(era) = tree.era.now() else { return Ok(false) };
        let mut walk = Walk::new(self, (tree, era), rows, behind.clone())?;
        for _ in 0..TURN_PORTIONS {
            let portion = walk.read()?;
            let Some((last, _)) = portion.last() else { return Ok(false) };
            if !walk.keep(&portion) || self.check_open().is_err() {
                break;
            }
            *behind = Some(last.clone());
        }
        Ok(true)
    }
}

/// About how many entries there are, and what their rows would take.
fn size(sources: &Sources) -> (u64, u64) {
    let memtables = sources.memtables().map(|memtable| memtable.summary()).map(|s| (s.entries, s.bytes));
    let tables = sources.levels.tables().map(|table| &table.meta.properties);
    let tables = tables.map(|p| (p.entries, p.raw_bytes + p.entries * ROW_OVERHEAD_BYTES));
    memtables.chain(tables).fold((0, 0), |(entries, bytes), more| (entries + more.0, bytes + more.1))
}

/// A scan of a tree whose answers become rows.
struct Walk<'s> {
    shared: &'s Shared,
    rows: &'s Rows,
    tree: &'s TreeState,
    era: u64,
    sources: Arc<Sources>,
    upto: Sequence,
    scan: Scan,
}

impl<'s> Walk<'s> {
    fn new(
        shared: &'s Shared,
        (tree, era): (&'s TreeState, u64),
        rows: &'s Rows,
        behind: Option<Bytes>,
    ) -> Result<Walk<'s>> {
        let (sources, upto) = tree.pin(|| shared.visible());
        let bounds = Bounds { low: behind.map_or(Bound::Unbounded, Bound::Excluded), high: Bound::Unbounded };
        let view = Visibility { at: Version::MAX, upto, hidden: Vec::new() };
        let parts = ScanParts {
            merge: Merge::new(
                sources.cursors_above(Space::Data, &bounds, false, None, Reading::Bulk)?,
                Space::Data,
                false,
            ),
            cleared: sources.clears.as_ref().and_then(|clears| clears.seen(&view)),
            view,
            backward: false,
            access: Access::Wait,
            pin: Arc::clone(&sources),
            high: Bound::Unbounded,
            reading: Reading::Bulk,
            crossed: 0,
        };
        let scan = Scan::new(parts, ScanLimit::NONE).without_blobs();
        Ok(Walk { shared, rows, tree, era, sources, upto, scan })
    }

    /// The next keys with their values.
    fn read(&mut self) -> Result<Vec<(Bytes, Found)>> {
        let (mut portion, mut bytes) = (Vec::with_capacity(PORTION_KEYS), 0);
        while portion.len() < PORTION_KEYS
            && let Scanned::Entry(key, found) = self.scan.step()?
        {
            bytes += (key.len() + found.value.len()) as u64;
            portion.push((key, found));
        }
        self.shared.rate_limiter.charge(bytes, self.shared.parts.clock.monotonic());
        Ok(portion)
    }

    /// Keeps what is still the newest of its key. `false`: the tree has other sources now, and nothing was kept.
    fn keep(&self, portion: &[(Bytes, Found)]) -> bool {
        let hashes: Vec<u64> = portion.iter().map(|(key, _)| key_hash(key)).collect();
        self.rows.prefetch_index(&hashes);
        let stamps: Vec<_> = hashes.iter().map(|&hash| self.rows.stamp(hash)).collect();
        // After the stamps: all that was written under earlier ones is to be found here.
        if !Arc::ptr_eq(&self.sources, &self.tree.sources.load()) {
            return false;
        }
        let is_quiet = self.shared.published.load(Acquire) == self.upto;
        for (((key, found), hash), stamp) in portion.iter().zip(hashes).zip(stamps) {
            let row = RowKey { tree: self.tree.id, era: self.era, hash, key };
            let is_marker = self.shared.settings.purge.is_some_and(|keys| key.starts_with(&[keys.marker]));
            if let Some(stamp) = stamp
                && !is_marker
                && (is_quiet || !self.was_written(key, hash) || is_mutated(Mutation::WarmedOverWrite))
            {
                self.rows.keep(&row, stamp, Some((head(found), &found.value)));
            }
        }
        true
    }

    /// Whether the key has an entry that the scan does not see.
    fn was_written(&self, key: &[u8], hash: u64) -> bool {
        let mut found = false;
        let mut look = |head: &Head, _: &dyn Fn() -> Bytes| {
            found |= head.sequence > self.upto;
            Ok(if found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        let mut memtables = self.sources.memtables();
        // An error would mean that it is unknown.
        memtables.any(|memtable| memtable.lookup(key, hash, Version::MAX, &mut look).is_err()) || found
    }
}

fn head(found: &Found) -> Head {
    let &Found { version, sequence, expires_at, tag, .. } = found;
    Head { version, sequence, kind: Kind::Value, late: false, expires_at, tag }
}

#[cfg(test)]
mod tests;

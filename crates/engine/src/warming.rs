//! Cache warming: if the whole store fits into the row cache, which holds the newest lookup result of each
//! key, it is loaded into that cache once read misses show that this pays off.
//!
//! A read that misses the row cache costs several times as much as a hit. Without warming, every key would
//! have to miss once, and with ten million keys most reads would miss for minutes. A sequential scan costs
//! about a tenth of a miss per key. Warming starts once the misses have cost as much as the scan would, which
//! bounds the total cost at twice the optimum.
//!
//! Keys may be written during the scan. A row is therefore cached only if its key has no entry that the scan
//! does not see. The key's write counter is read before that check, so that a write after the check
//! invalidates the row.

use crate::cache::{RowKey, Rows};
use crate::error::Result;
use crate::iter::{Bounds, Merge, Scan, ScanLimit, ScanParts, Visibility, Waste};
use crate::mutations::{Mutation, is_mutated};
use crate::sst::{Access, Head, Reading};
use crate::store::Shared;
use crate::tree::{Sources, TreeState, Wanted};
use crate::types::{Kind, Sequence, Space, Version};
use crate::view::Found;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::sync::atomic::{
    AtomicU64,
    Ordering::{Acquire, Relaxed},
};

/// The cost of a row miss that is served from tables. The unit is the cost of warming one key, which is about
/// the extra cost of a miss that is served from memtables.
const TABLES_COST: u64 = 8;
/// The minimum total cost of row cache misses before a warm-up of the cache is considered. The unit is the
/// cost of warming one key.
const COST_MIN: u64 = 4096;
/// The approximate size of an entry in the row cache, excluding its key and value.
const ROW_OVERHEAD_BYTES: u64 = 48;
/// The share of the row cache's memory that warming may fill, in tenths. The rest is left for rows that
/// concurrent reads cache.
const FILLED_TENTHS_MAX: u64 = 9;
/// The number of keys that are inserted together, so that their CPU cache misses in the row index overlap.
const PORTION_KEYS: usize = 256;
/// The key size for which the buffer of a portion is allocated.
const USUAL_KEY_BYTES: usize = 40;
/// The number of batches of `PORTION_KEYS` keys that one step of cache warming loads. Compactions wait for a
/// step, which takes about a tenth of a second.
const TURN_PORTIONS: usize = 1024;

/// The trigger and the progress of warming.
pub(crate) struct Warming {
    /// The total cost of row cache misses since the last warm-up, in units of the cost of warming one key.
    cost: AtomicU64,
    /// The total cost of row cache misses at which a warm-up of the cache is next considered.
    look_at: AtomicU64,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The trees that remain to be read, starting from the end of the list.
    trees: Vec<Arc<TreeState>>,
    /// The last key that was read from the current tree.
    behind: Option<Bytes>,
}

impl Default for Warming {
    fn default() -> Warming {
        Warming { cost: AtomicU64::new(0), look_at: AtomicU64::new(COST_MIN), progress: Mutex::default() }
    }
}

impl Warming {
    /// Schedules the next decision on a cache warm-up for when the total cost of row cache misses has reached
    /// `cost`.
    fn look_at(&self, cost: u64) {
        self.look_at.store(cost.max(COST_MIN), Relaxed);
    }
}

impl Shared {
    /// Records a read that missed the row cache and was served from memtables or tables.
    pub(crate) fn note_cold_read(&self, from_tables: bool) {
        let cost = if from_tables { TABLES_COST } else { 1 };
        let before = self.warming.cost.fetch_add(cost, Relaxed);
        let look_at = self.warming.look_at.load(Relaxed);
        if before < look_at && before + cost >= look_at {
            self.signals.compaction_wanted();
        }
    }

    /// Gives the row cache more memory if the data has outgrown it. Growing empties the cache.
    pub(crate) fn fit_rows(&self) {
        let Some(rows) = self.rows.as_ref().filter(|rows| rows.can_grow()) else { return };
        let data_bytes = self.tree_states().iter().map(|tree| size(&tree.sources.load()).1).sum();
        if let Some(part_bytes) = rows.part_bytes_for(data_bytes) {
            let _writer = self.writer.lock();
            rows.grow(part_bytes);
        }
    }

    /// Loads more keys into the row cache if warming pays off. Returns whether there is more to do now.
    pub(crate) fn warm_some(&self) -> bool {
        let Some(rows) = &self.rows else { return false };
        let now = self.parts.clock.monotonic();
        if self.check_open().is_err() || !self.rate_limiter.owed(now).is_zero() {
            return false;
        }
        let mut progress = self.warming.progress.lock();
        let Progress { trees, behind } = &mut *progress;
        if trees.is_empty() {
            *trees = self.worth_warming(rows);
        }
        let Some(tree) = trees.last() else { return false };
        let more = self.warm(rows, tree, behind).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read keys while warming the cache; reads that need them will fail");
            false
        });
        if !more {
            (*behind, _) = (None, trees.pop());
        }
        if trees.is_empty() {
            self.warming.cost.store(0, Relaxed);
            self.warming.look_at(0);
        }
        !trees.is_empty()
    }

    /// Returns all trees if their data fits into the row cache and warming pays off now, and no trees
    /// otherwise.
    fn worth_warming(&self, rows: &Rows) -> Vec<Arc<TreeState>> {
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
        if cost < entries {
            self.warming.look_at(entries);
            Vec::new()
        } else if bytes > rows.log_bytes() / 10 * FILLED_TENTHS_MAX {
            // The data does not fit into the row cache. Check again later, when there may be less data or
            // more memory.
            self.warming.look_at(cost + entries);
            Vec::new()
        } else {
            trees
        }
    }

    /// Loads the next keys of a tree into the row cache, starting after the key in `behind`, and advances
    /// `behind`. Returns whether there may be more.
    fn warm(&self, rows: &Rows, tree: &TreeState, behind: &mut Option<Bytes>) -> Result<bool> {
        // Read the tree's row cache generation (`era`) before its list of memtables and tables, because a
        // cached row is valid only in the generation of the list that it was read from. There is no
        // generation while the tree is being emptied, ingested into or dropped, and warming is not worth
        // waiting for that.
        let Some(era) = tree.era.now() else { return Ok(false) };
        let mut walk = Walk::new(self, tree, era, rows, behind.clone())?;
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

/// Estimates the number of entries in a tree's memtables and tables, and the memory that they would take in
/// the row cache.
fn size(sources: &Sources) -> (u64, u64) {
    let memtables = sources.memtables().map(|memtable| memtable.summary()).map(|s| (s.entries, s.bytes));
    let tables = sources.levels.tables().map(|table| &table.meta.properties);
    let tables = tables.map(|p| (p.entries, p.raw_bytes + p.entries * ROW_OVERHEAD_BYTES));
    memtables.chain(tables).fold((0, 0), |(entries, bytes), more| (entries + more.0, bytes + more.1))
}

/// A scan of a tree whose results are cached as rows.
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
        tree: &'s TreeState,
        era: u64,
        rows: &'s Rows,
        behind: Option<Bytes>,
    ) -> Result<Walk<'s>> {
        let (sources, upto) = tree.pin(|| shared.visible());
        let bounds = Bounds { low: behind.map_or(Bound::Unbounded, Bound::Excluded), high: Bound::Unbounded };
        let view = Visibility { at: Version::MAX, upto, hidden: Vec::new() };
        let parts = ScanParts {
            merge: Merge::new(
                sources.cursors_of(Space::Data, &bounds, false, Wanted::All, Reading::Bulk)?,
                Space::Data,
                false,
            ),
            cleared: sources.clears.as_ref().and_then(|clears| clears.seen(&view)),
            view,
            backward: false,
            access: Access::Wait,
            pin: Arc::clone(&sources),
            bounds,
            wanted: Wanted::All,
            reading: Reading::Bulk,
            waste: Waste::new(false, 0),
        };
        let scan = Scan::new(parts, ScanLimit::NONE).without_blobs();
        Ok(Walk { shared, rows, tree, era, sources, upto, scan })
    }

    /// Reads the next portion of keys and values.
    fn read(&mut self) -> Result<Vec<(Bytes, Found)>> {
        let mut portion = Vec::with_capacity(PORTION_KEYS);
        let mut keys = BytesMut::with_capacity(PORTION_KEYS * USUAL_KEY_BYTES);
        let mut bytes = 0;
        self.scan.visit(ScanLimit::NONE.entries, &mut |key, found| {
            bytes += (key.len() + found.value.len()) as u64;
            keys.extend_from_slice(key);
            portion.push((keys.split().freeze(), found));
            if portion.len() < PORTION_KEYS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;

        self.shared.rate_limiter.charge(bytes, self.shared.parts.clock.monotonic());
        Ok(portion)
    }

    /// Adds the entries that are still the newest of their keys to the row cache. Returns `false`, and caches
    /// nothing, if the tree's set of memtables and tables has changed since the scan began.
    fn keep(&self, portion: &[(Bytes, Found)]) -> bool {
        let hashes: Vec<u64> = portion.iter().map(|(key, _)| self.shared.settings.index_hash(key)).collect();
        self.rows.prefetch_index(&hashes);
        let stamps: Vec<_> = hashes.iter().map(|&hash| self.rows.stamp(hash)).collect();
        // Check that the tree's memtables and tables are still the scanned ones. Do so after reading the
        // keys' write counters, so that every write that preceded those reads is in them.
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

    /// Returns whether the key has an entry that the scan does not see.
    fn was_written(&self, key: &[u8], hash: u64) -> bool {
        let mut found = false;
        let mut look = |head: &Head, _: &dyn Fn() -> Bytes| {
            found |= head.sequence > self.upto;
            Ok(if found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        let mut memtables = self.sources.memtables();
        // After an error, assume that the key was written.
        memtables.any(|memtable| memtable.lookup(key, hash, Version::MAX, &mut look).is_err()) || found
    }
}

fn head(found: &Found) -> Head {
    let &Found { version, sequence, expires_at, tag, .. } = found;
    Head { version, sequence, kind: Kind::Value, late: false, expires_at, tag }
}

#[cfg(test)]
mod tests;

//! Flushes memtables to tables.
//!
//! Crash safety depends on the order of the steps. First the log is made durable up to the memtable's last
//! sequence, then the table and its directory entry, then the manifest edit. Only then may log segments be
//! freed.

use crate::blob::BlobStore;
use crate::compaction::{OutputFiles, sync_dirs};
use crate::error::Result;
use crate::iter::Cleared;
use crate::memtable::Memtable;
use crate::mutations::{Mutation, is_mutated};
use crate::sst::TableMeta;
use crate::store::Shared;
use crate::tree::{Sources, TreeState};
use crate::types::{Durability, Sequence, Version};
use crate::version::{Change, IngestedMeta, Levels, TableFile};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

/// The files and metadata ingested from another store.
pub(crate) struct IngestedFiles {
    /// The tables, oldest first.
    pub(crate) tables: Vec<(TableMeta, IngestedMeta)>,
    pub(crate) blobs: Vec<Arc<BlobStore>>,
    pub(crate) clears: Vec<Cleared>,
    pub(crate) largest_version: Version,
    pub(crate) blobs_added: Vec<Change>,
}

/// One tree's share of a flush.
struct Part<'a> {
    tree: Arc<TreeState>,
    memtables: Vec<Arc<dyn Memtable>>,
    upto: Sequence,
    bytes: u64,
    written: Option<OutputFiles<'a>>,
}

impl Shared {
    /// Reports the compaction debt, the size of the largest level 0, to admission control.
    pub(crate) fn note_debt(&self) {
        let level_0 = |tree: Arc<TreeState>| {
            tree.sources.load().levels.level(0).iter().map(|table| table.meta.file_bytes).sum::<u64>()
        };
        self.stall.set_debt(self.tree_states().into_iter().map(level_0).max().unwrap_or(0));
    }

    /// Flushes all current memtables.
    pub(crate) fn flush_all(&self) -> Result<()> {
        self.flush_trees(&self.tree_states())
    }

    /// Flushes the memtables that need it: sealed ones, those with garbage that slows down scans, the largest
    /// ones when memory is short, those that pin a long log, and those of idle trees that keep space from
    /// being freed. Returns whether there were any.
    pub(crate) fn flush_some(&self) -> Result<bool> {
        let chosen = self.choose();
        if chosen.is_empty() {
            return Ok(false);
        }
        self.flush_trees(&chosen).inspect_err(|error| self.ballast.want_after(error))?;
        Ok(true)
    }

    fn choose(&self) -> Vec<Arc<TreeState>> {
        let trees = self.tree_states();
        let log = self.log.usage();
        // When the log is long, flush everything that pins its older half in one job.
        let middle = log.oldest + (self.published.load(Acquire).saturating_sub(log.oldest)) / 2;
        let pinned_below =
            if log.bytes >= self.settings.wal_bytes_max / 2 && log.segments > 1 { middle } else { 0 };
        let now = self.parts.clock.monotonic();
        let is_full = self.stall.is_out_of_space() || self.log.out_of_space().is_some();
        let mut chosen = BTreeSet::new();
        let mut rest = Vec::new();
        for tree in &trees {
            let sources = tree.sources.load();
            let pins = sources.first_unflushed().is_some_and(|first| first < pinned_below);
            let rests = self.resting.is_idle_with_garbage(tree, &sources, &log, now, is_full);
            if pins || rests || sources.wants_garbage_flush() || !sources.sealed.is_empty() {
                chosen.insert(tree.id);
            } else if let Some(active) = &sources.active {
                rest.push((active.summary().bytes, tree.id));
            }
        }
        let mut excess = self.stall.excess();
        rest.sort_unstable_by(|a, b| b.cmp(a));
        for (bytes, id) in rest {
            if excess == 0 {
                break;
            }
            chosen.insert(id);
            excess = excess.saturating_sub(bytes);
        }
        trees
            .into_iter()
            .filter(|tree| chosen.contains(&tree.id) && !self.compaction_is_behind(tree))
            .collect()
    }

    /// Flushes all memtables, then calls `then` before another flush can start. All trees are flushed up to
    /// the sequence that is passed to it.
    pub(crate) fn flush_all_then<T>(&self, then: impl FnOnce(Sequence) -> T) -> Result<T> {
        let _flushing = self.flushing.lock();
        let sequence = self.flush_held(&self.tree_states(), || ())?;
        Ok(then(sequence))
    }

    /// Installs ingested tables. They rank as newer than all flushed data and older than all later writes.
    pub(crate) fn install_foreign(&self, tree: &Arc<TreeState>, foreign: IngestedFiles) -> Result<()> {
        let _flushing = self.flushing.lock();
        // Lookups search later writes before the ingested tables. Raise `sealed_largest`, the highest version
        // outside the active memtable, so that a lookup stops at such a write only if its version is above
        // all ingested versions.
        let sealed = self.flush_held(std::slice::from_ref(tree), || {
            tree.sealed_largest.fetch_max(foreign.largest_version, Relaxed);
        })?;
        let IngestedFiles { tables, blobs, clears, blobs_added: mut changes, .. } = foreign;
        let arrive = |(meta, foreign): (TableMeta, IngestedMeta)| {
            TableFile::new(&self.files, meta.arrived(sealed), Some(foreign))
        };
        let tables: Vec<_> = tables.into_iter().map(arrive).collect();
        changes.extend(tables.iter().map(|file| {
            let meta = Box::new(file.meta.clone());
            Change::TableAdded { tree: tree.id, level: 0, meta, foreign: file.foreign }
        }));
        let voiding = (!is_mutated(Mutation::RowOutlivesArrival)).then(|| tree.era.invalidate());
        self.edit(changes, || {
            tree.sources.rcu(|sources| {
                let mut next = Sources::clone(sources);
                let mut levels = Levels::clone(&next.levels);
                tables.iter().for_each(|table| levels.add(0, Arc::clone(table)));
                next.levels = Arc::new(levels);
                next.blobs = Arc::new(next.blobs.changed(&blobs, &[]));
                let own = next.clears.as_deref().cloned().unwrap_or_default();
                let all = clears.iter().fold(own, |all, cleared| all.with(*cleared));
                next.clears = Some(Arc::new(all)).filter(|all| !all.marks.is_empty());
                next
            });
        })?;
        drop(voiding);
        tree.unlogged_changes.fetch_add(1, std::sync::atomic::Ordering::Release);
        self.signals.compaction_wanted();
        Ok(())
    }

    pub(crate) fn flush_trees(&self, trees: &[Arc<TreeState>]) -> Result<()> {
        let _flushing = self.flushing.lock();
        self.flush_held(trees, || ()).map(drop)
    }

    /// Flushes trees and returns the sequence at which they were sealed. The caller holds the flush lock.
    /// `at_seal` runs while writes are blocked.
    fn flush_held(&self, trees: &[Arc<TreeState>], at_seal: impl FnOnce()) -> Result<Sequence> {
        let begun = self.parts.clock.monotonic();
        let (sealed, mut parts) = self.seal(trees, at_seal);
        let Some(last) = parts.iter().map(|part| part.upto).max() else { return Ok(sealed) };
        if !is_mutated(Mutation::TableBeforeLog) {
            self.log.commit(last, Durability::Synced).wait()?;
        }
        for part in &mut parts {
            part.written = Some(self.write_memtables(&part.tree, &part.memtables, part.upto)?);
        }
        if !is_mutated(Mutation::TableFolderNotSynced) {
            sync_dirs(&self.files, parts.iter().filter_map(|part| part.written.as_ref()))?;
        }
        let needed_from = self.needed_from(&parts);
        let edited =
            self.edit(edit_of(&parts, needed_from), || parts.iter().for_each(|part| self.install(part)));
        if edited.is_ok() || self.versions.has_failed() {
            parts.iter_mut().filter_map(|part| part.written.as_mut()).for_each(OutputFiles::keep);
        }
        edited?;
        let bytes = parts.iter().map(|part| part.bytes).sum();
        self.stall.sub(bytes);
        let written = parts.iter().filter_map(|part| part.written.as_ref());
        let files = written.map(|w| {
            w.tables.iter().map(|t| t.file_bytes).sum::<u64>()
                + w.blobs.iter().map(|b| b.file_bytes).sum::<u64>()
        });
        let flushed_bytes = files.sum();
        self.counters.flushed_bytes.fetch_add(flushed_bytes, Relaxed);
        self.rate_limiter.charge(flushed_bytes, self.parts.clock.monotonic());
        self.counters.flushes.fetch_add(1, Relaxed);
        self.note_debt();
        self.stall.flushed(bytes, self.parts.clock.monotonic().saturating_sub(begun));
        self.log.release_below(needed_from)?;
        Ok(sealed)
    }

    /// Seals the trees' memtables and collects what is to be flushed.
    fn seal(&self, trees: &[Arc<TreeState>], at_seal: impl FnOnce()) -> (Sequence, Vec<Part<'_>>) {
        let sealed = {
            let _writer = self.writer.lock();
            for tree in trees {
                tree.seal();
            }
            at_seal();
            self.published.load(Acquire)
        };
        let part = |tree: &Arc<TreeState>| {
            let memtables = tree.sources.load().sealed.clone();
            let upto = memtables.first()?.summary().last_sequence;
            let bytes = memtables.iter().map(|memtable| memtable.summary().bytes).sum();
            Some(Part { tree: Arc::clone(tree), memtables, upto, bytes, written: None })
        };
        (sealed, trees.iter().filter_map(part).collect())
    }

    /// Returns the first sequence that the log must keep once these memtables are flushed.
    fn needed_from(&self, flushed: &[Part<'_>]) -> Sequence {
        // Read the next sequence number before inspecting the memtables. Any concurrent write that the
        // inspection misses is then at or above it, so its log record is kept.
        let next = self.published.load(Acquire) + 1;
        if is_mutated(Mutation::OtherTreesForgotten) {
            return next;
        }
        let unflushed = self.tree_states().into_iter().filter_map(|tree| {
            let sources = tree.sources.load();
            let part = flushed.iter().find(|part| part.tree.id == tree.id);
            let kept = |m: &&Arc<dyn Memtable>| {
                part.is_none_or(|part| !part.memtables.iter().any(|f| Arc::ptr_eq(f, m)))
            };
            sources
                .memtables()
                .filter(kept)
                .map(|m| m.summary().first_sequence)
                .filter(|&first| first > 0)
                .min()
        });
        unflushed.min().map_or(next, |first| first.min(next))
    }

    fn install(&self, part: &Part<'_>) {
        let (tables, blobs) = part.written.as_ref().map_or((&[][..], &[][..]), |w| (&w.tables, &w.blobs));
        let tables: Vec<_> =
            tables.iter().map(|meta| TableFile::new(&self.files, meta.clone(), None)).collect();
        let blobs: Vec<_> = blobs.iter().map(|blob| BlobStore::new(&self.files, *blob)).collect();
        part.tree.flushed.fetch_max(part.upto, Release);
        part.tree.sources.rcu(|sources| {
            let mut next = Sources::clone(sources);
            next.sealed.retain(|sealed| !part.memtables.iter().any(|flushed| Arc::ptr_eq(flushed, sealed)));
            if !tables.is_empty() {
                let mut levels = Levels::clone(&next.levels);
                tables.iter().for_each(|table| levels.add(0, Arc::clone(table)));
                next.levels = Arc::new(levels);
                next.blobs = Arc::new(next.blobs.changed(&blobs, &[]));
            }
            next
        });
    }
}

fn edit_of(parts: &[Part<'_>], needed_from: Sequence) -> Vec<Change> {
    let mut changes = Vec::with_capacity(parts.len() * 2 + 1);
    for part in parts {
        let tree = part.tree.id;
        let written = part.written.as_ref();
        for meta in written.iter().flat_map(|written| &written.tables) {
            changes.push(Change::TableAdded { tree, level: 0, meta: Box::new(meta.clone()), foreign: None });
        }
        let blobs = written.iter().flat_map(|written| &written.blobs);
        changes.extend(blobs.map(|blob| Change::BlobAdded { tree, blob: *blob }));
        changes.push(Change::Flushed { tree, upto: part.upto });
    }
    changes.push(Change::NeededFrom { sequence: needed_from });
    changes
}

//! A store: many trees behind one log, one cache and one memory budget.

mod checkpoint;
mod format;
mod replay;
mod scrub;
mod shared;
mod trees;
mod verify;
mod write;

pub use checkpoint::Checkpoint;
pub(crate) use shared::{Recovered, Shared, Trees};
pub use verify::Verified;
pub use write::Room;

use crate::background::{self, Workers};
use crate::ballast::hold_back_what_is_free;
use crate::closed::write_mark;
use crate::error::Result;
use crate::options::{Parts, Settings};
use crate::recovery;
use crate::snapshot::Snapshot;
use crate::tree::Tree;
use crate::types::{Durability, Sequence};
use crate::version::{Change, StoreState};
use crate::wal::Commit;
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire};

/// An open store. Cheap to clone; closed by [`Store::close`], or when the last clone is dropped.
///
/// The folder stays locked until the trees' handles are gone too.
#[derive(Clone)]
pub struct Store {
    pub(crate) shared: Arc<Shared>,
    closer: Arc<Closer>,
}

/// Closes the store with its last handle.
struct Closer {
    shared: Arc<Shared>,
    workers: Mutex<Option<Workers>>,
}

impl Store {
    /// Opens the store in a folder, or creates it.
    ///
    /// # Errors
    /// `Locked` if another process has it, `UnknownFormat`, `Damaged` and `Io` of what lies there.
    pub fn open(path: impl AsRef<Path>, settings: Settings, parts: Parts) -> Result<Store> {
        let shared = Arc::new(recovery::open(path.as_ref(), settings, parts)?);
        let workers = shared.settings.background_threads.then(|| Workers::start(&shared)).transpose()?;
        let closer = Closer { shared: Arc::clone(&shared), workers: Mutex::new(workers) };
        Ok(Store { shared, closer: Arc::new(closer) })
    }

    /// Says how much of [`Settings::memory_bytes`] the caller uses for something else now: caches give way for it, as far as they can.
    pub fn lend_memory(&self, bytes: u64) {
        let shared = &*self.shared;
        let Some(rows) = &shared.rows else {
            shared.files.cache.lend(bytes, 0);
            return;
        };
        let left_bytes = shared.files.cache.lend(bytes, rows.bytes());
        // A writer that holds the lock may wait for the disk. The caller does not: it comes again soon.
        if let Some(parts) = rows.parts_for(left_bytes)
            && let Some(_writer) = shared.writer.try_lock()
        {
            rows.resize(parts);
        }
    }

    /// Brings what lookups of these keys will need from memory into the processor's caches, for all of them at once: each would wait for it
    /// by itself otherwise. Worth it from about four keys on. The keys are given by their [`key_hash`](crate::key_hash).
    pub fn load_early(&self, hashes: &[u64]) {
        if let Some(rows) = &self.shared.rows {
            rows.load_early(hashes);
        }
    }

    /// As [`Store::load_early`] for keys that are about to be [read and written](Tree::get_to_write), each with its tree.
    pub fn load_early_to_write<'t>(&self, keys: impl Iterator<Item = (&'t Tree, u64)>) {
        let keys: Vec<_> = keys.map(|(tree, hash)| (tree.state().active(), hash)).collect();
        let in_memory = || keys.iter().filter_map(|(memtable, hash)| Some((memtable.as_ref()?, *hash)));
        // One step of all lookups after the other: only so do their waits overlap.
        in_memory().for_each(|(memtable, hash)| memtable.prefetch(hash));
        let mut hashes: Vec<_> = keys.iter().map(|(_, hash)| *hash).collect();
        self.shared.rows.iter().for_each(|rows| rows.prefetch_index(&hashes));
        let mut memtables = keys.iter().map(|(memtable, _)| memtable.as_ref());
        // Rows answer only what the memtables don't have.
        hashes.retain(|hash| !memtables.next().flatten().is_some_and(|active| active.prefetch_entry(*hash)));
        self.load_early(&hashes);
        in_memory().for_each(|(memtable, hash)| memtable.prefetch_content(hash));
    }

    /// The folder.
    pub fn path(&self) -> &Path {
        &self.shared.path
    }

    /// The settings that it was opened with.
    pub fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    /// The last sequence that readers see.
    pub fn visible(&self) -> Sequence {
        self.shared.visible()
    }

    /// The last sequence that is as safe as this class asks for, with all before it.
    pub fn acknowledged(&self, durability: Durability) -> Sequence {
        match durability {
            Durability::Buffered => self.shared.visible(),
            Durability::Written => self.shared.log.written(),
            Durability::Synced => self.shared.log.synced(),
        }
    }

    /// The last sequence that survives power loss, with all before it.
    pub fn synced(&self) -> Sequence {
        self.shared.log.synced()
    }

    /// A commit of everything up to a sequence: what a reply waits for that rests on what was read.
    pub fn commit_at(&self, sequence: Sequence, durability: Durability) -> Commit {
        self.shared.log.commit(sequence, durability)
    }

    /// Writes and syncs a group of commits that waits, on this thread. Answers whether there was one.
    pub fn lead(&self) -> bool {
        self.shared.log.lead()
    }

    /// A moment of the whole store to read from.
    pub fn snapshot(&self) -> Snapshot {
        self.shared.snapshots.take(|| self.shared.visible(), self.shared.parts.clock.monotonic())
    }

    /// Brings everything that was written so far from memory into tables, and the floors to disk.
    ///
    /// # Errors
    /// `Io` and `DiskFull` of the files written, `Poisoned`, `Closed`.
    pub fn flush(&self) -> Result<()> {
        self.shared.check_open()?;
        self.shared.flush_all()?;
        self.shared.persist_floors()
    }

    /// As [`Store::flush`], only for these trees: what was deleted in them gives its space back sooner.
    ///
    /// # Errors
    /// `Io` and `DiskFull` of the files written, `Poisoned`, `Closed`.
    pub fn flush_trees(&self, trees: &[&Tree]) -> Result<()> {
        self.shared.check_open()?;
        let trees: Vec<_> = trees.iter().map(|tree| Arc::clone(tree.state())).collect();
        self.shared.flush_trees(&trees)
    }

    /// Compacts until every tree is in order: no level too large, and little that can be dropped. Flush first to have everything in it.
    ///
    /// # Errors
    /// `Io`, `DiskFull` and `Damaged` of the files, `Poisoned`, `Closed`.
    pub fn compact(&self) -> Result<()> {
        self.shared.check_open()?;
        while self.shared.settle_some()? {
            self.shared.check_open()?;
        }
        self.shared.note_debt();
        self.shared.files.graveyard.sweep(&*self.shared.parts.fs);
        Ok(())
    }

    /// One turn of background work, for stores without threads of their own: syncs the log and, if there is a reason to, flushes, compacts or reads
    /// ahead into the cache once, unless [`Settings::background_bytes_per_second`] says that it is too early. Answers whether there may be more to do.
    ///
    /// # Errors
    /// `Io` and `DiskFull` of the files written, `Poisoned`, `Closed`.
    pub fn run_background(&self) -> Result<bool> {
        self.shared.check_open()?;
        background::look_at_space(&self.shared);
        self.shared.log.maintain();
        self.shared.fit_rows();
        if background::turn(&self.shared)? {
            return Ok(true);
        }
        let more = self.shared.compact_some()?;
        self.shared.note_debt();
        Ok(more || self.shared.warm_some())
    }

    /// Closes the store: writes refuse from here on, everything written becomes durable, and the folder says that it was closed in order.
    ///
    /// # Errors
    /// `Poisoned`, `Io` of the log's last write.
    pub fn close(&self) -> Result<()> {
        self.closer.close()
    }
}

impl Closer {
    fn close(&self) -> Result<()> {
        let shared = &self.shared;
        {
            let _writer = shared.writer.lock();
            if shared.closed.swap(true, AcqRel) {
                return Ok(());
            }
        }
        shared.signals.stop();
        if let Some(workers) = self.workers.lock().take() {
            workers.join();
        }
        let closed = shared.log.close().and_then(|()| shared.edit(vec![Change::Closed], || ()));
        let closed = closed.and_then(|()| shared.check_unpoisoned());
        if closed.is_ok()
            && let Err(error) = {
                let state = shared.versions.read(StoreState::to_changes);
                write_mark(&*shared.parts.fs, &shared.path, shared.log.synced(), &state)
            }
        {
            // Nothing is lost: only damage to the end of the log could not be distinguished from a
            // crash.
            tracing::warn!(path = %shared.path.display(), %error, "the mark of a clean shutdown could not be left");
        }
        shared.files.graveyard.sweep(&*shared.parts.fs);
        hold_back_what_is_free(&*shared.parts.fs, &shared.path, shared.settings.disk_reserve_bytes);
        *shared.lock.lock() = None;
        closed
    }
}

impl Drop for Closer {
    fn drop(&mut self) {
        if !self.shared.closed.load(Acquire)
            && let Err(error) = self.close()
        {
            tracing::warn!(path = %self.shared.path.display(), %error, "the store was not closed in order; it recovers when it is opened");
        }
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("path", &self.shared.path)
            .field("visible", &self.visible())
            .finish_non_exhaustive()
    }
}

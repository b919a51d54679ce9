//! The store: many trees that share one log, one cache and one memory budget.

mod admission;
mod checkpoint;
mod format;
mod prefetch;
mod replay;
mod scrub;
mod shared;
mod trees;
mod verify;
mod write;

pub use admission::Room;
pub use checkpoint::Checkpoint;
pub(crate) use shared::{Recovered, Shared, Trees};
pub use verify::Verified;

use crate::background::{self, Workers};
use crate::ballast::allocate_ballast_from_free_space;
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
/// The directory stays locked until all tree handles are dropped too.
#[derive(Clone)]
pub struct Store {
    pub(crate) shared: Arc<Shared>,
    closer: Arc<Closer>,
}

/// Closes the store when its last handle is dropped.
struct Closer {
    shared: Arc<Shared>,
    workers: Mutex<Option<Workers>>,
}

impl Store {
    /// Opens the store in a directory, or creates it.
    ///
    /// # Errors
    /// `Locked` if another process has it open; `UnknownFormat`, `Damaged` and `Io` from reading its files.
    pub fn open(path: impl AsRef<Path>, settings: Settings, parts: Parts) -> Result<Store> {
        let shared = Arc::new(recovery::open(path.as_ref(), settings, parts)?);
        let workers = shared.settings.background_threads.then(|| Workers::start(&shared)).transpose()?;

        let closer = Closer { shared: Arc::clone(&shared), workers: Mutex::new(workers) };
        Ok(Store { shared, closer: Arc::new(closer) })
    }

    /// Sets how much of [`Settings::memory_bytes`] the caller currently uses for other purposes. The caches
    /// shrink by that amount, as far as they can.
    pub fn lend_memory(&self, bytes: u64) {
        self.shared.files.cache.lend(bytes);
    }

    /// Returns the store's directory.
    pub fn path(&self) -> &Path {
        &self.shared.path
    }

    /// Returns the settings that the store was opened with.
    pub fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    /// Returns the last sequence that readers see.
    pub fn visible(&self) -> Sequence {
        self.shared.visible()
    }

    /// Returns the highest sequence up to which all writes have the given durability.
    pub fn acknowledged(&self, durability: Durability) -> Sequence {
        match durability {
            Durability::Buffered => self.shared.visible(),
            Durability::Written => self.shared.log.written(),
            Durability::Synced => self.shared.log.synced(),
        }
    }

    /// Returns the highest sequence up to which all writes survive a power failure.
    pub fn synced(&self) -> Sequence {
        self.shared.log.synced()
    }

    /// Returns a commit for all writes up to `sequence`. A reply that depends on data that was read waits for
    /// this.
    pub fn commit_at(&self, sequence: Sequence, durability: Durability) -> Commit {
        self.shared.log.commit(sequence, durability)
    }

    /// Writes and syncs a pending commit group on this thread. Returns whether there was one.
    pub fn lead(&self) -> bool {
        self.lead_to(Durability::Synced)
    }

    /// Like [`Store::lead`], but syncs only if `durability` is `Synced`. This is for a caller that is about to wait
    /// for that durability.
    pub fn lead_to(&self, durability: Durability) -> bool {
        self.shared.log.lead(durability)
    }

    /// Takes a snapshot of the whole store.
    pub fn snapshot(&self) -> Snapshot {
        self.shared.snapshots.take(|| self.shared.visible(), self.shared.parts.clock.monotonic())
    }

    /// Flushes all earlier writes to tables, and persists the GC watermarks of all trees in the manifest.
    ///
    /// # Errors
    /// `Io` and `DiskFull` from writing files; `Poisoned`, `Closed`.
    pub fn flush(&self) -> Result<()> {
        self.shared.check_open()?;
        self.shared.flush_all()?;
        self.shared.persist_floors()
    }

    /// Like [`Store::flush`], but only for these trees, so that the space of their deleted data is freed
    /// sooner.
    ///
    /// # Errors
    /// `Io` and `DiskFull` from writing files; `Poisoned`, `Closed`.
    pub fn flush_trees(&self, trees: &[&Tree]) -> Result<()> {
        self.shared.check_open()?;
        let trees: Vec<_> = trees.iter().map(|tree| Arc::clone(tree.state())).collect();
        self.shared.flush_trees(&trees)
    }

    /// Compacts until no level of any tree is too large and little garbage remains. Flush first to include
    /// the memtables.
    ///
    /// # Errors
    /// `Io`, `DiskFull` and `Damaged` from the files; `Poisoned`, `Closed`.
    pub fn compact(&self) -> Result<()> {
        self.shared.check_open()?;
        while self.shared.settle_some()? {
            self.shared.check_open()?;
        }

        // Delete the files that the compactions have made obsolete.
        self.shared.files.graveyard.sweep(&*self.shared.parts.fs);
        Ok(())
    }

    /// Runs one step of background work, for stores without background threads. Syncs the log and, if needed,
    /// runs one flush or compaction, subject to [`Settings::background_bytes_per_second`].
    /// Returns whether there may be more to do. Several threads may call this at once.
    ///
    /// # Errors
    /// `Io` and `DiskFull` from writing files; `Poisoned`, `Closed`.
    pub fn run_background(&self) -> Result<bool> {
        self.shared.check_open()?;
        background::check_disk_space(&self.shared);
        self.shared.log.maintain();
        self.shared.evict_objects();

        let has_flushed = background::turn(&self.shared)?;
        if has_flushed {
            return Ok(true);
        }
        self.shared.compact_some()
    }

    /// Closes the store: rejects further writes, makes all earlier writes durable, and records the clean
    /// shutdown.
    ///
    /// # Errors
    /// `Poisoned`; `Io` from the last write to the log.
    pub fn close(&self) -> Result<()> {
        self.closer.close()
    }
}

impl Closer {
    /// Closes the store: stops the background threads, makes the log durable, records the clean shutdown, and
    /// releases the lock of the directory. Later calls do nothing.
    fn close(&self) -> Result<()> {
        let shared = &self.shared;
        // These locks wait for a running write or change of tree names. Later ones find the store closed.
        {
            let _naming = shared.naming.lock();
            let _writer = crate::schedule::lock(&shared.writer);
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
            // The failure loses no data. Without the clean-shutdown marker, damage to the end of the log just
            // cannot be distinguished from a crash.
            tracing::warn!(path = %shared.path.display(), %error, "cannot write the clean-shutdown marker");
        }

        // Delete the obsolete files, and restore the ballast file, which holds disk space for emergencies.
        shared.files.graveyard.sweep(&*shared.parts.fs);
        allocate_ballast_from_free_space(&*shared.parts.fs, &shared.path, shared.settings.disk_reserve_bytes);
        *shared.lock.lock() = None;
        closed
    }
}

impl Drop for Closer {
    fn drop(&mut self) {
        if !self.shared.closed.load(Acquire)
            && let Err(error) = self.close()
        {
            tracing::warn!(path = %self.shared.path.display(), %error, "the store was not closed cleanly; it will recover when it is next opened");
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

//! The only writer of the file set. It makes each edit durable in the manifest before readers see its
//! changes.

use super::edit::Change;
use super::manifest::Manifest;
use super::state::StoreState;
use crate::error::{Error, Result};
use crate::fs::Fs;
use crate::types::TreeId;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU64,
    Ordering::{Acquire, Relaxed, Release},
};

/// The number of file ids that are durably reserved at a time, before any of them is used. A file that a
/// crash left unreferenced therefore always has an id below the manifest's next file id.
const FILE_IDS_AHEAD: u64 = 64;
/// The minimum size at which a manifest is rewritten. It must also have grown to `REWRITE_FACTOR` times its
/// initial size.
const REWRITE_BYTES_MIN: u64 = 1 << 20;
const REWRITE_FACTOR: u64 = 4;

pub(crate) struct VersionSet {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    inner: Mutex<Inner>,
    next_file: AtomicU64,
    /// The ids below this are durably reserved. Jobs take them without the lock, which is held during syncs.
    reserved_files: AtomicU64,
    failed: AtomicBool,
}

struct Inner {
    manifest: Manifest,
    /// The initial size of the manifest.
    begun_bytes: u64,
    state: StoreState,
}

impl VersionSet {
    /// Begins a fresh manifest with a recovered (or new) state.
    pub(crate) fn begin(
        fs: Arc<dyn Fs>,
        dir: &Path,
        number: u64,
        mut state: StoreState,
    ) -> Result<VersionSet> {
        // Ids start at 1. The manifest reserves some file ids in advance, so that their allocation needs no edit.
        let next_file = state.next_file.max(1);
        state.next_file = next_file + FILE_IDS_AHEAD;
        state.next_tree = state.next_tree.max(1);

        let manifest = Manifest::create(&*fs, dir, number, &state.to_changes())?;
        let begun_bytes = manifest.bytes();
        Ok(VersionSet {
            fs,
            dir: dir.to_owned(),
            inner: Mutex::new(Inner { manifest, begun_bytes, state }),
            next_file: AtomicU64::new(next_file),
            reserved_files: AtomicU64::new(next_file + FILE_IDS_AHEAD),
            failed: AtomicBool::new(false),
        })
    }

    /// Allocates an id for a new file. If the reserved ids are used up, first reserves more in the manifest, so that
    /// recovery recognizes a file that a crash left unreferenced as this store's.
    pub(crate) fn new_file_id(&self) -> Result<u64> {
        let id = self.next_file.fetch_add(1, Relaxed);
        if id < self.reserved_files.load(Acquire) {
            return Ok(id);
        }

        let mut inner = self.inner.lock();
        // Another thread may have reserved the id while this one waited for the lock.
        if id >= inner.state.next_file {
            let ahead = Change::NextIds { file: id + FILE_IDS_AHEAD, tree: inner.state.next_tree };
            self.write(&mut inner, &[ahead])?;
            self.reserved_files.store(inner.state.next_file, Release);
        }
        Ok(id)
    }

    /// Returns the id for the next tree. It is allocated only by the edit that creates the tree.
    pub(crate) fn next_tree(&self) -> TreeId {
        self.inner.lock().state.next_tree
    }

    /// Builds an edit from the current state, makes it durable, and calls `install` to publish it. Edits are
    /// serialized.
    ///
    /// # Errors
    /// `Poisoned` after an earlier failure; `Invalid` for a dropped tree; `Io` from writing this edit. If
    /// [`VersionSet::has_failed`] is then true, it is unknown whether the edit is durable, and the store must
    /// be poisoned.
    pub(crate) fn apply_with<T>(
        &self,
        changes: impl FnOnce(&StoreState) -> Vec<Change>,
        install: impl FnOnce() -> T,
    ) -> Result<T> {
        let mut inner = self.inner.lock();
        let changes = changes(&inner.state);
        self.write(&mut inner, &changes)?;
        Ok(install())
    }

    /// Calls `look` with the current state, under the lock.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&StoreState) -> T) -> T {
        look(&self.inner.lock().state)
    }

    /// Returns whether an edit has failed, which leaves the contents of the manifest unknown.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Acquire)
    }

    /// Applies an edit to the state and appends it durably to the manifest. An edit for a dropped tree, or without
    /// disk space, fails with no effect. After any later failure the manifest's contents are unknown, and all further
    /// edits are refused.
    fn write(&self, inner: &mut Inner, changes: &[Change]) -> Result<()> {
        if self.failed.load(Acquire) {
            return Err(Error::Poisoned { reason: "an earlier edit of the manifest failed".into() });
        }

        let is_missing = |tree: &TreeId| !inner.state.trees.contains_key(tree);
        if let Some(dropped) = changes.iter().find_map(|change| change.needs_tree().filter(is_missing)) {
            return Err(Error::Invalid(format!("tree {dropped} was dropped")));
        }

        // A full disk causes an error here, before anything has changed.
        let edit = inner.manifest.prepare(changes)?;

        // The state can be updated in place before the edit is durable, because it is not used again after a
        // failure.
        let applied = changes.iter().cloned().try_for_each(|change| inner.state.apply(change));
        let applied = applied.map_err(|what| Error::Invalid(format!("invalid manifest edit: {what}")));
        let written =
            applied.and_then(|()| inner.manifest.append(&edit)).and_then(|()| self.rewrite_if_long(inner));
        if written.is_err() {
            self.failed.store(true, Release);
        }
        written
    }

    /// Replaces a manifest that has grown to several times its initial size by a new one that holds only the current
    /// state.
    fn rewrite_if_long(&self, inner: &mut Inner) -> Result<()> {
        if inner.manifest.bytes() < REWRITE_BYTES_MIN.max(inner.begun_bytes * REWRITE_FACTOR) {
            return Ok(());
        }

        let needed = inner.begun_bytes.saturating_mul(REWRITE_FACTOR).max(REWRITE_BYTES_MIN);
        if self.fs.free_bytes(&self.dir).is_ok_and(|free| free < needed) {
            // Skip the rewrite for lack of free space. A long manifest is harmless, but running out of space
            // during the rewrite is not.
            return Ok(());
        }

        inner.manifest =
            Manifest::create(&*self.fs, &self.dir, inner.manifest.number() + 1, &inner.state.to_changes())?;
        inner.begun_bytes = inner.manifest.bytes();
        Ok(())
    }
}

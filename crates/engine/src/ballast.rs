//! The ballast file, which reserves disk space that can be released when the disk is full.
//!
//! The configured reserve keeps this store from filling the disk, but other programs may still fill it.
//! Deleting data would then be impossible, because it also needs writes: tombstones, rewritten tables, and
//! the manifest edit that removes the old tables.

use crate::error::Error;
use crate::fs::Fs;
use parking_lot::Mutex;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const NAME: &str = "BALLAST";
/// The size of the ballast file, which holds disk space for emergencies, is the disk reserve divided by this
/// number.
const PART: u64 = 4;
/// The ballast file, which holds disk space for emergencies, is restored to its full size once the free space
/// exceeds this multiple of the configured disk reserve.
const REFILL_RESERVES: u64 = 2;

/// The time after the ballast file, which holds disk space for emergencies, was released before it may grow
/// again into whatever space is free on a nearly full disk.
const USED_FOR: Duration = Duration::from_secs(60);

/// Tracks whether the ballast file, which holds disk space for emergencies, must be removed so that flushes
/// and compactions have the space to reclaim deleted data.
#[derive(Default)]
pub(crate) struct Ballast {
    is_release_requested: AtomicBool,
    last_released_at: Mutex<Duration>,
}

impl Ballast {
    /// Requests the removal of the ballast file (disk space held for emergencies), because data was deleted
    /// on a full disk. It is not removed earlier, because the program that is filling the disk would take
    /// that space too.
    pub(crate) fn want(&self) {
        self.is_release_requested.store(true, Relaxed);
    }

    /// Requests the removal of the ballast file (disk space held for emergencies) if a flush or compaction
    /// failed for lack of space. Otherwise the log would grow with every restart, and deletions would never
    /// free any space.
    pub(crate) fn want_after(&self, error: &Error) {
        if error.is_full() {
            self.want();
        }
    }

    /// Grows the ballast file, which holds disk space for emergencies, when there is plenty of free space. On a
    /// nearly full disk, removes it if that was requested, and otherwise lets it take the remaining space once
    /// `USED_FOR` has passed since the last removal.
    pub(crate) fn adjust(&self, fs: &dyn Fs, path: &Path, reserve_bytes: u64, free: u64, now: Duration) {
        let is_nearly_full = free < reserve_bytes / PART;
        if is_nearly_full {
            let mut last_released_at = self.last_released_at.lock();
            if self.is_release_requested.swap(false, Relaxed) {
                *last_released_at = now;
                release_if_short(fs, path, reserve_bytes);
            } else if free > 0 && now.saturating_sub(*last_released_at) >= USED_FOR {
                allocate_ballast(fs, path, reserve_bytes, free);
            }
        } else if free / REFILL_RESERVES > reserve_bytes {
            allocate_ballast(fs, path, reserve_bytes, free);
        }
    }
}

/// Removes the ballast file, which holds disk space for emergencies, if the disk is nearly full.
pub(crate) fn release_if_short(fs: &dyn Fs, path: &Path, reserve_bytes: u64) {
    let file = path.join(NAME);
    let is_short = fs.free_bytes(path).is_ok_and(|free| free < reserve_bytes / PART);
    if is_short && fs.exists(&file).unwrap_or(false) && fs.remove(&file).is_ok() {
        tracing::warn!(event = "disk_full", path = %path.display(), "the disk is full: released the ballast file so that deletes can proceed");
    }
}

/// Allocates free disk space to the ballast file, an emergency reserve, up to its usual size. Called on open,
/// because other programs may fill the disk at any time, and on close, because the next open must write a
/// manifest and a log segment before it may remove anything.
pub(crate) fn allocate_ballast_from_free_space(fs: &dyn Fs, path: &Path, reserve_bytes: u64) {
    if let Ok(free) = fs.free_bytes(path) {
        allocate_ballast(fs, path, reserve_bytes, free);
    }
}

fn allocate_ballast(fs: &dyn Fs, path: &Path, reserve_bytes: u64, free: u64) {
    let whole = reserve_bytes / PART;
    if whole > 0
        && let Err(error) = grow(fs, &path.join(NAME), whole, free)
    {
        tracing::debug!(%error, "cannot allocate the ballast file");
    }
}

/// Grows the file to `whole` bytes, or as far as the free space allows.
fn grow(fs: &dyn Fs, path: &Path, whole: u64, free: u64) -> std::io::Result<()> {
    let file = if fs.exists(path)? { fs.open(path, true)? } else { fs.create(path)? };
    let length = file.len()?;
    if length >= whole {
        return Ok(());
    }

    let target = whole.min(length + free);
    // On some file systems, not all of the space that is reported as free can be allocated.
    file.allocate(target).or_else(|_| file.allocate(length + (target - length) / 2))
}

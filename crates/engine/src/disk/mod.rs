//! The account of the disk, from which writes, flushes and compactions learn how much space they may use.
//!
//! ```text
//! │ tables, blob files and the log │ flush of the memtables │ spare │ reserve │
//!                                  └────────────────── free ──────────────────┘
//! ```
//!
//! Writes use only the spare space. As it shrinks, they are [paced](pace), memtables are flushed earlier so that
//! the log stays short, and less garbage justifies a compaction. The reserve is for deletions, and for the
//! compactions that turn them into free space.

mod claim;
mod loan;
mod pace;

pub use claim::SpaceClaim;
pub(crate) use loan::Loan;

use crate::error::{Error, Result};
use crate::options::Clock;
use crate::version::Files;
use pace::Pace;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The free space is measured whenever this part of the reserve has been written.
const MEASURED_PART: u64 = 32;
/// The interval at which refused writes measure the free space.
const MEASURED_EVERY: Duration = Duration::from_millis(100);
/// The part of the reserve that covers small memtables, for which a flush would free no log segment.
const UNFLUSHED_PART: u64 = 8;
/// A full disk accepts writes again when this part of the reserve is spare. Without this margin, each freed log
/// segment would end the state for a moment.
const RESUME_PART: u64 = 4;
/// Deletions leave this part of the reserve to the writes that the caller needs to make any progress.
const ESSENTIAL_PART: u64 = 64;
/// Space is short when less than this multiple of the reserve is spare.
const SHORT_RESERVES: u64 = 2;
/// The number of degrees of shortage. See [`Disk::ease`].
pub(crate) const EASE_MAX: u64 = 8;
/// The delay of a write that must wait for a flush.
const RETRY_AFTER: Duration = Duration::from_millis(20);

pub(crate) struct Disk {
    files: Arc<Files>,
    clock: Arc<dyn Clock>,
    path: PathBuf,
    reserve: u64,
    /// The size of the device.
    pub(crate) total_bytes: u64,
    /// The free space at the last measurement.
    free: AtomicU64,
    /// The same, plus the space that running flushes and compactions will give back.
    available: AtomicU64,
    /// The bytes written since the last measurement.
    unmeasured: AtomicU64,
    is_full: AtomicBool,
    /// Whether the last flush has failed for lack of space, so that waiting for one is pointless.
    flush_lacks_space: AtomicBool,
    measurement: Mutex<Measurement>,
    pace: Pace,
    claimed: claim::Claimed,
}

#[derive(Default)]
struct Measurement {
    at: Duration,
    /// The size of the files that running flushes and compactions have written.
    lent_bytes: u64,
}

impl Disk {
    /// Creates the account of the disk that holds `path`, and measures its free space. `reserve` is the number of bytes
    /// that ordinary writes must leave free. A size that is unknown counts as unlimited.
    pub(crate) fn new(files: &Arc<Files>, clock: &Arc<dyn Clock>, path: &Path, reserve: u64) -> Disk {
        let disk = Disk {
            files: Arc::clone(files),
            clock: Arc::clone(clock),
            path: path.to_owned(),
            reserve,
            total_bytes: files.fs.total_bytes(path).unwrap_or(u64::MAX),
            free: AtomicU64::new(u64::MAX),
            available: AtomicU64::new(u64::MAX),
            unmeasured: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
            flush_lacks_space: AtomicBool::new(false),
            measurement: Mutex::default(),
            pace: Pace::default(),
            claimed: claim::Claimed::default(),
        };
        disk.measure();
        disk
    }

    /// Measures the free space and returns it.
    pub(crate) fn measure(&self) -> u64 {
        self.measure_with(&mut self.measurement.lock())
    }

    /// Measures the free space and returns it. Also updates whether the disk is full, for which the space that
    /// running jobs and obsolete files will give back counts as available.
    fn measure_with(&self, measurement: &mut Measurement) -> u64 {
        // Obsolete files are counted first, so that one that is removed in between is not missed.
        let returning = measurement.lent_bytes + self.files.graveyard.obsolete_bytes();
        // If the free space is unknown, assume that there is enough. Otherwise the write itself will fail.
        let free = self.files.fs.free_bytes(&self.path).unwrap_or(u64::MAX);
        // A reader may keep obsolete files for a long time, so they cannot stand in for the whole reserve.
        let available = free.saturating_add(returning.min(self.reserve - self.reserve / 8));

        measurement.at = self.clock.monotonic();
        self.free.store(free, Relaxed);
        self.available.store(available, Relaxed);
        self.unmeasured.store(0, Relaxed);
        self.is_full.store(available < self.needed_bytes(), Relaxed);
        free
    }

    /// Returns the free space at the last measurement.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.free.load(Relaxed)
    }

    /// Returns the free space below which the disk counts as full.
    fn needed_bytes(&self) -> u64 {
        self.reserve.saturating_add(if self.is_full() { self.reserve / RESUME_PART } else { 0 })
    }

    /// Counts a write that was accepted. `unflushed` is the size of the memtables.
    pub(crate) fn charge(&self, bytes: u64, unflushed: u64) {
        self.unmeasured.fetch_add(bytes, Relaxed);
        if let Some(rate) = self.bytes_per_second(unflushed) {
            self.pace.charge(bytes, rate, self.clock.monotonic());
        }
    }

    /// Returns the rate to which writes are limited, if any.
    fn bytes_per_second(&self, unflushed: u64) -> Option<u64> {
        if self.is_full() {
            let usable = self.available.load(Relaxed).saturating_sub(self.reserve / 2);
            return Some(pace::rate_of_deletions(usable, self.reserve));
        }
        pace::rate_of_writes(self.spare_bytes(unflushed), self.reserve)
    }

    fn measure_if_due(&self) {
        let has_written_much = self.unmeasured.load(Relaxed) > self.reserve / MEASURED_PART;
        if has_written_much || self.is_full() {
            let mut measurement = self.measurement.lock();
            if has_written_much || self.clock.monotonic() >= measurement.at + MEASURED_EVERY {
                self.measure_with(&mut measurement);
            }
        }
    }

    /// Checks that there is space to log a write of `bytes`, and to flush it with the memtables of `unflushed` bytes.
    ///
    /// # Errors
    /// `Busy` if the write must wait for a flush, and `DiskFull` if waiting would not help.
    pub(crate) fn check_space(&self, bytes: u64, unflushed: u64) -> Result<()> {
        self.measure_if_due();
        if let Some(error) = self.out_of_space() {
            return Err(error);
        }

        let available = self.available.load(Relaxed);
        // The reserve itself covers a small amount of unflushed data.
        let needed_for =
            |bytes: u64| self.reserve.saturating_add(bytes.saturating_sub(self.reserve / UNFLUSHED_PART));
        // The write takes its space twice: in the log, and then in a table.
        let needed = needed_for(2 * bytes + unflushed);
        if available >= needed {
            return Ok(());
        }

        let flush_would_help = available >= needed_for(2 * bytes) && !self.flush_lacks_space.load(Relaxed);
        Err(if flush_would_help {
            Error::Busy { retry_after: RETRY_AFTER }
        } else {
            self.disk_full_error(needed)
        })
    }

    /// Makes a write wait for the flush of memtables of `unflushed` bytes, unless that cannot succeed.
    ///
    /// # Errors
    /// `Busy`.
    pub(crate) fn await_flush(&self, unflushed: u64) -> Result<()> {
        let can_flush = unflushed > 0 && !self.flush_lacks_space.load(Relaxed);
        if can_flush { Err(Error::Busy { retry_after: RETRY_AFTER }) } else { Ok(()) }
    }

    /// Checks that there is space to log a deletion. `log_bytes` returns the space that the log has already allocated.
    ///
    /// # Errors
    /// `DiskFull` if nearly all of the reserve is used up.
    pub(crate) fn check_reserve(&self, log_bytes: impl FnOnce() -> u64) -> Result<()> {
        self.measure_if_due();
        let essential = self.reserve / ESSENTIAL_PART;
        let free = self.free.load(Relaxed);
        if free < essential && free + log_bytes() < essential {
            Err(self.disk_full_error(essential))
        } else {
            Ok(())
        }
    }

    /// Checks that it is the turn of the next write.
    ///
    /// # Errors
    /// `Busy`.
    pub(crate) fn check_pace(&self, unflushed: u64) -> Result<()> {
        match self.bytes_per_second(unflushed) {
            Some(_) => self.pace.check(self.clock.monotonic()),
            None => Ok(()),
        }
    }

    /// Returns whether writes that add data are refused.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Returns the error that writes get while the disk is full.
    pub(crate) fn out_of_space(&self) -> Option<Error> {
        self.is_full().then(|| self.disk_full_error(self.needed_bytes()))
    }

    fn disk_full_error(&self, needed_bytes: u64) -> Error {
        Error::DiskFull {
            path: self.path.clone(),
            available_bytes: self.available.load(Relaxed),
            needed_bytes,
        }
    }

    /// Records whether a flush has failed for lack of space.
    pub(crate) fn note_flush(&self, lacked_space: bool) {
        self.flush_lacks_space.store(lacked_space, Relaxed);
    }

    /// Returns the space that is left beside the reserve once memtables of `unflushed` bytes are flushed.
    pub(crate) fn spare_bytes(&self, unflushed: u64) -> u64 {
        self.available.load(Relaxed).saturating_sub(self.reserve.saturating_add(unflushed))
    }

    /// Returns the size at which all memtables are flushed, because their log and their flush need the space.
    pub(crate) fn unflushed_bytes_max(&self) -> u64 {
        (self.spare_bytes(0) / 4).max(self.reserve / UNFLUSHED_PART / 2)
    }

    /// Rates the spare space on a scale from 0, on a full disk, to [`EASE_MAX`], which means that space is not short.
    pub(crate) fn ease(&self, unflushed: u64) -> u64 {
        if self.is_full() {
            return 0;
        }
        let degree_bytes = self.reserve.saturating_mul(SHORT_RESERVES) / EASE_MAX;
        self.spare_bytes(unflushed).checked_div(degree_bytes).map_or(EASE_MAX, |ease| ease.clamp(1, EASE_MAX))
    }

    /// Returns the space that one compaction should need at most. Writes continue during it, so it gets half of
    /// the spare space, or most of the reserve.
    pub(crate) fn step_bytes(&self, unflushed: u64) -> u64 {
        let of_reserve = self.available.load(Relaxed).min(self.reserve) / 4 * 3;
        (self.spare_bytes(unflushed) / 2).max(of_reserve)
    }
}

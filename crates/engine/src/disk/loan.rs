//! The space that a running flush or compaction has taken. It is borrowed, because the job frees at least as much
//! when it ends, so it does not make the disk count as full.

use super::{Disk, MEASURED_PART};
use crate::error::Result;
use std::sync::atomic::Ordering::Relaxed;

/// The least that is written between two measurements.
const MEASURED_BYTES_MIN: u64 = 64 << 10;

/// Ends when it is dropped, which must happen after the job's inputs have become obsolete.
pub(crate) struct Loan<'d> {
    disk: &'d Disk,
    bytes: u64,
    /// The free space at which the job gives up.
    kept_free: u64,
}

impl Disk {
    /// Lends all free space to a flush, which frees the log.
    pub(crate) fn lend_to_flush(&self) -> Loan<'_> {
        Loan { disk: self, bytes: 0, kept_free: 0 }
    }

    /// Lends space to a compaction, but keeps some for the log. How much a compaction needs is known only
    /// afterwards, and is little if its inputs are mostly garbage.
    pub(crate) fn lend_to_compaction(&self) -> Loan<'_> {
        let kept_free = (self.reserve / 8).min(self.free.load(Relaxed) / 4);
        Loan { disk: self, bytes: 0, kept_free }
    }
}

impl Loan<'_> {
    /// Returns how much the job may write before it must report again.
    pub(crate) fn interval_bytes(&self) -> u64 {
        (self.disk.reserve / MEASURED_PART / 2).max(MEASURED_BYTES_MIN)
    }

    /// Reports that the job has written `bytes` more. They count as lent, and so do not make the disk count as full,
    /// because the job frees its inputs when it ends.
    ///
    /// # Errors
    /// `DiskFull` if the job must give up, because less space is free than it has to leave.
    pub(crate) fn add(&mut self, bytes: u64) -> Result<()> {
        let mut measurement = self.disk.measurement.lock();
        measurement.lent_bytes += bytes;
        let interval = self.interval_bytes();
        // Measure the free space whenever the total passes a multiple of the interval.
        let is_due = (self.bytes + bytes) / interval > self.bytes / interval;
        self.bytes += bytes;

        if is_due && self.disk.measure_with(&mut measurement) < self.kept_free {
            return Err(self.disk.disk_full_error(self.bytes + self.disk.reserve));
        }
        Ok(())
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        let mut measurement = self.disk.measurement.lock();
        measurement.lent_bytes -= self.bytes;
        self.disk.measure_with(&mut measurement);
    }
}

//! Creates segments whose size follows the rate of writes and the free space, and returns the space that the log
//! has allocated in vain.
//!
//! A segment holds about four seconds of writes. The four syncs that a segment costs are therefore rare at any rate.

use super::Log;
use crate::error::Result;
use crate::options::WalRetention;
use crate::wal::core::SegmentRequest;
use crate::wal::segments::Prepared;
use std::sync::atomic::Ordering;

/// The size of a segment while little is written.
const QUIET_BYTES: u64 = 2 << 20;
/// A segment takes at most this part of the space that is free beyond the reserve.
const SPARE_PART: u64 = 16;
/// A segment may always take this part of the reserve, so that deletions can be logged on a full disk.
const RESERVE_PART: u64 = 64;
/// If a segment does not fit on the disk, its size is repeatedly divided by this number, down to `BYTES_MIN`.
const RETRY_PART: u64 = 16;
const BYTES_MIN: u64 = 8 << 10;
/// A sealed segment is truncated if this much of it is unused.
const TRUNCATED_BYTES_MIN: u64 = 256 << 10;

/// Returns whether a log that has recently written this much has segments of the smallest size.
pub(super) fn is_quiet(recent_bytes: u64) -> bool {
    recent_bytes <= QUIET_BYTES
}

impl Log {
    /// Prepares the next segment if that is due. See [`Core::begin_preparing`](crate::wal::core::Core).
    pub(crate) fn prepare(&self, eager: bool) {
        if !self.core.lock().begin_preparing(eager) {
            return;
        }

        let created = self.create_largest(self.usual_bytes(), BYTES_MIN);
        let failure = created.and_then(|segment| self.offer_durably(segment)).err();
        if let Some(error) = &failure {
            tracing::warn!(%error, "cannot prepare the next log segment: writes will be rejected when the current one is full");
        }
        self.core.lock().finish_preparing(failure);
    }

    /// Creates the segment that a record needs now. The switch to it will sync it, because the writer may hold
    /// latches.
    pub(super) fn allocate_for(&self, request: SegmentRequest) -> Result<()> {
        // The size at least doubles, so that a group that keeps growing causes few allocations.
        let wanted_bytes = request.needed_bytes + self.usual_bytes().max(request.forming_bytes);
        self.offer(self.create_largest(wanted_bytes, request.needed_bytes)?);
        Ok(())
    }

    /// Replaces segments that are far too large, because writes have become rare or the disk is filling up.
    pub(super) fn shrink(&self) {
        self.core.lock().forget_some_writes();
        let usual_bytes = self.usual_bytes();

        let oversized = self.core.lock().take_oversized(usual_bytes);
        if let Some(oversized) = oversized {
            oversized.remove(&*self.fs);
            self.prepare(true);
        }
        self.core.lock().leave_if_oversized(usual_bytes);
    }

    /// Truncates the sealed segments to their records. The newest segment must keep its length, which tells
    /// recovery that no record has been cut off.
    pub(super) fn truncate_sealed(&self) {
        let mut wasteful = Vec::new();
        {
            let mut segments = self.segments.lock();
            let newest = usize::from(segments.current_first.is_none());
            for segment in segments.sealed.iter_mut().rev().skip(newest) {
                // The end of a segment that recovery did not need is unknown.
                if segment.end > 0 && segment.file_bytes >= segment.end + TRUNCATED_BYTES_MIN {
                    segment.file_bytes = segment.end;
                    wasteful.push((segment.path.clone(), segment.end));
                }
            }
        }

        for (path, end) in wasteful {
            // A flush may have removed the segment in the meantime. After any other failure, a flush will.
            if let Err(error) = self.fs.open(&path, true).and_then(|file| file.set_len(end)) {
                tracing::debug!(path = %path.display(), %error, "cannot truncate a log segment");
            }
        }
    }

    /// Returns whether the device of the log has less space left than a flush would free, and little of it.
    pub(crate) fn needs_flush(&self) -> bool {
        let free_bytes = self.free_bytes.load(Ordering::Relaxed);
        if free_bytes >= self.reserve_bytes / 2 || self.retention == WalRetention::All {
            return false;
        }

        let sealed_bytes: u64 = self.segments.lock().sealed.iter().map(|segment| segment.file_bytes).sum();
        free_bytes < sealed_bytes
    }

    /// Returns the size of a segment that is created now.
    fn usual_bytes(&self) -> u64 {
        let free_bytes = self.fs.free_bytes(&self.dir).unwrap_or(u64::MAX);
        self.free_bytes.store(free_bytes, Ordering::Relaxed);

        let by_rate = self.core.lock().recent_bytes().max(QUIET_BYTES);
        let spare_bytes = free_bytes.saturating_sub(self.reserve_bytes);
        let by_space = (spare_bytes / SPARE_PART).max(self.reserve_bytes / RESERVE_PART);
        by_rate.min(by_space).min(self.segment_bytes).max(BYTES_MIN)
    }

    /// Creates a segment of `wanted_bytes` or, on a full disk, a smaller one of at least `needed_bytes`.
    fn create_largest(&self, wanted_bytes: u64, needed_bytes: u64) -> Result<Prepared> {
        let mut bytes = wanted_bytes;
        loop {
            match Prepared::create(&*self.fs, &self.dir, self.new_segment_id(), bytes) {
                Err(error) if error.is_full() && bytes > needed_bytes => {
                    bytes = (bytes / RETRY_PART).max(needed_bytes);
                }
                created => return created,
            }
        }
    }

    fn new_segment_id(&self) -> u64 {
        let mut segments = self.segments.lock();
        segments.next_id += 1;
        segments.next_id - 1
    }

    /// Syncs a segment before any record can depend on it, so that a failure does not poison the log.
    fn offer_durably(&self, mut segment: Prepared) -> Result<()> {
        let synced = segment.make_durable(&*self.fs);
        match synced {
            Ok(()) => self.offer(segment),
            Err(_) => segment.remove(&*self.fs),
        }
        synced
    }

    fn offer(&self, segment: Prepared) {
        let left_over = self.core.lock().offer(segment);
        if let Some(left_over) = left_over {
            left_over.remove(&*self.fs);
        }
    }
}

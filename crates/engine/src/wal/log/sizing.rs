//! Creates segments whose size follows the rate of writes and the free space, and returns the space that the log
//! has allocated in vain.
//!
//! A segment holds about four seconds of writes. The five syncs that a segment costs are therefore rare at any rate.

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
    /// Creates and syncs the next segment ahead of its use, unless there is one or another thread is creating it.
    /// Without `eager`, does so only if the current segment is half full and the last attempt did not fail. A failure
    /// is logged and remembered, so that admission rejects writes once the current segment is full.
    pub(crate) fn prepare_next_segment(&self, eager: bool) {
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

    /// Replaces the prepared and the current segment if they are far too large, because writes have become rare or the
    /// disk is filling up. Called in each round of maintenance, so it also decays the count of recent writes on which
    /// the usual size of a segment depends.
    pub(super) fn replace_oversized_segments(&self) {
        self.core.lock().forget_some_writes();
        let usual_bytes = self.usual_bytes();

        let oversized = self.core.lock().take_oversized(usual_bytes);
        if let Some(oversized) = oversized {
            oversized.remove(&*self.fs);
            let eager = true;
            self.prepare_next_segment(eager);
        }
        self.core.lock().leave_if_oversized(usual_bytes);
    }

    /// Truncates the sealed segments to their records. The newest segment must keep its length, which tells
    /// recovery that no record has been cut off.
    pub(super) fn truncate_sealed(&self) {
        let mut wasteful = Vec::new();
        {
            let mut segments = self.segments.lock();
            // Until the first write after opening, the newest segment is a sealed one.
            let newest_count = usize::from(segments.current_first.is_none());
            for segment in segments.sealed.iter_mut().rev().skip(newest_count) {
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

    /// Returns whether the log's device is short of space (less than half of the reserve is free), and a flush would
    /// help, because the sealed segments that it frees are larger than the free space.
    pub(crate) fn needs_flush(&self) -> bool {
        let free_bytes = self.free_bytes.load(Ordering::Relaxed);
        if free_bytes >= self.reserve_bytes / 2 || self.retention == WalRetention::All {
            return false;
        }

        let sealed_bytes: u64 = self.segments.lock().sealed.iter().map(|segment| segment.file_bytes).sum();
        free_bytes < sealed_bytes
    }

    /// Returns the size of a segment that is created now: about the writes of the last four seconds, within the limits
    /// of the free space and the settings. Measures the free space, and records it for `needs_flush` and `usage`.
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

    /// Syncs a new segment and offers it to the log as the next one, or removes it if the sync fails. No record depends
    /// on it yet, so such a failure does not poison the log.
    fn offer_durably(&self, mut segment: Prepared) -> Result<()> {
        let synced = segment.make_durable(&*self.fs);
        match synced {
            Ok(()) => self.offer(segment),
            Err(_) => segment.remove(&*self.fs),
        }
        synced
    }

    /// Makes `segment` the next one unless a better one exists, and removes the file of whichever is left over.
    fn offer(&self, segment: Prepared) {
        let left_over = self.core.lock().offer(segment);
        if let Some(left_over) = left_over {
            left_over.remove(&*self.fs);
        }
    }
}

//! Decides when the log needs another segment, and which prepared segment it keeps.

use super::Core;
use crate::error::Error;
use crate::wal::format::{self, HEADER_BYTES, RECORD_HEADER_BYTES};
use crate::wal::segments::Prepared;

/// The log is out of space when there is no next segment and less than the size of the current one divided by
/// this number is left.
const SHORT_PART: u64 = 8;
/// Each round of maintenance, of which there are two in a second, forgets this part of the recent writes.
const FORGOTTEN_PART: u64 = 8;
/// A segment is given up when its free space exceeds this multiple of the usual size of a segment.
const OVERSIZED_FACTOR: u64 = 4;

/// A request for a segment that can take the forming group with one more record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::wal) struct SegmentRequest {
    /// The smallest size that suffices.
    pub(in crate::wal) needed_bytes: u64,
    /// The size of the forming group without the record.
    pub(in crate::wal) forming_bytes: u64,
}

impl Prepared {
    fn fits(&self, group_bytes: usize) -> bool {
        segment_bytes_for(group_bytes) <= self.bytes
    }
}

fn segment_bytes_for(group_bytes: usize) -> u64 {
    HEADER_BYTES as u64 + format::aligned(group_bytes as u64)
}

impl Core {
    /// Returns the segment that must be created before a record of this size can join the group that is being formed,
    /// or `None` if the group would still fit into the current segment or the prepared one. A group never spans
    /// segments.
    pub(super) fn segment_needed_for(&self, record_bytes: usize) -> Option<SegmentRequest> {
        let group_bytes = self.forming.len() + RECORD_HEADER_BYTES + record_bytes;
        let fits_current = format::aligned(group_bytes as u64) <= self.room_bytes;
        if fits_current || self.ready.as_ref().is_some_and(|ready| ready.fits(group_bytes)) {
            return None;
        }

        let needed_bytes = segment_bytes_for(group_bytes);
        Some(SegmentRequest { needed_bytes, forming_bytes: self.forming.len() as u64 })
    }

    /// Returns the bytes that were written in about the last four seconds.
    pub(in crate::wal) fn recent_bytes(&self) -> u64 {
        self.recent_bytes
    }

    /// Returns whether the caller should prepare the next segment, and then call [`Core::finish_preparing`].
    ///
    /// Leaders (`eager` is false) prepare one only if the current segment is half full and the last attempt did
    /// not fail. The background thread does so earlier, and retries.
    pub(in crate::wal) fn begin_preparing(&mut self, eager: bool) -> bool {
        let is_due = eager || self.room_bytes < self.current_bytes / 2 && self.unavailable.is_none();
        let begins = is_due && self.ready.is_none() && !self.preparing && self.poisoned.is_none();
        self.preparing |= begins;
        begins
    }

    /// Ends the work that [`Core::begin_preparing`] has assigned. `failure` is the reason why no segment was made.
    pub(in crate::wal) fn finish_preparing(&mut self, failure: Option<Error>) {
        self.preparing = false;
        // The failure does not matter if a writer has created a segment in the meantime.
        self.unavailable = if self.ready.is_none() { failure } else { None };
    }

    /// Makes `segment` the next one, unless a better one exists. Returns the segment that is left over.
    ///
    /// Only a larger segment can replace the next one, in which the forming group may have reserved its space.
    pub(in crate::wal) fn offer(&mut self, segment: Prepared) -> Option<Prepared> {
        // Recovery takes the segment with the highest id for the newest.
        let is_overtaken = segment.id < self.current_id;
        if is_overtaken || self.ready.as_ref().is_some_and(|ready| ready.bytes >= segment.bytes) {
            return Some(segment);
        }

        self.unavailable = None;
        self.ready.replace(segment)
    }

    /// Takes the next segment for the group that is about to be written.
    pub(super) fn switch_segment(&mut self) -> Prepared {
        let next = self.ready.take().expect("a record is pushed only if a segment has space for it");
        self.current_id = next.id;
        self.current_bytes = next.bytes;
        self.room_bytes = next.bytes - HEADER_BYTES as u64;
        next
    }

    /// Lets the recent writes fade. Called once in each round of maintenance.
    pub(in crate::wal) fn forget_some_writes(&mut self) {
        self.recent_bytes -= self.recent_bytes.div_ceil(FORGOTTEN_PART);
    }

    /// Takes the next segment away if it is far larger than `usual_bytes` and no group needs it.
    pub(in crate::wal) fn take_oversized(&mut self, usual_bytes: u64) -> Option<Prepared> {
        let is_needed = self.needs_switch();
        self.ready.take_if(|ready| !is_needed && ready.bytes / OVERSIZED_FACTOR > usual_bytes)
    }

    /// Leaves the current segment if it is far larger than `usual_bytes`.
    pub(in crate::wal) fn leave_if_oversized(&mut self, usual_bytes: u64) {
        if self.current_bytes / OVERSIZED_FACTOR > usual_bytes {
            self.rotate();
        }
    }

    /// Makes the next group or marker go to a new segment, if one is ready for it.
    pub(in crate::wal) fn rotate(&mut self) {
        if self.ready.as_ref().is_some_and(|ready| ready.fits(self.forming.len())) {
            self.room_bytes = 0;
            self.marker_due = true;
        }
    }

    /// Returns the error if the log is nearly out of space: the disk has no space for the next segment, and
    /// the current one is nearly full.
    pub(in crate::wal) fn out_of_space(&self) -> Option<Error> {
        let is_short = self.room_bytes <= self.current_bytes / SHORT_PART;
        self.unavailable.clone().filter(|error| error.is_full() && is_short)
    }

    /// Returns the space that the log has allocated and not yet used.
    pub(in crate::wal) fn unused_bytes(&self) -> u64 {
        self.room_bytes + self.ready_bytes()
    }

    /// Returns the size of the next segment, or 0 if there is none.
    pub(in crate::wal) fn ready_bytes(&self) -> u64 {
        self.ready.as_ref().map_or(0, |ready| ready.bytes)
    }
}

//! Group commit as a state machine without I/O. It buffers records, forms the next group, and decides which
//! waiters are done once a group is written.
//!
//! [`Log`](super::Log) protects it with one briefly held lock.

mod leading;
mod next_segment;

pub(super) use leading::{GroupWrite, LogSync, Work};
pub(super) use next_segment::SegmentRequest;

use super::format::{self, GROUP_HEADER_BYTES, RECORD_HEADER_BYTES};
use super::segments::Prepared;
use super::waiters::{Ticket, Waiters};
use crate::error::{Error, Result};
use crate::types::{Durability, Sequence};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

/// The retry delay after `Busy`. A sync takes only a fraction of this time.
const RETRY_AFTER: Duration = Duration::from_millis(5);

/// The maximum size of a group, whose length must fit into 32 bits.
pub(super) const GROUP_BYTES_MAX: usize = u32::MAX as usize - 4096;

/// The state of the log that its lock protects.
#[derive(Debug)]
pub(super) struct Core {
    /// The maximum size of a commit group, and thus of a record. A record whose writer cannot retry is exempt
    /// from this limit.
    buffer_bytes_max: usize,
    /// The group that is being formed: space for its header, followed by records.
    forming: Vec<u8>,
    /// The buffer of the previous group, kept for reuse.
    spare: Vec<u8>,
    /// The sequence that the next operation gets.
    next: Sequence,
    written: Sequence,
    synced: Sequence,
    acknowledged: Sequence,
    /// The highest sequences that a caller needs to be only written, and to be synced.
    write_wanted: Sequence,
    sync_wanted: Sequence,
    /// The last sequence in the forming group that requested only `Written` durability.
    last_requesting_written: Sequence,
    /// Whether a thread is writing a group.
    is_writing: bool,
    /// Whether a thread is syncing a segment, or will do so once it has written its group.
    is_syncing: bool,
    /// The size of the groups that were taken since the last sync began.
    unsynced_bytes: u64,
    /// The free bytes in the current segment, or 0 before the first segment.
    room_bytes: u64,
    /// The id and the size of the current segment, or 0 before the first segment.
    current_id: u64,
    current_bytes: u64,
    /// The next segment. It has space for the forming group, unless the current segment does.
    ready: Option<Prepared>,
    /// The bytes that were written in about the last four seconds.
    recent_bytes: u64,
    /// Whether a thread is preparing the next segment ahead of its use.
    preparing: bool,
    /// The reason why the last attempt to prepare a segment failed.
    unavailable: Option<Error>,
    /// Whether a group was written after the last marker, which is an empty group that records on disk that
    /// all earlier groups are durable.
    marker_due: bool,
    /// The log's next sequence at the last idle check. If it is unchanged at the following check, the log is
    /// idle.
    next_at_idle_check: Sequence,
    poisoned: Option<Arc<str>>,
    closed: bool,
    waiters: Waiters,
}

/// The result of [`Core::push`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Pushed {
    /// The record was added, and begins at this sequence.
    At(Sequence),
    /// The record was not added, because no segment has space for it.
    NeedsSegment(SegmentRequest),
}

/// The result of polling the log for a commit.
pub(super) enum PollOutcome {
    /// The wait is over.
    Done(Result<()>),
    /// The caller must write or sync the log itself.
    Lead,
    /// Another thread is writing or syncing; the caller's waker is registered.
    Wait,
}

/// The written, synced and acknowledged sequences.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Watermarks {
    pub(super) written: Sequence,
    pub(super) synced: Sequence,
    pub(super) acknowledged: Sequence,
}

impl Core {
    /// Creates the state of a log whose next sequence is `next` (at least 1). All earlier sequences are
    /// durable.
    pub(super) fn new(buffer_bytes_max: usize, next: Sequence) -> Core {
        let last = next - 1;
        Core {
            buffer_bytes_max,
            forming: vec![0; GROUP_HEADER_BYTES],
            spare: vec![0; GROUP_HEADER_BYTES],
            next,
            written: last,
            synced: last,
            acknowledged: last,
            write_wanted: last,
            sync_wanted: last,
            last_requesting_written: 0,
            is_writing: false,
            is_syncing: false,
            unsynced_bytes: 0,
            room_bytes: 0,
            current_id: 0,
            current_bytes: 0,
            ready: None,
            recent_bytes: 0,
            preparing: false,
            unavailable: None,
            marker_due: false,
            next_at_idle_check: next,
            poisoned: None,
            closed: false,
            waiters: Waiters::default(),
        }
    }

    /// Adds a record to the forming group. Its space on disk is reserved before a sequence is assigned. `admitted`
    /// means that the writer cannot retry; such a record may be larger than the buffer. Returns `NeedsSegment`, and
    /// adds nothing, if the caller must first create a segment.
    pub(super) fn push(
        &mut self,
        record: &[u8],
        operations: u64,
        durability: Durability,
        admitted: bool,
    ) -> Result<Pushed> {
        self.check_open()?;
        let operations = checked_operation_count(record, operations)?;
        self.check_buffer(record.len(), admitted)?;
        if let Some(request) = self.segment_needed_for(record.len()) {
            return Ok(Pushed::NeedsSegment(request));
        }

        let first = self.next;
        format::append_record(&mut self.forming, record, operations);
        self.next += u64::from(operations);

        let last = self.next - 1;
        // A record counts as acknowledged once it has its durability: at once, after the group's write, or after its
        // sync.
        match durability {
            Durability::Buffered => self.acknowledged = self.acknowledged.max(last),
            Durability::Written => self.last_requesting_written = last,
            Durability::Synced => {}
        }
        self.want(last, durability);
        Ok(Pushed::At(first))
    }

    fn check_open(&self) -> Result<()> {
        match &self.poisoned {
            Some(reason) => Err(Error::Poisoned { reason: reason.to_string() }),
            None if self.closed => Err(Error::Closed),
            None => Ok(()),
        }
    }

    /// Checks that a record of this size fits into the buffer. If `admitted` is set, the writer cannot retry,
    /// and the record may be larger than the buffer. Such a record joins the forming commit group if that
    /// group is within its limit.
    fn check_buffer(&self, record_bytes: usize, admitted: bool) -> Result<()> {
        let limit = self.buffer_bytes_max;
        let bytes_with_header = RECORD_HEADER_BYTES + record_bytes;

        let is_large = GROUP_HEADER_BYTES + bytes_with_header > limit;
        // The forming group may already hold `limit` bytes, and its total length must fit into 32 bits.
        let large_bytes_max = if admitted { GROUP_BYTES_MAX - limit } else { 0 };
        if is_large && bytes_with_header > large_bytes_max {
            return Err(Error::TooLarge {
                what: "log record",
                size: record_bytes as u64,
                limit: large_bytes_max.max(limit) as u64,
                setting: "wal buffer_bytes_max",
            });
        }

        let forming_bytes = self.forming.len();
        let is_full =
            if is_large { forming_bytes > limit } else { forming_bytes + bytes_with_header > limit };
        if is_full { Err(Error::Busy { retry_after: RETRY_AFTER }) } else { Ok(()) }
    }

    /// Checks that a record would fit, with space to spare for other writers that check at the same time. If the buffer
    /// is more than half full, requests that it be written and fails with `Busy`. Also fails if the current segment is
    /// full and the next one could not be created.
    pub(super) fn admission(&mut self) -> Result<()> {
        self.check_open()?;
        if self.request_write_if_half_full() {
            return Err(Error::Busy { retry_after: RETRY_AFTER });
        }

        match &self.unavailable {
            Some(error) if self.segment_needed_for(0).is_some() => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// Records that a caller is waiting for `sequence` to reach `durability`.
    pub(super) fn want(&mut self, sequence: Sequence, durability: Durability) {
        debug_assert!(sequence < self.next, "sequence {sequence} has not been assigned yet");
        match durability {
            Durability::Buffered => {}
            Durability::Written => self.write_wanted = self.write_wanted.max(sequence),
            Durability::Synced => self.sync_wanted = self.sync_wanted.max(sequence),
        }
    }

    /// Returns whether the log buffer is more than half full, and if so requests that it be written to the
    /// file.
    pub(super) fn request_write_if_half_full(&mut self) -> bool {
        let half_full = self.forming.len() > self.buffer_bytes_max / 2;
        if half_full {
            self.want(self.last(), Durability::Written);
        }
        half_full
    }

    /// Returns the last assigned sequence.
    pub(super) fn last(&self) -> Sequence {
        self.next - 1
    }

    /// Returns `Some(Ok)` once `sequence` has reached `durability`, `Some(Err)` if it never will because the log
    /// has failed ("poisoned"), and otherwise `None`. `Buffered` needs no wait unless the log has failed. A success
    /// also advances `acknowledged`, the sequence up to which readers still see writes after a failure.
    pub(super) fn outcome(&mut self, sequence: Sequence, durability: Durability) -> Option<Result<()>> {
        let reached = match durability {
            Durability::Buffered => self.acknowledged.max(self.written),
            Durability::Written => self.written,
            Durability::Synced => self.synced,
        };

        let needs_no_wait = durability == Durability::Buffered && self.poisoned.is_none();
        if sequence <= reached || needs_no_wait {
            self.acknowledged = self.acknowledged.max(sequence.min(reached));
            return Some(Ok(()));
        }

        self.poisoned.as_ref().map(|reason| Err(Error::Poisoned { reason: reason.to_string() }))
    }

    /// Polls for a waiting caller, which is either done, told to lead, or registered to be woken. A caller
    /// that must lead is running or about to poll again, so it needs no waiter slot. If it already has one it
    /// keeps it, so that [`Core::forget`] can pass the leadership on.
    ///
    /// To lead means to write or sync the log for all waiting callers. `ticket` identifies the caller's waiter
    /// slot; it is set when the caller first has to wait, and cleared when it is done.
    pub(super) fn look(
        &mut self,
        sequence: Sequence,
        durability: Durability,
        ticket: &mut Option<Ticket>,
        waker: impl FnOnce() -> Waker,
    ) -> PollOutcome {
        if let Some(result) = self.outcome(sequence, durability) {
            if let Some(ticket) = ticket.take() {
                self.waiters.remove(ticket);
            }
            return PollOutcome::Done(result);
        }

        self.want(sequence, durability);
        if self.needs_leader(durability) {
            return PollOutcome::Lead;
        }

        match *ticket {
            Some(ticket) => self.waiters.update(ticket, &waker()),
            None => *ticket = Some(self.waiters.insert(sequence, durability, &waker())),
        }
        PollOutcome::Wait
    }

    /// Removes the waiter of a commit that was dropped. If that waiter had been woken to lead the next group
    /// commit, another one is woken instead.
    pub(super) fn forget(&mut self, ticket: Ticket, wakers: &mut Vec<Waker>) {
        self.waiters.remove(ticket);
        self.nominate(wakers);
    }

    /// Marks the log's state on disk as unknown. Nothing more is written, and all callers get the error.
    pub(super) fn poison(&mut self, reason: &str, wakers: &mut Vec<Waker>) {
        self.poisoned.get_or_insert_with(|| Arc::from(reason));
        self.waiters.take_done(|_, _| true, wakers);
    }

    /// Returns the reason why the log is poisoned, if it is.
    pub(super) fn poisoned(&self) -> Option<Arc<str>> {
        self.poisoned.clone()
    }

    /// Rejects all further pushes.
    pub(super) fn close(&mut self) {
        self.closed = true;
    }

    /// Returns the sequences up to which the log is written, synced and acknowledged.
    pub(super) fn watermarks(&self) -> Watermarks {
        Watermarks { written: self.written, synced: self.synced, acknowledged: self.acknowledged }
    }

    /// Returns whether nothing was pushed since the previous call.
    pub(super) fn was_idle(&mut self) -> bool {
        let was_idle = self.next_at_idle_check == self.next;
        self.next_at_idle_check = self.next;
        was_idle
    }
}

/// Checks that a record has at least as many bytes as operations. Recovery relies on this when it searches
/// for groups.
fn checked_operation_count(record: &[u8], operations: u64) -> Result<u32> {
    match u32::try_from(operations) {
        Ok(count) if count > 0 && operations <= record.len() as u64 => Ok(count),
        _ => Err(Error::Invalid(format!(
            "a log record of {} bytes with {operations} operations",
            record.len()
        ))),
    }
}

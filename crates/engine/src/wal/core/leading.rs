//! Decides which thread writes the next group, and which syncs the log.
//!
//! These are two roles, and each has one holder at a time. Groups can be written during a sync, so a `Written`
//! commit waits for a sync only when the segment is full. Two syncs never overlap: the operating system may report a
//! failure to only one of them, and the other would then acknowledge data that was lost.

use super::Core;
use crate::error::Result;
use crate::mutations::{Mutation, has_test_mutation};
use crate::types::{Durability, Sequence};
use crate::wal::format::{self, GROUP_HEADER_BYTES};
use crate::wal::segments::Prepared;
use std::task::Waker;

/// The maximum capacity that a buffer keeps for the next group. Any excess is freed after a large group.
const SPARE_BYTES_MAX: usize = 4 << 20;

/// The amount of unsynced data at which the background thread syncs early. A segment switch, during which no group can
/// be written, then has little left to sync.
const UNSYNCED_BYTES_MAX: u64 = 2 << 20;

/// The I/O that a leader must perform, in this order. It reports each part as soon as that is done.
#[derive(Debug)]
pub(in crate::wal) struct Work {
    pub(in crate::wal) write: Option<GroupWrite>,
    pub(in crate::wal) sync: Option<LogSync>,
}

/// A group to write.
#[derive(Debug)]
pub(in crate::wal) struct GroupWrite {
    /// The group, with its header still to be filled in.
    pub(in crate::wal) group: Vec<u8>,
    /// The group's first sequence.
    pub(in crate::wal) first: Sequence,
    last: Sequence,
    /// The sequence up to which the log is already durable.
    pub(in crate::wal) durable_seq: Sequence,
    /// Whether the group begins a new segment. The switch syncs the current one.
    pub(in crate::wal) switch: bool,
    /// The new segment, until the leader takes it.
    pub(in crate::wal) segment: Option<Prepared>,
    /// Whether the leader keeps the role of syncing after this write.
    is_followed_by_sync: bool,
    last_requesting_written: Sequence,
}

/// A sync of the current segment.
#[derive(Debug)]
pub(in crate::wal) struct LogSync {
    /// The last sequence that is written before the sync begins.
    last: Sequence,
    is_for_marker: bool,
}

impl Core {
    /// Returns whether a caller that waits for `durability` has I/O to perform now.
    pub(super) fn needs_leader(&self, durability: Durability) -> bool {
        if durability == Durability::Synced { self.can_sync() } else { self.can_write() }
    }

    fn can_write(&self) -> bool {
        let awaits_switch =
            self.is_syncing && self.needs_switch() && !has_test_mutation(Mutation::SwitchDuringSync);
        self.write_wanted > self.written && !self.is_writing && !awaits_switch && self.poisoned.is_none()
    }

    /// A sync does not wait for a write in progress, because there may always be one.
    fn can_sync(&self) -> bool {
        let has_data = !self.is_writing || self.written > self.synced;
        let is_free = !self.is_syncing || has_test_mutation(Mutation::SyncsOverlap) && !self.is_writing;
        self.sync_wanted > self.synced && is_free && has_data && self.poisoned.is_none()
    }

    pub(super) fn needs_switch(&self) -> bool {
        format::aligned(self.forming.len() as u64) > self.room_bytes
    }

    /// Returns whether a thread is writing or syncing.
    pub(in crate::wal) fn has_leader(&self) -> bool {
        self.is_writing || self.is_syncing
    }

    /// Returns whether the background thread should sync the log before its next turn.
    pub(in crate::wal) fn has_much_unsynced(&self) -> bool {
        self.unsynced_bytes >= UNSYNCED_BYTES_MAX
    }

    /// Makes the calling thread a leader and returns its I/O, if there is any that it can do now. That includes a
    /// sync only if `durability` is `Synced`.
    ///
    /// A leader writes the buffered records as one group, or syncs the log, on behalf of all waiting callers.
    /// Writing and syncing are two roles, each with one holder at a time.
    pub(in crate::wal) fn begin(&mut self, durability: Durability) -> Option<Work> {
        if durability == Durability::Synced && self.can_sync() {
            let has_group = !self.is_writing && self.forming.len() > GROUP_HEADER_BYTES;
            let is_followed_by_sync = true;
            let write = if has_group { Some(self.take_group(is_followed_by_sync)) } else { None };

            let last = write.as_ref().map_or(self.written, |write| write.last);
            let is_for_marker = false;
            return Some(Work { write, sync: Some(self.take_sync(last, is_for_marker)) });
        }

        if !self.can_write() {
            return None;
        }
        let is_followed_by_sync = false;
        Some(Work { write: Some(self.take_group(is_followed_by_sync)), sync: None })
    }

    /// Assigns the calling thread the write and sync of a marker: a group without records that records on disk that the
    /// previous group is durable. Returns `None` unless a marker is due and fits, everything is synced, and no other
    /// thread is writing or syncing.
    pub(in crate::wal) fn begin_marker(&mut self) -> Option<Work> {
        let all_synced = self.synced == self.last();
        let fits = self.room_bytes >= GROUP_HEADER_BYTES as u64 || self.ready.is_some();
        if self.has_leader() || self.poisoned.is_some() || !self.marker_due || !all_synced || !fits {
            return None;
        }

        self.marker_due = false;
        let is_followed_by_sync = true;
        let write = self.take_group(is_followed_by_sync);
        let is_for_marker = true;
        let sync = self.take_sync(self.synced, is_for_marker);
        Some(Work { write: Some(write), sync: Some(sync) })
    }

    /// Takes the buffered log records as the next group to write, and gives the caller the role of writing. Reserves
    /// their space in the current segment, or switches to the next one if they do not fit. A switch syncs, so it
    /// takes the role of syncing too.
    fn take_group(&mut self, is_followed_by_sync: bool) -> GroupWrite {
        let switch = self.needs_switch();
        let group = std::mem::replace(&mut self.forming, std::mem::take(&mut self.spare));
        self.forming.resize(GROUP_HEADER_BYTES, 0);

        let mut segment = None;
        if switch {
            segment = Some(self.switch_segment());
            self.is_syncing = true;
            self.unsynced_bytes = 0;
        }

        self.room_bytes -= format::aligned(group.len() as u64);
        self.unsynced_bytes += group.len() as u64;
        self.recent_bytes += group.len() as u64;
        self.is_writing = true;

        GroupWrite {
            group,
            first: self.written + 1,
            last: self.last(),
            durable_seq: self.synced,
            switch,
            segment,
            is_followed_by_sync,
            last_requesting_written: self.last_requesting_written,
        }
    }

    fn take_sync(&mut self, last: Sequence, is_for_marker: bool) -> LogSync {
        self.is_syncing = true;
        self.unsynced_bytes = 0;
        LogSync { last, is_for_marker }
    }

    /// Records the result of a write. Fills `wakers` with all callers whose wait is over, and with those that must
    /// lead next.
    pub(in crate::wal) fn finish_write(
        &mut self,
        write: GroupWrite,
        result: Result<()>,
        wakers: &mut Vec<Waker>,
    ) {
        self.is_writing = false;
        // A switch to a new segment has also held the role of syncing. Release it, unless this leader syncs next.
        self.is_syncing &= !write.switch || write.is_followed_by_sync;
        if self.poison_on_error(result, wakers) {
            return;
        }

        // New records call for a marker, an empty group that will later prove on disk that they are durable.
        self.marker_due |= write.last > self.written;
        self.written = write.last;
        // The records that asked only for `Written` durability now have it.
        self.acknowledged = self.acknowledged.max(write.last_requesting_written);
        // The switch has synced the previous segment, which holds all earlier records.
        if write.switch {
            self.synced = self.synced.max(write.first - 1);
        }

        // Keep the buffer for a later group.
        self.spare = write.group;
        self.spare.clear();
        self.spare.shrink_to(SPARE_BYTES_MAX);
        self.wake_waiters(wakers);
    }

    /// Records the result of a sync of the log. Fills `wakers` with all callers whose wait is over, and with those that
    /// must write or sync next.
    pub(in crate::wal) fn finish_sync(
        &mut self,
        sync: &LogSync,
        result: Result<()>,
        wakers: &mut Vec<Waker>,
    ) {
        self.is_syncing = false;
        if self.poison_on_error(result, wakers) {
            return;
        }

        // A marker, which is an empty group, will record this sync on disk. The sync of a marker needs no further one.
        self.marker_due |= !sync.is_for_marker;
        // Groups that were written during the sync may not be covered by it.
        let last = if has_test_mutation(Mutation::SyncCoversLaterWrites) { self.written } else { sync.last };
        self.synced = self.synced.max(last);
        self.wake_waiters(wakers);
    }

    /// Poisons the log if `result` is an error, and returns whether it is poisoned. All waiters have then received
    /// the error, and the written and synced sequences must not advance.
    fn poison_on_error(&mut self, result: Result<()>, wakers: &mut Vec<Waker>) -> bool {
        if let Err(error) = result {
            self.poison(&error.to_string(), wakers);
        }
        self.poisoned.is_some()
    }

    /// Adds to `wakers` the callers whose writes have reached their durability, and counts those writes as
    /// acknowledged. Also adds a waiting caller for each write or sync that needs a leader.
    fn wake_waiters(&mut self, wakers: &mut Vec<Waker>) {
        self.acknowledged = self.acknowledged.max(self.synced);

        let written = self.written;
        let synced = self.synced;
        let acknowledged = &mut self.acknowledged;
        let acknowledge_if_done = |sequence: Sequence, durability| {
            let done = match durability {
                Durability::Buffered => true,
                Durability::Written => sequence <= written,
                Durability::Synced => sequence <= synced,
            };
            if done {
                *acknowledged = sequence.max(*acknowledged);
            }
            done
        };

        self.waiters.take_done(acknowledge_if_done, wakers);
        self.nominate(wakers);
    }

    /// Wakes a waiting caller for each role that needs a leader.
    pub(super) fn nominate(&self, wakers: &mut Vec<Waker>) {
        for durability in [Durability::Synced, Durability::Written] {
            if self.needs_leader(durability) && !has_test_mutation(Mutation::NoLeaderNominated) {
                wakers.extend(self.waiters.any_waiting(durability).cloned());
            }
        }
    }
}

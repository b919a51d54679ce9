//! Pausing writes, so that a backup can take a consistent cut of all groups at a moment when none accepts
//! writes.

use crate::outbox::Outbox;
use crate::replica::ShardReplica;
use kvorum_sync::{Epoch, Moment, OpId};

/// A pause of writes, for a consistent cut of all groups.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pause {
    /// The time until which proposals are refused.
    until: Option<Moment>,
    /// The op id from which history must be retained, and the time at which that need expires.
    keeps: Option<(OpId, Moment)>,
}

impl Pause {
    pub(super) fn is_on(&self) -> bool {
        self.until.is_some()
    }

    /// Returns the op id from which history must be retained for a backup. The tree's GC watermark must not
    /// pass it.
    pub(super) fn lowest_needed(&mut self, now: Moment) -> OpId {
        self.keeps = self.keeps.filter(|(_, until)| now < *until);
        self.keeps.map_or(OpId::MAX, |(op, _)| op)
    }
}

impl ShardReplica {
    /// Refuses proposals until `until`, or until [`ShardReplica::resume`] is called. Returns the epoch that
    /// this replica leads. If it is not the leader, does nothing and returns `None`.
    pub fn pause(&mut self, until: Moment) -> Option<Epoch> {
        let epoch = self.next_op()?.epoch();
        self.pause.until = Some(until);
        Some(epoch)
    }

    /// Accepts proposals again. Returns whether the replica has accepted none since [`ShardReplica::pause`].
    pub fn resume(&mut self, now: Moment, out: &mut Outbox) -> bool {
        let was_on = self.pause.until.take().is_some_and(|until| now < until);
        out.capacity = true;
        was_on && self.leads()
    }

    /// Ends a pause whose deadline has passed.
    pub(super) fn resume_if_expired(&mut self, now: Moment, out: &mut Outbox) {
        if self.pause.until.is_some_and(|until| now >= until) {
            self.resume(now, out);
        }
    }

    /// Keeps the group readable as of op id `from` until `until`.
    pub fn keep_history(&mut self, from: OpId, until: Moment) {
        self.pause.keeps = Some((from, until));
    }

    /// Stops retaining old versions for a backup that has ended before its checkpoint.
    pub fn forget_backup(&mut self) {
        self.pause.keeps = None;
    }

    /// Releases the history retained by `keep_history`. Returns whether the group was still readable as of
    /// `from`.
    pub fn release_history(&mut self, from: OpId) -> bool {
        self.pause.keeps = None;
        self.floors.history() <= from
    }
}

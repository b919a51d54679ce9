//! Scheduling of a replica's disk jobs: issues them, one of each kind at a time, and processes their results.

use crate::jobs::{Job, JobDone, JobResult, Repeat, RunningJobs};
use crate::outbox::{Outbox, Send};
use crate::replica::ShardReplica;
use crate::wire::ShardMessage;
use crate::write_set::Payload;
use kvorum_sync::{Message, Moment};

/// The maximum number of writes that one job reads back for resending. The replication state machine requests
/// the others again later.
const REPEATS_MAX: usize = 256;

impl ShardReplica {
    /// Returns a handle that shows when this replica's jobs have ended after it has been dropped.
    pub fn running_jobs(&self) -> RunningJobs {
        RunningJobs::of(&self.issuer)
    }

    /// Issues jobs for the pending disk work: for outgoing and incoming transfers, and to read back the values of writes
    /// that must be resent (`repeats`).
    pub(super) fn start_jobs(&mut self, out: &mut Outbox) {
        if self.halted.is_some() {
            return;
        }

        self.start_serving(out);
        self.start_receiving(out);

        // While a job is reading writes for resending, drop further ones. The replication state machine requests
        // them again.
        if self.repeating {
            self.repeats.clear();
        } else if !self.repeats.is_empty() {
            self.repeating = true;
            let mut writes = std::mem::take(&mut self.repeats);
            writes.truncate(REPEATS_MAX);
            out.jobs.push(Job::repeat(&self.issuer, self.trees.clone(), writes));
        }
    }

    /// Processes the result of a finished disk job: a piece read for an outgoing transfer, values read for
    /// resending, or received data that was stored.
    pub(super) fn job_done(&mut self, now: Moment, done: JobDone, out: &mut Outbox) {
        match done.result {
            JobResult::Read { transfer, source, piece } => {
                self.piece_was_read(now, transfer, source, piece, out);
            }
            JobResult::Ended => {}
            JobResult::Repeat(writes) => {
                self.repeating = false;
                self.resend(writes, out);
            }
            JobResult::Receive(received) => self.receive_job_done(now, received, out),
        }

        self.feed_queued(now, out);
    }

    /// Passes to the replication state machine the inputs that a job's result has queued, which would
    /// otherwise wait for the next step.
    fn feed_queued(&mut self, now: Moment, out: &mut Outbox) {
        if let Some((input, attached)) = self.queued_inputs.pop_front() {
            self.feed(now, input, attached, out);
        }
    }

    /// Resends the writes whose values a job has read, if this replica still leads their epoch.
    fn resend(&self, writes: Vec<(Repeat, Payload)>, out: &mut Outbox) {
        let epoch = self.replica.epoch();
        for ((to, lane, message), payload) in writes {
            let is_current =
                matches!(&message, Message::Write { epoch: write_epoch, .. } if *write_epoch == epoch);
            if is_current && self.leads() {
                let message =
                    ShardMessage { message, payload: payload.bytes().clone(), origin: self.group.origin };
                out.sends.push(Send { to, lane, message });
            }
        }
    }
}

//! `ShardReplica`: its state, and the processing of its inputs.

use crate::ack_watch::AckWatcher;
use crate::attachment::Attachment;
use crate::config::ReplicaConfig;
use crate::entry_cache::EntryCache;
use crate::gc_watermarks::GcWatermarks;
use crate::group::{Group, Trees};
use crate::hard_state::{HardState, HardStates};
use crate::large_items::LargeItems;
use crate::log_entry;
use crate::outbox::{Done, Outbox, ReplicaInput};
use crate::pause::Pause;
use crate::pending_records::Records;
use crate::seal::Seal;
use crate::transfer::{OutgoingTransfers, Receiver, check_piece};
use crate::wire::ShardMessage;
use crate::write_set::Payload;
use bytes::Bytes;
use kvorum_catalog::containment::{Panicked, contain};
use kvorum_catalog::should_panic;
use kvorum_engine::fs::Fs;
use kvorum_engine::{Batch, Error, Sequence, Store};
use kvorum_sync::{
    Effects, Input, Lane, Members, Message, Moment, OpId, Record, RecordId, Refusal, Replica, StoreId, Token,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// One member of a replica group. Used under the latch of the group's first shard.
pub struct ShardReplica {
    pub(super) store: Store,
    pub(super) fs: Arc<dyn Fs>,
    pub(super) rows: HardStates,
    pub(super) group: Group,
    pub(super) trees: Trees,
    pub(super) config: ReplicaConfig,
    pub(super) replica: Replica,
    pub(super) row: HardState,
    pub(super) records: Records,
    /// The records queued until the empty tree of a rebuilding replica has been created.
    pub(super) queued_records: VecDeque<(RecordId, Record, Payload)>,
    /// The encoded log entries of the items above the applied index, cached so that the items can be rolled
    /// back without reading the disk.
    pub(super) tail: BTreeMap<OpId, Bytes>,
    pub(super) recent: EntryCache,
    pub(super) large_items: LargeItems,
    /// The op ids of this leader's items that clear a whole shard and are not known to be committed.
    pub(super) clears: BTreeSet<OpId>,
    /// Sequence of this group's last batch in the write-ahead log.
    pub(super) last_write: Sequence,
    /// Callers that wait for an item, by op id.
    pub(super) clients: BTreeMap<OpId, Token>,
    /// Callers that wait until a log item is durable on as many replicas as they requested. The list is
    /// bounded by the number of request tokens in use.
    pub(super) watchers: Vec<AckWatcher>,
    /// The token of the proposal being processed. `refused` holds the reason if the replication state machine
    /// refused it.
    pub(super) proposing: Option<Token>,
    pub(super) refused: Option<Refusal>,
    /// The batch to which the proposal being processed is added.
    pub(super) draft: Option<Batch>,
    /// Whether a proposal was refused because too many bytes were in flight.
    pub(super) wants_bytes: bool,
    /// The size of the small writes that were proposed since the window of uncommitted bytes last had room.
    pub(super) used_reserve_bytes: usize,
    /// A handle that is cloned into each disk job of this replica, so that its reference count shows whether
    /// jobs are still running.
    pub(super) issuer: Arc<()>,
    pub(super) sources: OutgoingTransfers,
    pub(super) receiver: Receiver,
    /// The writes to resend whose values are not in memory. `repeating` is set while a job is reading such
    /// values.
    pub(super) repeats: Vec<(StoreId, Lane, Message)>,
    pub(super) repeating: bool,
    pub(super) floors: GcWatermarks,
    pub(super) pause: Pause,
    pub(super) seal: Seal,
    /// See [`ShardReplica::transactions`].
    pub(super) transactions: Option<Box<kvorum_commit::Participant<kvorum_catalog::ShardId, Bytes>>>,
    /// See [`ShardReplica::history`].
    pub(super) history: Option<kvorum_history::Recorder>,
    /// The op id up to which the tree may lack tombstones, because the replica from which the tree's files
    /// were copied had purged them.
    pub(super) without_tombstones: OpId,
    /// The time since which a record that needs no sync of its own (an applied index) has been waiting to be
    /// synced with other records.
    pub(super) lazy_since: Option<Moment>,
    /// The learners that take effect when this replica begins to lead.
    pub(super) awaited_learners: Option<Members>,
    /// See [`ShardReplica::is_group_full`].
    pub(super) is_group_full: bool,
    pub(super) halted: Option<kvorum_engine::Error>,
    /// The inputs that wait for the replication state machine, such as those that its own effects generate.
    pub(super) queued_inputs: VecDeque<(Input, Attachment)>,
    /// A buffer for the effects that the replication state machine emits, kept to avoid allocation.
    pub(super) effects: Effects,
}

impl ShardReplica {
    /// Processes one input and appends the results to `out`. Never blocks.
    pub fn step(&mut self, now: Moment, input: ReplicaInput, out: &mut Outbox) {
        if self.halted.is_some() {
            return;
        }
        assert!(!self.records.is_open(), "a batch with proposals was neither stored nor lost");

        match input {
            ReplicaInput::Message { from, message } => self.receive_message(now, from, message, out),
            ReplicaInput::Tick => {
                self.feed(now, Input::Tick, Attachment::Nothing, out);
                self.sync_overdue_records(now, out);
                self.resume_if_expired(now, out);
            }
            ReplicaInput::Durable(sequence) => self.handle_durable(now, sequence, out),
            ReplicaInput::Nominate { epoch, membership } => {
                self.feed(now, Input::Nominate { epoch, membership }, Attachment::Nothing, out);
            }
            ReplicaInput::Learners(learners) => {
                // The list is delivered only once, and may arrive while the election is still running.
                self.awaited_learners = (!self.leads()).then(|| learners.clone());
                self.feed(now, Input::Learners(learners), Attachment::Nothing, out);
            }
            ReplicaInput::Peer { store, reachable } => {
                // What was in flight to that node will not arrive, so large items may be resent without backoff.
                self.large_items.forget(store);
                self.feed(now, Input::Peer { store, reachable }, Attachment::Nothing, out);
            }
            ReplicaInput::PieceArriving { from } => {
                self.feed(now, Input::PieceArriving { from }, Attachment::Nothing, out);
            }
            ReplicaInput::FollowerRead { token, what, labelled } => {
                self.feed(now, Input::FollowerRead { token, what, labelled }, Attachment::Nothing, out);
            }
            ReplicaInput::JobDone(done) => self.job_done(now, *done, out),
            ReplicaInput::StepDown(why) => self.feed(now, Input::StepDown(why), Attachment::Nothing, out),
        }

        self.start_jobs(out);
    }

    /// Validates a message from another member, and passes it to the replication state machine.
    fn receive_message(&mut self, now: Moment, from: StoreId, message: ShardMessage, out: &mut Outbox) {
        let ShardMessage { mut message, payload, origin } = message;
        if origin != self.group.origin {
            // The sender and this node disagree on the group, because one of them has not yet applied a split
            // or merge. Drop the message; the sender will repeat it.
            return;
        }

        let shards = self.group.shards.count;
        let attached = match &mut message {
            Message::Write { item, .. } => {
                if !self.accepts_items() {
                    // Drop the item without acknowledging it. The leader will resend it.
                    return;
                }

                let Some(payload) = Payload::parse(payload).ok().filter(|payload| payload.fits(shards))
                else {
                    tracing::warn!(%from, op = %item.op, "dropped an item with malformed writes");
                    return;
                };

                // Compute the digest from the data to be stored instead of trusting the leader's; otherwise
                // comparing digests would detect nothing.
                if !payload.is_read_back() {
                    item.digest = payload.digest(item.op);
                }
                item.keys = payload.keys().clone();
                Attachment::WriteSet(payload)
            }
            Message::Piece(piece) => {
                // Validate the transferred chunk first: once the replication core has accepted it, the source
                // does not send it again.
                if let Err(expected) = check_piece(piece.transfer_kind, &payload, shards) {
                    tracing::warn!(%from, expected, "dropped a malformed piece of a transfer");
                    return;
                }
                Attachment::Piece(payload)
            }
            Message::Adopt(adopt) => {
                // Every epoch starts with everything committed before it, unless disks were rolled back.
                // Refuse an epoch that lacks items that this replica has applied.
                let applied = self.replica.applied().op;
                let is_current =
                    adopt.promise.epoch >= self.promised() && adopt.promise.epoch > applied.epoch();
                if is_current && applied > adopt.basis_end {
                    out.forgotten = Some(applied);
                    return;
                }
                Attachment::Nothing
            }
            _ => Attachment::Nothing,
        };

        self.feed(now, Input::Message { from, message }, attached, out);
    }

    /// Passes an input to the replication state machine and executes the resulting effects, then does the
    /// same for any inputs that those effects generate.
    pub(super) fn feed(&mut self, now: Moment, input: Input, attached: Attachment, out: &mut Outbox) {
        self.queued_inputs.push_back((input, attached));

        while let Some((input, attached)) = self.queued_inputs.pop_front() {
            let mut effects = std::mem::take(&mut self.effects);
            self.replica.step(now, input, &mut effects);
            for effect in effects.drain() {
                assert!(!should_panic!("replica"), "the simulation has injected this failure");
                if self.halted.is_none() {
                    self.execute_effect(now, effect, &attached, out);
                }
            }
            self.effects = effects;
        }

        self.after_feeding(now, out);
    }

    /// Updates the entry cache, and notifies those who wait for the progress that the inputs may have made.
    fn after_feeding(&mut self, now: Moment, out: &mut Outbox) {
        let commit_index = self.replica.commit_index();
        self.recent.commit_and_evict(commit_index, self.replica.items_in_memory(), self.config.recent_bytes);

        // A proposal was refused because too many bytes were uncommitted, and may now be retried.
        if self.wants_bytes && !self.is_window_full() {
            self.wants_bytes = false;
            out.capacity = true;
        }

        self.notify_watchers(now, out);
        self.report_seal(out);
    }

    /// Handles the store's report that its write-ahead log is durable up to `sequence`. If that covers changes of this
    /// replica's state (records), sends the messages that have waited for them, lets replaced trees be dropped, and
    /// tells the replication state machine.
    fn handle_durable(&mut self, now: Moment, sequence: u64, out: &mut Outbox) {
        let Some((upto, applied)) = self.records.advance(sequence) else { return };

        if let Some(applied) = applied {
            self.floors.applied_durable(applied, self.row.applied.time);
        }
        self.receiver.durable(sequence);

        self.records.release_held(&mut out.sends);
        if self.records.is_empty() {
            self.lazy_since = None;
        }

        self.feed(now, Input::Persisted { upto }, Attachment::Nothing, out);
    }

    /// Requests a sync if a record that needs no sync of its own (an applied index) has waited for
    /// `lazy_micros`.
    fn sync_overdue_records(&mut self, now: Moment, out: &mut Outbox) {
        if let (Some(since), Some(last)) = (self.lazy_since, self.records.last())
            && now.micros_since(since) >= self.config.lazy_micros
        {
            self.lazy_since = None;
            out.must_be_durable(last);
        }
    }

    /// Stops the replica after the storage error `error`, as if it had crashed, until it is opened again.
    pub(super) fn halt(&mut self, error: Error, out: &mut Outbox) {
        self.stop(error.clone(), out);
        out.halted = Some(error);
    }

    fn stop(&mut self, error: Error, out: &mut Outbox) {
        self.abandon(out);
        self.queued_inputs.clear();
        out.sends.clear();
        self.halted = Some(error);
    }

    /// Runs `work` on the replica.
    ///
    /// # Errors
    /// Fails if `work` panics. The replica has then halted as if it had crashed, and sends none of its messages.
    #[inline]
    pub fn contain<T>(
        &mut self,
        out: &mut Outbox,
        work: impl FnOnce(&mut ShardReplica, &mut Outbox) -> T,
    ) -> Result<T, Panicked> {
        let outcome = contain(|| work(self, out));
        if outcome.is_err() {
            self.stop(Error::Invalid("an assertion has failed".to_owned()), out);
            out.failed = Some(self.last_write);
        }
        outcome
    }

    /// Completes all waiting requests, because this replica will not finish them: writes with `Unknown`, the
    /// others with `Again`.
    pub fn abandon(&mut self, out: &mut Outbox) {
        for (_, token) in std::mem::take(&mut self.clients) {
            out.done.push((token, Done::Unknown));
        }

        let watchers = std::mem::take(&mut self.watchers);
        let readers = watchers.iter().map(AckWatcher::token).chain(self.replica.drain_reads());
        out.done.extend(readers.map(|token| (token, Done::Again)));
    }

    /// Publishes a new applied index, and drops the cached log entries at or below it.
    pub(super) fn publish_applied(&mut self, applied: OpId, out: &mut Outbox) {
        while let Some(first) = self.tail.first_entry().filter(|first| *first.key() <= applied) {
            first.remove();
        }
        out.visible = out.visible.max(Some(applied));
    }

    /// Returns the log entry of an item above the applied index.
    pub(super) fn note_of(&self, op: OpId) -> Option<crate::log_entry::LogEntry> {
        self.tail.get(&op).and_then(|bytes| log_entry::decode(op, bytes).ok())
    }
}

impl std::fmt::Debug for ShardReplica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardReplica")
            .field("group", &self.group)
            .field("row", &self.row)
            .finish_non_exhaustive()
    }
}

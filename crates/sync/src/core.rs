//! The state and operations of a replica that all roles share.

use std::collections::VecDeque;

use crate::config::Config;
use crate::durable::{Durable, Record};
use crate::effect::{After, Ask, Durability, Effect, Effects, Lane};
use crate::log::Log;
use crate::message::{Message, TransferKind};
use crate::mutations::Rule;
use crate::records::{Pending, Records};
use crate::types::{Applied, Digest, Epoch, Moment, OpId, Promise, RecordId, ReplicaState, StoreId};

/// The maximum number of commit indexes that wait for a digest comparison until the local applied index
/// reaches them.
const COMPARED_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Core {
    pub(crate) id: StoreId,
    pub(crate) nonce: u64,
    pub(crate) config: Config,
    pub(crate) promise: Promise,
    pub(crate) promise_record: RecordId,
    /// The leader, or leader-elect, that this member followed before it promised to follow the current one.
    pub(crate) former_manager: StoreId,
    pub(crate) adopted_record: RecordId,
    pub(crate) replica_state: ReplicaState,
    pub(crate) log: Log,
    pub(crate) records: Records,
    /// The highest commit index received in the adopted epoch.
    pub(crate) announced: OpId,
    /// Commit indexes, each with the leader's digest, that the local applied index has not reached yet.
    compared_at: VecDeque<(OpId, Digest)>,
    /// The local digests at the announced commit indexes that the applied index has reached.
    reached: VecDeque<(OpId, Digest)>,
    /// The applied index last submitted for storage. `stored_at` is the last time that a tick submitted one.
    pub(crate) stored_applied: OpId,
    stored_at: Moment,
    /// The applied index last known to be durable.
    pub(crate) durable_applied: OpId,
    pub(crate) floor: OpId,
    pub(crate) gc_floor: OpId,
    asked: Option<Moment>,
    pub(crate) transfers: u64,
    /// The number of transfer sources abandoned for not responding since the last complete transfer. Each one
    /// doubles the transfer timeouts.
    pub(crate) transfer_backoff: u32,
}

impl Core {
    /// Creates the state of a replica at startup from its durable state. `nonce` distinguishes this run of the store
    /// from earlier ones. The record id 0 stands for a record that is already durable.
    pub(crate) fn recover(id: StoreId, nonce: u64, config: Config, durable: &Durable) -> Core {
        let log = Log::recover(durable);
        Core {
            id,
            nonce,
            config,
            promise: durable.promise,
            promise_record: RecordId(0),
            former_manager: durable.promise.manager,
            adopted_record: RecordId(0),
            replica_state: durable.replica_state,
            announced: log.applied.op,
            stored_applied: log.applied.op,
            stored_at: Moment::default(),
            durable_applied: log.applied.op,
            log,
            records: Records::default(),
            compared_at: VecDeque::new(),
            reached: VecDeque::new(),
            floor: OpId::ZERO,
            gc_floor: OpId::ZERO,
            asked: None,
            transfers: 0,
            transfer_backoff: 0,
        }
    }

    /// Returns whether this replica's acknowledgements count towards a majority.
    pub(crate) fn counts(&self) -> bool {
        self.replica_state == ReplicaState::Complete || !self.config.holds(Rule::RebuildingDoesNotCount)
    }

    /// Returns whether this replica has both promised and adopted `epoch`.
    pub(crate) fn in_epoch(&self, epoch: Epoch) -> bool {
        self.promise.epoch == epoch && self.log.epoch == epoch
    }

    /// Asks the driver to store `record`, and returns the record's id. `pending` is remembered until the driver reports
    /// the record as durable, and determines what happens then.
    pub(crate) fn persist(
        &mut self,
        record: Record,
        durability: Durability,
        pending: Pending,
        out: &mut Effects,
    ) -> RecordId {
        let id = self.records.next(pending);
        out.push(Effect::Persist { id, record, durability });
        id
    }

    /// Sends `message` once `record`, and therefore every earlier record, is durable.
    pub(crate) fn send_when_durable(
        &self,
        to: StoreId,
        message: Message,
        record: RecordId,
        out: &mut Effects,
    ) {
        let after = if self.records.is_durable(record) { After::Now } else { After::Durable(record) };
        out.push(Effect::Send { to, lane: Lane::Control, message, after });
    }

    /// Persists a promise to ignore lower epochs, like a Raft vote. The caller must have checked that it is
    /// higher than the current promise.
    pub(crate) fn make_promise(&mut self, promise: Promise, out: &mut Effects) {
        self.former_manager = self.promise.manager;
        self.promise = promise;
        self.promise_record =
            self.persist(Record::Promise(promise), Durability::Synced, Pending::Promise, out);
    }

    /// Asks the control plane for a new nomination, at most once per `ask_micros`.
    pub(crate) fn ask(&mut self, now: Moment, why: Ask, above: Epoch, out: &mut Effects) {
        if self.asked.is_some_and(|asked| now.micros_since(asked) < self.config.ask_micros) {
            return;
        }

        self.asked = Some(now);
        out.push(Effect::Ask { why, above: above.max(self.promise.epoch) });
    }

    /// Records a commit index of the adopted epoch. If it came with a digest, the digests are compared when
    /// the applied index reaches exactly that index: until then it waits in `compared_at`, and afterwards the local
    /// digest waits in `reached` to be reported to the leader.
    pub(crate) fn receive_commit_index(&mut self, commit_index: OpId, digest: Option<Digest>) {
        self.announced = self.announced.max(commit_index);

        if digest.is_some() && commit_index == self.log.applied.op {
            // A `Write` message already delivered this commit index, without a digest, and it has been
            // applied. Compare the digests anyway.
            self.reached.push_back((commit_index, self.log.applied.digest));
        }

        if let Some(digest) = digest
            && commit_index > self.log.applied.op
            && self.compared_at.back().is_none_or(|(last, _)| *last < commit_index)
        {
            if self.compared_at.len() == COMPARED_MAX {
                self.compared_at.pop_front();
            }
            self.compared_at.push_back((commit_index, digest));
        }
    }

    /// Advances the applied index to the commit index or to the end of the local gap-free durable prefix,
    /// whichever is lower.
    pub(crate) fn advance_applied(&mut self, out: &mut Effects) {
        let target = if self.config.holds(Rule::AppliedStopsAtGap) {
            self.announced.min(self.log.prefix_end())
        } else {
            self.announced
        };
        if target <= self.log.applied.op {
            return;
        }

        // When passing a commit index that came with the leader's digest, keep the local digest for a comparison.
        let Core { log, compared_at, reached, .. } = self;
        let moved = log.advance(target, |applied| {
            while let Some(&(commit_index, _)) = compared_at.front()
                && commit_index <= applied.op
            {
                compared_at.pop_front();
                if commit_index == applied.op {
                    reached.push_back((commit_index, applied.digest));
                }
            }
        });

        if moved {
            self.applied_moved(out);
        }
    }

    /// Advances the applied index to the target of a completed transfer.
    pub(crate) fn install(&mut self, applied: Applied, out: &mut Effects) {
        if applied.op <= self.log.applied.op {
            return;
        }

        self.log.install(applied);
        self.announced = self.announced.max(applied.op);
        self.applied_moved(out);
        self.store_applied(out);
    }

    /// Submits the applied index for storage periodically. A stale applied index on disk is still correct, so
    /// it needs no sync and is not written for every item.
    pub(crate) fn tick_applied(&mut self, now: Moment, out: &mut Effects) {
        if now.micros_since(self.stored_at) >= self.config.applied_micros
            && self.stored_applied < self.log.applied.op
        {
            self.stored_at = now;
            self.store_applied(out);
        }
    }

    /// Submits the applied index for storage if it has advanced since the last submission.
    fn store_applied(&mut self, out: &mut Effects) {
        if self.stored_applied < self.log.applied.op {
            self.stored_applied = self.log.applied.op;
            let applied = self.log.applied;
            let pending = Pending::Applied(applied.op);
            self.persist(Record::Applied(applied), Durability::Lazy, pending, out);
        }
    }

    /// Announces an advanced applied index to the driver, and ends a rebuild that has reached its target.
    fn applied_moved(&mut self, out: &mut Effects) {
        let applied = self.log.applied;
        self.compared_at.retain(|(commit_index, _)| *commit_index > applied.op);
        out.push(Effect::Visible { applied });

        if let ReplicaState::Rebuilding { until } = self.replica_state
            && applied.op >= until
        {
            self.set_replica_state(ReplicaState::Complete, out);
        }
    }

    pub(crate) fn set_replica_state(&mut self, replica_state: ReplicaState, out: &mut Effects) {
        self.replica_state = replica_state;
        self.persist(Record::ReplicaState(replica_state), Durability::Synced, Pending::Other, out);
    }

    /// Raises the GC watermarks after a complete transfer, to reflect the history that it did not bring. A
    /// delta contains only the source's newest version of each key, and files may also lack tombstones that
    /// the source had purged. Also resets the transfer timeouts that were lengthened for silent sources.
    pub(crate) fn raise_watermarks_after_transfer(&mut self, transfer_kind: TransferKind, upto: OpId) {
        self.transfer_backoff = 0;
        if transfer_kind != TransferKind::Items {
            self.floor = self.floor.max(upto);
        }
        if transfer_kind == TransferKind::Files {
            self.gc_floor = self.gc_floor.max(upto);
        }
    }

    /// Returns whether the tree still has the history that a read at the applied index needs.
    pub(crate) fn has_history(&self) -> bool {
        self.floor <= self.log.applied.op || !self.config.holds(Rule::ReadableAboveFloor)
    }

    /// Removes and returns the next announced commit index that the applied index has reached, with the local
    /// digest at that index.
    pub(crate) fn take_reached(&mut self) -> Option<(OpId, Digest)> {
        self.reached.pop_front()
    }

    /// Discards all data and starts rebuilding. The promise to ignore lower epochs is kept.
    pub(crate) fn rebuild(&mut self, out: &mut Effects) {
        self.persist(Record::Rebuild, Durability::Synced, Pending::Applied(OpId::ZERO), out);

        self.replica_state = ReplicaState::Rebuilding { until: OpId::MAX };
        self.log = Log::recover(&Durable::default());
        self.announced = OpId::ZERO;
        self.stored_applied = OpId::ZERO;
        self.durable_applied = OpId::ZERO;
        self.floor = OpId::ZERO;
        self.gc_floor = OpId::ZERO;

        self.compared_at.clear();
        self.reached.clear();
    }
}

//! Executes the steps of a transaction across groups on a leader. [`kvorum_commit::Participant`] decides what is
//! allowed, and this file proposes the log items.

use super::in_flight::{InFlight, ItemOutcome};
use super::leader_executor::{BatchContext, LeaderExecutor, NotExecuted, check_shards};
use super::shard_scan::uncommitted_ops;
use crate::route::wire::commit_messages::{CommitReply, CommitRequest, GroupWrites, SpaceClaim};
use crate::route::wire::forward_codec::ForwardReply;
use crate::route::wire::hindrance::Hindrance;
use crate::runtime::now;
use bytes::{Bytes, BytesMut};
use kvorum_catalog::reach;
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_commit::{BatchId, Decision, GrantId, Outcome, Resolution, Scope};
use kvorum_execute::codec::Field;
use kvorum_execute::commit_records::{PrepareContent, ShardChanges, decision_key, prepare_key};
use kvorum_execute::leader::{Item, ReadDependencies};
use kvorum_execute::namespaces::PendingReads;
use kvorum_model::INTERNAL_PREFIX;
use kvorum_replica::{Outbox, ShardReplica, Transactions};
use kvorum_sync::OpId;
use std::time::Duration;

/// How long an item waits for capacity, and how often it checks. Giving up wastes the batch's evaluation.
const CAPACITY_MICROS_MAX: u64 = 1_000_000;
const CAPACITY_CHECK_EVERY: Duration = Duration::from_millis(2);

type Answer = Result<CommitReply, NotExecuted>;

/// A leader's replica while its latch is held.
struct Latched<'l> {
    executor: &'l LeaderExecutor<'l>,
    replica: &'l mut ShardReplica,
    pending_reads: &'l mut PendingReads,
    batch_context: BatchContext<'l>,
    out: &'l mut Outbox,
}

/// The result of a step under the latch: the item that it has proposed, or its reply if it needs none.
type Proposed = Result<Result<InFlight, CommitReply>, NotExecuted>;

impl Latched<'_> {
    fn transactions(&mut self) -> Result<&mut Transactions, NotExecuted> {
        self.replica.transactions_mut().ok_or(NotExecuted::NotLeader(None))
    }

    /// Proposes an item that depends on all uncommitted ones, because the batch may have read any of them. Returns its
    /// op id and what to wait for, or fails if the replica does not accept it.
    fn propose(&mut self, mut item: Item<'_>) -> Result<(OpId, InFlight), NotExecuted> {
        // The node that has evaluated the writes may stop, so this one also tracks their expiry times for notifications.
        self.executor.node.inner.pubsub.track_expiries(self.executor.namespace, &item.effects);
        item.reads = uncommitted_ops(self.replica)?;
        let dependencies = ReadDependencies::default();
        let in_flight = self.executor.submit(
            self.replica,
            self.pending_reads,
            vec![item],
            dependencies,
            None,
            self.batch_context,
            self.out,
        );
        // The step may change the locks, so wake the requests that wait for them.
        self.out.unlocked = true;

        let op = in_flight.last().ok_or(NotExecuted::Retry(Hindrance::Overloaded))?;
        Ok((op, in_flight))
    }

    /// Checks that this group can take its `writes` of a batch of transactions across groups, because it cannot refuse
    /// them once they are prepared. Stores nothing. If the checks pass, charges the writes to the namespace's size
    /// limit where the coordinator has left that to the leader, and records their keys as recently used.
    fn admit(&mut self, writes: &GroupWrites) -> Result<(), NotExecuted> {
        let inner = &self.executor.node.inner;
        let refused = |error: &kvorum_catalog::Error| NotExecuted::Refused(error.error_reply());
        for changes in &writes.shards {
            check_shards(self.replica, self.executor.shard_of(changes).into())?;
        }

        // A standby (a copy that follows another cluster) refuses the writes of clients, and the gateway node may have
        // checked that with an older cluster map. The writes by which a standby copies its source must pass. They are
        // recognized by an internal key, which they include in every shard that they write.
        let is_from_client = |changes: &ShardChanges| {
            (changes.clears || !changes.keys.is_empty())
                && !changes.keys.iter().any(|change| change.key.starts_with(INTERNAL_PREFIX))
        };
        if writes.shards.iter().any(is_from_client) {
            self.executor.check_writable()?;
        }

        let stores_values =
            writes.shards.iter().flat_map(|changes| &changes.keys).any(|change| change.value.is_some());
        if let Some(full_disk) = self.batch_context.full {
            full_disk.check(writes.space.space_use(stores_values)).map_err(|error| refused(&error))?;
        }

        // A backup is waiting for the open transactions to end. `NotLeader` makes the coordinator try again.
        if self.executor.cluster.is_draining_transactions() {
            return Err(NotExecuted::NotLeader(None));
        }
        self.replica.capacity().map_err(|_| NotExecuted::Retry(Hindrance::Overloaded))?;

        // Prepared writes stay in memory until they are resolved, so their total size is limited.
        let records = self.transactions()?.prepared().values().flat_map(|prepared| &prepared.records);
        let prepared_bytes: u64 = records.map(|record| record.content.len() as u64).sum();
        if prepared_bytes > inner.limits.batch_bytes_max {
            return Err(NotExecuted::Retry(Hindrance::Overloaded));
        }

        if writes.space == SpaceClaim::LeaderMustCharge
            && stores_values
            && let Some(namespace) = inner.namespaces.get(self.executor.namespace.id())
        {
            let bytes = writes.shards.iter().map(|changes| changes.bytes() as u64).sum();
            namespace.take_space(bytes).map_err(|full| refused(&full))?;
        }

        // `note_writes` only updates the bookkeeping of eviction, such as the time of each key's last use.
        let puts = writes.shards.iter().flat_map(ShardChanges::puts);
        inner.namespaces.note_writes(self.executor.namespace, puts, writes.time_ms);
        Ok(())
    }
}

impl LeaderExecutor<'_> {
    /// Executes one step of a transaction across groups on this group's leader, as its coordinator requests.
    pub(crate) async fn take_part(&self, request: &CommitRequest) -> ForwardReply {
        // The idempotency records of cleared shards survive, and are read under the latch. So load them into the cache
        // first.
        if let CommitRequest::Prepare { writes, .. } | CommitRequest::Decide { writes, .. } = request {
            let cleared: Vec<_> = writes
                .shards
                .iter()
                .filter(|changes| changes.clears)
                .map(|changes| self.shard_of(changes))
                .collect();
            kvorum_execute::leader::load_records(&self.node.inner.local, cleared.into_iter()).await;
        }

        let answer = match request {
            CommitRequest::Lock { request } => self.lock(request).await,
            CommitRequest::Renew { grant } => self
                .with_transactions(|transactions| transactions.locks.renew(*grant, now()))
                .map(|_| CommitReply::DONE),
            CommitRequest::RenewAbove { grant, stamp } => {
                self.cluster
                    .with_replica(self.shard, |replica, _, _| replica.raise_stamp_of_lock(*grant, *stamp));
                self.with_transactions(|transactions| transactions.locks.renew(*grant, now()))
                    .map(|_| CommitReply::DONE)
            }
            CommitRequest::Release { grant } => self.release(*grant).map(|()| CommitReply::DONE),
            CommitRequest::Query { grant, query } => {
                self.query(*grant, query).await.map(|result| CommitReply::Answered { result })
            }
            CommitRequest::Confirm { grant, expired_ms } => self.confirm(*grant, *expired_ms).await,
            CommitRequest::Prepare { grant, batch, writes } => self.prepare(*grant, *batch, writes).await,
            CommitRequest::Decide { batch, writes, prepared } => {
                self.decide(*batch, writes, encode_record(*batch, prepared)).await
            }
            CommitRequest::Inquire { batch, gives_up } => self.inquire(*batch, *gives_up),
            CommitRequest::Resolve { grant, batch, shards, is_committed } => {
                self.resolve(*grant, *batch, *shards, *is_committed).await
            }
            CommitRequest::Forget { batch } => {
                self.with_transactions(|transactions| transactions.forget(*batch)).map(|()| CommitReply::DONE)
            }
        };

        match answer {
            Ok(reply) => ForwardReply::Commit(Box::new(reply)),
            Err(not_executed) => not_executed.answer(1),
        }
    }

    fn shard_of(&self, changes: &ShardChanges) -> ShardId {
        ShardId { index: changes.index, ..self.shard }
    }

    /// Runs `step` under the latch as soon as there is capacity, and waits for the log item that it proposes. The reply
    /// says whether that item is committed. A step that needs no item supplies the reply itself. `marks` are called
    /// before and after the wait, for the simulation.
    async fn commit_step(&self, marks: [fn(); 2], step: impl Fn(&mut Latched<'_>) -> Proposed) -> Answer {
        let [reach_proposed, reach_settled] = marks;
        let until = now().after_micros(CAPACITY_MICROS_MAX);
        let in_flight = loop {
            let proposed = self.cluster.with_outbound_data(|| {
                self.at_leader(|replica, pending_reads, batch_context, out| {
                    step(&mut Latched { executor: self, replica, pending_reads, batch_context, out })
                })
            });
            match proposed {
                Ok(Ok(in_flight)) => break in_flight,
                Ok(Err(reply)) => return Ok(reply),
                Err(NotExecuted::Retry(_)) if now() < until => {}
                Err(not_executed) => return Err(not_executed),
            }
            tokio::time::sleep(CAPACITY_CHECK_EVERY).await;
        };

        reach_proposed();
        let outcomes = self.settle(in_flight).await;
        reach_settled();

        Ok(match outcomes.first() {
            ItemOutcome::Confirmed => CommitReply::Yes { op: outcomes.last_committed },
            ItemOutcome::Again => CommitReply::No,
            ItemOutcome::Unknown => CommitReply::Unknown,
        })
    }

    /// Releases the lock of a batch that has only read in this group, and confirms that its reads are valid.
    /// `expired_ms` is the latest expiry time that the batch has treated as past. The reply is `No` if the reads cannot
    /// be confirmed.
    async fn confirm(&self, grant: GrantId, expired_ms: u64) -> Answer {
        let submit = |replica: &mut ShardReplica,
                      pending_reads: &mut PendingReads,
                      batch_context: BatchContext<'_>,
                      out: &mut Outbox| {
            let transactions = replica.transactions_mut().ok_or(NotExecuted::NotLeader(None))?;
            if !transactions.locks.is_granted(grant) {
                return Err(NotExecuted::NotLeader(None));
            }
            transactions.locks.release(grant);
            out.unlocked = true;

            // What the batch has seen expired must stay so, even if this group's clock is behind.
            let must_log_time =
                expired_ms > replica.item_time_ms(replica.time_ms(self.node.inner.time.now()));
            let items = if must_log_time {
                vec![Item { time_ms: expired_ms, ..Item::default() }]
            } else {
                Vec::new()
            };
            let reads = ReadDependencies {
                wanted: true,
                ops: uncommitted_ops(replica)?,
                on_time: must_log_time,
                met: None,
            };
            Ok(self.submit(replica, pending_reads, items, reads, None, batch_context, out))
        };

        let in_flight = self.cluster.with_outbound_data(|| self.at_leader_unthrottled(submit))?;
        let is_confirmed = self.settle(in_flight).await.are_reads_confirmed();
        Ok(if is_confirmed { CommitReply::DONE } else { CommitReply::No })
    }

    /// Logs a prepare record for each shard that a batch writes. The writes are stored when the batch is resolved. The
    /// reply is `No` if the lock `grant` no longer allows a prepare.
    async fn prepare(&self, grant: GrantId, batch: BatchId<ShardId>, writes: &GroupWrites) -> Answer {
        // The records are encoded outside the latch, with slot 0 as a placeholder.
        let record =
            |changes: &ShardChanges| changes.record(self.shard_of(changes), 0, encode_record(batch, changes));
        let records: Vec<_> = writes.shards.iter().map(record).collect();

        let step = |leader: &mut Latched<'_>| {
            if !leader.transactions()?.may_prepare(grant) {
                return Ok(Err(CommitReply::No));
            }
            leader.admit(writes)?;

            let mut item = Item { time_ms: writes.time_ms, ..Item::default() };
            let mut records = records.clone();
            for record in &mut records {
                record.slot = leader.transactions()?.prepare_slot(record.shard);
                item.bytes += record.content.len();
                let key = prepare_key(record.slot);
                item.commit_records.push((record.shard, key, Some(record.content.clone())));
            }

            let (_, in_flight) = leader.propose(item)?;
            // A replica that has just halted has no state to update, but its item may survive.
            if let Ok(transactions) = leader.transactions() {
                transactions.prepare(grant, batch, records, now());
            }
            Ok(Ok(in_flight))
        };

        self.commit_step([|| reach!("commit/prepare-proposed"), || reach!("commit/prepare-committed")], step)
            .await
    }

    /// Commits a batch in its home (the group whose log records the outcome): logs the writes of this group together
    /// with the decision record `content`. The reply is `No` if the home no longer accepts a decision for the batch.
    async fn decide(&self, batch: BatchId<ShardId>, writes: &GroupWrites, content: Bytes) -> Answer {
        let step = |leader: &mut Latched<'_>| {
            let Some(slot) = leader.transactions()?.decision_slot(batch) else {
                return Ok(Err(CommitReply::No));
            };
            leader.admit(writes)?;

            let mut item = Item { time_ms: writes.time_ms, ..Item::default() };
            let mut used = Scope::default();
            for changes in &writes.shards {
                item.add_changes(self.namespace, changes);
                used.extend(&changes.used);
            }
            item.commit_records.push((batch.home, decision_key(slot), Some(content.clone())));

            let (op, in_flight) = leader.propose(item)?;
            let decision =
                Decision { slot, batch, content: content.clone(), pending: Some(op), since: now() };
            // A replica that has just halted has no state to update, but its item may survive.
            if let Ok(transactions) = leader.transactions() {
                transactions.decide(decision, used);
            }
            Ok(Ok(in_flight))
        };

        self.commit_step(
            [|| reach!("commit/decision-proposed"), || reach!("commit/decision-committed")],
            step,
        )
        .await
    }

    /// Replies whether a batch whose home is this group is committed, aborted or still undecided. With `gives_up`,
    /// first releases the batch's lock, so that no decision is accepted afterwards.
    fn inquire(&self, batch: BatchId<ShardId>, gives_up: bool) -> Answer {
        if gives_up {
            self.release(batch.grant)?;
        }

        Ok(match self.with_transactions(|transactions| transactions.outcome(batch))? {
            Outcome::Committed => CommitReply::DONE,
            Outcome::Aborted => CommitReply::No,
            Outcome::Unknown => CommitReply::Unknown,
        })
    }

    /// Deletes the prepare records of a batch, and stores their writes if it is committed. An aborted batch may not have
    /// prepared here, so its lock `grant` is released first. The reply is `Unknown` if the caller must ask again later.
    async fn resolve(
        &self,
        grant: GrantId,
        batch: BatchId<ShardId>,
        shards: ShardRange,
        is_committed: bool,
    ) -> Answer {
        if !is_committed {
            self.release(grant)?;
        }

        let step = |leader: &mut Latched<'_>| {
            check_shards(leader.replica, shards)?;
            let records = match leader.transactions()?.resolution(batch, grant.epoch()) {
                Resolution::Done => return Ok(Err(CommitReply::DONE)),
                Resolution::Later => return Ok(Err(CommitReply::Unknown)),
                Resolution::Propose(records) => records,
            };

            let mut item = Item::default();
            for record in records {
                item.commit_records.push((record.shard, prepare_key(record.slot), None));
                if is_committed {
                    // The record was decoded or encoded when this leader got it, so this does not fail.
                    let (_, changes) = PrepareContent::decode(record.content.clone())
                        .map_err(|_| NotExecuted::Retry(Hindrance::Damaged))?;
                    item.add_changes(self.namespace, &changes);
                }
            }

            let (op, in_flight) = leader.propose(item)?;
            // A replica that has just halted has no state to update, but its item may survive.
            if let Ok(transactions) = leader.transactions() {
                transactions.resolve(batch, op);
            }
            Ok(Ok(in_flight))
        };

        self.commit_step([|| reach!("commit/resolve-proposed"), || reach!("commit/resolve-committed")], step)
            .await
    }

    /// Proposes an item that deletes the forgotten decision records. If it is lost, the next leader finds them.
    pub(crate) fn delete_forgotten(&self) -> Result<(), NotExecuted> {
        self.at_leader(|replica, pending_reads, batch_context, out| {
            let mut leader = Latched { executor: self, replica, pending_reads, batch_context, out };
            let slots = leader.transactions()?.forgotten().iter();
            let commit_records = slots.map(|(shard, slot)| (*shard, decision_key(*slot), None)).collect();

            leader.propose(Item { commit_records, ..Item::default() })?;
            leader.transactions().map(Transactions::delete_forgotten)
        })
    }
}

/// Encodes a record of a batch.
fn encode_record(batch: BatchId<ShardId>, rest: &impl Field) -> Bytes {
    let mut encoded = BytesMut::new();
    batch.put(&mut encoded);
    rest.put(&mut encoded);
    encoded.freeze()
}

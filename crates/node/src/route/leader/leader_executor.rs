//! Executes commands on this node's replica of a group. They are evaluated under the latch, proposed in one
//! batch, and awaited after the latch is released.

use super::containment::{contain_change, contain_evaluation};
use super::in_flight::InFlight;
use super::marks::Mark;
use super::pacing::delay_reply;
use super::pipeline::BatchProgress;
use super::prefetched::{CacheMiss, Prefetched};
use crate::node::Node;
use crate::route::calls::Call;
use crate::route::gateway::layout::shards_used;
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply};
use crate::route::wire::hindrance::Hindrance;
use crate::runtime::{Cluster, now};
use kvorum_catalog::full_disk::FullDisk;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{NamespaceId, ShardId, ShardRange, has_test_mutation};
use kvorum_commit::Scope;
use kvorum_execute::counters::Waits;
use kvorum_execute::disk::{Fetched, Needs, PendingRead, Work};
use kvorum_execute::idempotency::idempotency_record_key;
use kvorum_execute::leader::{
    self, Command, EvalContext, Evaluated, Item, ReadDependencies, TransactionResult,
};
use kvorum_execute::namespaces::{PendingReads, Writer};
use kvorum_execute::watched::Watch;
use kvorum_execute::{Request, TransactionMode};
use kvorum_model::{ErrorReply, Invariant, Reply};
use kvorum_replica::{Done, Outbox, ReplicaRole, ShardReplica};
use kvorum_sync::{Confirmation, Epoch, Holders, Moment, OpId, StoreId};
use std::future::poll_fn;
use std::sync::Arc;

/// This node's replica of a group, and the caller's deadline.
#[derive(Clone, Copy)]
pub(crate) struct LeaderExecutor<'n> {
    pub(crate) node: &'n Node,
    pub(crate) cluster: &'n Arc<Cluster>,
    /// A shard of the replica's group.
    pub(crate) shard: ShardId,
    pub(crate) namespace: NamespaceId,
    pub(crate) until: Moment,
    /// The record of how long the connection's commands have waited, if the client is connected to this node.
    pub(crate) waits: Option<&'n Waits>,
    /// A follower's confirmation of the leader's epoch, for reads.
    pub(crate) confirmation: Option<Confirmation>,
    /// The call that the request is, unless it shares the executor with others.
    pub(crate) call: Option<&'n Call>,
    /// Whether the replies for other connections may be waiting for this request.
    pub(crate) delays_others: bool,
}

/// The context for one access to the leader's replica while its latch is held.
#[derive(Clone, Copy)]
pub(crate) struct BatchContext<'t> {
    pub(crate) now: Moment,
    /// Set if the disk is full and no other replica with more space could take over as leader. Only writes
    /// that delete data are then accepted.
    pub(super) full: Option<&'t FullDisk>,
}

/// Why a request was certainly not executed.
#[derive(Debug)]
pub(crate) enum NotExecuted {
    /// This replica is not the leader. Holds the leader, if known.
    NotLeader(Option<StoreId>),
    /// The leader cannot execute the request at the moment.
    Retry(Hindrance),
    /// The request is a call for an earlier epoch than this one.
    LaterEpoch(Epoch),
    /// The request is refused for good, with this error.
    Refused(ErrorReply),
}

impl NotExecuted {
    pub(crate) fn answer(self, commands: usize) -> ForwardReply {
        match self {
            NotExecuted::NotLeader(leader) => ForwardReply::NotHere(leader),
            NotExecuted::Retry(hindrance) => ForwardReply::Retry { hindrance, commands: commands as u32 },
            NotExecuted::LaterEpoch(epoch) => ForwardReply::LaterEpoch(epoch),
            NotExecuted::Refused(error) => ForwardReply::Refused(error),
        }
    }
}

/// The result of evaluating commands under one acquisition of the replica group's latch.
pub(crate) struct Round {
    pub(crate) done: Vec<Evaluated>,
    pub(crate) in_flight: InFlight,
    /// The work, such as a disk read, that must be done before the first unfinished command can continue.
    pub(crate) cache_miss: Option<CacheMiss>,
    /// The size of the replies, and whether the response is too full for the next one.
    pub(crate) reply_bytes: u64,
    pub(crate) is_answer_full: bool,
}

impl<'n> LeaderExecutor<'n> {
    /// Returns an executor for the group of `shard`, without a connection, a confirmation or a call.
    pub(crate) fn new(
        node: &'n Node,
        cluster: &'n Arc<Cluster>,
        namespace: NamespaceId,
        shard: ShardId,
        until: Moment,
    ) -> Self {
        LeaderExecutor {
            node,
            cluster,
            shard,
            namespace,
            until,
            waits: None,
            confirmation: None,
            call: None,
            delays_others: false,
        }
    }

    /// Returns an executor for work that belongs to no single connection, or `None` outside a cluster.
    pub(crate) fn shared(
        node: &'n Node,
        namespace: NamespaceId,
        shard: ShardId,
        timeout_ms: u64,
    ) -> Option<Self> {
        let until = now().after_micros(timeout_ms.saturating_mul(1000));
        Some(LeaderExecutor::new(node, node.inner.cluster.get()?, namespace, shard, until))
    }

    /// Polls `work` inside this thread's outbound batching, as the batcher does. The thread then syncs the
    /// writes itself instead of waking another one.
    pub(crate) async fn with_outbound_batching<T>(&self, work: impl Future<Output = T> + Send) -> T {
        let mut work = Box::pin(work);
        poll_fn(|context| self.cluster.with_outbound_data(|| work.as_mut().poll(context))).await
    }

    /// Records the commit wait of commands executed at `executed_at`, of which `read_micros` went to disk
    /// reads.
    pub(crate) fn note_commit(&self, executed_at: Moment, read_micros: u64) {
        if let Some(waits) = self.waits {
            waits.committed(executed_at, read_micros);
        }
    }

    /// Executes commands atomically.
    pub(crate) async fn transaction(
        &self,
        list: &[Command<'_>],
        watched: &[(&[u8], Watch)],
        id: Option<&[u8]>,
        mode: TransactionMode,
    ) -> ForwardReply {
        self.with_outbound_batching(self.transact(list, watched, id, mode)).await
    }

    /// Evaluates a transaction under the latch, again after each disk read or other wait that it needs, and returns its
    /// reply once its writes are committed and its reads confirmed. `id` is its idempotency key.
    async fn transact(
        &self,
        list: &[Command<'_>],
        watched: &[(&[u8], Watch)],
        id: Option<&[u8]>,
        mode: TransactionMode,
    ) -> ForwardReply {
        let record_key = id.map(idempotency_record_key);
        // While this guard exists, a waiting request with the same idempotency key gives up when it wakes.
        let _cancelling = match record_key.as_deref() {
            Some(key) if mode == TransactionMode::Cancel => {
                Some(self.node.inner.batcher.cancellations.begin(key))
            }
            _ => None,
        };

        let mut prefetched = Prefetched::default();
        let (transacted, in_flight) = loop {
            match self.try_transaction(list, watched, record_key.as_deref(), mode, &prefetched) {
                Err(not_executed) => return not_executed.answer(1),
                Ok(Ok(executed)) => break executed,
                Ok(Err(cache_miss)) => {
                    let read_began_at = now();
                    let unblocked = self.unblock_same_command(cache_miss, prefetched).await;
                    if let Some(waits) = self.waits {
                        waits.read(read_began_at);
                    }

                    match unblocked {
                        Ok(more) => prefetched = more,
                        Err(outcome) => return ForwardReply::one(0, outcome),
                    }
                }
            }
        };
        drop(prefetched);

        let item = (in_flight.items() > 0).then_some(0);
        let executed_at = now();
        let outcomes = self.settle(in_flight).await;
        // Slow the client down while flushes or compactions are behind.
        delay_reply(self.node.inner.pause_after(list.iter().copied()), self.until).await;
        self.note_commit(executed_at, 0);

        let reply = match transacted {
            TransactionResult::Done(replies) => Reply::Array(replies),
            TransactionResult::Aborted(error) => Reply::Error(error),
            TransactionResult::Changed if outcomes.are_reads_confirmed() => return ForwardReply::Changed,
            TransactionResult::Changed | TransactionResult::Blocked(..) => {
                return ForwardReply::one(outcomes.last_committed.version(), CommandOutcome::Again);
            }
        };
        ForwardReply::one(outcomes.last_committed.version(), outcomes.of(Evaluated { reply, item }))
    }

    /// Executes `WATCH`: returns the current state of each key, encoded as numbers, once that state is confirmed as
    /// committed. Reads from the disk or waits for locks first where that is needed.
    pub(crate) async fn watch(&self, keys: &[&[u8]]) -> ForwardReply {
        let mut prefetched = Prefetched::default();
        loop {
            let tried = self.at_leader_unthrottled(|replica, pending_reads, batch_context, out| {
                self.check_keys(replica, &[], keys.iter().copied())?;
                let context = self.context(replica, pending_reads, &prefetched, batch_context)?;
                let epoch = context.next.epoch();

                match contain_evaluation(|| leader::watch(&context, keys))? {
                    Ok(Ok((watches, dependencies))) => {
                        let in_flight =
                            self.submit_reads(replica, pending_reads, dependencies, batch_context, out);
                        Ok(Ok((watches, in_flight)))
                    }
                    Ok(Err(needs)) => {
                        let work = self.prepare_work(replica, pending_reads, needs, &[]);
                        Ok(Err((epoch, work)))
                    }
                    // The namespace no longer exists here, so the gateway node must route the request again.
                    Err(_) if !self.node.has(self.namespace) => Err(NotExecuted::NotLeader(None)),
                    Err(error) => Err(NotExecuted::Refused(error.error_reply())),
                }
            });

            match tried {
                Err(not_executed) => return not_executed.answer(1),
                Ok(Ok((watches, in_flight))) => {
                    if !self.settle(in_flight).await.are_reads_confirmed() {
                        return ForwardReply::one(0, CommandOutcome::Again);
                    }
                    return ForwardReply::Versions(watches.into_iter().flat_map(Watch::numbers).collect());
                }
                Ok(Err(cache_miss)) => match self.unblock_same_command(cache_miss, prefetched).await {
                    Ok(more) => prefetched = more,
                    Err(CommandOutcome::Reply(Reply::Error(error))) => {
                        return ForwardReply::Refused(error);
                    }
                    Err(outcome) => return ForwardReply::one(0, outcome),
                },
            }
        }
    }

    /// Empties shards of the group, atomically. Waits for the long commands and the transactions across groups that
    /// hold keys. With a history, only all shards of the namespace can be cleared at once.
    pub(crate) async fn clear(&self, shards: ShardRange) -> ForwardReply {
        // The idempotency records survive the flush, and are read under the latch. So load them into the cache first.
        kvorum_execute::leader::load_records(&self.node.inner.local, shards.iter()).await;

        let lock_turn = self.node.inner.long_commands.holds.queue_lock(shards, &Scope::All);
        match self.await_turn(lock_turn.as_ref()).await {
            Ok(true) => {}
            Ok(false) => return NotExecuted::Retry(Hindrance::Locked).answer(1),
            Err(not_executed) => return not_executed.answer(1),
        }

        let tried = self.when_unlocked(Scope::All, |replica, pending_reads, batch_context, out| {
            check_shards(replica, shards)?;
            if replica.has_history() && shards.count < self.namespace.shards() {
                // The feed can only report a flush of all shards. The gateway node sends such a flush as a transaction
                // across groups once it knows of the history and of the groups.
                return Err(NotExecuted::Refused(ErrorReply::new(
                    "TRYAGAIN the namespace has changed: nothing was flushed",
                )));
            }
            self.admit_calls(replica, &[Mark::of_whole(self.call)])?;
            self.check_writable()?;

            let mut items = vec![Item::clear(shards)];
            self.record_whole(replica, Reply::Ok, &mut items);
            let dependencies = ReadDependencies::default();
            Ok(self.submit(replica, pending_reads, items, dependencies, None, batch_context, out))
        });

        match tried.await {
            Err(reply) => reply,
            Ok(in_flight) => {
                let outcomes = self.settle(in_flight).await;
                let outcome = outcomes.of(Evaluated { reply: Reply::Ok, item: Some(0) });
                ForwardReply::one(outcomes.last_committed.version(), outcome)
            }
        }
    }

    /// Waits until the `wanted` replicas have the log entry `op`, or until the deadline. The reply says which of them
    /// have it then.
    pub(crate) async fn held(&self, op: OpId, wanted: Holders) -> ForwardReply {
        let mut wait = self.cluster.completions.begin();
        let Some(token) = wait.token() else { return NotExecuted::Retry(Hindrance::Overloaded).answer(1) };

        let watching = self.at_leader_unthrottled(|replica, _, batch_context, out| {
            replica.watch(batch_context.now, token, op, wanted, self.until, out);
            Ok(())
        });
        if let Err(not_executed) = watching {
            return not_executed.answer(1);
        }

        match wait.await.into_iter().next() {
            Some((_, Done::Held(held))) => ForwardReply::Held(held),
            _ => ForwardReply::NotHere(None),
        }
    }

    /// Runs `work` on the replica under its latch, if it is the leader, and then carries out the replica's
    /// output. Fails without running it while the store is throttling writes.
    pub(crate) fn at_leader<T>(
        &self,
        work: impl FnOnce(
            &mut ShardReplica,
            &mut PendingReads,
            BatchContext<'_>,
            &mut Outbox,
        ) -> Result<T, NotExecuted>,
    ) -> Result<T, NotExecuted> {
        self.at_leader_unless(|| true, work)
    }

    /// Runs `work` on the leader's replica under its latch, like [`LeaderExecutor::at_leader`], but also while the store
    /// is throttling writes.
    pub(super) fn at_leader_unthrottled<T>(
        &self,
        work: impl FnOnce(
            &mut ShardReplica,
            &mut PendingReads,
            BatchContext<'_>,
            &mut Outbox,
        ) -> Result<T, NotExecuted>,
    ) -> Result<T, NotExecuted> {
        self.at_leader_unless(|| false, work)
    }

    /// Runs `work` on the replica under its latch, and then carries out the replica's output. Fails without running it
    /// unless the replica leads and can serve. While the store is throttling writes, it also fails if `must_wait`
    /// returns `true`.
    fn at_leader_unless<T>(
        &self,
        must_wait: impl Fn() -> bool,
        work: impl FnOnce(
            &mut ShardReplica,
            &mut PendingReads,
            BatchContext<'_>,
            &mut Outbox,
        ) -> Result<T, NotExecuted>,
    ) -> Result<T, NotExecuted> {
        let (first, shard) =
            self.node.inner.namespaces.first_of_group(self.shard).ok_or(NotExecuted::NotLeader(None))?;

        let full = match FullDisk::admission(&self.node.inner.store) {
            Ok(None) => None,
            // The disk is full, but no other replica can take over. Keep leading, so that deletes still work.
            Ok(Some(full)) if !self.cluster.has_writable_successor(first) => Some(full),
            Err(kvorum_engine::Error::Busy { .. }) if must_wait() => {
                return Err(NotExecuted::Retry(Hindrance::Overloaded));
            }
            Err(kvorum_engine::Error::Busy { .. }) => None,
            // The store refuses writes, so another replica will soon take over as leader.
            Ok(Some(_)) | Err(_) => return Err(NotExecuted::NotLeader(None)),
        };

        let mut out = Outbox::default();
        let mut is_idle = false;
        let answer = {
            let mut writer = shard.latch();
            let Writer { replica, pending_reads, .. } = &mut *writer;

            match replica.as_deref_mut().filter(|replica| replica.group().shards.contains(self.shard)) {
                None => Err(NotExecuted::NotLeader(None)),
                Some(replica) if !replica.leads() => Err(NotExecuted::NotLeader(leader_of(replica))),
                Some(replica) if replica.is_sealed() => Err(NotExecuted::Retry(Hindrance::Sealed)),
                Some(replica) if replica.transactions().is_none() => {
                    Err(NotExecuted::Retry(Hindrance::Unconfirmed))
                }
                Some(replica) if self.awaits_successor(replica) => {
                    Err(NotExecuted::Retry(Hindrance::Damaged))
                }
                Some(replica) => {
                    let full = full.or_else(|| replica.is_group_full().then(FullDisk::of_followers));
                    let batch_context = BatchContext { now: now(), full: full.as_ref() };
                    let _timer = self.node.inner.traffic.time_latch(first, batch_context.now);

                    let answer = contain_change(replica, &mut out, |replica, out| {
                        work(replica, pending_reads, batch_context, out)
                    });

                    // A read that is answered at once leaves an idle group idle: it needs no ticks.
                    is_idle = out.is_empty() && !out.capacity && out.visible.is_none() && replica.is_idle();
                    answer
                }
            }
        };

        if !is_idle {
            self.cluster.execute_effects(first, out);
        }
        answer
    }

    /// Fails unless the role of the namespace allows the writes of clients.
    pub(super) fn check_writable(&self) -> Result<(), NotExecuted> {
        self.node.inner.namespaces.check_writable(self.namespace).map_err(NotExecuted::Refused)
    }

    /// Whether damage has been found in this node's replica.
    pub(crate) fn is_damaged(&self) -> bool {
        self.node.inner.namespaces.read_replica(self.shard, has_damage) == Some(true)
    }

    /// Checks that `keys`, and everything that the commands use, are in the replica's group. The gateway node
    /// may have routed them by a cluster map from before a split, and then routes them again.
    pub(crate) fn check_keys<'k>(
        &self,
        replica: &ShardReplica,
        list: &[Command<'_>],
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<(), NotExecuted> {
        if replica.group().shards.count == self.namespace.shards() {
            return Ok(());
        }

        // A script without declared keys may run in any group, and is checked as it reaches for keys.
        let has_keys =
            |(spec, args): &&Command<'_>| !spec.runs_scripts() || spec.keys_of(*args).next().is_some();
        let of_commands =
            list.iter().filter(has_keys).filter_map(|(spec, args)| shards_used(self.namespace, spec, *args));
        let of_keys = keys.map(|key| shard_of(self.namespace, key).into());

        of_commands.chain(of_keys).try_for_each(|shards| check_shards(replica, shards))
    }

    /// Fails unless the replica would accept what these commands will probably write.
    fn check_capacity(&self, replica: &mut ShardReplica, list: &[Command<'_>]) -> Result<(), NotExecuted> {
        let bytes = || self.node.inner.expected_write_bytes(list.iter().copied()) as usize;
        replica.capacity_for(bytes).map_err(|_| NotExecuted::Retry(Hindrance::Overloaded))
    }

    /// Whether the replica is damaged and another one is about to take over. Commands then wait for
    /// that one instead of failing here.
    pub(super) fn awaits_successor(&self, replica: &ShardReplica) -> bool {
        has_damage(replica) && self.cluster.control.has_successor(self.shard)
    }

    /// Returns the context in which commands are evaluated on this leader while its latch is held. Fails if the replica
    /// cannot assign an op id at the moment.
    pub(super) fn context<'g>(
        &'g self,
        replica: &'g ShardReplica,
        pending_reads: &'g PendingReads,
        prefetched: &'g Prefetched,
        batch_context: BatchContext<'g>,
    ) -> Result<EvalContext<'g>, NotExecuted> {
        let inner = &*self.node.inner;
        let next = replica.next_op().ok_or(NotExecuted::Retry(Hindrance::Unconfirmed))?;

        // Use the prefetched data only if it was read in the current epoch (leader term). Otherwise another
        // leader may have overwritten it without this node's knowledge.
        let fetched = if prefetched.epoch == next.epoch() { &prefetched.fetched } else { Fetched::none() };

        Ok(EvalContext {
            cpu_micros_max: leader::HOLD_CPU_MICROS_MAX,
            leader: replica,
            trees: replica.trees().as_slice(),
            namespace: self.namespace,
            shards: replica.group().shards,
            next,
            now_ms: replica.time_ms(inner.time.now()),
            pending_reads,
            locks: replica.transactions().map(|all| &all.locks).filter(|locks| !locks.is_empty()),
            fetched,
            seeds: &prefetched.seeds,
            local: inner,
            full: batch_context.full,
            replied_bytes: 0,
        })
    }

    /// Evaluates and proposes the `remaining` commands under one acquisition of the latch, until one needs the disk or
    /// another round, or the response is full. Does not wait for their commit. `progress` has the connection's
    /// preceding item and the size of the preceding replies. `end_of` maps a command's index to the end index of its
    /// connection's commands.
    pub(crate) fn round(
        &self,
        remaining: &[Command<'_>],
        marks: &[Mark<'_>],
        progress: &mut BatchProgress,
        end_of: &dyn Fn(usize) -> usize,
    ) -> Result<Round, NotExecuted> {
        let BatchProgress { after, reply_bytes: replied_bytes, ref mut recorder, ref prefetched, .. } =
            *progress;
        let may_write = remaining.iter().any(|(spec, _)| spec.is_write());
        // Blind writes store strings without reading anything, so their log item is built before the latch is taken.
        // A command with an idempotency key must first look for its record.
        let has_idempotency_key = marks.iter().any(|mark| mark.record_key.is_some())
            && !has_test_mutation!("blind-write-forgets-id");
        let blind = if has_idempotency_key { None } else { self.blind_writes(remaining) };
        let must_wait = || may_write && !self.node.inner.admits(remaining.iter().copied());

        self.at_leader_unless(must_wait, |replica, pending_reads, batch_context, out| {
            self.check_keys(replica, remaining, std::iter::empty())?;
            self.admit_calls(replica, marks)?;
            if may_write {
                self.check_capacity(replica, remaining)?;
            }

            let context = EvalContext {
                replied_bytes,
                ..self.context(replica, pending_reads, prefetched, batch_context)?
            };
            let epoch = context.next.epoch();
            let record_keys = marks.iter().map(|mark| mark.record_key).chain(std::iter::repeat(None));
            let evaluate = || leader::commands(&context, remaining.iter().copied().zip(record_keys));
            let mut evaluated_batch = contain_evaluation(|| {
                blind.and_then(|blind| blind.accept(&context)).unwrap_or_else(evaluate)
            })?;
            // The evaluation may have found damage, in which case the next leader executes the commands.
            if self.awaits_successor(replica) {
                return Err(NotExecuted::Retry(Hindrance::Damaged));
            }

            let done = evaluated_batch.done;
            let reply_bytes = evaluated_batch.reply_bytes;
            self.record_calls(replica, recorder, remaining, marks, &done, &mut evaluated_batch.items);
            let is_answer_full = matches!(evaluated_batch.stopped, Some(Needs::ResponseFull));
            let in_flight = self.submit(
                replica,
                pending_reads,
                evaluated_batch.items,
                evaluated_batch.dependencies,
                after,
                batch_context,
                out,
            );

            let cache_miss = match evaluated_batch.stopped {
                None | Some(Needs::NewRound | Needs::ResponseFull) => None,
                Some(needs) => {
                    let blocked = remaining.get(done.len()..end_of(done.len())).expect_or_default();
                    Some((epoch, self.prepare_work(replica, pending_reads, needs, blocked)))
                }
            };
            Ok(Round { done, in_flight, cache_miss, reply_bytes, is_answer_full })
        })
    }

    /// Evaluates a transaction under the latch and proposes its log item, without waiting for the commit. The inner
    /// error is the work, such as a disk read, that must be done before the next attempt.
    fn try_transaction(
        &self,
        list: &[Command<'_>],
        watched: &[(&[u8], Watch)],
        record_key: Option<&[u8]>,
        mode: TransactionMode,
        prefetched: &Prefetched,
    ) -> Result<Result<(TransactionResult, InFlight), CacheMiss>, NotExecuted> {
        let must_wait = || !self.node.inner.admits(list.iter().copied());
        self.at_leader_unless(must_wait, |replica, pending_reads, batch_context, out| {
            self.check_keys(replica, list, watched.iter().map(|(key, _)| *key))?;
            self.admit_calls(replica, &[Mark::of_whole(self.call)])?;
            if list.iter().any(|(spec, _)| spec.is_write()) {
                self.check_capacity(replica, list)?;
            }

            let context = self.context(replica, pending_reads, prefetched, batch_context)?;
            let epoch = context.next.epoch();
            let (mut transacted, item, dependencies) =
                contain_evaluation(|| leader::transaction(&context, list, watched, record_key, mode))?;
            // The evaluation may have found damage, in which case the next leader executes the transaction.
            if self.awaits_successor(replica) {
                return Err(NotExecuted::Retry(Hindrance::Damaged));
            }

            if let TransactionResult::Blocked(index, needs) = transacted {
                let blocked = list.get(index..).expect_or_default();
                return Ok(Err((epoch, self.prepare_work(replica, pending_reads, needs, blocked))));
            }

            let mut items: Vec<_> = item.into_iter().collect();
            if let TransactionResult::Done(replies) = &mut transacted {
                // The call's record needs the replies as one array. They are moved there and back, not copied.
                let reply = Reply::Array(std::mem::take(replies));
                if let Reply::Array(recorded) = self.record_whole(replica, reply, &mut items) {
                    *replies = recorded;
                }
            }

            let in_flight =
                self.submit(replica, pending_reads, items, dependencies, None, batch_context, out);
            Ok(Ok((transacted, in_flight)))
        })
    }

    /// Returns the work, such as a disk read, that must be done before the first command of `list` can
    /// continue. Registers the keys to be read in `pending_reads`, so that a write in the meantime is detected.
    pub(super) fn prepare_work(
        &self,
        replica: &ShardReplica,
        pending_reads: &mut PendingReads,
        needs: Needs,
        list: &[Command<'_>],
    ) -> Work {
        let namespace = self.namespace;
        let requests: Vec<_> =
            list.iter().map(|(spec, args)| Request { namespace, spec, args: *args }).collect();

        needs.into_work(&requests, &mut |shard, key| {
            let pending_read =
                PendingRead::begin(&self.node.inner.local, replica.shard(), key, pending_reads);
            (replica.tree(shard).cloned(), Some(pending_read))
        })
    }
}

/// Fails unless all of `shards` are in the replica's group.
pub(crate) fn check_shards(replica: &ShardReplica, shards: ShardRange) -> Result<(), NotExecuted> {
    if replica.group().shards.covers(shards) { Ok(()) } else { Err(NotExecuted::NotLeader(None)) }
}

fn has_damage(replica: &ShardReplica) -> bool {
    replica.trees().as_slice().iter().any(|tree| tree.damage().is_some())
}

fn leader_of(replica: &ShardReplica) -> Option<StoreId> {
    match replica.role() {
        ReplicaRole::Following { leader } => leader,
        _ => None,
    }
}

//! Executes commands on this node's replica of a shard. They are evaluated under the latch, proposed in one
//! batch, and awaited after the latch is released.

use super::forward_codec::{CommandOutcome, ForwardReply};
use super::in_flight::InFlight;
use super::shard_scan::pending;
use crate::execute::group::{self, Command, EvalContext, Evaluated, Item, Leader, Rests};
use crate::execute::{KEEPS_CHANGING, Needs, SCANS_MAX, Seeds, Transacted, idempotency_record_key};
use crate::fetching::Fetching;
use crate::interest::Interest;
use crate::node::Node;
use crate::prefetch::{Fetched, Prefetch, Work};
use crate::runtime::{Cluster, now};
use crate::session::Request;
use crate::shard::Writer;
use crate::waits::Waits;
use crate::watched::Watch;
use kvorum_catalog::Error;
use kvorum_catalog::ShardId;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::Reply;
use kvorum_replica::{Done, Outbox, ReplicaRole, ShardReplica};
use kvorum_sync::{Confirmation, Epoch, Holders, Moment, OpId, StoreId};
use std::future::poll_fn;
use std::sync::Arc;

/// This node's replica of a shard, and the caller's deadline.
#[derive(Clone, Copy)]
pub(super) struct LeaderExecutor<'n> {
    pub(super) node: &'n Node,
    pub(super) cluster: &'n Arc<Cluster>,
    pub(super) shard: ShardId,
    pub(super) namespace: NamespaceId,
    pub(super) until: Moment,
    /// The wait times of the connection, if it is local.
    pub(super) waits: Option<&'n Waits>,
    /// A follower's confirmation of the leader's epoch, for reads.
    pub(super) confirmation: Option<Confirmation>,
}

/// The context of one latched access to the leading replica.
#[derive(Clone, Copy)]
pub(super) struct BatchContext<'t> {
    pub(super) now: Moment,
    /// The device is full, and no other replica could lead with more space: only what deletes is
    /// accepted.
    full: Option<&'t Error>,
}

/// Why a request was certainly not executed.
#[derive(Debug)]
pub(super) enum NotExecuted {
    /// This replica is not the leader. Holds the leader, if known.
    NotLeader(Option<StoreId>),
    /// There is no capacity now.
    Capacity,
    /// The request is refused for good, with this error.
    Refused(String),
}

impl NotExecuted {
    pub(super) fn answer(self, commands: usize) -> ForwardReply {
        match self {
            NotExecuted::NotLeader(leader) => ForwardReply::NotHere(leader),
            NotExecuted::Capacity => {
                ForwardReply::CommandOutcome { last: 0, all: vec![CommandOutcome::Again; commands] }
            }
            NotExecuted::Refused(text) => ForwardReply::Refused(text),
        }
    }
}

/// The data read from disk for blocked commands. Must not be dropped under the latch, because dropping
/// acquires it.
#[derive(Default)]
pub(super) struct Prefetched {
    epoch: Epoch,
    fetched: Fetched,
    /// The seeds of the remaining commands.
    seeds: Seeds,
}

/// The work that the next command needs, and the epoch in which its result is valid.
pub(super) type CacheMiss = (Epoch, Work);

/// The result of one round of evaluation.
pub(super) struct Round {
    pub(super) done: Vec<Evaluated>,
    pub(super) in_flight: InFlight,
    /// The work that the first remaining command needs.
    pub(super) cache_miss: Option<CacheMiss>,
    /// The size of the replies, and whether the response is too full for the next one.
    pub(super) reply_bytes: u64,
    pub(super) is_answer_full: bool,
}

impl Leader for ShardReplica {
    fn is_committed(&self, op: OpId) -> bool {
        ShardReplica::is_committed(self, op)
    }

    fn pending(&self) -> group::Ops {
        // A replica without a next item does not lead, and is not asked.
        pending(self).unwrap_or_default()
    }

    fn pending_clear(&self) -> Option<OpId> {
        ShardReplica::pending_clear(self)
    }

    fn last_time_ms(&self, now_ms: u64) -> u64 {
        self.item_time_ms(now_ms)
    }

    fn without_tombstones(&self) -> OpId {
        ShardReplica::without_tombstones(self)
    }
}

impl LeaderExecutor<'_> {
    /// Polls `work` inside this thread's outbound batching, as the batcher does. The thread then syncs the
    /// writes itself instead of waking another one.
    pub(super) async fn in_turns<T>(&self, work: impl Future<Output = T> + Send) -> T {
        let mut work = Box::pin(work);
        poll_fn(|context| self.cluster.with_outbound_data(|| work.as_mut().poll(context))).await
    }

    /// Records the commit wait of commands executed at `executed_at`, of which `read_micros` went to disk
    /// reads.
    pub(super) fn note_commit(&self, executed_at: Moment, read_micros: u64) {
        self.waits.into_iter().for_each(|waits| waits.committed(executed_at, read_micros));
    }

    /// Executes commands atomically.
    pub(super) async fn transaction(
        &self,
        list: &[Command<'_>],
        watched: &[(&[u8], Watch)],
        id: Option<&[u8]>,
    ) -> ForwardReply {
        self.in_turns(self.transact(list, watched, id)).await
    }

    async fn transact(
        &self,
        list: &[Command<'_>],
        watched: &[(&[u8], Watch)],
        id: Option<&[u8]>,
    ) -> ForwardReply {
        let key = id.map(idempotency_record_key);
        let mut prefetched = Prefetched::default();
        let (transacted, in_flight) = loop {
            match self.try_transaction(list, watched, key.as_deref(), &prefetched) {
                Err(not) => return not.answer(1),
                Ok(Ok(done)) => break done,
                Ok(Err(_)) if prefetched.fetched.scans >= list.len() + SCANS_MAX => {
                    return ForwardReply::Refused(KEEPS_CHANGING.to_owned());
                }
                Ok(Err(cache_miss)) => match self.prefetch_values(cache_miss, prefetched, false).await {
                    Ok(more) => prefetched = more,
                    Err(error) => return ForwardReply::one(0, CommandOutcome::Reply(error)),
                },
            }
        };
        let item = (in_flight.items() > 0).then_some(0);
        let executed_at = now();
        let fates = self.settle(in_flight).await;
        self.note_commit(executed_at, 0);
        let reply = match transacted {
            Transacted::Done(replies) => Reply::Array(replies),
            Transacted::Refused(error) => error.reply(),
            Transacted::Changed if fates.are_reads_kept() => return ForwardReply::Changed,
            Transacted::Changed | Transacted::Blocked(..) => {
                return ForwardReply::one(fates.kept.version(), CommandOutcome::Again);
            }
        };
        ForwardReply::one(fates.kept.version(), fates.of(Evaluated { reply, item }))
    }

    /// Watches keys and returns the wire form of each watch.
    pub(super) async fn watch(&self, keys: &[&[u8]]) -> ForwardReply {
        let mut prefetched = Prefetched::default();
        loop {
            let tried = self.at_leader(|replica, fetching, turn, out| {
                let context = self.context(replica, fetching, &prefetched, turn)?;
                let epoch = context.next.epoch();
                match group::watch(&context, keys) {
                    Ok(Ok((found, rests))) => {
                        Ok(Ok((found, self.submit(replica, fetching, Vec::new(), rests, None, turn, out))))
                    }
                    Ok(Err(needs)) => Ok(Err((epoch, self.work(replica, fetching, needs, &[])))),
                    Err(error) => Err(NotExecuted::Refused(error.resp())),
                }
            });
            match tried {
                Err(not) => return not.answer(1),
                Ok(Ok((found, in_flight))) => {
                    return match self.settle(in_flight).await.are_reads_kept() {
                        true => ForwardReply::Versions(found.into_iter().flat_map(Watch::numbers).collect()),
                        false => ForwardReply::one(0, CommandOutcome::Again),
                    };
                }
                Ok(Err(cache_miss)) => match self.prefetch_values(cache_miss, prefetched, false).await {
                    Ok(more) => prefetched = more,
                    Err(Reply::Error(error)) => return ForwardReply::Refused(error.text().to_owned()),
                    Err(_) => return NotExecuted::Capacity.answer(1),
                },
            }
        }
    }

    /// Empties the shard.
    pub(super) async fn clear(&self) -> ForwardReply {
        let tried = self.at_leader(|replica, fetching, turn, out| {
            let item = Item::clear();
            Ok(self.submit(replica, fetching, vec![item], Rests::default(), None, turn, out))
        });
        match tried {
            Err(not) => not.answer(1),
            Ok(in_flight) => {
                let fates = self.settle(in_flight).await;
                let outcome = fates.of(Evaluated { reply: Reply::Ok, item: Some(0) });
                ForwardReply::one(fates.kept.version(), outcome)
            }
        }
    }

    /// Waits until the `wanted` replicas have an item, or until the deadline.
    pub(super) async fn held(&self, op: OpId, wanted: Holders) -> ForwardReply {
        let mut wait = self.cluster.completions.begin();
        let Some(token) = wait.token() else { return NotExecuted::Capacity.answer(1) };
        let asked = self.at_leader(|replica, _, turn, out| {
            replica.watch(turn.now, token, (op, wanted), self.until, out);
            Ok(())
        });
        if let Err(not) = asked {
            return not.answer(1);
        }
        match wait.await.into_iter().next() {
            Some((_, Done::Held(held))) => ForwardReply::Held(held),
            _ => ForwardReply::NotHere(None),
        }
    }

    /// Runs `work` on the replica under its latch, if it is the leader, and then carries out the replica's
    /// output.
    pub(super) fn at_leader<T>(
        &self,
        work: impl FnOnce(
            &mut ShardReplica,
            &mut Fetching,
            BatchContext<'_>,
            &mut Outbox,
        ) -> Result<T, NotExecuted>,
    ) -> Result<T, NotExecuted> {
        let shard = self.node.inner.shard(self.shard).ok_or(NotExecuted::NotLeader(None))?;
        let full = match self.node.inner.store.admission() {
            Ok(()) => None,
            Err(kvorum_engine::Error::Busy { .. }) => return Err(NotExecuted::Capacity),
            Err(error @ kvorum_engine::Error::DiskFull { .. }) if !self.cluster.has_emptier(self.shard) => {
                Some(Error::from(error))
            }
            // Another replica will lead soon.
            Err(_) => return Err(NotExecuted::NotLeader(None)),
        };
        let (mut out, mut is_idle) = (Outbox::default(), false);
        let answer = {
            let mut writer = shard.latch();
            let Writer { replica, fetching, .. } = &mut *writer;
            match replica.as_deref_mut() {
                None => Err(NotExecuted::NotLeader(None)),
                Some(replica) if !replica.leads() => Err(NotExecuted::NotLeader(leader_of(replica))),
                Some(replica) if self.awaits_successor(replica.tree()) => Err(NotExecuted::Capacity),
                Some(replica) => {
                    let turn = BatchContext { now: now(), full: full.as_ref() };
                    let answer = work(replica, fetching, turn, &mut out);
                    // A read that is answered at once leaves an idle shard idle: it needs no ticks.
                    is_idle = out.is_empty() && !out.capacity && out.visible.is_none() && replica.is_idle();
                    answer
                }
            }
        };
        if !is_idle {
            self.cluster.execute_effects(self.shard, out);
        }
        answer
    }

    /// Whether damage has been found in this node's replica.
    pub(super) fn is_damaged(&self) -> bool {
        self.node.inner.tree(self.shard).is_some_and(|tree| tree.damage().is_some())
    }

    /// Whether the replica is damaged and another one is about to take over. Commands then wait for
    /// that one instead of failing here.
    fn awaits_successor(&self, tree: &kvorum_engine::Tree) -> bool {
        tree.damage().is_some() && self.cluster.control.has_successor(self.shard)
    }

    fn context<'g>(
        &'g self,
        replica: &'g ShardReplica,
        fetching: &'g Fetching,
        prefetched: &'g Prefetched,
        turn: BatchContext<'g>,
    ) -> Result<EvalContext<'g>, NotExecuted> {
        let inner = &*self.node.inner;
        let next = replica.next_op().ok_or(NotExecuted::Capacity)?;
        // In another epoch the shard may have been written without this node's knowledge.
        let fetched = if prefetched.epoch == next.epoch() { &prefetched.fetched } else { Fetched::none() };
        Ok(EvalContext {
            leader: replica,
            tree: replica.tree(),
            namespace: self.namespace,
            shard: self.shard,
            next,
            // Reuse the time of a keyspace scan, so that expiry is consistent with its result.
            now_ms: fetched.time_before(next).unwrap_or_else(|| replica.time_ms(inner.time.now())),
            fetching,
            fetched,
            seeds: &prefetched.seeds,
            tools: inner.tools(),
            full: turn.full,
            replied_bytes: 0,
        })
    }

    /// Executes commands until one needs the disk. `after` is the connection's preceding item, and
    /// `replied_bytes` the size of the preceding replies. `end_of` maps a command's index to the end index of
    /// its connection's commands.
    pub(super) fn round(
        &self,
        rest: &[Command<'_>],
        record_key: Option<(usize, &[u8])>,
        (after, replied_bytes): (Option<OpId>, u64),
        prefetched: &Prefetched,
        end_of: &dyn Fn(usize) -> usize,
    ) -> Result<Round, NotExecuted> {
        self.at_leader(|replica, fetching, turn, out| {
            if rest.iter().any(|(spec, _)| spec.is_write()) {
                replica.capacity().map_err(|_| NotExecuted::Capacity)?;
            }
            let context = EvalContext { replied_bytes, ..self.context(replica, fetching, prefetched, turn)? };
            let epoch = context.next.epoch();
            let commanded = group::commands(&context, rest.iter().copied(), record_key);
            if self.awaits_successor(replica.tree()) {
                return Err(NotExecuted::Capacity);
            }
            let (done, reply_bytes) = (commanded.done, commanded.reply_bytes);
            let is_answer_full = matches!(commanded.stopped, Some(Needs::NextAnswer));
            let in_flight =
                self.submit(replica, fetching, commanded.items, commanded.rests, after, turn, out);
            let needs = commanded.stopped.filter(|needs| !matches!(needs, Needs::Turn | Needs::NextAnswer));
            let cache_miss = needs.map(|needs| {
                let blocked = rest.get(done.len()..end_of(done.len())).unwrap_or_default();
                (epoch, self.work(replica, fetching, needs, blocked))
            });
            Ok(Round { done, in_flight, cache_miss, reply_bytes, is_answer_full })
        })
    }

    /// Executes commands atomically, or returns the work that they need first.
    fn try_transaction(
        &self,
        list: &[Command<'_>],
        watched: &[(&[u8], Watch)],
        key: Option<&[u8]>,
        prefetched: &Prefetched,
    ) -> Result<Result<(Transacted, InFlight), CacheMiss>, NotExecuted> {
        self.at_leader(|replica, fetching, turn, out| {
            if list.iter().any(|(spec, _)| spec.is_write()) {
                replica.capacity().map_err(|_| NotExecuted::Capacity)?;
            }
            let context = self.context(replica, fetching, prefetched, turn)?;
            let epoch = context.next.epoch();
            let (transacted, item, rests) = group::transaction(&context, list, watched, key);
            if self.awaits_successor(replica.tree()) {
                return Err(NotExecuted::Capacity);
            }
            if let Transacted::Blocked(at, needs) = transacted {
                let blocked = list.get(at..).unwrap_or_default();
                return Ok(Err((epoch, self.work(replica, fetching, needs, blocked))));
            }
            let items = item.into_iter().collect();
            Ok(Ok((transacted, self.submit(replica, fetching, items, rests, None, turn, out))))
        })
    }

    /// Returns the work that must be done before the first command of `list` can continue.
    fn work(
        &self,
        replica: &ShardReplica,
        fetching: &mut Fetching,
        needs: Needs,
        list: &[Command<'_>],
    ) -> Work {
        let namespace = self.namespace;
        let requests: Vec<_> =
            list.iter().map(|(spec, args)| Request { namespace, spec, args: *args }).collect();
        needs.into_work(&requests, &mut |_, key| {
            let interest = Interest::begin(&self.node.inner.local, self.shard, key, fetching);
            (Some(replica.tree().clone()), Some(interest))
        })
    }

    /// Does the work on a thread that may block. `advanced` means that the data prefetched earlier was for
    /// other commands.
    pub(super) async fn prefetch_values(
        &self,
        (epoch, work): CacheMiss,
        prefetched: Prefetched,
        advanced: bool,
    ) -> Result<Prefetched, Reply> {
        let Prefetched { epoch: former, fetched, seeds } = prefetched;
        let had = if advanced || former != epoch { Fetched::default() } else { fetched };
        let prefetch = Prefetch::new(&self.node.inner.local, work, had);
        let reading = tokio::task::spawn_blocking(move || prefetch.run());
        let mut fetched = reading.await.map_err(|error| Error::Storage(error.to_string()).reply())?;
        match fetched.error.take() {
            // The caller evaluates again, and is then told to wait for the successor.
            Some(_) if self.node.inner.tree(self.shard).is_some_and(|tree| self.awaits_successor(tree)) => {
                Ok(Prefetched::default())
            }
            Some(error) => Err(error.reply()),
            None => Ok(Prefetched { epoch, fetched, seeds }),
        }
    }
}

impl Prefetched {
    /// Skips the seeds of `done` completed commands.
    pub(super) fn pass(&self, done: usize) {
        self.seeds.pass(done);
    }
}

fn leader_of(replica: &ShardReplica) -> Option<StoreId> {
    match replica.role() {
        ReplicaRole::Following { leader } => leader,
        _ => None,
    }
}

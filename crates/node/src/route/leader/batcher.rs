//! Batches the commands of all connections and nodes that are ready on a thread, so that the commands for one
//! replica group take its latch once and form few log entries. Reads and writes go into separate batches, so
//! that reads do not wait for concurrent writes.

use super::leader_executor::LeaderExecutor;
use super::marks::{Mark, add_marks};
use super::pacing::delay_reply;
use super::pipeline::{BatchProgress, BatchResult, Rounds};
use super::waiting::{BatchReplies, QueuedBatch};
use crate::node::Node;
use crate::route::gateway::retry::TIMEOUT_MS;
use crate::route::wire::forward_batch::{self, ForwardBatch, Words};
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply};
use crate::runtime::now;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::{Invariant, Mode, NamespaceId, ShardId};
use kvorum_execute::{Command, early_loads, idempotency_record_key};
use kvorum_model::ErrorReply;
use kvorum_sync::{Confirmation, Epoch, Moment, StoreId};
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;

/// The maximum size of commands with an idempotency key that are copied into a batch.
const COPIED_BYTES_MAX: usize = 128 << 10;

/// The time that commands with an idempotency key must have left to join a batch, in milliseconds. A batch has
/// one deadline, so late retries and long commands run by themselves.
pub(super) const BATCHED_TIMEOUTS_MS: RangeInclusive<u64> = TIMEOUT_MS - 100..=TIMEOUT_MS;

/// Executes commands for one group. If `id`, the idempotency key of their first write, is set, they may share
/// log entries with other connections. Commands without one have had that chance in their first attempt.
pub(crate) async fn execute_list(
    leader: &LeaderExecutor<'_>,
    list: &[Command<'_>],
    id: Option<&[u8]>,
) -> ForwardReply {
    let left_ms = leader.until.micros_since(now()) / 1000;
    let bytes = || list.iter().flat_map(|(_, args)| args.words()).map(|word| word.len() + 1).sum::<usize>();
    let Some(id) = id.filter(|_| BATCHED_TIMEOUTS_MS.contains(&left_ms) && bytes() <= COPIED_BYTES_MAX)
    else {
        return leader.commands(list, id).await;
    };
    let asks = forward_batch::for_own_group(
        left_ms as u32,
        leader.shard,
        list.iter().copied(),
        Some(idempotency_record_key(id)),
        leader.call.copied(),
    );
    let reply = execute(leader.node, leader.cluster.me, asks).await.and_then(|mut replies| {
        replies.executed_at.into_iter().for_each(|at| leader.note_commit(at, replies.read_micros));
        replies.all.pop()
    });
    // Without a reply, the node is shutting down.
    reply.unwrap_or_else(|| ForwardReply::CommandOutcome {
        last: 0,
        all: vec![CommandOutcome::Unknown; list.len()],
    })
}

/// Executes commands on this node's replicas, together with whatever else is ready on this thread. `from` is
/// the gateway node of their connection. Returns `None` if the node shuts down meanwhile.
pub(crate) async fn execute(node: &Node, from: StoreId, asks: ForwardBatch) -> Option<BatchReplies> {
    let until = now().after_micros(u64::from(asks.timeout_ms).saturating_mul(1000));
    let queued = QueuedBatch { from, asks, until };
    let replies = node.inner.batcher.commands.join_with_senders(node, (), queued, execute_all).await.ok()?;

    if replies.all.iter().any(|reply| matches!(reply, ForwardReply::CommandOutcome { .. })) {
        delay_reply(replies.pause, until).await;
    }
    Some(replies)
}

async fn execute_all(node: Node, queued: Vec<QueuedBatch>, senders: Vec<oneshot::Sender<BatchReplies>>) {
    let Some(cluster) = node.inner.cluster.get() else { return };
    let mut replies: Vec<Replies> =
        queued.iter().zip(senders).map(|(queued, to)| Replies::new(queued.asks.parts.len(), to)).collect();
    let words: Vec<Words<'_>> = queued.iter().map(|queued| queued.asks.words()).collect();
    let batches = batches_of(&node, &queued, &words, &mut replies);
    let keys = batches.iter().flat_map(|batch| {
        let keys = batch.commands.iter().flat_map(|(spec, args)| spec.keys_of(*args));
        keys.map(|key| (batch.namespace, key))
    });
    early_loads::load(&node.inner, keys);
    let mut running = Running::new();
    cluster.with_outbound_data(|| {
        for batch in batches {
            let CommandBatch { shard, namespace, until, confirmation, .. } = batch;
            early_loads::load_while_latched(&node.inner, namespace, shard, &batch.commands);

            let leader = LeaderExecutor::new(&node, cluster, namespace, shard, until);
            begin(
                LeaderExecutor { confirmation, delays_others: true, ..leader },
                batch,
                &mut running,
                &mut replies,
            );
        }
    });
    let executed_at = now();
    replies.iter_mut().for_each(|replies| replies.executed_at = Some(executed_at));
    poll_fn(|context| cluster.with_outbound_data(|| poll_all(context, &mut running, &mut replies))).await;
}

/// Replies, each with the index of its connection's batch and of the group's command list within that batch.
type PartReplies = Vec<(usize, usize, ForwardReply)>;

/// The per-group command batches in progress. Each yields its replies and the microseconds spent waiting for
/// the disk.
type Running<'w> = Vec<Option<Boxed<'w, (PartReplies, u64)>>>;

/// Polls all unfinished batches and delivers their replies.
fn poll_all(context: &mut Context<'_>, running: &mut Running<'_>, replies: &mut [Replies]) -> Poll<()> {
    let mut done = Poll::Ready(());
    for slot in running {
        let Some(future) = slot else { continue };
        match future.as_mut().poll(context) {
            Poll::Pending => done = Poll::Pending,
            Poll::Ready((answered, read_micros)) => {
                *slot = None;
                deliver_replies(answered, read_micros, replies);
            }
        }
    }
    done
}

fn deliver_replies(answered: PartReplies, read_micros: u64, replies: &mut [Replies]) {
    for (asks, part, answer) in answered {
        if let Some(replies) = replies.get_mut(asks) {
            replies.read_micros = replies.read_micros.max(read_micros);
            replies.set(part, answer);
        }
    }
}

/// Starts executing a batch. A connection whose command needs the disk is split off, so that the rest of the
/// batch does not wait for it.
fn begin<'w>(
    leader: LeaderExecutor<'w>,
    mut batch: CommandBatch<'w>,
    running: &mut Running<'w>,
    replies: &mut [Replies],
) {
    while !batch.parts.is_empty() {
        let mut begun = match leader.begin(&batch.commands, &batch.marks, &|at| batch.end_of(at)) {
            Ok(begun) => begun,
            Err(not) => {
                return deliver_replies(batch.split_reply(not.answer(batch.commands.len())), 0, replies);
            }
        };
        let Some(at) = begun.waits_at() else {
            return running.push(Some(Box::pin(settle(leader, batch, begun.split()))));
        };
        if batch.parts.len() == 1 {
            return running.push(Some(Box::pin(finish(leader, batch, begun))));
        }
        let SplitBatch { before, stuck, first, behind } = batch.cut(at);
        let rounds = begun.split();
        let (tell, told) = oneshot::channel();
        running.push(Some(Box::pin(async move {
            let (last, mut outcomes) = leader.settled(rounds).await;
            let of_stuck = outcomes.split_off(before.commands.len().min(outcomes.len()));
            // The receiver is gone only if the node is shutting down.
            let _ = tell.send((last, of_stuck));
            (before.split_reply(ForwardReply::CommandOutcome { last, all: outcomes }), 0)
        })));
        running.push(Some(Box::pin(resume_blocked(leader, stuck, first, begun, told))));
        batch = behind;
    }
}

/// Like [`finish`] when nothing waits for the disk, but with a much smaller future.
async fn settle<'w>(
    leader: LeaderExecutor<'w>,
    batch: CommandBatch<'w>,
    rounds: Rounds,
) -> (PartReplies, u64) {
    let (last, mut all) = leader.settled(rounds).await;
    all.resize(batch.commands.len(), CommandOutcome::Again);
    (batch.split_reply(ForwardReply::CommandOutcome { last, all }), 0)
}

async fn finish<'w>(
    leader: LeaderExecutor<'w>,
    batch: CommandBatch<'w>,
    begun: BatchProgress,
) -> (PartReplies, u64) {
    let (answer, read_micros) = match leader.finish(&batch.commands, &batch.marks, begun).await {
        Ok(BatchResult { last, all, read_micros }) => {
            (ForwardReply::CommandOutcome { last, all }, read_micros)
        }
        Err(not) => (not.answer(batch.commands.len()), 0),
    };
    (batch.split_reply(answer), read_micros)
}

/// Executes one connection's commands from index `first`, which waits for the disk. The outcomes of the
/// earlier commands arrive through `told`.
async fn resume_blocked<'w>(
    leader: LeaderExecutor<'w>,
    stuck: CommandBatch<'w>,
    first: usize,
    begun: BatchProgress,
    told: oneshot::Receiver<(u64, Vec<CommandOutcome>)>,
) -> (PartReplies, u64) {
    let list = stuck.commands.get(first..).expect_or_default();
    let done = leader.finish(list, stuck.marks.get(first..).unwrap_or_default(), begun).await;
    let (mut last, mut all) = told.await.unwrap_or_default();
    let mut read = 0;
    // If the earlier outcomes never arrived, they are unknown.
    all.resize(first, CommandOutcome::Unknown);
    match done {
        Err(not) if first == 0 => return (stuck.split_reply(not.answer(stuck.commands.len())), 0),
        Err(_) => {}
        Ok(BatchResult { last: higher, all: outcomes, read_micros }) => {
            all.extend(outcomes);
            (last, read) = (last.max(higher), read_micros);
        }
    }
    all.resize(stuck.commands.len(), CommandOutcome::Again);
    (stuck.split_reply(ForwardReply::CommandOutcome { last, all }), read)
}

/// Commands for one replica group that are executed together. They may come from different connections and nodes.
struct CommandBatch<'w> {
    shard: ShardId,
    namespace: NamespaceId,
    writes: bool,
    /// A follower's confirmation of the leader's epoch, valid for all reads in the batch.
    confirmation: Option<Confirmation>,
    until: Moment,
    commands: Vec<Command<'w>>,
    marks: Vec<Mark<'w>>,
    /// The epoch of the calls. A call for an earlier epoch is refused together with its whole batch.
    call_epoch: Option<Epoch>,
    parts: Vec<BatchPart>,
}

/// The commands that one connection contributes to a batch of commands for the same group.
struct BatchPart {
    /// The index of the connection's batch; `part` is the index of this group's commands within that batch.
    asks: usize,
    part: usize,
    commands: usize,
}

/// The replies to one batch so far, and the channel to the waiting caller.
struct Replies {
    answers: Vec<Option<ForwardReply>>,
    missing: usize,
    to: Option<oneshot::Sender<BatchReplies>>,
    executed_at: Option<Moment>,
    read_micros: u64,
    pause: Duration,
}

impl Replies {
    fn new(parts: usize, to: oneshot::Sender<BatchReplies>) -> Replies {
        Replies {
            answers: vec![None; parts],
            missing: parts,
            to: Some(to),
            executed_at: None,
            read_micros: 0,
            pause: Duration::ZERO,
        }
    }

    fn set(&mut self, part: usize, answer: ForwardReply) {
        let Some(slot @ None) = self.answers.get_mut(part) else { return };
        *slot = Some(answer);
        self.missing -= 1;
        if self.missing == 0
            && let Some(to) = self.to.take()
        {
            let all = self.answers.drain(..).flatten().collect();
            let _ = to.send(BatchReplies {
                all,
                executed_at: self.executed_at,
                read_micros: self.read_micros,
                pause: self.pause,
            });
        }
    }
}

/// A batch of commands for one group, split around the connection whose command waits for the disk.
struct SplitBatch<'w> {
    before: CommandBatch<'w>,
    stuck: CommandBatch<'w>,
    /// The index of the command that waits for the disk, among the commands of its connection in this batch.
    first: usize,
    behind: CommandBatch<'w>,
}

impl<'w> CommandBatch<'w> {
    /// Returns the exclusive end index of the commands that come from the same connection as command `at`.
    fn end_of(&self, at: usize) -> usize {
        let mut end = 0;
        let ends = self.parts.iter().map(|part| {
            end += part.commands;
            end
        });
        ends.into_iter().find(|end| *end > at).unwrap_or(self.commands.len())
    }

    /// Splits the batch around the commands that come from the same connection as command `at`.
    fn cut(mut self, at: usize) -> SplitBatch<'w> {
        let end = self.end_of(at);
        let behind = self.split_off(end);
        let start = end - self.parts.last().map_or(0, |part| part.commands);
        let stuck = self.split_off(start);
        SplitBatch { before: self, first: at - start, stuck, behind }
    }

    /// Splits off the commands from index `from` on into a new batch.
    fn split_off(&mut self, from: usize) -> CommandBatch<'w> {
        let CommandBatch { shard, namespace, writes, confirmation, until, call_epoch, .. } = *self;
        let mut start = 0;
        let kept = self.parts.iter().take_while(|part| {
            start += part.commands;
            start <= from
        });
        let kept = kept.count();
        let (commands, parts) = (self.commands.split_off(from), self.parts.split_off(kept));
        let marks = self.marks.split_off(from.min(self.marks.len()));
        CommandBatch { shard, namespace, writes, confirmation, until, commands, marks, call_epoch, parts }
    }

    /// Splits the reply for the whole batch into a reply per connection.
    fn split_reply(&self, answer: ForwardReply) -> PartReplies {
        let (last, mut all) = match answer {
            ForwardReply::CommandOutcome { last, all } => {
                (if self.writes { last } else { 0 }, all.into_iter())
            }
            ForwardReply::Retry { hindrance, .. } => {
                let retry =
                    |part: &BatchPart| ForwardReply::Retry { hindrance, commands: part.commands as u32 };
                return self.parts.iter().map(|part| (part.asks, part.part, retry(part))).collect();
            }
            other => {
                return self.parts.iter().map(|part| (part.asks, part.part, other.clone())).collect();
            }
        };
        let told = |part: &BatchPart| {
            let all = all.by_ref().take(part.commands).collect();
            (part.asks, part.part, ForwardReply::CommandOutcome { last, all })
        };
        self.parts.iter().map(told).collect()
    }
}

/// Combines the commands for each replica group. Reads come first, so that they neither see nor wait for the writes that are
/// executed with them. Reads for which a follower has confirmed the leader's epoch are kept apart from those
/// that need a quorum round.
fn batches_of<'w>(
    node: &Node,
    queued: &'w [QueuedBatch],
    words: &'w [Words<'_>],
    replies: &mut [Replies],
) -> Vec<CommandBatch<'w>> {
    let mut batches: Vec<CommandBatch<'w>> = Vec::new();
    for (at, ((QueuedBatch { from, asks, until }, words), replies)) in
        queued.iter().zip(words).zip(replies).enumerate()
    {
        for (number, part) in asks.parts.iter().enumerate() {
            let commands = asks.resolved(part, words);
            let commands = commands.map_err(ForwardReply::Refused);
            let (namespace, commands) = match home(node, part.shard).and_then(|home| Ok((home, commands?))) {
                Ok(found) => found,
                Err(answer) => {
                    replies.set(number, answer);
                    continue;
                }
            };
            replies.pause = replies.pause.max(node.inner.pause_after(commands.iter().copied()));

            let writes = commands.iter().any(|(spec, _)| spec.is_write());
            let part_of = BatchPart { asks: at, part: number, commands: commands.len() };
            let confirmation = part.epoch.map(|epoch| Confirmation { by: *from, epoch });
            let call_epoch = part.call.map(|call| call.epoch);
            let goes = |batch: &CommandBatch<'_>| {
                let is_alike = writes || batch.confirmation == confirmation;
                batch.shard == part.shard
                    && batch.writes == writes
                    && batch.call_epoch == call_epoch
                    && is_alike
            };
            let index = batches.iter().position(goes).unwrap_or_else(|| {
                let (shard, until) = (part.shard, *until);
                let (commands, marks, parts) = Default::default();
                batches.push(CommandBatch {
                    shard,
                    namespace,
                    writes,
                    confirmation,
                    until,
                    commands,
                    marks,
                    call_epoch,
                    parts,
                });
                batches.len() - 1
            });
            let batch = batches.get_mut(index).expect("the batch was just found or added");
            batch.until = batch.until.min(*until);
            batch.confirmation = batch.confirmation.filter(|word| Some(*word) == confirmation);
            let start = batch.commands.len();
            let record_key = part.record_key.as_deref();
            add_marks(
                &mut batch.marks,
                start,
                &commands,
                record_key,
                part.call.as_ref(),
                asks.local_records.as_ref(),
            );
            batch.commands.extend_from_slice(&commands);
            batch.parts.push(part_of);
        }
    }
    batches.sort_by_key(|batch| (batch.writes, batch.shard));
    batches
}

/// Returns the strong namespace of a shard, or the reply for a shard that is unknown or not strong.
pub(crate) fn home(node: &Node, shard: ShardId) -> Result<NamespaceId, ForwardReply> {
    let kept = node.inner.namespaces.get(shard.namespace).filter(|kept| !kept.is_dropped());
    let kept = kept.ok_or(ForwardReply::NotHere(None))?;
    if kept.id().mode() == Mode::Available || shard.index >= kept.id().shards() {
        return Err(ForwardReply::Refused(ErrorReply::new("ERR needs a strong namespace")));
    }
    Ok(kept.id())
}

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
use kvorum_execute::idempotency::idempotency_record_key;
use kvorum_execute::leader::Command;
use kvorum_execute::standalone::early_loads;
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
    let may_share_batch =
        id.is_some() && BATCHED_TIMEOUTS_MS.contains(&left_ms) && bytes() <= COPIED_BYTES_MAX;
    if !may_share_batch {
        return leader.commands(list, id).await;
    }

    let asks = forward_batch::for_own_group(
        left_ms as u32,
        leader.shard,
        list.iter().copied(),
        id.map(idempotency_record_key),
        leader.call.copied(),
    );
    let reply = execute(leader.node, leader.cluster.me, asks).await.and_then(|mut replies| {
        if let Some(executed_at) = replies.executed_at {
            leader.note_commit(executed_at, replies.read_micros);
        }
        replies.all.pop()
    });

    // Without a reply, the node is shutting down.
    reply.unwrap_or_else(|| ForwardReply::CommandOutcome {
        last: 0,
        all: vec![CommandOutcome::Unknown; list.len()],
    })
}

/// Executes commands on this node's replicas, together with whatever else is ready on this thread. `from` is
/// the gateway node of their connection. While flushes or compactions are behind, the replies are delayed in order to
/// slow the client down. Returns `None` if the node shuts down meanwhile.
pub(crate) async fn execute(node: &Node, from: StoreId, asks: ForwardBatch) -> Option<BatchReplies> {
    let until = now().after_micros(u64::from(asks.timeout_ms).saturating_mul(1000));
    let queued = QueuedBatch { from, asks, until };
    let replies = node.inner.batcher.commands.join_with_senders(node, (), queued, execute_all).await.ok()?;

    if replies.all.iter().any(|reply| matches!(reply, ForwardReply::CommandOutcome { .. })) {
        delay_reply(replies.pause, until).await;
    }
    Some(replies)
}

/// Executes the batches that have been queued on this thread, and sends the replies of each to its caller.
async fn execute_all(node: Node, queued: Vec<QueuedBatch>, senders: Vec<oneshot::Sender<BatchReplies>>) {
    let Some(cluster) = node.inner.cluster.get() else { return };

    let mut replies: Vec<Replies> = queued
        .iter()
        .zip(senders)
        .map(|(queued, sender)| Replies::new(queued.asks.parts.len(), sender))
        .collect();
    let words: Vec<Words<'_>> = queued.iter().map(|queued| queued.asks.words()).collect();
    let batches = batches_of(&node, &queued, &words, &mut replies);

    let keys = batches.iter().flat_map(|batch| {
        let keys = batch.commands.iter().flat_map(|(spec, args)| spec.keys_of(*args));
        keys.map(|key| (batch.namespace, key))
    });
    // Prefetch the keys into the CPU caches, so that the lookups do not each stall on memory.
    early_loads::load(&node.inner, keys);

    let mut running = Running::new();
    // `with_outbound_data` collects the messages and log syncs of all batches, and carries them out at its end.
    cluster.with_outbound_data(|| {
        for batch in batches {
            let CommandBatch { shard, namespace, until, confirmation, .. } = batch;
            // If another thread holds the group's latch, use the wait to look the keys up.
            early_loads::load_while_latched(&node.inner, namespace, shard, &batch.commands);

            let leader = LeaderExecutor::new(&node, cluster, namespace, shard, until);
            let leader = LeaderExecutor { confirmation, delays_others: true, ..leader };
            begin(leader, batch, &mut running, &mut replies);
        }
    });

    let executed_at = now();
    for connection_replies in &mut replies {
        connection_replies.executed_at = Some(executed_at);
    }

    poll_fn(|context| cluster.with_outbound_data(|| poll_all(context, &mut running, &mut replies))).await;
}

/// Replies, each with the index of its connection's batch and of the group's command list within that batch.
type PartReplies = Vec<(usize, usize, ForwardReply)>;

/// The per-group command batches in progress. Each yields its replies and the microseconds spent waiting for
/// the disk.
type Running<'w> = Vec<Option<Boxed<'w, (PartReplies, u64)>>>;

/// Polls all unfinished batches and delivers their replies.
fn poll_all(context: &mut Context<'_>, running: &mut Running<'_>, replies: &mut [Replies]) -> Poll<()> {
    let mut progress = Poll::Ready(());
    for slot in running {
        let Some(future) = slot else { continue };
        match future.as_mut().poll(context) {
            Poll::Pending => progress = Poll::Pending,
            Poll::Ready((answered, read_micros)) => {
                *slot = None;
                deliver_replies(answered, read_micros, replies);
            }
        }
    }
    progress
}

/// Stores each reply with those of its connection, which are sent as soon as they are complete.
fn deliver_replies(answered: PartReplies, read_micros: u64, replies: &mut [Replies]) {
    for (connection, part, answer) in answered {
        if let Some(replies) = replies.get_mut(connection) {
            replies.read_micros = replies.read_micros.max(read_micros);
            replies.set(part, answer);
        }
    }
}

/// Starts executing a batch. A connection whose command needs the disk is split off, so that the rest of the batch does
/// not wait for it. The futures that complete the batch are added to `running`. If the leader refuses it, that reply
/// goes into `replies` at once.
fn begin<'w>(
    leader: LeaderExecutor<'w>,
    mut batch: CommandBatch<'w>,
    running: &mut Running<'w>,
    replies: &mut [Replies],
) {
    while !batch.parts.is_empty() {
        let mut progress = match leader.begin(&batch.commands, &batch.marks, &|index| batch.end_of(index)) {
            Ok(progress) => progress,
            Err(not_executed) => {
                let answer = not_executed.answer(batch.commands.len());
                deliver_replies(batch.split_reply(answer), 0, replies);
                return;
            }
        };

        let Some(blocked_index) = progress.waits_at() else {
            running.push(Some(Box::pin(settle(leader, batch, progress.take_executed()))));
            return;
        };
        if batch.parts.len() == 1 {
            running.push(Some(Box::pin(finish(leader, batch, progress))));
            return;
        }

        // One future waits for the commands that were executed, and passes the blocked connection its outcomes.
        let SplitBatch { before, blocked, first, after } = batch.cut(blocked_index);
        let rounds = progress.take_executed();
        let (sender, earlier_outcomes) = oneshot::channel();
        running.push(Some(Box::pin(async move {
            let (last, mut outcomes) = leader.settle_rounds(rounds).await;
            let of_blocked = outcomes.split_off(before.commands.len().min(outcomes.len()));
            // The receiver is gone only if the node is shutting down.
            let _ = sender.send((last, of_blocked));
            (before.split_reply(ForwardReply::CommandOutcome { last, all: outcomes }), 0)
        })));

        // Another one resumes the blocked connection, while the loop goes on with the connections after it.
        running.push(Some(Box::pin(resume_blocked(leader, blocked, first, progress, earlier_outcomes))));
        batch = after;
    }
}

/// Waits until the commands of a batch that were executed in `rounds` are committed, and returns each connection's
/// reply. Commands that were not executed are marked for a retry. This is like [`finish`] when nothing waits for the
/// disk, but with a much smaller future.
async fn settle<'w>(
    leader: LeaderExecutor<'w>,
    batch: CommandBatch<'w>,
    rounds: Rounds,
) -> (PartReplies, u64) {
    let (last, mut all) = leader.settle_rounds(rounds).await;
    all.resize(batch.commands.len(), CommandOutcome::Again);
    (batch.split_reply(ForwardReply::CommandOutcome { last, all }), 0)
}

/// Executes the remaining commands of a batch that belongs to one connection.
async fn finish<'w>(
    leader: LeaderExecutor<'w>,
    batch: CommandBatch<'w>,
    progress: BatchProgress,
) -> (PartReplies, u64) {
    let (answer, read_micros) = match leader.finish(&batch.commands, &batch.marks, progress).await {
        Ok(BatchResult { last, all, read_micros }) => {
            (ForwardReply::CommandOutcome { last, all }, read_micros)
        }
        Err(not_executed) => (not_executed.answer(batch.commands.len()), 0),
    };
    (batch.split_reply(answer), read_micros)
}

/// Executes one connection's commands from index `first`, which waits for the disk. The outcomes of the
/// earlier commands arrive through `earlier_outcomes`.
async fn resume_blocked<'w>(
    leader: LeaderExecutor<'w>,
    blocked: CommandBatch<'w>,
    first: usize,
    progress: BatchProgress,
    earlier_outcomes: oneshot::Receiver<(u64, Vec<CommandOutcome>)>,
) -> (PartReplies, u64) {
    let list = blocked.commands.get(first..).expect_or_default();
    let marks = blocked.marks.get(first..).unwrap_or_default();
    let finished = leader.finish(list, marks, progress).await;

    let (mut last, mut all) = earlier_outcomes.await.unwrap_or_default();
    // If the earlier outcomes never arrived, they are unknown.
    all.resize(first, CommandOutcome::Unknown);

    let mut read_micros = 0;
    match finished {
        Err(not_executed) if first == 0 => {
            let answer = not_executed.answer(blocked.commands.len());
            return (blocked.split_reply(answer), 0);
        }
        // Earlier commands of the connection were executed, so only the rest is marked for a retry below.
        Err(_) => {}
        Ok(result) => {
            all.extend(result.all);
            last = last.max(result.last);
            read_micros = result.read_micros;
        }
    }

    all.resize(blocked.commands.len(), CommandOutcome::Again);
    (blocked.split_reply(ForwardReply::CommandOutcome { last, all }), read_micros)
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
    connection: usize,
    part: usize,
    commands: usize,
}

/// The replies to one batch so far, and the channel to the waiting caller.
struct Replies {
    answers: Vec<Option<ForwardReply>>,
    missing: usize,
    sender: Option<oneshot::Sender<BatchReplies>>,
    executed_at: Option<Moment>,
    read_micros: u64,
    pause: Duration,
}

impl Replies {
    fn new(parts: usize, sender: oneshot::Sender<BatchReplies>) -> Replies {
        Replies {
            answers: vec![None; parts],
            missing: parts,
            sender: Some(sender),
            executed_at: None,
            read_micros: 0,
            pause: Duration::ZERO,
        }
    }

    /// Stores the reply for one part, unless it has one. The last missing reply sends them all.
    fn set(&mut self, part: usize, answer: ForwardReply) {
        let Some(slot @ None) = self.answers.get_mut(part) else { return };
        *slot = Some(answer);
        self.missing -= 1;

        if self.missing == 0
            && let Some(sender) = self.sender.take()
        {
            let all = self.answers.drain(..).flatten().collect();
            let _ = sender.send(BatchReplies {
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
    blocked: CommandBatch<'w>,
    /// The index of the command that waits for the disk, among the commands of its connection in this batch.
    first: usize,
    after: CommandBatch<'w>,
}

impl<'w> CommandBatch<'w> {
    /// Returns the exclusive end index of the commands that come from the same connection as command `index`.
    fn end_of(&self, index: usize) -> usize {
        let mut end = 0;
        for part in &self.parts {
            end += part.commands;
            if end > index {
                return end;
            }
        }
        self.commands.len()
    }

    /// Splits the batch around the commands that come from the same connection as command `index`.
    fn cut(mut self, index: usize) -> SplitBatch<'w> {
        let end = self.end_of(index);
        let after = self.split_off(end);

        let start = end - self.parts.last().map_or(0, |part| part.commands);
        let blocked = self.split_off(start);
        SplitBatch { before: self, first: index - start, blocked, after }
    }

    /// Splits off the commands from index `from` on into a new batch, with their marks and parts. `from` must be a
    /// boundary between parts, each of which has the commands of one connection.
    fn split_off(&mut self, from: usize) -> CommandBatch<'w> {
        let CommandBatch { shard, namespace, writes, confirmation, until, call_epoch, .. } = *self;

        let mut end = 0;
        let mut parts_before = 0;
        for part in &self.parts {
            end += part.commands;
            if end > from {
                break;
            }
            parts_before += 1;
        }

        let commands = self.commands.split_off(from);
        let parts = self.parts.split_off(parts_before);
        // The list of marks omits trailing commands that have none.
        let marks = self.marks.split_off(from.min(self.marks.len()));
        CommandBatch { shard, namespace, writes, confirmation, until, commands, marks, call_epoch, parts }
    }

    /// Splits the reply for the whole batch into a reply per connection.
    fn split_reply(&self, answer: ForwardReply) -> PartReplies {
        let parts = self.parts.iter();
        match answer {
            ForwardReply::CommandOutcome { last, all } => {
                // `last` is the highest version that the batch has written.
                let last = if self.writes { last } else { 0 };
                let mut outcomes = all.into_iter();
                let reply_for = |part: &BatchPart| {
                    let all = outcomes.by_ref().take(part.commands).collect();
                    (part.connection, part.part, ForwardReply::CommandOutcome { last, all })
                };
                parts.map(reply_for).collect()
            }
            ForwardReply::Retry { hindrance, .. } => {
                let retry =
                    |part: &BatchPart| ForwardReply::Retry { hindrance, commands: part.commands as u32 };
                parts.map(|part| (part.connection, part.part, retry(part))).collect()
            }
            other => parts.map(|part| (part.connection, part.part, other.clone())).collect(),
        }
    }
}

/// Combines the commands for each replica group. Reads come first, so that they neither see nor wait for the writes that are
/// executed with them. Reads for which a follower has confirmed the leader's epoch are kept apart from those
/// that need a quorum round.
///
/// `queued`, `words` and `replies` have one element for each connection. A part with an unknown shard or command gets
/// its reply in `replies` at once. The pause by which the store slows a writer down is recorded there too.
fn batches_of<'w>(
    node: &Node,
    queued: &'w [QueuedBatch],
    words: &'w [Words<'_>],
    replies: &mut [Replies],
) -> Vec<CommandBatch<'w>> {
    let mut batches: Vec<CommandBatch<'w>> = Vec::new();
    for (connection, ((QueuedBatch { from, asks, until }, words), replies)) in
        queued.iter().zip(words).zip(replies).enumerate()
    {
        for (part_index, part) in asks.parts.iter().enumerate() {
            let commands = asks.resolved(part, words).map_err(ForwardReply::Refused);
            let resolved =
                strong_namespace_of(node, part.shard).and_then(|namespace| Ok((namespace, commands?)));
            let (namespace, commands) = match resolved {
                Ok(found) => found,
                Err(answer) => {
                    replies.set(part_index, answer);
                    continue;
                }
            };
            replies.pause = replies.pause.max(node.inner.pause_after(commands.iter().copied()));

            let writes = commands.iter().any(|(spec, _)| spec.is_write());
            let confirmation = part.epoch.map(|epoch| Confirmation { by: *from, epoch });
            let call_epoch = part.call.map(|call| call.epoch);
            let may_join = |batch: &CommandBatch<'_>| {
                let may_share_confirmation = writes || batch.confirmation == confirmation;
                batch.shard == part.shard
                    && batch.writes == writes
                    && batch.call_epoch == call_epoch
                    && may_share_confirmation
            };

            let index = batches.iter().position(may_join).unwrap_or_else(|| {
                batches.push(CommandBatch {
                    shard: part.shard,
                    namespace,
                    writes,
                    confirmation,
                    until: *until,
                    commands: Vec::new(),
                    marks: Vec::new(),
                    call_epoch,
                    parts: Vec::new(),
                });
                batches.len() - 1
            });

            let batch = batches.get_mut(index).expect("the batch was just found or added");
            batch.until = batch.until.min(*until);
            // Only writes can differ here. A confirmation must cover the whole batch, so it is dropped.
            if batch.confirmation != confirmation {
                batch.confirmation = None;
            }

            let start = batch.commands.len();
            let record_key = part.record_key.as_deref();
            let local_records = asks.local_records.as_ref();
            add_marks(&mut batch.marks, start, &commands, record_key, part.call.as_ref(), local_records);
            batch.commands.extend_from_slice(&commands);
            batch.parts.push(BatchPart { connection, part: part_index, commands: commands.len() });
        }
    }

    batches.sort_by_key(|batch| (batch.writes, batch.shard));
    batches
}

/// Returns the strong namespace of a shard, or the reply for a shard that is unknown or not strong.
pub(crate) fn strong_namespace_of(node: &Node, shard: ShardId) -> Result<NamespaceId, ForwardReply> {
    let namespace = node.inner.namespaces.get(shard.namespace).filter(|namespace| !namespace.is_dropped());
    let namespace = namespace.ok_or(ForwardReply::NotHere(None))?;

    if namespace.id().mode() == Mode::Available || shard.index >= namespace.id().shards() {
        return Err(ForwardReply::Refused(ErrorReply::new("ERR needs a strong namespace")));
    }
    Ok(namespace.id())
}

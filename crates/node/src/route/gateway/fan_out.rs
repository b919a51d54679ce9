//! The first attempt at a pipeline that was split by group: the commands for all groups that one node leads
//! are sent to it in a single request.

use super::retry::{RetryReason, TIMEOUT_MS};
use super::router::{ANSWER_WITHIN, ReadOptions, Router, set};
use super::split::ShardPart;
use crate::node::Node;
use crate::route::calls::Call;
use crate::route::leader::batcher;
use crate::route::wire::forward_batch::{self, ForwardBatch};
use crate::route::wire::forward_codec::{COMMANDS_MAX, CommandOutcome, ForwardReply};
use crate::runtime::{Cluster, Exchange, now, with_data};
use bytes::Bytes;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::words::ReadMode;
use kvorum_catalog::{ShardId, offload};
use kvorum_execute::{FORWARD_BYTES_MAX, Waits};
use kvorum_sync::{Epoch, StoreId};
use kvorum_transport::{CallError, Channel};
use smallvec::SmallVec;
use std::time::Duration;

const _: () = assert!(offload::WORDS_MIN <= COMMANDS_MAX);

/// A node, and the indexes of the per-group command lists whose groups it leads.
type LeaderParts = (StoreId, SmallVec<[usize; 8]>);

impl Router<'_> {
    /// Sends each group's commands once to its leader and returns the outcomes. Returns an empty list if the
    /// groups must be tried individually, because a leader is unknown, a request has an idempotency key, or
    /// followers may serve reads.
    pub(crate) async fn first_attempt(
        &self,
        parts: &[ShardPart<'_>],
        options: ReadOptions<'_>,
    ) -> Vec<Option<Result<ForwardReply, RetryReason>>> {
        let Some(nodes) = self.by_leader(parts, options) else { return Vec::new() };
        let mut all: Vec<Option<Result<ForwardReply, RetryReason>>> = parts.iter().map(|_| None).collect();
        let mut place = |(_, places): &LeaderParts, answers: Vec<Result<ForwardReply, RetryReason>>| {
            places.iter().zip(answers).for_each(|(index, answer)| set(&mut all, *index, Some(answer)));
        };
        if let [only] = nodes.as_slice() {
            place(only, self.ask_leader(only, parts).await);
        } else {
            let asking =
                nodes.iter().map(|asked| -> Boxed<'_, _> { Box::pin(self.ask_leader(asked, parts)) });
            let answered = join(asking.collect()).await;
            nodes.iter().zip(answered).for_each(|(asked, answers)| place(asked, answers));
        }
        all
    }

    /// Returns the outcome for each of the groups that one node leads.
    async fn ask_leader(
        &self,
        (to, places): &LeaderParts,
        parts: &[ShardPart<'_>],
    ) -> Vec<Result<ForwardReply, RetryReason>> {
        let of_node = || places.iter().filter_map(|index| parts.get(*index));
        let (map, begun) = (self.cluster.control.map(), now());
        let begin = |part: &ShardPart<'_>| {
            let writes = part.pieces.iter().any(|piece| piece.spec.is_write());
            writes
                .then(|| self.node.begin_call(&map, part.shard, part.pieces.len(), None, TIMEOUT_MS * 1000))?
        };
        let open: SmallVec<[_; 2]> = of_node().map(begin).collect();
        let calls: SmallVec<[_; 2]> = open.iter().map(|open| open.as_ref().map(|open| open.call)).collect();
        let answers = if *to == self.cluster.me {
            let asked = forward_batch::for_own_node(TIMEOUT_MS as u32, &of_node(), &calls);
            execute_here(self.node, *to, asked, self.waits).await
        } else {
            let Some(first) = of_node().next() else { return Vec::new() };
            let body = self.encode(of_node(), &calls);
            let replies = call_leader(self.cluster, *to, first.shard, body, places.len()).await;
            self.waits.forwarded(begun);
            replies
        };
        let (mut all, mut closing) = (each_part(answers, places.len()), Vec::<Boxed<'_, ()>>::new());
        for (open, tried) in open.into_iter().zip(&mut all) {
            if let Some(open) = open.and_then(|open| self.node.end_if_known(open, tried)) {
                closing.push(Box::pin(async move { *tried = self.close(open, tried.clone()).await }));
            }
        }
        join(closing).await;
        all
    }

    /// Encodes the commands of these groups as one request. For reads it includes the epoch that this node's
    /// replica follows, which confirms the leader.
    fn encode<'p, 'r: 'p>(
        &self,
        parts: impl Iterator<Item = &'p ShardPart<'r>> + Clone,
        calls: &[Option<Call>],
    ) -> Bytes {
        let epoch_of = |part: &ShardPart<'_>| {
            let reads = part.pieces.iter().any(|piece| !piece.spec.is_write());
            if reads { confirmed_epoch(self.cluster, part.shard) } else { Epoch::ZERO }
        };
        forward_batch::encode(TIMEOUT_MS as u32, parts, epoch_of, calls)
    }

    fn by_leader(
        &self,
        parts: &[ShardPart<'_>],
        options: ReadOptions<'_>,
    ) -> Option<SmallVec<[LeaderParts; 4]>> {
        if options.id.is_some() {
            return None;
        }
        let map = self.cluster.control.map();
        let mut nodes: SmallVec<[LeaderParts; 4]> = SmallVec::new();
        for (index, part) in parts.iter().enumerate() {
            let (_, leader) = map.group_of(part.shard)?.1.manager()?;
            let at_leader = options.read == ReadMode::Leader
                || options.read == ReadMode::Follower && leader == self.cluster.me
                || part.pieces.iter().any(|piece| piece.spec.is_write() || piece.spec.runs_scripts());
            // A batch is executed on a network thread, together with the commands of other connections.
            let words: usize = part.pieces.iter().map(|piece| piece.words.len()).sum();
            if !at_leader || words >= offload::WORDS_MIN {
                return None;
            }
            match nodes.iter_mut().find(|(node, _)| *node == leader) {
                Some((_, places)) => places.push(index),
                None => nodes.push((leader, SmallVec::from_slice(&[index]))),
            }
        }
        Some(nodes)
    }
}

/// Returns the outcome for each of the `count` parts of a batch.
pub(crate) fn each_part(
    answers: Result<Vec<ForwardReply>, RetryReason>,
    count: usize,
) -> Vec<Result<ForwardReply, RetryReason>> {
    let (mut all, missing) = match answers {
        Ok(replies) => (replies.into_iter().map(Ok).collect(), RetryReason::Lost),
        Err(reason) => (Vec::new(), reason),
    };
    all.resize(count, Err(missing));
    all
}

/// Returns the epoch that this node's replica of a group follows, or zero.
pub(crate) fn confirmed_epoch(cluster: &Cluster, shard: ShardId) -> Epoch {
    cluster.confirmation(shard).map_or(Epoch::ZERO, |confirmation| confirmation.epoch)
}

/// Executes a batch on this node, whose store is `me`.
pub(crate) async fn execute_here(
    node: &Node,
    me: StoreId,
    asked: ForwardBatch,
    waits: &Waits,
) -> Result<Vec<ForwardReply>, RetryReason> {
    // If the node is shutting down, the outcome is unknown.
    let answers = batcher::execute(node, me, asked).await.ok_or(RetryReason::Lost)?;
    if let Some(executed_at) = answers.executed_at {
        waits.committed(executed_at, answers.read_micros);
    }
    Ok(answers.all)
}

/// Sends a batch of `parts` parts, of which the first is for `shard`, to the node `to`.
pub(crate) async fn call_leader(
    cluster: &Cluster,
    to: StoreId,
    shard: ShardId,
    body: Bytes,
    parts: usize,
) -> Result<Vec<ForwardReply>, RetryReason> {
    if body.len() > FORWARD_BYTES_MAX {
        // The batch is too large for one message. Each group's commands fit when they are retried
        // separately.
        return Err(RetryReason::NotSent);
    }
    // Allow extra time for the reply to a request that times out on the other node.
    let within = ANSWER_WITHIN + Duration::from_millis(250);
    cluster.exchanges.note(Exchange::Request);
    let called = cluster.transport.call(to, with_data(shard), Channel::Forward, body, within).await;
    match called {
        Ok(body) => forward_batch::decode_replies(body, parts).map_err(|expected| {
            let from = cluster.control.name(to);
            tracing::warn!(from, ?expected, "malformed response to forwarded commands");
            RetryReason::Lost
        }),
        Err(CallError::NotSent(_)) => Err(RetryReason::NotSent),
        Err(CallError::Lost(_)) => Err(RetryReason::Lost),
        // The other node refused the call without executing anything, so the commands can safely be
        // retried.
        Err(CallError::Refused(_)) => Err(RetryReason::NotHere(None)),
    }
}

/// Returns whether every command for one group has a final outcome.
pub(crate) fn is_whole(part: &ShardPart<'_>, all: &[CommandOutcome]) -> bool {
    let is_open = |outcome: &CommandOutcome| {
        matches!(outcome, CommandOutcome::Again | CommandOutcome::NeedsTime | CommandOutcome::OtherGroups)
    };
    all.len() == part.pieces.len() && !all.iter().any(is_open)
}

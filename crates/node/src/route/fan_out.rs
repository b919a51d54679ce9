//! The first attempt at a pipeline that was split by group: the commands for all groups that one node leads
//! are sent to it in a single request.

use super::leader::batcher;
use super::retry::{RetryReason, TIMEOUT_MS};
use super::router::{ANSWER_WITHIN, ReadOptions, Router};
use super::split::ShardPart;
use super::wire::forward_batch::{self, ForwardBatch};
use super::wire::forward_codec::{COMMANDS_MAX, CommandOutcome, ForwardReply};
use crate::base::limits::FORWARD_BYTES_MAX;
use crate::base::waits::Waits;
use crate::node::Node;
use crate::runtime::{Cluster, now, with_data};
use bytes::Bytes;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_catalog::words::ReadMode;
use kvorum_catalog::{ShardId, offload};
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
    pub(super) async fn first_attempt(
        &self,
        parts: &[ShardPart<'_>],
        options: ReadOptions<'_>,
    ) -> Vec<Option<Result<ForwardReply, RetryReason>>> {
        let Some(nodes) = self.by_leader(parts, options) else { return Vec::new() };
        let mut all: Vec<Option<Result<ForwardReply, RetryReason>>> = parts.iter().map(|_| None).collect();
        let mut place = |(_, places): &LeaderParts, answers: Result<Vec<ForwardReply>, RetryReason>| {
            let mut answers = answers.map(Vec::into_iter);
            for index in places {
                let Some(slot) = all.get_mut(*index) else { continue };
                *slot = Some(match &mut answers {
                    Ok(answers) => answers.next().ok_or(RetryReason::Lost),
                    Err(retry_reason) => Err(*retry_reason),
                });
            }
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

    async fn ask_leader(
        &self,
        (to, places): &LeaderParts,
        parts: &[ShardPart<'_>],
    ) -> Result<Vec<ForwardReply>, RetryReason> {
        let of_node = || places.iter().filter_map(|index| parts.get(*index));
        if *to == self.cluster.me {
            let asked = forward_batch::for_own_node(TIMEOUT_MS as u32, &of_node());
            execute_here(self.node, *to, asked, self.waits).await
        } else {
            let body = self.encode_for(*to, of_node());
            let (first, begun) = (of_node().next().ok_or(RetryReason::NotSent)?, now());
            let replies = call_leader(self.cluster, (*to, first.shard), body, places.len()).await;
            self.waits.forwarded(begun);
            replies
        }
    }

    /// Encodes the commands of these groups as one request. For reads it includes the epoch that this node's
    /// replica follows, which confirms the leader.
    fn encode_for<'p, 'r: 'p>(
        &self,
        to: StoreId,
        parts: impl Iterator<Item = &'p ShardPart<'r>> + Clone,
    ) -> Bytes {
        let map = self.cluster.control.map();
        let knows_epochs =
            map.nodes.get(&to).is_some_and(|row| row.info.protocol_version() >= forward_batch::EPOCHS_SINCE);
        let epoch_of = |part: &ShardPart<'_>| {
            let reads = part.pieces.iter().any(|piece| !piece.spec.is_write());
            if reads { confirmed_epoch(self.cluster, part.shard) } else { Epoch::ZERO }
        };
        let epoch_of: &dyn Fn(&ShardPart<'_>) -> Epoch = &epoch_of;
        forward_batch::encode(TIMEOUT_MS as u32, parts, knows_epochs.then_some(epoch_of))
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

/// Returns the epoch that this node's replica of a group follows, or zero.
pub(super) fn confirmed_epoch(cluster: &Cluster, shard: ShardId) -> Epoch {
    cluster.confirmation(shard).map_or(Epoch::ZERO, |confirmation| confirmation.epoch)
}

/// Executes a batch on this node, whose store is `me`.
pub(super) async fn execute_here(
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
pub(super) async fn call_leader(
    cluster: &Cluster,
    (to, shard): (StoreId, ShardId),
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
pub(super) fn is_whole(part: &ShardPart<'_>, all: &[CommandOutcome]) -> bool {
    let is_open = |outcome: &CommandOutcome| {
        matches!(outcome, CommandOutcome::Again | CommandOutcome::NeedsTime | CommandOutcome::OtherGroups)
    };
    all.len() == part.pieces.len() && !all.iter().any(is_open)
}

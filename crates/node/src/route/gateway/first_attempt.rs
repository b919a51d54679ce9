//! Sends a connection's commands for one replica group to its leader, once. If that fails, the router continues from
//! the outcome.
//!
//! The short commands of all connections that are ready on a thread share a message for each group. A message is
//! answered as a whole, so one for several groups would let a group without a majority delay the others. The transport
//! still writes all messages for a node at once, and that node executes them with one sync.

use super::detached::DetachedRouting;
use super::retry::{RetryReason, TIMEOUT_MS};
use super::router::{ANSWER_WITHIN, Router};
use crate::node::Node;
use crate::route::calls::Call;
use crate::route::calls::gateway::{OpenCall, Tried};
use crate::route::gatherer::MEMBERS_MAX;
use crate::route::leader::batcher;
use crate::route::leader::waiting::{Destination, SharedCommands, SharedOutcome};
use crate::route::wire::forward_batch::{self, EncodedList, ForwardBatch};
use crate::route::wire::forward_codec::{COMMANDS_MAX, ForwardReply};
use crate::runtime::{Cluster, Exchange};
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_execute::counters::Waits;
use kvorum_execute::leader::Command;
use kvorum_execute::limits::FORWARD_BYTES_MAX;
use kvorum_model::{Args, Flags};
use kvorum_sync::{Epoch, Moment, StoreId};
use kvorum_transport::CallError;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::oneshot;

/// The maximum size of one connection's commands in a shared message.
const SHARED_BYTES_MAX: usize = 16 << 10;

/// The maximum number and size of one connection's commands that are joined with others into one list. For writes, that
/// saves the record which each [call](crate::route::calls) stores on every replica.
const JOINED_MAX: usize = 4;
const JOINED_BYTES_MAX: usize = 4 << 10;
const _: () = assert!(MEMBERS_MAX * JOINED_MAX <= COMMANDS_MAX);

/// An attempt that [`Router::finish_attempt`] completes.
pub(super) enum BegunAttempt {
    /// Another task sends the commands, so the attempt advances without being polled.
    Shared(StoreId, oneshot::Receiver<SharedOutcome>),
    Local(Option<OpenCall>, Box<ForwardBatch>),
    Remote(Option<OpenCall>, Destination, Bytes),
}

impl Router<'_> {
    /// Begins the first attempt at `commands` on the `leader` of the group of `shard`. Short commands join a message
    /// that is shared with other connections, and sent by another task. Others are only prepared, for this node or
    /// another one, and run when the attempt is finished. `are_short` says that short replies are expected.
    pub(super) fn begin_attempt<'c>(
        &self,
        leader: StoreId,
        shard: ShardId,
        commands: impl ExactSizeIterator<Item = Command<'c>> + Clone,
        are_short: bool,
    ) -> BegunAttempt {
        let mut writes = false;
        let mut are_string_reads = true;
        let mut are_blind = true;
        let mut bytes = 0;
        for (spec, args) in commands.clone() {
            writes |= spec.is_write();
            are_string_reads &= spec.reads_string;
            // A blind write stores a string without reading anything.
            are_blind = are_blind && spec.writes_string.is_some_and(|write| write(args, 0).is_some());
            bytes += forward_batch::command_bytes(args);
        }

        let to = Destination { leader, shard, writes };
        let count = commands.len();
        let is_local = leader == self.cluster.me;

        // The writes of a list run in order, so none of a joined one may need the disk.
        let is_joined = (are_blind || are_string_reads) && count <= JOINED_MAX && bytes <= JOINED_BYTES_MAX;
        // On this node there is no message to save, so only joined writes, which share one call record, gain from it.
        let is_shared = are_short
            && bytes <= SHARED_BYTES_MAX
            && (!is_local || is_joined && writes)
            && may_share_message(commands.clone(), writes);
        if is_shared {
            let shared =
                SharedCommands { encoded: forward_batch::encode_commands(commands), count, is_joined };
            let outcome = self.node.inner.batcher.messages.join(self.node, to, shared, send_shared);
            return BegunAttempt::Shared(leader, outcome);
        }

        let mut open = self.begin_call_to(to, count);
        let call = open.as_ref().map(|open| open.call);
        if is_local {
            let mut batch = forward_batch::for_own_group(TIMEOUT_MS as u32, shard, commands, None, call);
            let kept_bytes = &self.node.inner.batcher.slots.kept_bytes;
            batch.local_records = open.as_mut().map(|open| open.local_records(kept_bytes));
            return BegunAttempt::Local(open, Box::new(batch));
        }

        // Naming the epoch that this node's replica follows can save the leader a quorum round to confirm its reads.
        let has_reads = commands.clone().any(|(spec, _)| !spec.is_write());
        let epoch = if has_reads { confirmed_epoch(self.cluster, shard) } else { Epoch::ZERO };
        BegunAttempt::Remote(open, to, self.encode_with_digests(shard, epoch, call, commands))
    }

    /// Encodes a batch, with the digest in place of the text for each script that the client has called by its digest. If the
    /// leader lacks one, it executes nothing, so the retry keeps the order of the commands.
    fn encode_with_digests<'c>(
        &self,
        shard: ShardId,
        epoch: Epoch,
        call: Option<Call>,
        commands: impl ExactSizeIterator<Item = Command<'c>> + Clone,
    ) -> Bytes {
        let has_scripts = commands.clone().any(|(spec, _)| spec.runs_scripts());
        if !has_scripts {
            return forward_batch::encode(TIMEOUT_MS as u32, shard, epoch, call, commands);
        }

        let digests: Vec<_> = commands.clone().map(|command| self.node.original_digest(command)).collect();
        let mut shortened: Vec<Option<Vec<&[u8]>>> = Vec::with_capacity(digests.len());
        for ((_, args), digest) in commands.clone().zip(&digests) {
            // The command's name and the digest replace the first two words, which are its name and the script's text.
            let start = digest.as_ref().map(|(name, digest)| [name.as_bytes(), digest.as_str().as_bytes()]);
            shortened.push(start.map(|start| [&start, args.from(2)].concat()));
        }

        let commands = commands
            .zip(&shortened)
            .map(|((spec, args), words)| (spec, words.as_deref().map_or(args, Args::new)));
        forward_batch::encode(TIMEOUT_MS as u32, shard, epoch, call, commands)
    }

    /// Waits for the outcome of an attempt that was begun at the time `begun`. An attempt that is not shared with other
    /// connections is only executed or sent here. If the reply to its writes is lost, their outcome is looked up at the
    /// leader.
    pub(super) async fn finish_attempt(&self, attempt: BegunAttempt, begun: Moment) -> Tried {
        let (open, replies) = match attempt {
            BegunAttempt::Shared(leader, outcome) => {
                let SharedOutcome { tried, was_lost } = outcome.await.map_err(|_| RetryReason::Lost)?;
                if leader == self.cluster.me {
                    self.waits.committed(begun, 0);
                } else {
                    self.waits.forwarded(begun);
                }
                if was_lost {
                    self.lost_answer.store(true, Relaxed);
                }

                return tried;
            }
            BegunAttempt::Local(open, batch) => {
                (open, execute_here(self.node, self.cluster.me, *batch, self.waits).await)
            }
            BegunAttempt::Remote(open, to, body) => {
                let replies = call_leader(self.cluster, to.leader, to.shard, body, 1).await;
                self.waits.forwarded(begun);
                (open, replies)
            }
        };

        let tried = replies.and_then(|mut all| all.pop().ok_or(RetryReason::Lost));
        self.end_call(open, tried).await
    }

    /// Opens a call for a list of `commands` commands, if they write.
    fn begin_call_to(&self, to: Destination, commands: usize) -> Option<OpenCall> {
        if !to.writes {
            return None;
        }
        self.node.begin_call(&self.cluster.control.map(), to.shard, commands, None, TIMEOUT_MS * 1000)
    }

    /// Sends encoded lists, each with its number of commands, in one message. Returns the outcome of each. Each list
    /// that writes is a call of its own, so that its outcome can be looked up at the leader if the reply is lost.
    async fn send_lists(&self, to: Destination, lists: Vec<(Bytes, usize)>) -> Vec<Tried> {
        let open: Vec<_> = lists.iter().map(|(_, count)| self.begin_call_to(to, *count)).collect();
        let calls = open.iter().map(|open| open.as_ref().map(|open| open.call));
        let lists: Vec<EncodedList> = calls.zip(lists).map(|(call, (encoded, _))| (call, encoded)).collect();

        // Naming the epoch that this node's replica follows can save the leader a quorum round to confirm its reads.
        let epoch = if to.writes { Epoch::ZERO } else { confirmed_epoch(self.cluster, to.shard) };
        let body = forward_batch::encode_lists(TIMEOUT_MS as u32, to.shard, epoch, lists);
        let replies = if to.leader != self.cluster.me {
            call_leader(self.cluster, to.leader, to.shard, body, open.len()).await
        } else if let Ok(batch) = forward_batch::decode(body) {
            execute_here(self.node, to.leader, batch, self.waits).await
        } else {
            Err(RetryReason::NotSent)
        };

        let mut outcomes = each_part(replies, open.len());
        // Closing a call whose outcome is unknown keeps its rest from running, and fetches the replies that were
        // stored.
        let mut closing: Vec<Boxed<'_, ()>> = Vec::new();
        for (open, tried) in open.into_iter().zip(&mut outcomes) {
            if let Some(open) = open.and_then(|open| self.node.end_if_known(open, tried)) {
                closing.push(Box::pin(async move { *tried = self.close(open, tried.clone()).await }));
            }
        }
        join(closing).await;
        outcomes
    }
}

/// Returns whether a connection's commands may share a message with those of others. `writes` says that they include a
/// write. Scripts and `MULTI` blocks may not; the leader may refuse a whole message because of a script. Nor may lists
/// that both write and return stored data, whose replies would be lost if together they exceeded the size of a message.
/// A command that needs much work may, because the leader refuses only that one, which is then sent alone.
fn may_share_message<'c>(mut commands: impl Iterator<Item = Command<'c>>, writes: bool) -> bool {
    let may_return_data = |(spec, args): Command<'_>| match spec.writes_string {
        Some(blind_write) if blind_write(args, 0).is_some() => false,
        _ if spec.flags.has(Flags::RETURNS_DATA) => true,
        _ => !spec.is_write() || spec.key_flags.contains(&"access") || !spec.key_specs.is_empty(),
    };

    !commands.any(|command @ (spec, _)| {
        spec.runs_scripts() || spec.is_block() || writes && may_return_data(command)
    })
}

/// Sends the commands of several connections (`members`) in one message, and returns the outcome for each connection.
/// Those marked `is_joined` are concatenated into one list, and each of the others is a list of its own.
async fn send_shared(node: Node, to: Destination, members: Vec<SharedCommands>) -> Vec<SharedOutcome> {
    let Some(cluster) = node.inner.cluster.get() else { return Vec::new() };

    let separate = members.iter().filter(|member| !member.is_joined);
    let mut lists: Vec<_> = separate.map(|member| (member.encoded.clone(), member.count)).collect();
    let has_joined = lists.len() < members.len();
    if has_joined {
        let joined = members.iter().filter(|member| member.is_joined);
        lists.push(forward_batch::concatenate(joined.map(|member| &member.encoded)));
    }

    let detached = DetachedRouting::default();
    let mut outcomes = detached.router(&node, cluster).send_lists(to, lists).await;

    // The joined list is the last one. Its outcomes are divided among its members in order.
    let mut joined = match outcomes.pop_if(|_| has_joined) {
        Some(Ok(ForwardReply::CommandOutcome { last, all })) => Ok((last, all.into_iter())),
        other => Err(other),
    };
    let mut separate = outcomes.into_iter();
    let was_lost = detached.has_lost_answer();

    let outcome_of_member = |member: &SharedCommands| {
        let tried = match &mut joined {
            _ if !member.is_joined => separate.next()?,
            Ok((last_op, all)) => {
                Ok(ForwardReply::CommandOutcome { last: *last_op, all: all.take(member.count).collect() })
            }
            Err(outcome_for_all) => outcome_for_all.clone()?,
        };
        Some(SharedOutcome { tried, was_lost })
    };
    members.iter().map_while(outcome_of_member).collect()
}

/// Returns the epoch that this node's replica of a group follows, or zero. It confirms the leader for reads.
fn confirmed_epoch(cluster: &Cluster, shard: ShardId) -> Epoch {
    cluster.confirmation(shard).map_or(Epoch::ZERO, |confirmation| confirmation.epoch)
}

/// Returns the outcome for each of the `count` parts of a batch.
fn each_part(answers: Result<Vec<ForwardReply>, RetryReason>, count: usize) -> Vec<Tried> {
    let (mut outcomes, missing) = match answers {
        Ok(replies) => (replies.into_iter().map(Ok).collect(), RetryReason::Lost),
        Err(reason) => (Vec::new(), reason),
    };
    outcomes.resize(count, Err(missing));
    outcomes
}

/// Executes a batch on this node, whose store is `me`.
async fn execute_here(
    node: &Node,
    me: StoreId,
    batch: ForwardBatch,
    waits: &Waits,
) -> Result<Vec<ForwardReply>, RetryReason> {
    // If the node is shutting down, the outcome is unknown.
    let answers = batcher::execute(node, me, batch).await.ok_or(RetryReason::Lost)?;
    if let Some(executed_at) = answers.executed_at {
        waits.committed(executed_at, answers.read_micros);
    }
    Ok(answers.all)
}

/// Sends a batch of `parts` parts for the group of `shard` to the node `to`, and returns the reply to each part. Of the
/// errors, only `RetryReason::Lost` means that it may have been executed.
async fn call_leader(
    cluster: &Cluster,
    to: StoreId,
    shard: ShardId,
    body: Bytes,
    parts: usize,
) -> Result<Vec<ForwardReply>, RetryReason> {
    if body.len() > FORWARD_BYTES_MAX {
        // The batch is too large for one message. The retry divides it.
        return Err(RetryReason::NotSent);
    }

    // Allow extra time for the reply to a request that times out on the other node.
    let within = ANSWER_WITHIN + Duration::from_millis(250);
    cluster.exchanges.note(Exchange::Request);
    let called = cluster.forward(to, shard, body, within).await;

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

#[cfg(test)]
impl Node {
    /// Executes commands as the leader of database 0, drops their outcome, and returns the replies that closing the call finds.
    pub(crate) async fn replies_of_lost_local_call(
        &self,
        commands: &[Command<'_>],
    ) -> Vec<kvorum_model::Reply> {
        use crate::route::wire::forward_codec::CommandOutcome;

        let detached = DetachedRouting::default();
        let cluster = self.inner.cluster.get().unwrap();
        let router = detached.router(self, cluster);
        let attempt = router.begin_attempt(
            cluster.me,
            ShardId { namespace: 0, index: 0 },
            commands.iter().copied(),
            true,
        );
        let BegunAttempt::Local(open, batch) = attempt else { panic!("the call is not local") };

        execute_here(self, cluster.me, *batch, router.waits).await.unwrap();
        let closed = router.end_call(open, Err(RetryReason::Lost)).await;

        let Ok(ForwardReply::CommandOutcome { all, .. }) = closed else { panic!("{closed:?}") };
        let reply = |outcome| match outcome {
            CommandOutcome::Reply(reply) => reply,
            other => panic!("{other:?}"),
        };
        all.into_iter().map(reply).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_shared(lines: &[&str]) -> bool {
        let words: Vec<Vec<&[u8]>> =
            lines.iter().map(|line| line.split(' ').map(str::as_bytes).collect()).collect();
        let commands = words.iter().map(|words| (kvorum_model::lookup(words[0]).unwrap(), Args::new(words)));
        may_share_message(commands.clone(), commands.clone().any(|(spec, _)| spec.is_write()))
    }

    /// Regression test: each command was judged alone, so the long reply to a read could be lost with a write of its list.
    #[test]
    fn a_list_that_writes_and_returns_data_travels_alone() {
        assert!(is_shared(&["HGET h f", "GET k"]));
        assert!(is_shared(&["SADD s m", "SET k v"]));

        assert!(!is_shared(&["HGET h f", "SADD s m"]));
        assert!(!is_shared(&["GET k", "SET k v"]));
        assert!(!is_shared(&["SET k v GET"]));
        assert!(!is_shared(&["LPOP l"]));
    }

    /// Regression test: `XCLAIM` and `XAUTOCLAIM` of several connections were forwarded in one message. Their replies were
    /// lost if together they exceeded the size limit of a message.
    #[test]
    fn writes_that_return_stored_data_share_no_message() {
        for (line, may_share) in [
            ("RPUSH l v", true),
            ("LPOP l", false),
            ("XADD s * f v", true),
            ("XREADGROUP GROUP g c STREAMS s >", false),
            ("XCLAIM s g c 0 1-1", false),
            ("XAUTOCLAIM s g c 0 0", false),
        ] {
            let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            let command = kvorum_execute::Request::resolve(kvorum_catalog::NamespaceId::ZERO, &words)
                .unwrap()
                .command();
            assert_eq!(may_share_message([command].into_iter(), true), may_share, "{line}");
        }
    }
}

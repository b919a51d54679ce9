//! Serves the requests that other nodes forward for their clients.

use super::batcher::{self, strong_namespace_of};
use super::leader_executor::LeaderExecutor;
use super::waiting::BatchReplies;
use super::work::{execute, execute_words};
use crate::node::Node;
use crate::route::wire::forward_batch;
use crate::route::wire::forward_codec::{
    BorrowedCommands, CommandOutcome, ForwardReply, ForwardRequest, Sender, decode_commands, decode_request,
};
use crate::runtime::now;
use bytes::Bytes;
use kvorum_catalog::{Error, offload};
use kvorum_execute::codec::DecodeError;
use kvorum_execute::limits::REPLIES_BYTES_MAX;
use kvorum_execute::script::find_script;
use kvorum_model::{ErrorReply, Publication, Reply, ScriptName};
use kvorum_sync::{Confirmation, StoreId};
use kvorum_transport::FRAME_BYTES_MAX;

/// The error that replaces the reply to a write when it does not fit in the message.
const REPLY_LOST: &str =
    "UNKNOWN the command was executed, and its reply is too large for the rest of the pipeline";

/// The error that replaces the reply to a write when it is too large even for a message of its own.
const REPLY_TOO_LARGE: &str =
    "UNKNOWN the command was executed, but its reply is too large for a message between nodes";

/// The room in a message for the replies of parts that were not executed.
const ERRORS_BYTES: usize = 1 << 20;

/// The size from which a request may have too many words for a network thread.
const OFFLOADED_BYTES_MIN: usize = offload::WORDS_MIN * 8;

/// Executes the client commands, or another request for a group, that the node `from` has forwarded, and returns the
/// encoded replies. An error means that nothing was executed.
pub(crate) async fn answer(node: &Node, from: StoreId, body: Bytes) -> Result<Bytes, String> {
    if forward_batch::is_batch(&body) {
        if node.inner.cluster.get().is_none() {
            return Err("the node is starting".to_owned());
        }

        let mut batch = forward_batch::decode(body.clone()).map_err(describe_decode_error)?;
        let find = |digest: &[u8]| find_script(&node.inner.scripts.scripts, ScriptName::Digest(digest)).ok();
        if !batch.resolve_scripts(|digest| find(digest).map(|script| script.text().clone())) {
            // The gateway node's next attempt includes the text.
            return Err("a script is unknown".to_owned());
        }

        let Some(BatchReplies { all: mut answers, .. }) = batcher::execute(node, from, batch).await else {
            // The node is shutting down, so the outcome is unknown.
            let lost = forward_batch::decode(body).map_err(describe_decode_error)?.lost();
            return Ok(forward_batch::encode_replies(&lost));
        };

        distribute_messages(node, from, &mut answers);
        let reply_bytes: usize = answers.iter().map(ForwardReply::outcomes_bytes).sum();
        if reply_bytes > FRAME_BYTES_MAX - ERRORS_BYTES {
            let writes = forward_batch::decode(body).map_err(describe_decode_error)?.writes();
            fit_into_message(&mut answers, &writes);
        }
        return Ok(forward_batch::encode_replies(&answers));
    }

    // A request for one group may be large, so it is allowed to move to a thread for heavy work.
    Box::pin(offload::allow(answer_request(node.clone(), from, body))).await
}

fn describe_decode_error(expected: DecodeError) -> String {
    format!("forwarded commands lack {}", expected.0)
}

/// Decodes and executes a request for one group from the node `from`, and returns its encoded reply. A large request
/// first moves off the network thread. Replies that do not fit into one message are replaced with errors.
async fn answer_request(node: Node, from: StoreId, body: Bytes) -> Result<Bytes, String> {
    if body.len() >= OFFLOADED_BYTES_MIN {
        offload::begin().await;
    }

    // A plain list of commands borrows its words from `body`. Any other request needs the general decoder.
    let (request, commands) = match decode_commands(&body).map_err(describe_decode_error)? {
        Some((request, commands)) => (request, Some(commands)),
        None => (decode_request(body.clone()).map_err(describe_decode_error)?, None),
    };

    let mut answer = execute_request(&node, from, &request, commands.as_ref()).await;
    distribute_messages(&node, from, std::slice::from_mut(&mut answer));

    let mut encoded = answer.encode();
    if encoded.len() > FRAME_BYTES_MAX
        && let Some(commands) = &commands
        && let ForwardReply::CommandOutcome { all, .. } = &mut answer
    {
        // The reply of a script is limited only by memory. A refusal would claim that nothing was executed.
        replace_long_replies(all, commands);
        encoded = answer.encode();
    }

    if encoded.len() > FRAME_BYTES_MAX {
        // Of the other replies, only that to `KEYS` can exceed the size of a message.
        let text = format!(
            "the keys of a shard take {} bytes, over the limit of {FRAME_BYTES_MAX} for a message between nodes: use SCAN",
            encoded.len()
        );
        let refusal = ForwardReply::Refused(Error::TooLarge(text).error_reply());
        return Ok(refusal.encode());
    }
    Ok(encoded)
}

/// Replaces the replies to `commands` that do not fit into one message with errors.
fn replace_long_replies(outcomes: &mut [CommandOutcome], commands: &[Vec<&[u8]>]) {
    let list = forward_batch::resolved(commands).unwrap_or_default();

    let mut capacity = REPLIES_BYTES_MAX;
    for (outcome, (spec, _)) in outcomes.iter_mut().zip(list) {
        let CommandOutcome::Reply(reply) = outcome else { continue };

        if kvorum_execute::codec::reply_bytes(reply) > capacity {
            let error = if spec.is_write() {
                ErrorReply::new(REPLY_TOO_LARGE)
            } else {
                ErrorReply::long_reply(REPLIES_BYTES_MAX)
            };

            // Subscribers must still learn of the writes, unless the messages are too large themselves.
            let mut messages = Vec::new();
            reply.take_messages(&mut messages);
            if messages.iter().map(Publication::bytes).sum::<u64>() > capacity {
                messages.clear();
            }
            *reply = Reply::Error(error).publishing(messages);
        }
        capacity = capacity.saturating_sub(kvorum_execute::codec::reply_bytes(reply));
    }
}

/// Handles the pub/sub messages that are attached to the replies for the gateway node `from`. They stay attached, so
/// that it publishes them itself, in its client's order. Only invalidations of client-side caches are sent from here.
fn distribute_messages(node: &Node, from: StoreId, answers: &mut [ForwardReply]) {
    let outcomes = answers.iter_mut().flat_map(|answer| match answer {
        ForwardReply::CommandOutcome { all, .. } => all.as_mut_slice(),
        _ => &mut [],
    });
    let replies = outcomes.flat_map(|outcome| match outcome {
        // The messages of a transaction stay with its commands, so that a queued `PUBLISH` keeps its place among them.
        CommandOutcome::Reply(Reply::Array(replies)) => replies.as_mut_slice(),
        CommandOutcome::Reply(reply) => std::slice::from_mut(reply),
        _ => &mut [],
    });
    let publishing = replies.filter(|reply| reply.is_publishing());

    for reply in publishing {
        let mut messages = Vec::new();
        reply.take_messages(&mut messages);
        // Clients that cached keys read from this node get their invalidations from here, even if the gateway
        // node fails.
        messages = messages.into_iter().map(|message| node.send_invalidation(from, message)).collect();
        *reply = std::mem::replace(reply, Reply::Nil).publishing(messages);
    }
}

/// Makes the replies fit into one message. Reads whose replies do not fit are marked for an individual retry. Writes
/// have priority, because they have taken effect; one that still does not fit gets an error. `writes` says for each of
/// `answers` whether its commands include a write.
fn fit_into_message(answers: &mut [ForwardReply], writes: &[bool]) {
    let parts = || writes.iter().copied().enumerate();
    let writing_parts = parts().filter(|(_, is_write)| *is_write);
    let reading_parts = parts().filter(|(_, is_write)| !*is_write);

    let mut capacity = REPLIES_BYTES_MAX;
    for (part, is_write) in writing_parts.chain(reading_parts) {
        let Some(answer) = answers.get_mut(part) else { continue };
        let bytes = answer.outcomes_bytes() as u64;
        if bytes <= capacity {
            capacity -= bytes;
        } else if let ForwardReply::CommandOutcome { all, .. } = answer {
            if is_write {
                for outcome in all {
                    drop_long_reply(outcome);
                }
            } else {
                all.fill(CommandOutcome::Again);
            }
        }
    }
}

/// Replaces a reply with an error, if that is shorter. A command that has not run keeps its outcome.
fn drop_long_reply(outcome: &mut CommandOutcome) {
    if let CommandOutcome::Reply(reply) = outcome
        && kvorum_execute::codec::reply_bytes(reply) > REPLY_LOST.len() as u64
    {
        *reply = Reply::Error(ErrorReply::new(REPLY_LOST));
    }
}

/// Executes a request for one group. `commands` is set if its commands were decoded without copying them.
async fn execute_request(
    node: &Node,
    from: StoreId,
    request: &ForwardRequest,
    commands: Option<&BorrowedCommands<'_>>,
) -> ForwardReply {
    let Some(cluster) = node.inner.cluster.get() else { return ForwardReply::NotHere(None) };
    let namespace = match strong_namespace_of(node, request.shard) {
        Ok(namespace) => namespace,
        Err(answer) => return answer,
    };

    let until = now().after_micros(u64::from(request.timeout_ms).saturating_mul(1000));
    let mut leader = LeaderExecutor::new(node, cluster, namespace, request.shard, until);
    match &request.sender {
        Sender::Plain => {}
        Sender::Calls(call) => leader.call = Some(call),
        Sender::Follows(epoch) => leader.confirmation = Some(Confirmation { by: from, epoch: *epoch }),
    }

    match commands {
        Some(commands) => execute_words(&leader, commands, request.request_id.as_deref()).await,
        None => execute(&leader, &request.work, request.request_id.as_deref()).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: all commands of such a list were reported as executed, including those that had not run.
    #[test]
    fn a_list_with_writes_loses_only_its_long_replies() {
        let answer = |first: Reply| ForwardReply::CommandOutcome {
            last: 0,
            all: vec![CommandOutcome::Reply(first), CommandOutcome::Reply(Reply::Ok), CommandOutcome::Again],
        };
        let long = Reply::Bulk(vec![0; 40 << 20].into());

        let mut answers = [answer(long.clone()), answer(long.clone())];
        fit_into_message(&mut answers, &[true, true]);
        assert!(answers == [answer(long), answer(Reply::Error(ErrorReply::new(REPLY_LOST)))]);
    }

    #[test]
    fn reads_without_reply_capacity_are_retried_and_writes_keep_their_replies() {
        let outcome = |megabytes: usize| {
            let value = Bytes::from(vec![0; megabytes << 20]);
            ForwardReply::CommandOutcome {
                last: 0,
                all: vec![CommandOutcome::Reply(Reply::Bulk(value)), CommandOutcome::Reply(Reply::Ok)],
            }
        };
        let mut answers = [outcome(30), outcome(30), outcome(10), ForwardReply::NotHere(None)];
        fit_into_message(&mut answers, &[false, false, true, false]);
        let again =
            ForwardReply::CommandOutcome { last: 0, all: vec![CommandOutcome::Again, CommandOutcome::Again] };
        assert_eq!(answers, [outcome(30), again, outcome(10), ForwardReply::NotHere(None)]);
        assert!(forward_batch::encode_replies(&answers).len() <= FRAME_BYTES_MAX);
    }
}

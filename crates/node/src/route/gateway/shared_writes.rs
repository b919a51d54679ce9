//! Lets the plain string writes of the connections that are ready on a thread form one [call](super::calls).
//!
//! A call adds a record to its log item. With a call for each connection, a `SET` that is not pipelined would store
//! two entries on every replica.

use super::detached::DetachedRouting;
use super::fan_out::{call_leader, each_part, execute_here};
use super::retry::{RetryReason, TIMEOUT_MS};
use crate::node::Node;
use crate::route::gatherer::MEMBERS_MAX;
use crate::route::leader::waiting::SharedOutcome;
use crate::route::wire::forward_batch;
use crate::route::wire::forward_codec::{COMMANDS_MAX, ForwardReply};
use crate::runtime::{Cluster, now};
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_execute::{Request, Session};
use kvorum_sync::{Epoch, StoreId};
use std::sync::atomic::Ordering::Relaxed;

/// The maximum number and size of one connection's writes. Beyond that, a record of their own costs little.
const WRITES_MAX: usize = 4;
const BYTES_MAX: usize = 4 << 10;

const _: () = assert!(MEMBERS_MAX * WRITES_MAX <= COMMANDS_MAX);

/// Returns whether requests may share a call. Its commands run in order, so none may need the disk or have a long reply.
pub(crate) fn can_share_call(session: &Session, requests: &[Request<'_>]) -> bool {
    let is_blind = |request: &Request<'_>| {
        request.spec.writes_string.is_some_and(|write| write(request.args, 0).is_some())
    };
    let words = || requests.iter().flat_map(|request| request.args.words());
    session.expects_short_replies
        && requests.len() <= WRITES_MAX
        && requests.iter().all(is_blind)
        && words().map(|word| word.len()).sum::<usize>() <= BYTES_MAX
}

impl Node {
    /// Makes one attempt at writes for which [`can_share_call`] holds.
    pub(crate) async fn write_in_shared_call(
        &self,
        cluster: &Cluster,
        leader: StoreId,
        shard: ShardId,
        session: &mut Session,
        requests: &[Request<'_>],
    ) -> Result<ForwardReply, RetryReason> {
        let encoded = forward_batch::encode_commands(requests.iter().map(Request::command));
        let begun = now();
        let outcome = self.inner.batcher.writes.join(self, (leader, shard), encoded, call).await;
        if leader == cluster.me {
            session.waits.committed(begun, 0);
        } else {
            session.waits.forwarded(begun);
        }
        let SharedOutcome { tried, was_lost } = outcome.map_err(|_| RetryReason::Lost)?;
        if was_lost {
            session.lost_answer.store(true, Relaxed);
        }
        tried
    }
}

/// Executes the writes of several connections as one call, and returns the outcome for each connection.
async fn call(node: Node, (leader, shard): (StoreId, ShardId), lists: Vec<Bytes>) -> Vec<SharedOutcome> {
    let Some(cluster) = node.inner.cluster.get() else { return Vec::new() };
    let ((commands, counts), detached) = (forward_batch::concatenate(&lists), DetachedRouting::default());
    let router = detached.router(&node, cluster);
    let open = node.begin_call(&cluster.control.map(), shard, counts.iter().sum(), None, TIMEOUT_MS * 1000);
    let list = (open.as_ref().map(|open| open.call), commands);
    let body = forward_batch::encode_lists(TIMEOUT_MS as u32, shard, Epoch::ZERO, vec![list]);
    let replies = if leader != cluster.me {
        call_leader(cluster, leader, shard, body, 1).await
    } else if let Ok(batch) = forward_batch::decode(body) {
        execute_here(&node, leader, batch, router.waits).await
    } else {
        Err(RetryReason::NotSent)
    };
    let tried = each_part(replies, 1).pop().unwrap_or(Err(RetryReason::Lost));
    let (tried, was_lost) = (router.end_call(open, tried).await, detached.has_lost_answer());
    let Ok(ForwardReply::CommandOutcome { last, all }) = tried else {
        return counts.iter().map(|_| SharedOutcome { tried: tried.clone(), was_lost }).collect();
    };
    let mut all = all.into_iter();
    let own = |count: usize| {
        let all = all.by_ref().take(count).collect();
        SharedOutcome { tried: Ok(ForwardReply::CommandOutcome { last, all }), was_lost }
    };
    counts.into_iter().map(own).collect()
}

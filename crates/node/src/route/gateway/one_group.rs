//! The short route for a pipeline in a namespace that is one replica group. Nothing needs to be split or merged,
//! and the first attempt nearly always succeeds. Otherwise the router continues from its outcome.

use super::fan_out::{call_leader, confirmed_epoch, each_part, execute_here};
use super::layout::Layout;
use super::retry::{RetryReason, TIMEOUT_MS};
use super::router::{FirstAttempt, Router};
use super::shared_writes::can_share_call;
use crate::node::Node;
use crate::route::wire::forward_batch::{self, EncodedList};
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply};
use crate::runtime::{Cluster, now};
use kvorum_catalog::words::ReadMode;
use kvorum_catalog::{Mode, ShardId};
use kvorum_execute::{ATOMIC_KEYS_MAX, ReplicationMode, Request, Session};
use kvorum_model::{Reply, Run};
use kvorum_sync::{Epoch, StoreId};
use std::sync::Arc;

/// The maximum size of a pipeline on this route, which copies forwarded commands once more.
const BYTES_MAX: usize = 128 << 10;

/// The maximum size of one connection's commands in a call that it shares with others.
const SHARED_BYTES_MAX: usize = 16 << 10;

/// The group and the leader to which all requests of a pipeline go.
pub(crate) struct ShortRoute {
    layout: Layout,
    shard: ShardId,
    leader: StoreId,
    writes: bool,
}

impl Node {
    /// Returns the route if the router would send all `requests` unchanged to one leader.
    pub(crate) fn short_route(
        &self,
        cluster: &Cluster,
        session: &Session,
        requests: &[Request<'_>],
    ) -> Option<ShortRoute> {
        let namespace = requests.first()?.namespace;
        let is_replicated = namespace.mode() == Mode::Strong
            && cluster.standalone.replication_mode() == ReplicationMode::Replicated;
        if !is_replicated
            || session.request_id.is_some()
            || session.has_partial_replies()
            || !self.has(namespace)
        {
            return None;
        }
        let (map, shard) = (cluster.control.map(), ShardId { namespace: namespace.id(), index: 0 });
        let (_, row) = map.group_of(shard).filter(|(shards, _)| shards.count == namespace.shards())?;
        let (_, leader) = row.manager()?;
        let (mut writes, mut words, mut bytes) = (false, 0, 0);
        for Request { namespace: of, spec, args } in requests {
            let has_key =
                spec.reads_string || spec.writes_string.is_some() || spec.keys_of(*args).next().is_some();
            if *of != namespace || !matches!(spec.run, Run::Data(_)) || spec.runs_scripts() || !has_key {
                return None;
            }
            (writes, words) = (writes || spec.is_write(), words + args.len());
            bytes += args.words().iter().map(|word| word.len()).sum::<usize>();
        }
        let is_for_leader = writes || self.read_mode(session, namespace) == ReadMode::Leader;
        (is_for_leader && words <= ATOMIC_KEYS_MAX && bytes <= BYTES_MAX).then(|| ShortRoute {
            layout: Layout(map),
            shard,
            leader,
            writes,
        })
    }

    /// Sends the requests once. Returns their replies if all have one, and otherwise the outcome of this attempt.
    pub(crate) async fn try_short_route(
        &self,
        cluster: &Arc<Cluster>,
        route: ShortRoute,
        session: &mut Session,
        requests: &[Request<'_>],
    ) -> Result<Vec<Reply>, FirstAttempt> {
        let ShortRoute { shard, leader, .. } = route;
        let tried = if can_share_call(session, requests) {
            self.write_in_shared_call(cluster, leader, shard, session, requests).await
        } else {
            self.send_alone(cluster, &route, session, requests).await
        };
        let is_reply = |outcome: &CommandOutcome| matches!(outcome, CommandOutcome::Reply(_));
        match tried {
            Ok(ForwardReply::CommandOutcome { all, last })
                if all.len() == requests.len() && all.iter().all(is_reply) =>
            {
                session.written.note(shard, last);
                session.age_ms = 0;
                let reply =
                    |outcome| if let CommandOutcome::Reply(reply) = outcome { Some(reply) } else { None };
                Ok(all.into_iter().filter_map(reply).collect())
            }
            tried => Err((route.layout, tried)),
        }
    }

    /// Sends the requests of one connection. If any of them writes, they form a call that no other connection shares.
    async fn send_alone(
        &self,
        cluster: &Arc<Cluster>,
        &ShortRoute { ref layout, shard, leader, writes }: &ShortRoute,
        session: &mut Session,
        requests: &[Request<'_>],
    ) -> Result<ForwardReply, RetryReason> {
        let commands = || requests.iter().map(Request::command);
        let open = writes
            .then(|| self.begin_call(&layout.0, shard, requests.len(), None, TIMEOUT_MS * 1000))
            .flatten();
        let own_call = open.as_ref().map(|open| open.call);
        let mut tried = if leader == cluster.me {
            let batch = forward_batch::for_own_group(TIMEOUT_MS as u32, shard, commands(), None, own_call);
            execute_here(self, leader, batch, &session.waits)
                .await
                .and_then(|mut all| all.pop().ok_or(RetryReason::Lost))
        } else {
            let (encoded, begun) = (forward_batch::encode_commands(commands()), now());
            // A call is answered as a whole, so only commands that take little time share one.
            let is_quick = commands().all(|(spec, _)| spec.reads_string || spec.writes_string.is_some());
            let tried = if is_quick && session.expects_short_replies && encoded.len() <= SHARED_BYTES_MAX {
                self.inner
                    .batcher
                    .calls
                    .join(self, (leader, shard, writes), (own_call, encoded), call)
                    .await
                    .ok()
            } else {
                call(self.clone(), (leader, shard, writes), vec![(own_call, encoded)]).await.pop()
            };
            session.waits.forwarded(begun);
            tried.unwrap_or(Err(RetryReason::Lost))
        };
        if let Some(open) = open.and_then(|open| self.end_if_known(open, &mut tried)) {
            let (lost_answer, waits) = (&*session.lost_answer, &*session.waits);
            tried = Router { node: self, cluster, own_shards: false, lost_answer, waits }
                .close(open, tried)
                .await;
        }
        tried
    }
}

/// Sends the encoded commands of several connections to a leader, and returns the outcome for each connection.
async fn call(
    node: Node,
    (leader, shard, writes): (StoreId, ShardId, bool),
    lists: Vec<EncodedList>,
) -> Vec<Result<ForwardReply, RetryReason>> {
    let Some(cluster) = node.inner.cluster.get() else { return Vec::new() };
    let (epoch, count) = (if writes { Epoch::ZERO } else { confirmed_epoch(cluster, shard) }, lists.len());
    let body = forward_batch::encode_lists(TIMEOUT_MS as u32, shard, epoch, lists);
    each_part(call_leader(cluster, leader, shard, body, count).await, count)
}

//! Sends the requests of the commit protocol to the leaders of groups.

use crate::route::gateway::retry::{
    Attempt, LONG_TIMEOUT_MS, RetryDecision, RetryReason, RetrySafety, TIMEOUT_MS,
};
use crate::route::gateway::router::{Router, millis};
use crate::route::leader::leader_executor::LeaderExecutor;
use crate::route::wire::commit_messages::{CommitReply, CommitRequest};
use crate::route::wire::forward_codec::{ForwardReply, Work};
use crate::runtime::now;
use bytes::Bytes;
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_commit::{BatchId, GrantId};
use kvorum_execute::across::{MemberRead, Query};
use kvorum_model::ErrorReply;
use kvorum_sync::OpId;
use std::time::Duration;

/// How long a request still waits after its group has begun a new epoch. A leader that is alive soon learns the
/// fate of its items.
const DEPOSED_WAIT: Duration = Duration::from_millis(200);

/// Why a request has no reply.
pub(super) enum CallFailure {
    /// The request has certainly had no effect.
    NotExecuted,
    /// Like `NotExecuted`, and repeating the request will not help.
    Refused(ErrorReply),
    /// The request may have been executed, or may yet be: no reply has arrived in time, or the leader has changed.
    Lost,
}

impl Router<'_> {
    /// Sends one request of the commit protocol for transactions across groups to the leader of the group of `shard`,
    /// which may be this node, and does not retry. Queries that scan many keys get the timeout for long commands. Fails
    /// with `CallFailure::Lost` if the request may have taken effect, which includes a change of the leader before the
    /// reply.
    pub(super) async fn call(
        &self,
        shard: ShardId,
        request: CommitRequest,
    ) -> Result<CommitReply, CallFailure> {
        let leader_id = self.leader(shard, None).await.map_err(|_| CallFailure::NotExecuted)?;
        let is_scan = matches!(
            request,
            CommitRequest::Query {
                query: Query::Keyspace { .. }
                    | Query::Count { .. }
                    | Query::Members { read: MemberRead::Count | MemberRead::Anchor { .. }, .. },
                ..
            }
        );
        let timeout_ms = if is_scan { LONG_TIMEOUT_MS } else { TIMEOUT_MS };

        let send = async {
            if leader_id != self.cluster.me {
                let work: Work<Bytes> = Work::Commit(Box::new(request));
                return self
                    .forward(leader_id, shard, work, None, now().after_micros(timeout_ms * 1000))
                    .await;
            }

            let namespace = self.node.inner.namespaces.get(shard.namespace);
            let leader = namespace
                .and_then(|namespace| LeaderExecutor::shared(self.node, namespace.id(), shard, timeout_ms));
            let leader = leader.ok_or(RetryReason::NotSent)?;
            Ok(Box::pin(leader.take_part(&request)).await)
        };
        let reply = tokio::select! {
            biased;
            reply = send => reply,
            () = self.await_leader_change(shard) => Err(RetryReason::Lost),
        };

        match reply {
            Ok(ForwardReply::Commit(reply)) => Ok(*reply),
            Ok(ForwardReply::Refused(error)) => Err(CallFailure::Refused(error)),
            Err(RetryReason::Lost) => Err(CallFailure::Lost),
            _ => Err(CallFailure::NotExecuted),
        }
    }

    /// Resolves shortly after the group of `shard` has begun another epoch.
    async fn await_leader_change(&self, shard: ShardId) {
        let leader = || self.cluster.control.map().group_of(shard).and_then(|(_, row)| row.manager());
        let mut maps = self.cluster.control.changes();
        let first_leader = leader();

        while leader() == first_leader && maps.changed().await.is_ok() {}
        tokio::time::sleep(DEPOSED_WAIT).await;
    }

    /// Repeats `attempt` until it has a result, for as long as a command would wait.
    pub(super) async fn retry_until_timeout<T, F: Future<Output = Option<T>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Option<T> {
        // The attempts are idempotent, so they are retried like reads.
        let mut retries = Attempt::new(millis(), TIMEOUT_MS, RetrySafety::Read);
        loop {
            if let Some(result) = attempt().await {
                return Some(result);
            }

            let RetryDecision::Pause(pause_ms) = retries.next(millis(), RetryReason::Again) else {
                return None;
            };
            self.pause(pause_ms).await;
        }
    }

    /// Asks the home group of a batch once whether the batch is committed. Returns `None` if there is no reply, or the
    /// outcome is still open. With `gives_up`, the home accepts no decision afterwards.
    pub(super) async fn inquire(&self, batch: BatchId<ShardId>, gives_up: bool) -> Option<bool> {
        match self.call(batch.home, CommitRequest::Inquire { batch, gives_up }).await {
            Ok(CommitReply::Yes { .. }) => Some(true),
            Ok(CommitReply::No) => Some(false),
            _ => None,
        }
    }

    /// Tries once to resolve a batch, that is, to tell the shards that it has locked with `grant` whether it is
    /// committed. They may be in several groups by now. On success, returns the log item that has stored the writes if
    /// there is one and it is known, or else zero. Returns `None` if a group has not confirmed.
    pub(super) async fn resolve(
        &self,
        batch: BatchId<ShardId>,
        (shards, grant): (ShardRange, GrantId),
        is_committed: bool,
    ) -> Option<OpId> {
        let mut stored = OpId::ZERO;
        for part in self.layout().divide(shards) {
            // A dropped namespace has nothing left to resolve.
            if self.is_dropped(shards.first) {
                continue;
            }

            let request = CommitRequest::Resolve { grant, batch, shards: part, is_committed };
            match self.call(part.first, request).await {
                // If the group has been split, no single item has all of its writes.
                Ok(CommitReply::Yes { op }) if part == shards => stored = op,
                Ok(CommitReply::Yes { .. }) => {}
                _ => return None,
            }
        }
        Some(stored)
    }

    /// Returns whether the namespace of a shard was dropped. One that this node does not know yet was not.
    pub(super) fn is_dropped(&self, shard: ShardId) -> bool {
        self.cluster.control.map().namespaces.get(&shard.namespace).is_some_and(|row| row.dropped)
    }
}

#[cfg(test)]
impl crate::node::Node {
    /// Lets a test act as a coordinator. Returns `None` if the request has no reply.
    pub(crate) async fn send_step(&self, shard: ShardId, request: CommitRequest) -> Option<CommitReply> {
        let detached = crate::route::gateway::detached::DetachedRouting::default();
        detached.router(self, self.inner.cluster.get()?).call(shard, request).await.ok()
    }
}

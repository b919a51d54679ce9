//! Runs the evaluation of a batch on another thread, and sends its queries to the leaders meanwhile.

use super::calls::CallFailure;
use crate::node::Node;
use crate::route::gateway::retry::TIMEOUT_MS;
use crate::route::gateway::router::Router;
use crate::route::leader::leader_executor::{LeaderExecutor, NotExecuted};
use crate::route::wire::commit_messages::{CommitReply, CommitRequest};
use kvorum_catalog::ShardId;
use kvorum_commit::GrantId;
use kvorum_execute::across::{BatchInput, EvaluatedTasks, Query, QueryError, QueryResult, evaluate_batch};
use kvorum_model::containment::uncontained;
use kvorum_replica::{ReplicaRole, ShardReplica};
use std::sync::LazyLock;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};

/// The maximum number of concurrent evaluations. Long commands take at most half of them.
const THREADS_MAX: usize = 16;

/// Only the blocking threads of this runtime are used. Evaluations wait for the threads that read for other nodes, so
/// two nodes could deadlock if both kinds of work shared a pool.
static POOL: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    Builder::new_current_thread().max_blocking_threads(THREADS_MAX).thread_name("across").build().ok()
});

type Answer = Result<QueryResult, QueryError>;
type RemoteQuery = (ShardId, CommitRequest, oneshot::Sender<Answer>);

impl Router<'_> {
    /// Evaluates a batch on a thread of `POOL`, and meanwhile sends the queries that it cannot answer locally to the
    /// leaders of their groups. Fails with the index of a group that has not answered, or with 0 if there is no pool.
    pub(super) async fn evaluate(&self, input: BatchInput) -> Result<EvaluatedTasks, usize> {
        kvorum_catalog::reach!("path/across-groups");
        let node = self.node.clone();
        let (remote, mut queries) = mpsc::channel(1);

        let running = POOL.as_ref().ok_or(0_usize)?.spawn_blocking(move || {
            // A query changes shared state, so a panic in it must not be caught like one of a command.
            let ask = |grant, shard, query| uncontained(|| ask(&node, &remote, shard, grant, query));
            evaluate_batch(&node.inner.local, input, &ask)
        });

        // The channel closes when the evaluation ends.
        while let Some((shard, request, answer_sender)) = queries.recv().await {
            let answer = match self.call(shard, request).await {
                Ok(CommitReply::Answered { result }) => Ok(result),
                Err(CallFailure::Refused(error)) => Err(QueryError::Failed(error)),
                _ => Err(QueryError::Interrupted),
            };
            _ = answer_sender.send(answer);
        }

        // The pool is never shut down, so the only failure is a panic of the evaluation.
        running.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }
}

/// Answers a query directly if this node has a suitable replica, and otherwise through `remote`. Blocks. A query under
/// the lock `grant` needs the leader. A dry run, which has the grant zero, can also use a follower that knows its
/// leader.
fn ask(
    node: &Node,
    remote: &mpsc::Sender<RemoteQuery>,
    shard: ShardId,
    grant: GrantId,
    query: Query,
) -> Answer {
    let namespaces = &node.inner.namespaces;
    let can_answer = |replica: &ShardReplica| {
        replica.leads()
            || grant == GrantId::ZERO && matches!(replica.role(), ReplicaRole::Following { leader: Some(_) })
    };
    if namespaces.read_replica(shard, can_answer) == Some(true) {
        // `Entries` also reads ahead, which saves only round trips and so is useless here.
        let query = match query {
            Query::Entries { key, with_value } => Query::Entry { key, with_value },
            other => other,
        };

        let leader = namespaces
            .get(shard.namespace)
            .and_then(|namespace| LeaderExecutor::shared(node, namespace.id(), shard, TIMEOUT_MS))
            .ok_or(QueryError::Interrupted)?;
        return leader.query_blocking(grant, &query).map_err(|not_executed| match not_executed {
            NotExecuted::Refused(error) => QueryError::Failed(error),
            NotExecuted::NotLeader(_) | NotExecuted::Retry(_) | NotExecuted::LaterEpoch(_) => {
                QueryError::Interrupted
            }
        });
    }

    let (answer_sender, answer) = oneshot::channel();
    let request = CommitRequest::Query { grant, query };
    remote.blocking_send((shard, request, answer_sender)).map_err(|_| QueryError::Interrupted)?;
    answer.blocking_recv().unwrap_or(Err(QueryError::Interrupted))
}

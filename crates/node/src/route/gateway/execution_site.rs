//! Finds out whether a node of a cluster executes the commands of a namespace in standalone mode or through replicas.

use super::retry::{Attempt, RetryDecision, RetryReason, RetrySafety, TIMEOUT_MS};
use super::router::{Router, millis};
use kvorum_catalog::{Mode, NamespaceId, ShardId};
use kvorum_execute::namespaces::{Namespace, ReplicationMode};
use kvorum_execute::{Request, Watched};
use kvorum_model::{ErrorReply, Run};

/// Where the commands of a namespace are executed.
pub(crate) enum ExecutionSite {
    /// On this node, in standalone mode. The mode may change before execution starts.
    Standalone,
    /// The commands are executed through the replicas of their shards.
    Members,
    /// The node could not determine before the deadline where to execute the commands. Nothing was executed.
    None(ErrorReply),
}

impl Router<'_> {
    /// Where the commands of a namespace are executed. Waits until that is known, and activates the
    /// namespace at its first use.
    pub(crate) async fn execution_site(&self, namespace: NamespaceId) -> ExecutionSite {
        let mut attempt = Attempt::new(millis(), TIMEOUT_MS, RetrySafety::Read);
        let first = ShardId { namespace: namespace.id(), index: 0 };

        loop {
            let namespace_entry = self.node.inner.namespaces.get(namespace.id());
            match self.cluster.standalone.replication_mode() {
                _ if namespace.mode() == Mode::Available => return ExecutionSite::Members,
                ReplicationMode::Replicated => return ExecutionSite::Members,
                _ if namespace_entry.is_none_or(Namespace::is_dropped) => {
                    return ExecutionSite::None(self.node.absence_of(namespace));
                }
                ReplicationMode::Standalone if namespace_entry.is_some_and(Namespace::is_in_use) => {
                    return ExecutionSite::Standalone;
                }
                // Asking for a leader activates the namespace.
                ReplicationMode::Standalone => _ = Box::pin(self.leader(first, None)).await,
                ReplicationMode::Unknown => {}
            }

            match attempt.next(millis(), RetryReason::NoLeader) {
                RetryDecision::Pause(pause_ms) => self.pause(pause_ms).await,
                RetryDecision::Send(_) | RetryDecision::Refuse | RetryDecision::Unknown => {
                    return ExecutionSite::None(self.refusal(first));
                }
            }
        }
    }

    /// Like [`Router::execution_site`], for all strong namespaces of a transaction. The result is standalone only if
    /// there is one and all of them are.
    pub(crate) async fn execution_site_of_all(
        &self,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> ExecutionSite {
        let touched = requests.iter().filter(|request| !matches!(request.spec.run, Run::Answer(_)));
        let touched = touched.map(|request| request.namespace);
        let watched = watched.keys.iter().map(|(namespace, _, _)| *namespace);

        let mut site = ExecutionSite::Members;
        for namespace in touched.chain(watched).filter(|namespace| namespace.mode() == Mode::Strong) {
            match self.execution_site(namespace).await {
                ExecutionSite::Standalone => site = ExecutionSite::Standalone,
                other => return other,
            }
        }
        site
    }
}

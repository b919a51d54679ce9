//! Execution without other nodes: all commands in standalone mode, and atomic multi-shard commands when this
//! node has the only replica of each shard and the cluster version does not allow transactions across groups yet.

use super::retry::{Attempt, RetryDecision, RetryReason, RetrySafety, TIMEOUT_MS};
use super::router::{Router, millis};
use crate::route::driver::drive_to_commit;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{Mode, NamespaceId, ShardId, ShardRange};
use kvorum_execute::namespaces::{Databases, Namespace, ReplicationMode};
use kvorum_execute::standalone::transaction_as_sole_replica;
use kvorum_execute::{Request, Session, Step, Transaction, TransactionOutcome, Watched};
use kvorum_model::{ErrorReply, Keyspace, Run};

/// Which nodes have replicas of a set of shards.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Members {
    /// Only this node has replicas of the shards.
    Us,
    /// Other nodes have replicas of the shards as well.
    Others,
    /// The nodes that have replicas of the shards are not known yet.
    None,
}

/// Where the commands of a namespace are executed.
pub(crate) enum ExecutionSite {
    /// On this node, in standalone mode. The mode may change before execution starts.
    Standalone,
    /// The commands are executed through the replicas of their shards.
    Members,
    /// The node could not determine before the deadline where to execute the commands. Nothing was executed.
    None(ErrorReply),
}

/// Returns the distinct shards of the requests and the watched keys.
pub(crate) fn shards_of(databases: &Databases, requests: &[Request<'_>], watched: &Watched) -> Vec<ShardId> {
    let mut shards = Vec::new();
    for request in requests {
        match request.spec.run {
            Run::Keyspace(Keyspace::FlushAll) => shards.extend(databases.all().flat_map(ShardId::all_of)),
            Run::Keyspace(_) => shards.extend(ShardId::all_of(request.namespace)),
            _ => {
                let keys = request.spec.keys_of(request.args);
                shards.extend(keys.map(|key| shard_of(request.namespace, key)));
            }
        }
    }
    shards.extend(watched.keys.iter().map(|(namespace, key, _)| shard_of(*namespace, key)));

    shards.sort_unstable();
    shards.dedup();
    shards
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

    /// Returns whether a data command must run as a local transaction: it spans several replica groups, none of which
    /// is known to have a replica on another node, and the cluster version does not allow transactions across groups
    /// yet.
    pub(crate) fn spans_own(&self, request: &Request<'_>) -> bool {
        if !matches!(request.spec.run, Run::Data(_)) || request.namespace.mode() == Mode::Available {
            return false;
        }

        let mut shards = request.spec.keys_of(request.args).map(|key| shard_of(request.namespace, key));
        let Some(first) = shards.next() else { return false };
        let used = shards.fold(ShardRange::from(first), |used, shard| used.join(shard.into()));
        if used.count == 1 || self.layout().can_cross_groups() || self.layout().is_one_group(used) {
            return false;
        }

        let databases = self.node.inner.namespaces.databases();
        let all = shards_of(databases, std::slice::from_ref(request), &Watched::new());
        self.members(&all) != Members::Others
    }

    /// Returns which nodes have replicas of `shards`, according to the cluster map. `Members::None` means that some
    /// shard has no replica group yet, and that no other node has any of the rest.
    fn members(&self, shards: &[ShardId]) -> Members {
        let map = self.cluster.control.map();
        let me = self.cluster.me;

        let mut members = Members::Us;
        for shard in shards {
            match map.group_of(*shard).map(|(_, row)| row) {
                Some(row) if row.members().as_slice() != [me] || row.acting().as_slice() != [me] => {
                    return Members::Others;
                }
                Some(_) => {}
                None => members = Members::None,
            }
        }
        members
    }

    fn execute_own(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
    ) -> Step<Transaction> {
        let mut execute_effects = |shard, effects| self.cluster.execute_effects(shard, effects);
        transaction_as_sole_replica(&self.node.inner.local, session, requests, watched, &mut execute_effects)
    }

    /// Executes requests atomically on this node, provided that it has the only replicas of `shards`, which are those
    /// that they use. Returns `None` if other nodes have replicas too. Retries, for the usual timeout, while the shards
    /// have no replicas yet or this node does not lead them.
    pub(crate) async fn execute_as_sole_replica(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
        shards: &[ShardId],
    ) -> Option<TransactionOutcome> {
        let mut attempt = Attempt::new(millis(), TIMEOUT_MS, RetrySafety::Read);
        loop {
            match self.members(shards) {
                Members::Others => return None,
                Members::None => {
                    for shard in shards {
                        // Called for its side effect: asking for a leader activates a namespace at its first
                        // use.
                        let _ = self.leader(*shard, None).await;
                    }
                }
                Members::Us => {
                    // The attempt fails if it finds, under the latches, that this node does not lead yet or
                    // that the shards are about to get other replicas.
                    let attempt = |session: &mut Session| self.execute_own(session, requests, watched);
                    if let Some(outcome) = drive_to_commit(session, attempt).await {
                        return Some(outcome);
                    }
                }
            }

            match attempt.next(millis(), RetryReason::NoLeader) {
                RetryDecision::Pause(pause_ms) => self.pause(pause_ms).await,
                RetryDecision::Send(_) | RetryDecision::Refuse | RetryDecision::Unknown => {
                    return Some(TransactionOutcome::Error(self.refusal(*shards.first()?)));
                }
            }
        }
    }
}

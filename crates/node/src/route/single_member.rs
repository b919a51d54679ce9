//! Execution without other nodes: all commands in standalone mode, and atomic multi-shard commands when this
//! node has the only replica of each shard.

use super::dispatch::Served;
use super::retry::{Attempt, Kind, Next, Setback, TIMEOUT_MS};
use super::router::{Router, millis};
use crate::execute::NotAlone;
use crate::namespaces::{Databases, Namespace};
use crate::session::{Outcome, Request, Session, Transaction, Watched};
use crate::standalone::ReplicationMode;
use crate::transaction::transaction_of_groups;
use kvorum_catalog::Error;
use kvorum_catalog::ShardId;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::namespace::{Mode, NamespaceId};
use kvorum_model::{ErrorReply, Keyspace, Reply, Run};

/// Which nodes have replicas of a set of shards.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Members {
    /// Only this node.
    Us,
    /// Other nodes as well.
    Others,
    /// Not known yet.
    None,
}

/// Where the commands of a namespace are executed.
pub(super) enum ExecutionSite {
    /// On this node, in standalone mode. The mode may change before execution starts.
    Standalone,
    /// On the replicas of the shards.
    Members,
    /// The site was still unknown at the deadline. Nothing was executed.
    None(ErrorReply),
}

/// Returns the distinct shards of the requests and the watched keys.
pub(super) fn shards_of(databases: &Databases, requests: &[Request<'_>], watched: &Watched) -> Vec<ShardId> {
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
    pub(super) async fn way(&self, namespace: NamespaceId) -> ExecutionSite {
        let mut attempt = Attempt::new(millis(), TIMEOUT_MS, Kind::Read);
        let first = ShardId { namespace: namespace.id(), index: 0 };
        loop {
            let kept = self.node.inner.namespaces.get(namespace.id());
            match self.cluster.standalone.replication_mode() {
                _ if namespace.mode() == Mode::Available => return ExecutionSite::Members,
                ReplicationMode::Replicated => return ExecutionSite::Members,
                // The command fails there because the namespace was dropped.
                _ if kept.is_none_or(Namespace::is_dropped) => return ExecutionSite::Standalone,
                ReplicationMode::Standalone if kept.is_some_and(Namespace::is_in_use) => {
                    return ExecutionSite::Standalone;
                }
                ReplicationMode::Standalone => _ = Box::pin(self.leader(first, None)).await,
                ReplicationMode::Unknown => {}
            }
            match attempt.next(millis(), Setback::NoLeader) {
                Next::Pause(pause_ms) => self.pause(pause_ms).await,
                Next::Send(_) | Next::Refuse | Next::Unknown => {
                    return ExecutionSite::None(self.refusal(first));
                }
            }
        }
    }

    /// Like [`Router::way`], for all namespaces of a transaction. The result is standalone only if all of
    /// them are.
    pub(super) async fn way_of_all(&self, requests: &[Request<'_>], watched: &Watched) -> ExecutionSite {
        let touched = requests.iter().filter(|request| !matches!(request.spec.run, Run::Answer(_)));
        let touched = touched.map(|request| request.namespace);
        let watched = watched.keys.iter().map(|(namespace, _, _)| *namespace);
        let mut all = ExecutionSite::Members;
        for namespace in touched.chain(watched).filter(|namespace| namespace.mode() == Mode::Strong) {
            match self.way(namespace).await {
                ExecutionSite::Standalone => all = ExecutionSite::Standalone,
                other => return other,
            }
        }
        all
    }

    /// Whether a request is to be executed over several shards, and no other node is known to have
    /// any of them.
    pub(super) fn spans_own(&self, request: &Request<'_>) -> bool {
        if !matches!(request.spec.run, Run::Data(_)) {
            return false;
        }
        let mut shards = request.spec.keys_of(request.args).map(|key| shard_of(request.namespace, key));
        let Some(first) = shards.next() else { return false };
        let Some(_) = shards.find(|shard| *shard != first) else { return false };
        let databases = self.node.inner.namespaces.databases();
        let all = shards_of(databases, std::slice::from_ref(request), &Watched::new());
        self.members(&all) != Members::Others
    }

    fn members(&self, shards: &[ShardId]) -> Members {
        let (map, me) = (self.cluster.control.map(), self.cluster.me);
        let mut members = Members::Us;
        for shard in shards {
            match map.shards.get(shard) {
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
    ) -> Result<Transaction, NotAlone> {
        let mut carry_out = |shard, out| self.cluster.execute_effects(shard, out);
        transaction_of_groups(&self.node.inner.local, session, requests, watched, &mut carry_out)
    }

    /// Executes requests atomically, or returns `None` if other nodes have replicas of these shards.
    pub(super) async fn execute_alone(
        &self,
        session: &mut Session,
        requests: &[Request<'_>],
        watched: &Watched,
        shards: &[ShardId],
    ) -> Option<Served> {
        let mut attempt = Attempt::new(millis(), TIMEOUT_MS, Kind::Read);
        loop {
            match self.members(shards) {
                Members::Others => return None,
                Members::None => {
                    for shard in shards {
                        // Activates a namespace at its first use.
                        let _ = self.leader(*shard, None).await;
                    }
                }
                Members::Us => {
                    // This fails under the latches if the node does not lead yet, or the shards are about to
                    // get other replicas.
                    if let Ok(done) = self.execute_own(session, requests, watched) {
                        match settle(session, done).await {
                            Some(served) => return Some(served),
                            None => continue,
                        }
                    }
                }
            }
            match attempt.next(millis(), Setback::NoLeader) {
                Next::Pause(pause_ms) => self.pause(pause_ms).await,
                Next::Send(_) | Next::Refuse | Next::Unknown => {
                    return Some(Served::Error(self.refusal(*shards.first()?)));
                }
            }
        }
    }
}

/// Waits until the outcome may be sent. Returns `None` if missing data was read and the transaction must be
/// retried.
pub(super) async fn settle(session: &mut Session, done: Transaction) -> Option<Served> {
    let served = match done.outcome {
        Outcome::Done(replies) => Served::Done(replies),
        Outcome::Changed => Served::Changed,
        Outcome::Refused(error) => Served::Error(error_reply(&error)),
        // The caller has checked that.
        Outcome::Elsewhere => return None,
        Outcome::Blocked(prefetch) => {
            return match tokio::task::spawn_blocking(move || prefetch.run()).await {
                Ok(fetched) => {
                    session.resume(fetched);
                    None
                }
                Err(error) => Some(Served::Error(error_reply(&Error::Storage(error.to_string())))),
            };
        }
    };
    if let Some(commit) = done.commit
        && let Err(error) = commit.durable().await
    {
        return Some(Served::Error(error_reply(&error)));
    }
    Some(served)
}

fn error_reply(error: &Error) -> ErrorReply {
    match error.reply() {
        Reply::Error(error) => error,
        _ => ErrorReply::new(error.resp()),
    }
}

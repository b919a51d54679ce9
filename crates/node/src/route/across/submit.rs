//! Passes a connection's requests to batches until one of them commits.

use super::batch::start_batches;
use super::lock_plan::LockPlan;
use super::queue::{Attempted, GroupItems, Obstacle, Queued, SLOW_MICROS, Scopes, Sharing};
use crate::route::gateway::databases::is_flush_all;
use crate::route::gateway::retry::{
    Attempt, LONG_TIMEOUT_MS, RetryDecision, RetryReason, RetrySafety, TIMEOUT_MS,
};
use crate::route::gateway::router::{Router, millis};
use crate::route::gateway::split::{unknown, unknown_transaction};
use crate::route::wire::commit_messages::{CommitReply, CommitRequest, LockRequest};
use crate::runtime::now;
use kvorum_catalog::{Mode, NamespaceId, ShardRange};
use kvorum_commit::Scope;
use kvorum_execute::across::{Deferral, Task, TaskResult, replace_version};
use kvorum_execute::idempotency::idempotency_record_key;
use kvorum_execute::namespaces::SPACE_WAIT_MAX;
use kvorum_execute::{Request, TransactionMode, TransactionOutcome, Watched, Written};
use kvorum_model::{ErrorReply, Reply, Run};
use kvorum_sync::Moment;
use kvorum_transport::gather;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::oneshot;

/// The number of times that a task waits for a long unit outside of any batch.
const WAITS_ASIDE_MAX: usize = 2;

/// Why a task has no replies.
enum Failure {
    Changed,
    NotExecuted(ErrorReply),
    Unknown,
}

impl Router<'_> {
    /// Executes a transaction over any groups and namespaces, with this node as its coordinator. `id` is its
    /// idempotency key, and `written` receives the log items of its writes, for `WAIT`.
    pub(crate) async fn transact_across(
        &self,
        requests: &[Request<'_>],
        watched: &Watched,
        id: Option<&[u8]>,
        mode: TransactionMode,
        written: &mut Written,
    ) -> TransactionOutcome {
        let record_key = id.map(|id| (0, idempotency_record_key(id)));
        let mut task = Task::new(requests, Some(watched.keys.clone()), record_key);
        task.mode = mode;

        match self.run_task(task, requests, written).await {
            Ok(replies) => TransactionOutcome::Done(replies),
            Err(Failure::Changed) => TransactionOutcome::Changed,
            Err(Failure::NotExecuted(error)) => TransactionOutcome::Error(error),
            Err(Failure::Unknown) => TransactionOutcome::Error(unknown_transaction()),
        }
    }

    /// Executes commands over any groups in order, each atomically, with this node as their coordinator. Returns the
    /// replies to at least the first of them. `id` is an idempotency key with the index of its command, and `written`
    /// receives the log items of the writes, for `WAIT`.
    pub(crate) async fn run_across(
        &self,
        requests: &[Request<'_>],
        id: Option<(usize, &[u8])>,
        written: &mut Written,
    ) -> Vec<Reply> {
        let task = Task::new(requests, None, id.map(|(index, id)| (index, idempotency_record_key(id))));
        match self.run_task(task, requests, written).await {
            Ok(replies) => replies,
            Err(Failure::NotExecuted(error)) => vec![Reply::Error(error); requests.len()],
            // `Changed` cannot occur, because no key is watched.
            Err(Failure::Changed | Failure::Unknown) => {
                requests.iter().map(|request| Reply::Error(unknown(request.spec))).collect()
            }
        }
    }

    /// Returns the namespaces of which the commands of a task use all keys. For a `FLUSHALL`, also adds the databases
    /// that it must clear to `task`.
    async fn whole_namespaces(
        &self,
        task: &Task,
        requests: &[Request<'_>],
    ) -> Result<BTreeSet<NamespaceId>, ErrorReply> {
        let mut whole = BTreeSet::new();
        for request in requests {
            if is_flush_all(request) {
                // The other commands of the task may be the first to use their databases.
                let of_other_commands =
                    requests.iter().filter(|other| !is_flush_all(other)).map(|other| other.namespace);
                let mut databases = self.databases_in_use().await?;
                databases.extend(of_other_commands.filter(|namespace| namespace.number().is_some()));
                task.add_databases(&databases);
                whole.extend(databases);
            } else if matches!(request.spec.run, Run::Keyspace(_)) {
                whole.insert(request.namespace);
            }
        }
        Ok(whole)
    }

    /// Passes a task to batches until one of them has a result for it, or its time is up. A task is one connection's
    /// transaction or commands across groups, and a batch commits several tasks together. After a batch has deferred
    /// the task or has aborted, the locks are adapted and the task joins another one.
    async fn run_task(
        &self,
        task: Task,
        requests: &[Request<'_>],
        written: &mut Written,
    ) -> Result<Vec<Reply>, Failure> {
        // Wait before any lock is taken, because eviction may need the same locks.
        let namespaces = &self.node.inner.namespaces;
        if let Some(full) =
            requests.iter().find_map(|request| namespaces.awaited_by(request.namespace, request.spec))
        {
            Box::pin(full.await_eviction(SPACE_WAIT_MAX)).await;
        }

        let whole = self.whole_namespaces(&task, requests).await.map_err(Failure::NotExecuted)?;

        // All writes of a batch to a group get one version, which must not stand for several values of a key.
        let uses_versions = requests.iter().any(|request| (request.spec.uses_version)(request.args));
        let mut retries = Retries {
            sharing: if uses_versions { Sharing::Alone } else { Sharing::Any },
            attempt: None,
            arrived: now(),
            waits_aside: 0,
        };

        let task = Arc::new(task);
        let mut locks = LockPlan::new(&task, requests, &self.node.inner.across.undeclared, whole);
        loop {
            let scopes = locks.scopes();
            for namespace in scopes.keys() {
                self.check_namespace(*namespace).map_err(Failure::NotExecuted)?;
            }

            // A reply with a version must wait until the writes are stored, because only that fixes their version.
            let (shards, obstacle) = match self.join_batch(&task, &scopes, &retries, uses_versions).await {
                Attempted::Done(TaskResult::Done(replies), items) => {
                    return Ok(complete_replies(requests, replies, &items, written));
                }
                Attempted::Done(TaskResult::Changed, _) => return Err(Failure::Changed),
                Attempted::Done(TaskResult::Refused(error), _) => return Err(Failure::NotExecuted(error)),
                Attempted::Done(TaskResult::Deferred(why), _) => {
                    if why == Deferral::Long {
                        retries.sharing = Sharing::Long;
                    }
                    locks.defer(why);
                    continue;
                }
                // Reads can safely be repeated, so treat this like an abort in the task's first namespace.
                Attempted::Unknown if requests.iter().all(|request| !request.spec.is_write()) => {
                    let first = scopes.keys().next().ok_or(Failure::Unknown)?;
                    (ShardRange::all_of(*first), Obstacle::Unavailable)
                }
                Attempted::Unknown => {
                    self.lost_answer.store(true, Relaxed);
                    return Err(Failure::Unknown);
                }
                Attempted::Aborted(shards, obstacle) => (shards, obstacle),
            };

            // If the group has failed only other tasks of the batch, this one tries again at once.
            let has_own_locks_there = locks.fail_at(shards);
            if has_own_locks_there {
                if matches!(obstacle, Obstacle::Occupied) && retries.may_wait_aside() {
                    Box::pin(self.wait_aside(&task, &scopes, shards, retries.arrived)).await;
                }
                let pause_ms = retries.next(self, shards, obstacle).map_err(Failure::NotExecuted)?;
                self.pause(pause_ms).await;
            }
        }
    }

    /// Waits, outside of any batch, until a long-running command or script has released the task's keys in the group of
    /// `shards`: requests their lock, and releases it at once. A batch that waited instead would delay all users of its
    /// other keys. The lock is not kept, because locks must be taken in the order of their groups. Gives up silently on
    /// a failure, or `LONG_TIMEOUT_MS` after the task has `arrived`.
    async fn wait_aside(&self, task: &Task, scopes: &Scopes, shards: ShardRange, arrived: Moment) {
        let mut scope = Scope::default();
        task.for_each_key(|key| {
            if shards.contains(key.shard) {
                scope.insert(key.lock());
            }
        });
        let needs_all_keys = scopes
            .iter()
            .any(|(namespace, keys)| namespace.id() == shards.first.namespace && *keys == Scope::All);
        if needs_all_keys {
            scope = Scope::All;
        }

        let request = LockRequest { shards, scope, may_wait: true, reads: Vec::new() };
        while now().micros_since(arrived) / 1000 < LONG_TIMEOUT_MS {
            match self.call(shards.first, CommitRequest::Lock { request: request.clone() }).await {
                Ok(CommitReply::Occupied) => {}
                Ok(CommitReply::Granted { grant, .. }) => {
                    // If this request is lost, the lease ends the lock.
                    _ = self.call(shards.first, CommitRequest::Release { grant }).await;
                    return;
                }
                _ => return,
            }
        }
    }

    fn check_namespace(&self, namespace: NamespaceId) -> Result<(), ErrorReply> {
        match namespace.mode() {
            Mode::Available => Err(ErrorReply::needs_strong()),
            Mode::Strong if self.node.has(namespace) => Ok(()),
            Mode::Strong => Err(self.node.absence_of(namespace)),
        }
    }

    /// Queues a task, and waits for the result of its batch. `scopes` are the keys to lock. With `awaits_resolution`,
    /// the result comes only after every group has stored the writes.
    async fn join_batch(
        &self,
        task: &Arc<Task>,
        scopes: &Scopes,
        retries: &Retries,
        awaits_resolution: bool,
    ) -> Attempted {
        let queue = &self.node.inner.across;
        let (reply, mut replied) = oneshot::channel();
        let begun = now();
        queue.push(Queued {
            task: Arc::clone(task),
            scopes: scopes.clone(),
            sharing: retries.sharing,
            awaits_resolution,
            arrived: retries.arrived,
            reply,
        });
        // Yield while the other connections of this thread keep adding tasks, so that they can share the batch.
        gather(|| queue.len()).await;

        loop {
            // A running batch stops counting as quick after `SLOW_MICROS`, which may allow another one to start.
            start_batches(self.node);
            if let Ok(attempted) =
                tokio::time::timeout(Duration::from_micros(SLOW_MICROS), &mut replied).await
            {
                self.waits.forwarded(begun);
                return attempted.unwrap_or(Attempted::Unknown);
            }
        }
    }
}

/// The retries of a task whose groups make its batches abort.
struct Retries {
    sharing: Sharing,
    /// The deadline begins with the first failure, because the time of a long command does not count.
    attempt: Option<Attempt>,
    arrived: Moment,
    waits_aside: usize,
}

impl Retries {
    /// Another long unit may take the keys after each such wait, so the task finally waits with its batch.
    fn may_wait_aside(&mut self) -> bool {
        self.waits_aside += 1;
        self.waits_aside <= WAITS_ASIDE_MAX
    }

    /// Prepares another attempt after the group of `shards` has made the task's batch abort, and restricts with which
    /// tasks it shares the next one. Returns the pause in milliseconds, or the error for the client if the time is up
    /// or the leader has refused this task's own writes.
    fn next(
        &mut self,
        router: &Router<'_>,
        shards: ShardRange,
        obstacle: Obstacle,
    ) -> Result<u64, ErrorReply> {
        let is_shared = matches!(self.sharing, Sharing::Any | Sharing::FailedAt(_));
        match obstacle {
            // The leader may have refused only the writes of another task.
            Obstacle::Refused(_) if is_shared => self.sharing = Sharing::Alone,
            Obstacle::Refused(error) => return Err(error),
            // Share only with tasks that have failed at the same group, so that the others do not fail again with it.
            Obstacle::Unavailable if is_shared => self.sharing = Sharing::FailedAt(shards.first),
            _ => {}
        }

        // Waiting for a long command restarts the usual timeout.
        if matches!(obstacle, Obstacle::Occupied) && now().micros_since(self.arrived) / 1000 < LONG_TIMEOUT_MS
        {
            self.attempt = None;
        }

        let attempt =
            self.attempt.get_or_insert_with(|| Attempt::new(millis(), TIMEOUT_MS, RetrySafety::Read));
        match attempt.next(millis(), RetryReason::Again) {
            RetryDecision::Pause(pause_ms) => Ok(pause_ms),
            _ => Err(router.refusal(shards.first)),
        }
    }
}

/// Adds what is known only after the commit: the versions in the replies, and the items that `WAIT` counts.
fn complete_replies(
    requests: &[Request<'_>],
    mut replies: Vec<Reply>,
    items: &[GroupItems],
    written: &mut Written,
) -> Vec<Reply> {
    if requests.iter().any(|request| request.spec.is_write()) {
        for group in items {
            written.note(group.shards.first, group.logged.version());
        }
    }

    let version = |shard| {
        items.iter().find(|group| group.shards.contains(shard)).map_or(0, |group| group.stored.version())
    };
    for (request, reply) in requests.iter().zip(&mut replies) {
        replace_version(request, reply, version);
    }
    replies
}

//! Executes read-only commands on the state of a namespace at a past moment.
//!
//! Nothing in that state can change, just as for a batch that has locked all keys of the namespace. So the commands
//! are [evaluated](kvorum_execute::across) like such a batch, whose queries are answered from the history.

use super::calls::{ANY_AGE, ATTEMPTS_MAX, keeps_changing, unexpected};
use super::points::HistoryPoint;
use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::tasks::Boxed;
use kvorum_catalog::{NamespaceId, ShardId, ShardRange};
use kvorum_commit::{GrantId, Scope};
use kvorum_execute::across::{
    BatchInput, Entries, EvaluatedTasks, LockedGroup, Query, QueryError, QueryResult, Task, TaskResult,
    evaluate_batch,
};
use kvorum_execute::counters::ExecutionPath;
use kvorum_execute::history::{HistoryReply, HistoryRequest, HistoryWork, PastMoment};
use kvorum_execute::{Request, RestrictedRequests, TransactionOutcome};
use kvorum_history::Stamp;
use kvorum_model::{Audience, ErrorReply, Reply};
use std::sync::{Arc, LazyLock};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};

/// The maximum number of concurrent evaluations, and that of the commands in one.
const THREADS_MAX: usize = 8;
const COMMANDS_MAX: usize = 256;

/// Only the blocking threads of this runtime are used. They wait for the threads that read the history, so they cannot
/// share a pool with those. A pool of their own also keeps long reads of the past from delaying transactions.
static POOL: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    Builder::new_current_thread().max_blocking_threads(THREADS_MAX).thread_name("past").build().ok()
});

type Answer = Result<QueryResult, QueryError>;

/// Keeps only the messages that a script has published. A key that was missing in the past causes no notification now.
fn without_notifications(mut reply: Reply) -> Reply {
    let mut messages = Vec::new();
    reply.take_messages(&mut messages);
    messages.retain(|message| message.audience != Audience::Caches && !message.channel.starts_with(b"__key"));
    reply.publishing(messages)
}

impl Node {
    /// Resolves a time or cursor to a state that can no longer change. A cursor within a commit stands for the whole commit.
    pub fn past_moment(
        &self,
        namespace: NamespaceId,
        point: HistoryPoint,
    ) -> Boxed<'_, Result<PastMoment, ErrorReply>> {
        Box::pin(async move {
            let shards = ShardRange::all_of(namespace);
            let max_age_ms = if point == HistoryPoint::Now { 0 } else { ANY_AGE };
            let extent = self.extent(namespace, shards, Stamp::default(), max_age_ms).await?;
            let stamp = point.within(extent)?.stamp;

            if self.history_groups(shards).len() > 1 {
                // This request advances every group to `stamp`. Otherwise a group whose clock is behind could still add
                // a later write to this state.
                self.extent(namespace, shards, stamp, ANY_AGE).await?;
            }

            let time_ms = if let HistoryPoint::Time(time_ms) = point { time_ms } else { stamp.time_ms() };
            Ok(PastMoment { namespace, stamp, time_ms })
        })
    }

    /// Executes the leading `requests` on the state at `moment`, and returns their replies. The caller passes the rest
    /// again. A script or an invalid request is executed alone, and a failure gives one error reply. `rules` restrict
    /// scripts.
    pub fn read_past<'f>(
        &'f self,
        moment: PastMoment,
        rules: Option<&'f Bytes>,
        requests: &'f [Request<'_>],
    ) -> Boxed<'f, Vec<Reply>> {
        Box::pin(async move {
            if requests.is_empty() {
                return Vec::new();
            }

            // A script is evaluated by itself, because it is known only afterwards whether it writes.
            let is_plain =
                |request: &&Request<'_>| moment.check(request).is_ok() && !request.spec.runs_scripts();
            let count = requests.iter().take(COMMANDS_MAX).take_while(is_plain).count().max(1);

            let is_atomic = false;
            let replies = self.evaluate_past(moment, rules, &requests[..count], is_atomic).await;
            replies.unwrap_or_else(|error| vec![Reply::Error(error)])
        })
    }

    /// Executes a transaction in the past.
    pub(crate) fn transact_past<'f>(
        &'f self,
        moment: PastMoment,
        rules: Option<&'f Bytes>,
        requests: &'f [Request<'_>],
    ) -> Boxed<'f, TransactionOutcome> {
        Box::pin(async move {
            let is_atomic = true;
            match self.evaluate_past(moment, rules, requests, is_atomic).await {
                Ok(replies) => TransactionOutcome::Done(replies),
                Err(error) => TransactionOutcome::Error(error),
            }
        })
    }

    /// Evaluates read-only `requests` on the state at a past `moment`, as a transaction if `is_atomic` is set. Starts
    /// again if the groups change meanwhile. Fails if a script tries to write.
    async fn evaluate_past(
        &self,
        moment: PastMoment,
        rules: Option<&Bytes>,
        requests: &[Request<'_>],
        is_atomic: bool,
    ) -> Result<Vec<Reply>, ErrorReply> {
        requests.iter().try_for_each(|request| moment.check(request))?;

        let task = {
            let restricted = RestrictedRequests::of(rules, requests);
            let restricted = restricted.as_ref().map(|restricted| restricted.requests(requests));
            // A list of watched keys, even an empty one, makes the task a transaction.
            let watched = is_atomic.then(Vec::new);
            Arc::new(Task::new(restricted.as_deref().unwrap_or(requests), watched, None))
        };

        for _ in 0..ATTEMPTS_MAX {
            let Some(mut evaluated) = self.run_task(moment, Arc::clone(&task)).await? else { continue };
            kvorum_catalog::reach!("path/past");

            // A read such as `PFCOUNT` may update a cache in its key, which can be dropped.
            let has_written = evaluated.changes.iter().flatten().any(|changes| changes.bytes() > 0);
            if has_written && requests.iter().any(|request| request.spec.runs_scripts()) {
                return Err(PastMoment::read_only());
            }

            // `mutation.apply` changes a reply only if a test has switched on a deliberate bug.
            return match evaluated.results.pop() {
                Some(TaskResult::Done(replies)) => Ok(replies
                    .into_iter()
                    .map(|reply| self.inner.mutation.apply(ExecutionPath::Past, without_notifications(reply)))
                    .collect()),
                Some(TaskResult::Refused(error)) => Err(error),
                _ => Err(unexpected()),
            };
        }
        Err(keeps_changing())
    }

    /// Evaluates a task on another thread, and sends its queries meanwhile. Returns `None` if the groups have changed.
    async fn run_task(
        &self,
        moment: PastMoment,
        task: Arc<Task>,
    ) -> Result<Option<EvaluatedTasks>, ErrorReply> {
        // No lock is taken. An earlier state cannot change, so the evaluation may treat all keys as locked.
        let groups = self.history_groups(ShardRange::all_of(moment.namespace));
        let lock =
            |shards: &ShardRange| LockedGroup { shards: *shards, grant: GrantId::ZERO, scope: Scope::All };
        let locked: Vec<_> = groups.iter().map(lock).collect();

        let local = Arc::clone(&self.inner.local);
        let (sender, mut queries) = mpsc::channel(1);
        let running = POOL.as_ref().ok_or_else(keeps_changing)?.spawn_blocking(move || {
            let ask = |_, shard: ShardId, query: Query| -> Answer {
                let (answer_sender, answer) = oneshot::channel();
                sender.blocking_send((shard, query, answer_sender)).map_err(|_| QueryError::Interrupted)?;
                answer.blocking_recv().unwrap_or(Err(QueryError::Interrupted))
            };

            let input = BatchInput {
                tasks: vec![task],
                locked,
                entries: Entries::new(),
                now_ms: moment.time_ms,
                may_take_long: true,
            };
            evaluate_batch(&local, input, &ask)
        });

        let mut failure = None;
        while let Some((shard, query, answer_sender)) = queries.recv().await {
            let is_scan = matches!(query, Query::Keyspace { .. });
            let shards = match groups.iter().find(|group| group.contains(shard)) {
                Some(group) if is_scan => *group,
                _ => shard.into(),
            };

            let answer = match self.query_past(moment, shards, query).await {
                Ok(result) => result.ok_or(QueryError::Interrupted),
                // A failure ends the whole evaluation, so that no script can catch it and go on without the data.
                Err(error) => {
                    failure = Some(error);
                    Err(QueryError::Interrupted)
                }
            };
            _ = answer_sender.send(answer);
        }

        // The pool is never shut down, so the only failure is a panic of the evaluation.
        let evaluated = running.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        match failure {
            Some(error) => Err(error),
            None => Ok(evaluated.ok()),
        }
    }

    /// Answers one query of an evaluation from the history of `shards` at `moment`. Returns `None` if the groups have
    /// changed.
    async fn query_past(
        &self,
        moment: PastMoment,
        shards: ShardRange,
        query: Query,
    ) -> Result<Option<QueryResult>, ErrorReply> {
        if matches!(query, Query::Stage { .. }) {
            return Err(PastMoment::read_only());
        }

        let request = HistoryRequest { shards, stamp: moment.stamp, work: HistoryWork::Read { query } };
        match self.ask_history(moment.namespace, request).await? {
            Some(HistoryReply::Read { result }) => Ok(Some(result)),
            Some(_) => Err(unexpected()),
            None => Ok(None),
        }
    }
}

//! `MULTI`, `EXEC`, `DISCARD`.

use crate::execute::caller::Execution;
use crate::execute::scripts_of_nodes;
use crate::observe::batch_times::BatchTimes;
use crate::observe::pending_latencies::PendingLatencies;
use crate::session::queue::Queued;
use crate::session::{Queue, Session, waits_for_replicas};
use crate::status::info;
use bytes::Bytes;
use kvorum_model::{Args, ErrorReply, Publication, Reply, Run, SessionCommand};
use kvorum_node::{
    Caller, Commit, Held, REPORTED_WORK_MIN, Request, Transaction, TransactionOutcome, Waited,
};
use std::sync::Arc;
use std::time::Duration;

/// The result of `EXEC`.
pub(crate) struct Executed {
    pub(crate) reply: Reply,
    /// The commit that must resolve before the reply is sent.
    pub(crate) commit: Option<Commit>,
    /// A message that invalidates all client-side caches. It is set if the invalidations attached to the
    /// reply of `EXEC` may not cover every key that the transaction wrote.
    pub(crate) invalidation: Option<Publication>,
}

/// Runs a transaction: first its data commands, atomically, then those about the connection. The replies have
/// the order of the queue.
pub(crate) async fn run_queue<C>(caller: &mut C, queue: &Queue) -> Result<Executed, C::Error>
where
    C: Caller + AsMut<Session>,
{
    let words = queue.words();
    let session = caller.as_mut();
    let shared = Arc::clone(&session.shared);
    let requests = session.requests(queue, &words);
    let watched = std::mem::take(&mut session.watched);
    let has_idempotency_key = session.node.request_id.is_some();

    // Tell the watchdog for stalled requests which commands are running, and that the client has made progress.
    session.client.progress.set_batch(&requests);
    session.client.progress.activity.advance();

    // `EVALSHA` runs with the data commands, before `SCRIPT LOAD` has its turn. That command then reports any error.
    for script in queue.scripts_loaded_before_calls() {
        let _ = shared.node.load_script(script);
    }

    // A queued `WAIT` or `WAITAOF` reports which replicas had the connection's writes before the transaction.
    let held =
        if queue.asks_for_replicas() { shared.node.held_now(&session.node).await } else { Held::default() };
    let Transaction { outcome, commit } = shared.node.run_transaction(caller, &requests, &watched).await?;

    // The session's own commands run in `merge_replies`, which cannot wait. So first count the keys for a queued `INFO`
    // or `MEMORY STATS`, and repeat a queued `SCRIPT LOAD` or `SCRIPT FLUSH` on the other nodes.
    if matches!(outcome, TransactionOutcome::Done(_)) {
        for (command, words) in
            queue.commands.iter().zip(&words).filter(|(queued, _)| queued.denied.is_none())
        {
            info::prepare(&shared, command.spec, Args::new(words)).await;
            scripts_of_nodes::repeat(&shared, command.spec, Args::new(words)).await;
        }
    }

    // Count the scripts that a limit has aborted.
    let session = caller.as_mut();
    match &outcome {
        TransactionOutcome::Done(replies) => session.client.note_aborts(&shared.node, &requests, replies),
        TransactionOutcome::Error(error) => session.client.note_abort(&shared.node, &requests, error),
        TransactionOutcome::Changed => {}
    }

    let is_done = matches!(outcome, TransactionOutcome::Done(_));
    let reply = match outcome {
        TransactionOutcome::Done(replies) => session.merge_replies(queue, &words, replies, held),
        TransactionOutcome::Changed => Reply::NilArray,
        TransactionOutcome::Error(error) => Reply::Error(error),
    };
    // Later commands of the pipeline may rely on a queued one, such as `SELECT`, that has now had no effect.
    if !is_done {
        session.note_abandoned(queue, &reply);
    }

    // In these cases the replies may lack the invalidations of some written keys, so all client-side caches are
    // invalidated. Under an idempotency key, for example, they may be the stored ones of an earlier attempt.
    let is_incomplete =
        session.node.lost_answer() || has_idempotency_key || reply.is_error() || queue.flushes();
    let invalidation =
        (is_incomplete && shared.node.pubsub().publishes_writes()).then(Publication::any_written);
    Ok(Executed { reply, commit, invalidation })
}

impl AsMut<kvorum_node::Session> for Session {
    fn as_mut(&mut self) -> &mut kvorum_node::Session {
        &mut self.node
    }
}

impl AsMut<Session> for Execution<'_, Session> {
    fn as_mut(&mut self) -> &mut Session {
        &mut self.session
    }
}

impl Session {
    pub(crate) fn multi(&mut self) -> Result<Reply, ErrorReply> {
        if self.queue.is_some() {
            return Err(ErrorReply::new("ERR MULTI calls can not be nested"));
        }

        self.queue = Some(Queue::default());
        self.client.facts.lock().queued = Some(0);
        Ok(Reply::Ok)
    }

    pub(crate) fn discard(&mut self) -> Result<Reply, ErrorReply> {
        if self.queue.is_none() {
            return Err(ErrorReply::new("ERR DISCARD without MULTI"));
        }

        self.leave_multi();
        self.watched.clear();
        Ok(Reply::Ok)
    }

    /// Ends the transaction, if there is one, because its `EXEC` is malformed. Returns the error for that `EXEC`.
    pub(crate) fn abort_transaction(&mut self, error: &ErrorReply) -> ErrorReply {
        if let Some(queue) = self.leave_multi() {
            self.node.request_id = None;
            self.note_abandoned(&queue, &Reply::Error(error.clone()));
        }

        self.watched.clear();
        let reason = error.text().trim_start_matches("ERR ");
        ErrorReply::new(format!("EXECABORT Transaction discarded because of: {reason}"))
    }

    fn leave_multi(&mut self) -> Option<Queue> {
        self.client.facts.lock().queued = None;
        self.queue.take()
    }

    /// Memory of the queued commands in bytes.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| usize::try_from(queue.bytes).unwrap_or(usize::MAX))
    }

    /// Ends `MULTI` and returns the queue, or the error of `EXEC`.
    pub(crate) fn take_queue(&mut self) -> Result<Queue, ErrorReply> {
        // A `MULTI` or `WATCH` that has failed earlier in the pipeline makes this transaction fail too.
        let failed_beginning = self.take_failed_beginning();
        let Some(mut queue) = self.leave_multi() else {
            return Err(ErrorReply::new("ERR EXEC without MULTI"));
        };

        queue.refusal = queue.refusal.or(failed_beginning);
        if let Err(error) = self.check_executable(&mut queue) {
            // The request id would otherwise apply to the next, unrelated write.
            self.node.request_id = None;
            self.watched.clear();
            self.note_abandoned(&queue, &Reply::Error(error.clone()));
            return Err(error);
        }
        Ok(queue)
    }

    /// Returns the error for `EXEC` if the transaction must not run: its `WATCH` was refused, a command was refused
    /// while it was queued, it was meant for another context, a queued `SELECT` or `PUBLISH` would fail, or a command
    /// follows a login. Commands that the user may no longer run are only marked as denied.
    ///
    /// The context is the state that an earlier command of the pipeline, such as `SELECT`, has failed to change.
    fn check_executable(&mut self, queue: &mut Queue) -> Result<(), ErrorReply> {
        if let Some(refusal) = self.watched.refusal.take() {
            return Err(refusal);
        }
        if queue.is_aborted {
            return Err(ErrorReply::new("EXECABORT Transaction discarded because of previous errors."));
        }
        if let Some(refusal) = queue.refusal.take() {
            return Err(refusal);
        }

        // Reload the permissions, which may have changed since the commands were queued.
        self.settings();
        if !self.login.is_unrestricted {
            self.check_queue(queue);
        }

        let refusal = queue.refused_login().or_else(|| self.failing_select(queue));
        if let Some(error) = refusal.or_else(|| queue.refused_publish()) {
            return Err(self.abort_transaction(&error));
        }
        Ok(())
    }

    /// Returns the error of a queued `SELECT` that would fail and leave other commands in the wrong namespace.
    fn failing_select(&self, queue: &Queue) -> Option<ErrorReply> {
        // No command of the transaction follows the last one, so that may fail.
        let (_last, commands) = queue.commands.split_last()?;
        for command in commands {
            if let (Run::Session(SessionCommand::Select), [_, name]) = (command.spec.run, &command.words[..])
                && let Some(error) = command.denied.clone().or_else(|| self.selectable(name).err())
            {
                return Some(error);
            }
        }
        None
    }

    /// Checks the permissions for the commands of a transaction again, because they may have changed since
    /// the commands were queued. Only the commands that are no longer allowed fail.
    fn check_queue(&self, queue: &mut Queue) {
        let mut namespace = self.namespace;
        for command in &mut queue.commands {
            let words: Vec<&[u8]> = command.words.iter().map(Bytes::as_ref).collect();
            let args = Args::new(&words);
            let is_exec = true;
            command.denied = self.check_rights(command.spec, args, namespace, is_exec).err().map(|reason| {
                ErrorReply::new(format!(
                    "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer \
                     allowed for the following reason: {reason}"
                ))
            });

            // The commands after `SELECT` are checked in the namespace in which they will run.
            if matches!(command.spec.run, Run::Session(SessionCommand::Select)) && command.denied.is_none() {
                namespace = self.find_namespace(args.at(1)).unwrap_or(namespace);
            }
        }
    }

    /// Builds the reply to `EXEC`. Merges the replies of the transaction's data commands with those of its connection
    /// commands, such as `SELECT`, which are executed here. `held` says which replicas had the connection's writes
    /// before the transaction, for a queued `WAIT`.
    fn merge_replies(
        &mut self,
        queue: &Queue,
        words: &[Vec<&[u8]>],
        replies: Vec<Reply>,
        held: Held,
    ) -> Reply {
        let mut replies = replies.into_iter();
        let mut merged = Vec::with_capacity(queue.commands.len());
        for (command, words) in queue.commands.iter().zip(words) {
            if let Some(denied) = &command.denied {
                merged.push(Reply::Error(denied.clone()));
                continue;
            }

            let reply = match command.spec.run {
                Run::Data(_) | Run::Keyspace(_) => {
                    // The node has already executed it. Only the keys that the user may not see remain to be removed.
                    let mut reply = replies.next();
                    let args = Args::new(words);
                    let request = Request { namespace: self.namespace, spec: command.spec, args };
                    if let Some(reply) = &mut reply {
                        self.filter(&[request], std::slice::from_mut(reply));
                    }
                    reply
                }
                Run::Session(command) if waits_for_replicas(command) => {
                    let reply = Session::replicas_now(&self.shared, command, Args::new(words), held);
                    Some(reply.unwrap_or_else(Reply::Error))
                }
                _ => Some(match self.own(command.spec, Args::new(words)) {
                    Ok(reply) => reply.unwrap_or(Reply::Nil),
                    Err(error) => Reply::Error(error),
                }),
            };

            merged.push(reply.unwrap_or(Reply::Nil));
        }

        // Later commands of the pipeline may rely on these, as on a `SELECT`, so the session tracks which have failed.
        for (words, reply) in words.iter().zip(&merged) {
            self.note_context(Args::new(words), reply);
        }
        Reply::Array(merged)
    }

    /// Records a transaction and its commands in the statistics and, if they were slow, for `LATENCY` and `SLOWLOG`.
    /// Returns the id of the first new slow log entry.
    pub(crate) fn count_queue(
        &self,
        queue: &Queue,
        reply: &Reply,
        took: Duration,
        waited: Waited,
        latencies: &mut PendingLatencies,
    ) -> Option<i64> {
        let stats = &self.shared.command_stats;
        let exec = kvorum_model::lookup(b"exec")?;
        stats.call(exec, reply, took);
        latencies.add(exec, 1, took);
        // Any other reply means that the transaction has failed as a whole, so only `EXEC` is counted.
        let Reply::Array(replies) = reply else { return None };

        let mut count = |spec, reply, duration| {
            stats.call(spec, reply, duration);
            stats.in_transaction(spec, self.namespace);
            latencies.add(spec, 1, duration);
        };
        let commands = queue.commands.iter().zip(replies);

        // Only a transaction that may have a slow command needs its arguments again.
        if took < REPORTED_WORK_MIN && !self.settings.records_as_slow(took) {
            let duration = BatchTimes::new(queue.len(), Vec::new(), took, waited).common();
            for (command, reply) in commands {
                count(command.spec, reply, duration);
            }
            return None;
        }

        let words = queue.words();
        let requests = self.requests(queue, &words);
        let times = BatchTimes::of(&self.shared, &requests, took, waited);
        // Expand the ranges of equal durations to one duration for each data command.
        let mut durations = Vec::with_capacity(requests.len());
        times.for_each(|range, duration| durations.resize(range.end, duration));

        let mut durations = durations.into_iter();
        for (command, reply) in commands {
            let is_request =
                command.denied.is_none() && matches!(command.spec.run, Run::Data(_) | Run::Keyspace(_));
            let duration = if is_request { durations.next() } else { None };
            count(command.spec, reply, duration.unwrap_or(times.common()));
        }
        self.note_latency(&requests, &times)
    }

    /// Registers the keys that a transaction will read for client-side caching, as [`Session::note_reads`] does, before
    /// it is executed. A queued `CLIENT CACHING` therefore takes effect here already. `follows_write` is whether
    /// invalidations for the client's earlier writes may still be unpublished.
    pub(crate) fn note_queue_reads(&mut self, queue: &Queue, mut follows_write: bool) {
        if self.tracking.is_none() {
            return;
        }

        let words = queue.words();
        let mut requests = self.requests(queue, &words).into_iter();
        for (command, words) in
            queue.commands.iter().zip(&words).filter(|(queued, _)| queued.denied.is_none())
        {
            match command.spec.run {
                Run::Data(_) | Run::Keyspace(_) => self.note_reads(requests.next().as_slice(), follows_write),
                // An error is reported when the command is executed.
                Run::Session(SessionCommand::ClientCaching) => _ = self.set_caching(Args::new(words).at(2)),
                _ => {}
            }
            follows_write |= command.spec.is_write();
        }
    }

    /// Returns the data commands of the queue, each in the namespace that the preceding `SELECT`s choose. Commands that
    /// the user may no longer run are left out. `words` are the arguments of all queued commands, from `Queue::words`.
    pub(crate) fn requests<'w>(&self, queue: &Queue, words: &'w [Vec<&'w [u8]>]) -> Vec<Request<'w>> {
        let mut namespace = self.namespace;
        let mut requests = Vec::with_capacity(queue.commands.len());
        let allowed = |(command, _): &(&Queued, _)| command.denied.is_none();
        for (command, words) in queue.commands.iter().zip(words).filter(allowed) {
            let args = Args::new(words);
            match command.spec.run {
                Run::Data(_) | Run::Keyspace(_) => {
                    requests.push(Request { namespace, spec: command.spec, args });
                }
                Run::Session(SessionCommand::Select) => {
                    namespace = self.find_namespace(args.at(1)).unwrap_or(namespace);
                }
                _ => {}
            }
        }
        requests
    }
}

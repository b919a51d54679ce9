//! Cancels a blocking command in a cluster whose reply no client will get, or restores the elements that it removed.
//!
//! A pop that was sent to a shard's leader may run after its client has gone. It has a request id, however, under
//! which it can be cancelled. If that is too late or impossible, repeating the pop returns the original reply, which
//! lists exactly what to push back.

use crate::base::time;
use crate::blocking::put_back::replacement_if_full;
use crate::blocking::waiter::BlockedCommand;
use crate::execute::caller::publish_messages;
use crate::execute::retryable_errors::is_retryable;
use crate::shared::Shared;
use bytes::Bytes;
use kvorum_model::{Args, BlockingCall, ErrorReply, Publication, Reply, commands_of_block, lookup};
use kvorum_node::{Cancellation, Consistency, Request, Session, has_test_mutation, reach};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// How long a request is repeated. A shard remembers the server's request ids for 60 seconds, and a later
/// repetition could push the elements twice.
const RETRY_FOR: Duration = Duration::from_secs(45);

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Limits the number of background tasks that push popped but undelivered elements back, because these tasks
/// outlive their connections.
static RECOVERIES: Semaphore = Semaphore::const_new(16_384);

/// Cancels or undoes a pop in the background when it is dropped, unless it was [disarmed](PopGuard::disarm).
pub(crate) struct PopGuard(Option<Box<Pop>>);

struct Pop {
    shared: Arc<Shared>,
    command: BlockedCommand,
    id: Bytes,
    consistency: Consistency,
}

impl PopGuard {
    /// Guards `request`, a blocking pop that is about to run under the server-generated `id`. Unless the guard is
    /// disarmed, dropping it cancels the pop or pushes its elements back. Returns `None` for commands that only read.
    pub(crate) fn new(
        shared: &Arc<Shared>,
        request: Request<'_>,
        id: &Bytes,
        consistency: Consistency,
    ) -> Option<PopGuard> {
        if !request.spec.is_write() {
            return None;
        }

        let words = request.args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let command = BlockedCommand { spec: request.spec, namespace: request.namespace, words };
        let pop = Pop { shared: Arc::clone(shared), command, id: id.clone(), consistency };
        Some(PopGuard(Some(Box::new(pop))))
    }

    /// Cancels the undo on drop. Call this once the pop is known to have removed nothing, or its elements are
    /// in the client's output.
    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for PopGuard {
    /// Spawns a task that cancels or undoes the pop, unless the guard was disarmed. The number of such tasks is limited,
    /// because they outlive their connections. A failure is logged as a possible loss of elements.
    fn drop(&mut self) {
        let Some(pop) = self.0.take() else { return };
        let (Ok(runtime), Ok(permit)) = (Handle::try_current(), RECOVERIES.try_acquire()) else {
            return warn_of_loss("the recovery could not be started");
        };

        runtime.spawn(async move {
            if let Err(error) = pop.undo().await {
                warn_of_loss(error.text());
            }
            drop(permit);
        });
    }
}

fn warn_of_loss(reason: &str) {
    tracing::warn!(
        "a blocking pop may have removed elements that were neither delivered nor put back: {reason}"
    );
}

/// Whether `reply` leaves open whether the command was executed.
pub(crate) fn is_unknown(reply: &Reply) -> bool {
    reply.error().is_some_and(|error| error.is_unknown())
}

impl Pop {
    /// Cancels the pop or, if it has been executed, pushes its elements back. The pop may be a block: one internal
    /// command that stands for several repetitions of it.
    async fn undo(&self) -> Result<(), ErrorReply> {
        if !has_test_mutation!("pop-not-cancelled") && self.cancel().await? == Cancellation::Cancelled {
            return Ok(());
        }
        if self.shared.node.pubsub().publishes_writes() {
            // The invalidations of client-side caches were attached to the lost reply, so invalidate all keys.
            self.shared.publish(Publication::any_written(), None);
        }

        let words: Vec<&[u8]> = self.command.words.iter().map(Bytes::as_ref).collect();
        let spec = self.command.spec;
        let args = Args::new(&words);
        // All commands of a guarded block are the same pop, so any of them tells how to undo each reply.
        let repeated = if spec.is_block() { commands_of_block(args)?.pop() } else { None };
        let (spec, args) = repeated.map_or((spec, args), |(spec, _, args)| (spec, args));
        if !BlockingCall::can_undo(spec) {
            return Ok(());
        }

        // Repeating the pop under its request id returns the original reply.
        let replies = match self.execute(&self.command, &self.id).await? {
            Reply::Array(replies) if repeated.is_some() => replies,
            reply => vec![reply],
        };
        // The last pop is undone first, which restores the original order.
        for words in replies.iter().rev().filter_map(|popped| BlockingCall::undo(spec, args, popped)) {
            reach!("pop/pushed-back");
            if let Err(error) = self.push(words.clone()).await {
                // If the push has failed for lack of space, repeat it as a script that is exempt from that limit.
                let script = replacement_if_full(&words, &error).ok_or(error)?;
                self.push(script).await?;
            }
        }
        Ok(())
    }

    /// Executes a command that restores elements, exactly once.
    async fn push(&self, words: Vec<Bytes>) -> Result<(), ErrorReply> {
        let Some(spec) = words.first().and_then(|name| lookup(name)) else { return Ok(()) };
        let push = BlockedCommand { spec, namespace: self.command.namespace, words };
        self.execute(&push, &self.shared.request_ids.make()).await.map(drop)
    }

    /// Tries to cancel the pop's request id until the outcome is definite.
    async fn cancel(&self) -> Result<Cancellation, ErrorReply> {
        let BlockedCommand { spec, namespace, words } = &self.command;
        let words: Vec<&[u8]> = words.iter().map(Bytes::as_ref).collect();
        let requests = [Request { namespace: *namespace, spec, args: Args::new(&words) }];
        let deadline = time::now() + RETRY_FOR;

        loop {
            match self.shared.node.cancel(&requests, &self.id).await {
                // A shard forgets request ids, so this late it may no longer know that the pop was executed.
                Ok(Cancellation::Cancelled) if time::now() >= deadline => {
                    return Err(ErrorReply::new("its request id may have expired during a wait for locks"));
                }
                Ok(result) => return Ok(result),
                Err(error) => self.pause_before_retry(error, deadline).await?,
            }
        }
    }

    /// Sleeps before the next attempt. Fails with `error` instead if it is final, the time is up, or the server stops.
    async fn pause_before_retry(&self, error: ErrorReply, deadline: Instant) -> Result<(), ErrorReply> {
        let reply = Reply::Error(error.clone());
        let is_transient = is_retryable(&reply) || is_unknown(&reply);
        if !is_transient || time::now() >= deadline || self.shared.shutdown.is_stopping() {
            return Err(error);
        }

        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }

    /// Repeats `command` under the request id `id` until its outcome is definite, for at most `RETRY_FOR`. The id makes
    /// the shard execute it only once. An error reply is returned as `Err`.
    async fn execute(&self, command: &BlockedCommand, id: &Bytes) -> Result<Reply, ErrorReply> {
        let words: Vec<&[u8]> = command.words.iter().map(Bytes::as_ref).collect();
        let requests =
            [Request { namespace: command.namespace, spec: command.spec, args: Args::new(&words) }];
        let shared = &self.shared;
        let deadline = time::now() + RETRY_FOR;

        loop {
            let mut session = Session::new();
            session.request_id = Some(id.clone());
            session.consistency = self.consistency;
            let mut reply = shared.node.serve(&mut session, &requests).await.pop().unwrap_or(Reply::Nil);

            // Publish the write's notifications, which wake blocked clients and invalidate client-side
            // caches.
            publish_messages(shared, &mut session, std::slice::from_mut(&mut reply));
            let Some(error) = reply.error() else { return Ok(reply) };
            self.pause_before_retry(error.clone(), deadline).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocking::put_back::put_back;
    use crate::blocking::waiter::ParkedSession;
    use kvorum_model::resolve_forwarded;
    use kvorum_node::{NamespaceChange, NamespaceId};

    fn request<'w>(words: &'w [&'w [u8]]) -> Request<'w> {
        let args = Args::new(words);
        Request { namespace: NamespaceId::ZERO, spec: resolve_forwarded(args).unwrap(), args }
    }

    async fn call(shared: &Shared, line: &str, id: Option<&Bytes>) -> Reply {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let mut session = Session::new();
        session.request_id = id.cloned();
        let mut reply = shared.node.serve(&mut session, &[request(&words)]).await.remove(0);
        reply.take_messages(&mut Vec::new());
        reply
    }

    #[tokio::test]
    async fn undoing_restores_the_list_whether_or_not_the_pop_was_executed() {
        let folder = tempfile::tempdir().unwrap();
        let shared = Arc::new(Shared::in_directory(folder.path()));
        call(&shared, "RPUSH k a b c", None).await;
        let original = call(&shared, "LRANGE k 0 -1", None).await;
        let blocks = ["|pops_no_growth 2 k k 3 BLPOP k 0 3 BLPOP k 0"];
        for line in ["BRPOP k 0", "BLPOP k 0", "BLMPOP 0 1 k RIGHT COUNT 2"].into_iter().chain(blocks) {
            for was_executed in [true, false] {
                let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
                let id = shared.request_ids.make();
                let mut guard = PopGuard::new(&shared, request(&words), &id, Consistency::default()).unwrap();
                if was_executed {
                    call(&shared, line, Some(&id)).await;
                    assert_ne!(call(&shared, "LRANGE k 0 -1", None).await, original);
                }
                guard.0.take().unwrap().undo().await.unwrap();
                assert_eq!(call(&shared, "LRANGE k 0 -1", None).await, original, "{line}");
            }
        }
    }

    /// Regression test: the elements were pushed back by an ordinary write, which a full namespace refuses.
    #[tokio::test]
    async fn elements_are_restored_in_a_full_namespace() {
        let folder = tempfile::tempdir().unwrap();
        let shared = Arc::new(Shared::in_directory(folder.path()));
        let members: String = (0..1200).map(|number| format!(" {number} m{number}")).collect();
        call(&shared, &format!("ZADD set{members}"), None).await;
        call(&shared, "RPUSH list a b c", None).await;

        let limit = NamespaceChange::parse("max-size", "1MiB").unwrap();
        shared.node.namespaces().set("0", vec![limit]).await.unwrap();
        let value = "v".repeat(4 << 20);
        for key in 0.. {
            assert!(key < 20, "the namespace has not become full");
            if call(&shared, &format!("SET {key} {value}"), None).await.is_error() {
                break;
            }
        }

        for (pop, read) in [
            ("BLMPOP 0 1 list LEFT COUNT 2", "LRANGE list 0 -1"),
            ("BZMPOP 0 1 set MIN COUNT 1100", "ZRANGE set 0 -1 WITHSCORES"),
        ] {
            let original = call(&shared, read, None).await;
            let words: Vec<&[u8]> = pop.split(' ').map(str::as_bytes).collect();
            let id = shared.request_ids.make();
            let mut guard = PopGuard::new(&shared, request(&words), &id, Consistency::default()).unwrap();
            let guarded = guard.0.take().unwrap();

            call(&shared, pop, Some(&id)).await;
            guarded.undo().await.unwrap();
            assert_eq!(call(&shared, read, None).await, original, "{pop} in a cluster");

            let reply = call(&shared, pop, None).await;
            let command = Arc::new(guarded.command);
            put_back(
                ParkedSession { command, session: Session::new(), host: shared.clone(), generation: 0 },
                reply,
            );
            assert_eq!(call(&shared, read, None).await, original, "{pop} on a standalone node");
        }
    }
}

//! Implements the node's `Caller` trait, the hooks of command execution, for a RESP connection. It is used by
//! `WATCH`, `EXEC`, and each attempt of a blocking command.

use super::pipeline::Pipeline;
use super::wire::ClientSocket;
use crate::base::time;
use crate::session::{self, Executed, Session};
use kvorum_model::{Args, Reply, resolve};
use kvorum_node::{Caller, Fetched, Node, Prefetch, Request, Waited};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The kind of error with which an execution reports that its client has disconnected.
pub(super) const CLIENT_GONE: io::ErrorKind = io::ErrorKind::ConnectionAborted;

/// Runs commands for a connection, and sends its earlier replies while it waits for the disk.
pub(super) struct ConnectionCaller<'c> {
    pipeline: &'c mut Pipeline,
    wire: &'c mut ClientSocket,
    /// The time from which a disconnect ends the execution with [`CLIENT_GONE`].
    pub(super) abandon_from: Option<Instant>,
    disk_time: Duration,
}

impl<'c> ConnectionCaller<'c> {
    pub(super) fn new(pipeline: &'c mut Pipeline, wire: &'c mut ClientSocket) -> ConnectionCaller<'c> {
        ConnectionCaller { pipeline, wire, abandon_from: None, disk_time: Duration::ZERO }
    }

    /// Returns the time that the execution has spent waiting.
    pub(super) fn waited(self) -> Waited {
        self.pipeline.session.node.waited() + Waited { disk: self.disk_time, ..Waited::default() }
    }
}

impl AsMut<Session> for ConnectionCaller<'_> {
    fn as_mut(&mut self) -> &mut Session {
        &mut self.pipeline.session
    }
}

impl Caller for ConnectionCaller<'_> {
    type Error = io::Error;

    fn session(&mut self) -> &mut kvorum_node::Session {
        &mut self.pipeline.session.node
    }

    /// Performs a disk read for the command, and adds its duration to the waits. Fails with [`CLIENT_GONE`] if the
    /// client has disconnected meanwhile and `abandon_from` has passed, so that the command is not executed in vain.
    async fn fetch(&mut self, prefetch: Prefetch) -> io::Result<Fetched> {
        let (fetched, took) = self.pipeline.fetch(prefetch, self.wire).await?;
        self.disk_time += took;

        // The wait may have been for another client's long command.
        if self.abandon_from.is_some_and(|from| from <= time::now()) && self.wire.has_ended().await {
            return Err(CLIENT_GONE.into());
        }
        Ok(fetched)
    }

    /// Forwards requests, and stops waiting for their replies if the client disconnects after `abandon_from`.
    async fn forward(&mut self, node: &Node, requests: &[Request<'_>]) -> io::Result<Vec<Reply>> {
        tokio::select! {
            biased;
            () = until_gone(self.wire, self.abandon_from) => Err(CLIENT_GONE.into()),
            replies = node.serve(&mut self.pipeline.session.node, requests) => Ok(replies),
        }
    }
}

/// Resolves when the client has closed its side of the connection, but not before `from`. Never resolves if
/// `from` is `None`.
async fn until_gone(wire: &mut ClientSocket, from: Option<Instant>) {
    match from {
        None => return std::future::pending().await,
        Some(from) if from > time::now() => sleep_until(from).await,
        Some(_) => {}
    }
    wire.until_ended().await;
}

impl Pipeline {
    /// Executes `WATCH`, and returns its reply. A temporary error interrupts the pipeline.
    pub(super) async fn watch(&mut self, args: Args<'_>, wire: &mut ClientSocket) -> io::Result<Reply> {
        if let Ok(spec) = resolve(args) {
            self.session.client.progress.begin(spec);
        }

        let shared = Arc::clone(&self.session.shared);
        let namespace = self.session.namespace;
        // The watched keys are taken out for the call, because `caller` borrows the whole pipeline.
        let mut watched = std::mem::take(&mut self.session.watched);
        let mut caller = ConnectionCaller::new(self, wire);
        let outcome = shared.node.run_watch(&mut caller, namespace, args.from(1), &mut watched).await;
        self.session.watched = watched;

        let reply = outcome?.map_or_else(Reply::Error, |()| Reply::Ok);
        // Without the interruption, a transaction that follows would run without its condition.
        self.note_failure(&reply);
        Ok(reply)
    }

    /// Executes `EXEC`: runs the queued transaction, adds its reply to the output, where it waits for the commit, and
    /// serves the clients that are blocked on the written keys. A temporary error interrupts the rest of the pipeline.
    pub(super) async fn exec(&mut self, wire: &mut ClientSocket) -> io::Result<()> {
        let queue = match self.session.take_queue() {
            Ok(queue) => queue,
            Err(error) => {
                let refusal = Reply::Error(error);
                self.shared().command_stats.exec(&refusal, std::time::Duration::ZERO);
                return self.answer(refusal, wire).await;
            }
        };

        // For client-side caching, the keys to be read are registered before the execution and confirmed after it.
        self.session.note_queue_reads(&queue, self.output.is_publishing());
        let begun = time::now();
        let mut caller = ConnectionCaller::new(self, wire);
        let Executed { reply, commit, invalidation } = session::run_queue(&mut caller, &queue).await?;
        let waited = caller.waited();

        self.note_failure(&reply);
        self.session.confirm_reads();
        self.count_queue(&queue, &reply, begun, waited);
        if let Some(invalidation) = invalidation {
            self.output.publish(invalidation);
        }

        // The transaction may contain `AUTH`, which must not be a faster way to guess passwords.
        session::pause_after_failed_logins(&reply).await;
        self.replies.push(reply);
        self.reserve_reply(wire).await?;
        // Use the session's current protocol version: as in Redis, a `HELLO` in the transaction changes the
        // format of this reply.
        self.output.append(&mut self.replies, commit, self.session.protocol);
        self.output.wake_waiting(&self.session.shared);
        self.send_if_long(wire).await
    }
}

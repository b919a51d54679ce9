//! `MULTI`, `EXEC`, `DISCARD`.

use super::queue::Queued;
use super::{Queue, Session, waits_for_replicas};
use bytes::Bytes;
use kvorum_model::{Args, ErrorReply, Reply, Run, SessionCommand};
use kvorum_node::{Commit, Held, Outcome, Prefetch, Request, Served, Waited};
use std::time::Duration;

/// Why a transaction was not run; it had no effect.
pub(crate) enum NotRun {
    /// Data must be read first: run the prefetch, resume, and try again.
    Blocked(Prefetch),
    /// Other nodes are involved.
    Elsewhere,
}

impl Session {
    pub(super) fn multi(&mut self) -> Result<Reply, ErrorReply> {
        if self.queue.is_some() {
            return Err(ErrorReply::new("ERR MULTI calls can not be nested"));
        }
        self.queue = Some(Queue::default());
        self.client.facts.lock().queued = Some(0);
        Ok(Reply::Ok)
    }

    pub(super) fn discard(&mut self) -> Result<Reply, ErrorReply> {
        if self.queue.is_none() {
            return Err(ErrorReply::new("ERR DISCARD without MULTI"));
        }
        self.leave_multi();
        self.watched.clear();
        Ok(Reply::Ok)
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
        let Some(mut queue) = self.leave_multi() else {
            return Err(ErrorReply::new("ERR EXEC without MULTI"));
        };
        if queue.spoiled {
            self.watched.clear();
            return Err(ErrorReply::new("EXECABORT Transaction discarded because of previous errors."));
        }
        self.settings();
        if !self.login.is_free {
            self.check_queue(&mut queue);
        }
        Ok(queue)
    }

    /// Checks the permissions for the commands of a transaction again, because they may have changed since
    /// the commands were queued. Only the commands that are no longer allowed fail.
    fn check_queue(&self, queue: &mut Queue) {
        let mut namespace = self.namespace;
        for command in &mut queue.commands {
            let words: Vec<&[u8]> = command.words.iter().map(Bytes::as_ref).collect();
            let args = Args::new(&words);
            command.denied = self.check_rights(command.spec, args, namespace).err().map(|reason| {
                ErrorReply::new(format!(
                    "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer \
                     allowed for the following reason: {reason}"
                ))
            });
            if matches!(command.spec.run, Run::Session(SessionCommand::Select)) && command.denied.is_none() {
                namespace = self.find_namespace(args.at(1)).unwrap_or(namespace);
            }
        }
    }

    /// Runs a transaction on this node: first its data commands, atomically, then those about the
    /// connection. The replies have the order of the queue.
    pub(crate) fn run_queue(&mut self, queue: &Queue) -> Result<(Reply, Option<Commit>), NotRun> {
        let words: Vec<Vec<&[u8]>> =
            queue.commands.iter().map(|command| command.words.iter().map(Bytes::as_ref).collect()).collect();
        let shared = std::sync::Arc::clone(&self.shared);
        let requests = self.requests(queue, &words);
        self.note_reads(&requests);
        let held = Held { local: shared.node.is_held_alone(&self.node), replicas: 0 };
        let done = shared.node.transaction(&mut self.node, &requests, &self.watched);
        let replies = match done.outcome {
            Outcome::Done(replies) => replies,
            Outcome::Blocked(prefetch) => return Err(NotRun::Blocked(prefetch)),
            Outcome::Elsewhere => return Err(NotRun::Elsewhere),
            Outcome::Changed => {
                self.watched.clear();
                return Ok((Reply::NilArray, done.commit));
            }
            Outcome::Refused(error) => {
                self.watched.clear();
                return Ok((Reply::Error(ErrorReply::new(error.resp())), done.commit));
            }
        };
        self.watched.clear();
        Ok((self.put_together(queue, &words, replies, held), done.commit))
    }

    /// Runs a transaction on whichever node leads its keys. Returns when the reply may be sent.
    pub(crate) async fn serve_queue(&mut self, queue: &Queue) -> Reply {
        let commands = queue.commands.iter().map(|command| command.spec);
        self.shared.request_ids.assign_to_transaction(&mut self.node, commands);
        let words: Vec<Vec<&[u8]>> =
            queue.commands.iter().map(|command| command.words.iter().map(Bytes::as_ref).collect()).collect();
        let shared = std::sync::Arc::clone(&self.shared);
        let requests = self.requests(queue, &words);
        self.note_reads(&requests);
        let held =
            if queue.asks_for_replicas() { shared.node.held_now(&self.node).await } else { Held::default() };
        let served = shared.node.serve_transaction(&mut self.node, &requests, &self.watched).await;
        self.watched.clear();
        match served {
            Served::Done(replies) => self.put_together(queue, &words, replies, held),
            Served::Changed => Reply::NilArray,
            Served::Error(error) => Reply::Error(error),
        }
    }

    /// Merges the node's replies with those of the commands about the connection, which are
    /// executed here.
    fn put_together(
        &mut self,
        queue: &Queue,
        words: &[Vec<&[u8]>],
        replies: Vec<Reply>,
        held: Held,
    ) -> Reply {
        let mut replies = replies.into_iter();
        let mut all = Vec::with_capacity(queue.commands.len());
        for (command, words) in queue.commands.iter().zip(words) {
            if let Some(denied) = &command.denied {
                all.push(Reply::Error(denied.clone()));
                continue;
            }
            let reply = match command.spec.run {
                Run::Data(_) | Run::Keyspace(_) => {
                    let mut reply = replies.next();
                    let args = Args::new(words);
                    let request = Request { namespace: self.namespace, spec: command.spec, args };
                    if let Some(reply) = &mut reply {
                        self.filter(&[request], std::slice::from_mut(reply));
                    }
                    reply
                }
                Run::Session(command) if waits_for_replicas(command) => {
                    let reply = Session::replicas_now(command, Args::new(words), held);
                    Some(reply.unwrap_or_else(Reply::Error))
                }
                _ => Some(match self.own(command.spec, Args::new(words)) {
                    Ok(reply) => reply.unwrap_or(Reply::Nil),
                    Err(error) => Reply::Error(error),
                }),
            };
            all.push(reply.unwrap_or(Reply::Nil));
        }
        Reply::Array(all)
    }

    /// Like [`Session::note_latency`], for the commands of a transaction that took `took` in total.
    pub(crate) fn note_queue_latency(&self, queue: &Queue, took: Duration, waited: Waited) -> Option<i64> {
        let each = took / u32::try_from(queue.len()).unwrap_or(u32::MAX).max(1);
        if !self.settings.notes(each) {
            return None;
        }
        let words: Vec<Vec<&[u8]>> =
            queue.commands.iter().map(|command| command.words.iter().map(Bytes::as_ref).collect()).collect();
        self.note_latency(&self.requests(queue, &words), took, waited)
    }

    /// The data commands of the queue, each in the namespace that the preceding `SELECT`s choose.
    fn requests<'w>(&self, queue: &Queue, words: &'w [Vec<&'w [u8]>]) -> Vec<Request<'w>> {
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

//! Executes the commands of an input buffer in order, with one wait and one write for all of them.

use super::blocking::Waiting;
use super::output::Output;
use super::parser::Batch;
use super::repeats;
use super::wire::{MemoryUse, Wire};
use crate::clients::Client;
use crate::counters;
use crate::info;
use crate::local::Local;
use crate::session::{self, Admitted, NotRun, Queue, Session};
use crate::settings::ServerSettings;
use crate::shared::Shared;
use crate::time;
use kvorum_model::{Args, BlockingCall, CommandSpec, ErrorReply, Publication, Reply, Run, SessionCommand};
use kvorum_node::{Commit, Request, Waited};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Replies are sent from this length on, so that a pipeline of large values needs memory for only a
/// part of them.
const SEND_BYTES: usize = 1 << 20;

/// The delay before the reply to a wrong password.
const FAILED_LOGIN_PAUSE: Duration = Duration::from_millis(100);

/// Commands passed to the node at once: the maximum, and the initial number.
const CHUNK_MAX: usize = 1024;
const CHUNK_START: usize = 128;

/// The initial number on a replicated node, where the length of replies from other nodes is not
/// known in advance.
const CHUNK_START_APART: usize = 16;

/// Executes the commands of a connection and collects the replies.
pub(crate) struct Pipeline {
    pub(super) session: Session,
    pub(super) output: Output,
    pub(super) replies: Vec<Reply>,
    /// Commands passed to the node at once; decreases as replies get longer.
    chunk: usize,
    /// Bytes reserved for the replies that are being read.
    pub(super) coming_bytes: usize,
    /// The time spent on disk reads for the next request.
    pub(super) read_for: Duration,
    /// The last command of the input, if it has to wait for elements.
    pub(super) waiting: Option<Box<Waiting>>,
}

impl Drop for Pipeline {
    /// Invalidates all keys, because other clients must learn of a write even if its client disconnects
    /// before the reply.
    fn drop(&mut self) {
        if self.output.is_publishing() {
            self.session.shared.publish(Publication::any_written(), None);
        }
    }
}

impl Pipeline {
    pub(crate) fn new(shared: Arc<Shared>, local: Arc<Local>, client: Arc<Client>) -> Pipeline {
        let client_id = client.id;
        let chunk = if shared.node.is_clustered() { CHUNK_START_APART } else { CHUNK_START };
        Pipeline {
            session: Session::new(shared, client),
            output: Output::new(local, client_id),
            replies: Vec::new(),
            chunk,
            coming_bytes: 0,
            read_for: Duration::ZERO,
            waiting: None,
        }
    }

    /// The current settings.
    pub(crate) fn settings(&mut self) -> &ServerSettings {
        self.session.settings()
    }

    /// The state that all connections share.
    pub(crate) fn shared(&self) -> &Shared {
        &self.session.shared
    }

    /// Whether the client may send large commands.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.session.is_authenticated()
    }

    /// Whether the connection is to be closed.
    pub(crate) fn is_closing(&self) -> bool {
        self.session.closing
    }

    /// Closes the connection after the replies so far.
    pub(crate) fn close(&mut self) {
        self.session.closing = true;
    }

    /// Closes the connection after the replies so far and `reply`.
    pub(crate) fn close_with(&mut self, reply: Reply) {
        self.output.push(reply, self.session.protocol);
        self.close();
    }

    /// Sends all replies once the writes that they depend on are durable.
    pub(crate) async fn flush(&mut self, wire: &mut Wire) -> io::Result<()> {
        wire.set_used(MemoryUse::Queue, self.session.queued_bytes() + self.session.node.held_bytes());
        self.output.flush(wire, &self.session.shared, self.session.protocol).await
    }

    /// Executes the commands of `batch`, whose spans refer to `input`, and adds their replies to
    /// the output.
    pub(crate) async fn run(&mut self, input: &[u8], batch: &Batch, wire: &mut Wire) -> io::Result<()> {
        let word = |span: &super::parser::Span| input.get(span.start..span.end).unwrap_or_default();
        let words: Vec<&[u8]> = batch.spans().iter().map(word).collect();
        let mut pending: Vec<Request<'_>> = Vec::with_capacity(batch.len());
        let mut start = 0;
        let is_observed = self.session.shared.is_observed();
        for end in batch.ends() {
            let args = Args::new(words.get(start..*end).unwrap_or_default());
            start = *end;
            if is_observed {
                self.observe(args, &mut pending, wire).await?;
            }
            let is_quiet = self.session.replies.begin();
            if is_quiet {
                self.execute(&mut pending, wire).await?;
                self.output.mute(true);
            }
            match self.session.admit(args) {
                Admitted::Request(request) if self.lists_keys(&request) => {
                    self.execute(&mut pending, wire).await?;
                    let took = self.list_keys(&request, wire).await?;
                    self.session.shared.tally.command(request.spec, &Reply::Ok, took);
                    self.session.note_latency(std::slice::from_ref(&request), took, Waited::default());
                }
                Admitted::Request(request) if BlockingCall::waits(request.spec, request.args) => {
                    self.execute(&mut pending, wire).await?;
                    let may_defer = start == words.len() && !is_quiet;
                    self.pop_or_wait(request, may_defer, wire).await?;
                }
                Admitted::Request(request) => pending.push(request),
                other => {
                    self.execute(&mut pending, wire).await?;
                    self.step(other, wire).await?;
                    self.session.client.watched.store(self.session.watched.len(), Relaxed);
                }
            }
            if is_quiet {
                self.execute(&mut pending, wire).await?;
                self.output.mute(false);
            }
            if self.session.closing {
                break;
            }
        }
        self.execute(&mut pending, wire).await?;
        counters::add(&self.session.shared.counters.commands, batch.len());
        counters::add(&self.output.local().commands, batch.len());
        self.session.client.add_commands(batch.len());
        Ok(())
    }

    /// Executes `pending` on the node, and empties it.
    pub(super) async fn execute(
        &mut self,
        pending: &mut Vec<Request<'_>>,
        wire: &mut Wire,
    ) -> io::Result<()> {
        if let Some(last) = pending.last() {
            self.session.client.facts.lock().last_command = last.spec.name;
        }
        self.session.note_reads(pending);
        let is_named = self.session.node.request_id.is_some();
        let (mut done, mut is_split) = (0, false);
        while done < pending.len() {
            let end = (done + self.chunk).min(pending.len());
            let first = done;
            let (mut bytes, mut is_halfway) = (0, false);
            while done < end {
                let rest = pending.get(done..end).unwrap_or_default();
                if !is_halfway {
                    self.make_room(rest, wire).await?;
                }
                is_halfway = false;
                let (strings, strings_bytes) = self.read_strings(rest);
                if strings > 0 {
                    (done, bytes) = (done + strings, bytes + strings_bytes);
                    self.reserve_reply(wire).await?;
                    self.send_if_long(wire).await?;
                    continue;
                }
                let (shared, begun) = (&self.session.shared, time::now());
                let rest = rest.get(..shared.wait_queues.until_served(rest)).unwrap_or(rest);
                let progress = shared.node.execute(&mut self.session.node, rest, &mut self.replies);
                done += progress.executed;
                self.count(rest, begun, Waited::default(), is_named);
                if progress.blocked.is_none() && !progress.elsewhere {
                    self.reserve_reply(wire).await?;
                }
                bytes += self.append(rest, progress.commit);
                if progress.elsewhere {
                    let rest = pending.get(done..end).unwrap_or_default();
                    let (served, more) = self.serve(rest, is_named, &mut is_split, wire).await?;
                    (done, bytes) = (done + served, bytes + more);
                } else if let (Some(prefetch), Some(blocked)) = (progress.blocked, pending.get(done)) {
                    is_halfway = !self.unblock(blocked, prefetch, wire).await?;
                    done += usize::from(!is_halfway);
                }
                self.send_if_long(wire).await?;
            }
            let mean = bytes / (end - first).max(1);
            self.chunk = (SEND_BYTES / mean.max(1)).clamp(1, CHUNK_MAX);
        }
        self.session.confirm_reads();
        self.expect_nothing(wire);
        pending.clear();
        Ok(())
    }

    /// Executes requests on the nodes that own their keys. Returns the number of requests that got a reply
    /// and the length of the replies in bytes. `is_split` tracks whether the pipeline's writes are known to
    /// be executed separately.
    async fn serve(
        &mut self,
        requests: &[Request<'_>],
        is_named: bool,
        is_split: &mut bool,
        wire: &mut Wire,
    ) -> io::Result<(usize, usize)> {
        let sure = self.session.shared.request_ids.assign(&mut self.session.node, requests);
        *is_split |= sure < requests.len();
        let requests = requests.get(..sure).unwrap_or(requests);
        let (shared, begun) = (&self.session.shared, time::now());
        self.replies = shared.node.serve(&mut self.session.node, requests).await;
        self.note_lost_answer();
        let refused = self.take_refused(requests);
        let served = self.replies.len();
        repeats::hold_back(requests, &mut self.replies, *is_split);
        let waited = self.session.node.waited();
        self.count(requests, begun, waited, is_named);
        let bytes = self.append(requests, None);
        let (Some(refusal), Some(request)) = (refused, requests.get(served)) else {
            return Ok((served, bytes));
        };
        if !self.answer_by_pages(request, wire).await? {
            self.answer(refusal, wire).await?;
        }
        Ok((served + 1, bytes))
    }

    /// Invalidates all keys if a reply was lost: a node that died before replying did not notify subscribers
    /// of its writes.
    pub(super) fn note_lost_answer(&mut self) {
        if self.session.node.lost_answer() && self.shared().node.pubsub().is_followed() {
            self.output.publish(Publication::any_written());
        }
    }

    /// Adds the replies, which belong to the first of `requests`, to the output. Returns their
    /// length in bytes.
    pub(super) fn append(&mut self, requests: &[Request<'_>], commit: Option<Commit>) -> usize {
        let answered = requests.get(..self.replies.len()).unwrap_or(requests);
        let bytes = self.output.append(&mut self.replies, commit, self.session.protocol);
        self.output.wake_waiting(&self.session.shared);
        self.session.shared.expected.learn(answered, bytes as u64);
        bytes
    }

    pub(super) async fn send_if_long(&mut self, wire: &mut Wire) -> io::Result<()> {
        let is_long = self.output.len().max(self.output.publishing_bytes()) >= SEND_BYTES;
        if is_long { self.flush(wire).await } else { Ok(()) }
    }

    /// Executes a command that is not a data command, such as `EXEC` or one about the connection.
    async fn step(&mut self, admitted: Admitted<'_>, wire: &mut Wire) -> io::Result<()> {
        let begun = time::now();
        let own = if let Admitted::Own(spec, args) = &admitted { Some((*spec, *args)) } else { None };
        if let Some((spec, args)) = own {
            info::prepare(&self.session.shared, spec, args).await;
        }
        if own.is_some_and(|(spec, _)| spec.is_publish()) && wire.is_scarce() {
            // The memory may be in use by messages that subscribers have not read yet.
            self.flush(wire).await?;
            wire.admission().await;
        }
        let reply = match admitted {
            Admitted::Refused(error) => Reply::Error(error),
            Admitted::Queued => Reply::Simple("QUEUED".into()),
            Admitted::Hostile => {
                tracing::warn!(
                    event = "client_closed",
                    "closed a connection that speaks HTTP to the Redis protocol's port"
                );
                return Ok(());
            }
            Admitted::Exec => return self.exec(wire).await,
            Admitted::Watch(args) => self.watch(args, wire).await?,
            Admitted::Own(CommandSpec { run: Run::Session(command), .. }, args)
                if session::waits_for_replicas(*command) =>
            {
                self.flush(wire).await?;
                wire.finish().await?;
                self.session.wait_for_replicas(*command, args, wire.until_ended()).await
            }
            Admitted::Own(CommandSpec { run: Run::Session(command), .. }, args)
                if session::is_waiting(*command) || session::sets_slowly(*command, args) =>
            {
                self.flush(wire).await?;
                wire.finish().await?;
                self.session.wait_for(*command, args).await
            }
            Admitted::Own(spec @ CommandSpec { run: Run::Session(command), .. }, args)
                if session::is_subscribing(*command) =>
            {
                self.session.client.facts.lock().last_command = spec.name;
                self.change_subscriptions(*command, args, wire).await?;
                self.session.shared.tally.command(spec, &Reply::Ok, begun.elapsed());
                return Ok(());
            }
            Admitted::Own(spec, args) => match (spec.run, self.session.own(spec, args)) {
                (Run::Session(SessionCommand::ClientReply), Ok(Some(reply))) => {
                    // Replies are enabled from this one on.
                    self.output.mute(false);
                    reply
                }
                (_, Err(error)) => Reply::Error(error),
                (Run::Session(_), Ok(None)) => return Ok(()),
                (_, Ok(reply)) => reply.unwrap_or(Reply::Nil),
            },
            // `run` has already added it to the pending requests.
            Admitted::Request(_) => return Ok(()),
        };
        if reply.error().is_some_and(|error| error.code() == "WRONGPASS") {
            // Slow down password guessing. A lockout would let attackers lock out other users.
            tokio::time::sleep(FAILED_LOGIN_PAUSE).await;
        }
        let tally = &self.session.shared.tally;
        match own {
            Some((spec, _)) => tally.command(spec, &reply, begun.elapsed()),
            None => {
                tally.failed(&reply);
            }
        }
        self.answer(reply, wire).await
    }

    /// Adds a reply that depends on no commit, and sends the output if it is long.
    pub(super) async fn answer(&mut self, reply: Reply, wire: &mut Wire) -> io::Result<()> {
        self.add(reply);
        self.send_if_long(wire).await
    }

    /// Adds a reply that depends on no commit.
    pub(super) fn add(&mut self, reply: Reply) {
        self.output.push(reply, self.session.protocol);
    }

    /// Starts an array, whose items follow as separate replies.
    pub(super) fn begin_list(&mut self, count: usize) {
        self.output.begin_list(count);
    }

    async fn watch(&mut self, args: Args<'_>, wire: &mut Wire) -> io::Result<Reply> {
        if self.session.shared.node.is_clustered() {
            let session = &mut self.session;
            let node = &session.shared.node;
            let watching = node.serve_watch(session.namespace, args.from(1), &mut session.watched).await;
            return Ok(watching.map_or_else(Reply::Error, |()| Reply::Ok));
        }
        loop {
            let session = &mut self.session;
            let watching = session.shared.node.watch(
                &mut session.node,
                session.namespace,
                args.from(1),
                &mut session.watched,
            );
            match watching {
                Ok(None) => return Ok(Reply::Ok),
                Ok(Some(prefetch)) => {
                    let (fetched, _) = self.fetch(prefetch, wire).await?;
                    self.session.node.resume(fetched);
                }
                Err(error) => return Ok(Reply::Error(ErrorReply::new(error.resp()))),
            }
        }
    }

    /// Invalidates all client-side copies after a transaction whose writes are not known for
    /// certain.
    fn invalidate_copies(&mut self, queue: &Queue, reply: &Reply, is_named: bool) {
        self.session.confirm_reads();
        if self.shared().node.pubsub().is_followed() && (is_named || reply.is_error() || queue.flushes()) {
            self.output.publish(Publication::any_written());
        }
    }

    async fn exec(&mut self, wire: &mut Wire) -> io::Result<()> {
        let queue = match self.session.take_queue() {
            Ok(queue) => queue,
            Err(error) => {
                self.output.push(Reply::Error(error), self.session.protocol);
                return Ok(());
            }
        };
        let (begun, mut waited) = (time::now(), Waited::default());
        let is_named = self.session.node.request_id.is_some();
        loop {
            match self.session.run_queue(&queue) {
                Ok((reply, commit)) => {
                    self.count_queue(&queue, &reply, begun, waited);
                    self.invalidate_copies(&queue, &reply, is_named);
                    // A `HELLO` in the transaction changes the format of this reply, as in Redis.
                    self.replies.push(reply);
                    self.reserve_reply(wire).await?;
                    self.output.append(&mut self.replies, commit, self.session.protocol);
                    self.output.wake_waiting(&self.session.shared);
                    return self.send_if_long(wire).await;
                }
                Err(NotRun::Blocked(prefetch)) => {
                    let (fetched, took) = self.fetch(prefetch, wire).await?;
                    waited.disk += took;
                    self.session.node.resume(fetched);
                }
                Err(NotRun::Elsewhere) => {
                    let reply = self.session.serve_queue(&queue).await;
                    let waited = waited + self.session.node.waited();
                    self.count_queue(&queue, &reply, begun, waited);
                    self.invalidate_copies(&queue, &reply, is_named);
                    self.note_lost_answer();
                    self.reserve_output(reply.value_bytes(), wire).await?;
                    self.output.push(reply, self.session.protocol);
                    return self.send_if_long(wire).await;
                }
            }
        }
    }
}

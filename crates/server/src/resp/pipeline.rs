//! Executes the commands of an input buffer in order, with one wait and one write for all of them.

use super::blocking::PendingWait;
use super::blocks::{self, Blocks};
use super::output::Output;
use super::parser::Batch;
use super::wire::{ClientSocket, MemoryUse};
use crate::base::counters;
use crate::base::time;
use crate::clients::Client;
use crate::execute::caller::lost_invalidations;
use crate::execute::retryable_errors;
use crate::net::local::WorkerState;
use crate::session::{self, Admitted, Session};
use crate::settings::ServerSettings;
use crate::shared::Shared;
use kvorum_model::{Args, Audience, BlockingCall, CommandSpec, Invariant, Reply, Run, SessionCommand};
use kvorum_node::{Commit, Interruption, Progress, Request, Waited};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The size at which buffered replies are sent before the pipeline has ended, so that a pipeline of large
/// values needs memory for only a part of them.
const SEND_BYTES: usize = 1 << 20;

/// The maximum number of pipelined commands that are executed as one batch, and the initial number.
const CHUNK_MAX: usize = 1024;
const CHUNK_START: usize = 128;

/// The initial number of pipelined commands that are executed as one batch in a cluster, where the length of
/// replies from other nodes is not known in advance.
const CHUNK_START_CLUSTERED: usize = 16;

/// Executes the commands of a connection and collects the replies.
pub(crate) struct Pipeline {
    pub(super) session: Session,
    pub(super) output: Output,
    pub(super) replies: Vec<Reply>,
    /// The number of pipelined commands that are executed as one batch. It decreases as replies get longer.
    pub(super) chunk: usize,
    /// The bytes of memory reserved for replies whose data is still being fetched.
    pub(super) pending_reply_bytes: usize,
    /// The time spent on disk reads for the request that is executed next. It is added to that request's
    /// duration in the statistics.
    pub(super) disk_time: Duration,
    /// Whether the current input was held back by a pause, or until the node knew the users of its cluster.
    pub(super) was_held_back: bool,
    /// The last command of the input, if it has to wait for elements.
    pub(super) waiting: Option<Box<PendingWait>>,
    /// Set while the pipeline is [interrupted](super::refusals).
    pub(super) refusal: Option<Interruption>,
}

impl Drop for Pipeline {
    /// Publishes the remaining invalidations, because other clients must learn of a write even if its client
    /// disconnects before the reply. Other messages are dropped, since their writes may not be durable.
    fn drop(&mut self) {
        let mut messages = self.output.take_unpublished();
        for reply in &mut self.replies {
            reply.take_messages(&mut messages);
        }

        for message in messages.into_iter().filter(|message| message.audience == Audience::Caches) {
            self.session.shared.publish(message, None);
        }
    }
}

impl Pipeline {
    /// Creates the pipeline of a new connection. `chunk`, the number of commands that are executed as one batch, starts
    /// lower in a cluster, where the length of replies from other nodes is not known in advance.
    pub(crate) fn new(shared: Arc<Shared>, local: Arc<WorkerState>, client: Arc<Client>) -> Pipeline {
        let client_id = client.id;
        let chunk = if shared.node.is_clustered() { CHUNK_START_CLUSTERED } else { CHUNK_START };

        Pipeline {
            session: Session::new(shared, client),
            output: Output::new(local, client_id),
            replies: Vec::new(),
            chunk,
            pending_reply_bytes: 0,
            disk_time: Duration::ZERO,
            was_held_back: false,
            waiting: None,
            refusal: None,
        }
    }

    /// Returns the current settings, after updating the session's permissions and its selected namespace.
    pub(crate) fn settings(&mut self) -> &ServerSettings {
        self.session.settings()
    }

    /// The state that all connections share.
    pub(crate) fn shared(&self) -> &Shared {
        &self.session.shared
    }

    /// Returns whether the client is logged in or needs no password. Only such a client may send large
    /// commands.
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
    pub(crate) async fn flush(&mut self, wire: &mut ClientSocket) -> io::Result<()> {
        wire.set_used(MemoryUse::Queue, self.session.queued_bytes() + self.session.node.held_bytes());
        self.output.flush(wire, &self.session.shared, self.session.protocol).await
    }

    /// Executes the commands of `batch`, whose spans refer to `input`, and adds their replies to the output.
    /// Consecutive data commands are collected and executed together; any other command first executes those before it.
    pub(crate) async fn run(
        &mut self,
        input: &[u8],
        batch: &Batch,
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        let word = |span: &super::parser::Span| input.get(span.start..span.end).expect_or_default();
        let words: Vec<&[u8]> = batch.spans().iter().map(word).collect();
        let mut pending: Vec<Request<'_>> = Vec::with_capacity(batch.len());

        // No command may be authorized while the node's copy of the ACL users may be out of date.
        self.was_held_back = self.session.needs_users();
        if self.was_held_back {
            let commands: Vec<Args<'_>> = batch.commands(&words).collect();
            Box::pin(self.session.wait_for_users(&commands)).await;
        }

        let is_observed = self.session.shared.is_observed();
        let mut commands = batch.commands(&words).peekable();
        while let Some(args) = commands.next() {
            // A command without arguments may be `MULTI`. If it begins a small transaction, all `count` commands of
            // that join `pending`, to be forwarded together, and the `count - 1` after this one are skipped here.
            if args.len() == 1
                && let count @ 2.. =
                    self.defer_block(std::iter::once(args).chain(commands.clone()), &mut pending)
            {
                commands.nth(count - 2);
                continue;
            }

            // `CLIENT PAUSE`, `MONITOR` or a switch of a namespace is active, which may delay or show the command.
            if is_observed {
                self.observe(args, &mut pending, wire).await?;
            }

            // `CLIENT REPLY` may suppress this command's reply, but not those of the commands before it.
            let is_quiet = self.session.replies.begin();
            if is_quiet {
                self.execute(&mut pending, wire).await?;
                self.output.mute(true);
            }

            match self.session.admit(args) {
                // No command blocks while the connection reads an earlier state (`ASOF`).
                Admitted::Request(request) if self.session.node.as_of.is_some() => pending.push(request),
                Admitted::Request(request) if BlockingCall::waits(request.spec, request.args) => {
                    self.execute(&mut pending, wire).await?;
                    // Repetitions of a pop may run together. The last command can wait after its input has been freed.
                    let is_last = commands.peek().is_none();
                    if is_last || is_quiet || !self.pop_repeatedly(request, &mut commands, wire).await? {
                        self.pop_or_wait(request, is_last && !is_quiet, wire).await?;
                    }
                }
                Admitted::Request(request) => pending.push(request),
                // In a cluster, `PUBLISH` may wait among the data commands, so that it does not split their batch.
                Admitted::Own(spec, args)
                    if !pending.is_empty() && self.defers_publish(spec) && !wire.is_memory_scarce() =>
                {
                    pending.push(Request { namespace: self.session.namespace, spec, args });
                }
                other => {
                    self.execute(&mut pending, wire).await?;
                    self.step(other, args, wire).await?;
                    self.session.client.watched.store(self.session.watched.len(), Relaxed);
                }
            }

            if is_quiet {
                self.execute(&mut pending, wire).await?;
                self.output.mute(false);
            }
            // The read that `CLIENT CACHING` applies to must run before the override ends.
            if self.session.ends_caching_override(args) {
                self.execute(&mut pending, wire).await?;
                self.session.clear_caching_override();
            }

            if self.session.closing {
                break;
            }
        }

        self.execute(&mut pending, wire).await?;
        self.count_received(batch.len());
        Ok(())
    }

    /// Shows a command in `CLIENT LIST`, and to the watchdog.
    fn note_command(&self, request: &Request<'_>) {
        self.session.client.facts.lock().last_command = request.spec.name;
        self.session.client.progress.begin(request.spec);
    }

    /// Adds to the totals of the node, the worker and the client.
    fn count_received(&self, commands: usize) {
        counters::add(&self.session.shared.counters.commands, commands);
        counters::add(&self.output.local().commands, commands);
        self.session.client.add_commands(commands);
    }

    /// Executes the data commands in `pending`, adds their replies to the output, and empties `pending`. It works in
    /// batches whose size adapts to the length of the replies. A request is forwarded if another node must execute it,
    /// and refused if an earlier failure has interrupted the pipeline and forbids it.
    pub(super) async fn execute(
        &mut self,
        pending: &mut Vec<Request<'_>>,
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        if let Some(last) = pending.last() {
            self.note_command(last);
        }

        if self.refusal.is_some() {
            let refused = Box::pin(self.refuse_leading(pending, wire)).await?;
            pending.drain(..refused);
        }
        // With `ASOF` all requests read the past. This empties `pending`, so the loop below has nothing left to do.
        if let Some(moment) = self.session.node.as_of {
            Box::pin(self.execute_in_past(moment, &std::mem::take(pending), wire)).await?;
        }

        // For client-side caching, the keys to be read are registered now, and confirmed at the end.
        self.session.note_reads(pending, self.output.is_publishing());
        let has_client_request_id = self.session.node.request_id.is_some();
        // In a cluster, `pending` may also hold `PUBLISH` and whole transactions from `MULTI` to `EXEC`.
        let has_deferred = self.session.shared.node.is_clustered() && blocks::has_deferred(pending);
        let mut done = 0;

        while done < pending.len() {
            let chunk_start = done;
            let chunk_end =
                done + self.next_chunk_length(pending.get(done..).expect_or_default(), has_deferred);

            let mut reply_bytes = 0;
            // Whether the next request continues after a disk read, and so has its memory reserved already.
            let mut is_resuming = false;
            while done < chunk_end {
                let rest = self.until_refused(pending.get(done..chunk_end).expect_or_default());
                if rest.is_empty() {
                    let remaining = pending.get(done..).expect_or_default();
                    done += Box::pin(self.refuse_leading(remaining, wire)).await?;
                    continue;
                }

                if !is_resuming {
                    self.make_room(rest, wire).await?;
                }
                is_resuming = false;

                // Leading reads of single strings, such as `GET`, have a fast path.
                let (strings, strings_bytes) = self.read_strings(rest).await;
                if strings > 0 {
                    done += strings;
                    reply_bytes += strings_bytes;
                    self.reserve_reply(wire).await?;
                    self.send_if_long(wire).await?;
                    continue;
                }

                let (rest, progress) = self.execute_without_waiting(rest, has_client_request_id);
                done += progress.executed;
                if progress.blocked.is_none() && !progress.elsewhere {
                    self.reserve_reply(wire).await?;
                }
                reply_bytes += self.append(rest, progress.commit);

                // The next request needs either another node (`elsewhere`) or the disk (`blocked`).
                if progress.elsewhere {
                    let rest = self.until_refused(pending.get(done..chunk_end).expect_or_default());
                    let (served, bytes) = self.forward(rest, has_client_request_id, wire).await?;
                    done += served;
                    reply_bytes += bytes;
                } else if let (Some(prefetch), Some(blocked)) = (progress.blocked, pending.get(done)) {
                    is_resuming = !self.fetch_or_page(blocked, prefetch, wire).await?;
                    done += usize::from(!is_resuming);
                }
                self.send_if_long(wire).await?;
            }

            self.adapt_chunk(reply_bytes, chunk_end - chunk_start);
        }

        self.session.confirm_reads();
        self.release_reply_estimate(wire);
        pending.clear();
        Ok(())
    }

    /// Returns how many of the `remaining` requests form the next batch. A batch never ends within a `MULTI` block.
    fn next_chunk_length(&self, remaining: &[Request<'_>], has_deferred: bool) -> usize {
        let length = self.chunk.min(remaining.len());
        if has_deferred { blocks::whole_blocks(remaining, length) } else { length }
    }

    /// Executes the leading `requests` that need neither the disk nor another node, collects their replies and records
    /// their statistics. Stops after a write that a blocked client waits for. Returns the requests that were passed to
    /// the node, and how far it got.
    fn execute_without_waiting<'p, 'r>(
        &mut self,
        requests: &'p [Request<'r>],
        has_client_request_id: bool,
    ) -> (&'p [Request<'r>], Progress) {
        let shared = &self.session.shared;
        let begun = time::now();
        let requests = requests.get(..shared.wait_queues.until_served(requests)).unwrap_or(requests);
        self.session.client.progress.set_batch(requests);
        let progress = shared.node.execute(&mut self.session.node, requests, &mut self.replies);

        if progress.is_interrupted {
            self.note_failures(requests);
        }
        self.filter_and_record(requests, begun, Waited::default(), has_client_request_id);
        (requests, progress)
    }

    /// Sets the size of the next batch, after `commands` have had replies of `bytes` in total.
    pub(super) fn adapt_chunk(&mut self, bytes: usize, commands: usize) {
        let mean_reply_bytes = bytes / commands.max(1);
        self.chunk = (SEND_BYTES / mean_reply_bytes.max(1)).clamp(1, CHUNK_MAX);
    }

    /// Executes requests on the nodes that own their keys. Returns the number of requests that got a reply
    /// and the length of the replies in bytes.
    async fn forward(
        &mut self,
        requests: &[Request<'_>],
        has_client_request_id: bool,
        wire: &mut ClientSocket,
    ) -> io::Result<(usize, usize)> {
        // Each transaction from `MULTI` to `EXEC` is forwarded as one command, a block, and `PUBLISH` stays on this
        // node.
        let blocks = blocks::has_deferred(requests).then(|| Blocks::of(requests));
        let replaced = blocks.as_ref().map(|blocks| blocks.forwarded(requests));
        let forwarded = replaced.as_deref().unwrap_or(requests);

        let shared = &self.session.shared;
        let begun = time::now();
        self.session.node.expects_short_replies = shared.expected.of(requests) == 0;
        self.replies = shared.node.serve(&mut self.session.node, forwarded).await;

        self.invalidate_after_lost_reply();
        let refused = self.take_too_large_error(forwarded);
        // A client must not repeat a whole pipeline some of whose writes were executed.
        retryable_errors::mask_retryable_errors(forwarded, &mut self.replies);
        self.note_failures(forwarded);

        // The statistics need one reply for each request. Only afterwards do a block's replies move into that of
        // `EXEC`.
        if blocks.is_some() {
            self.spread_replies(requests, forwarded);
        }
        let served = self.replies.len();
        let waited = self.session.node.waited();
        self.filter_and_record(requests, begun, waited, has_client_request_id);
        if blocks.is_some() {
            blocks::gather_replies(requests, &mut self.replies);
        }
        let bytes = self.append(requests, None);

        // A reply that was too large to come from another node in one piece is fetched page by page.
        let (Some(refusal), Some(request)) = (refused, requests.get(served)) else {
            return Ok((served, bytes));
        };
        if !self.reply_by_pages(request, wire).await? {
            self.answer(refusal, wire).await?;
        }
        Ok((served + 1, bytes))
    }

    /// Invalidates all client-side caches if the reply to a forwarded write was lost, because a node that
    /// died before replying sent no invalidations for that write.
    pub(super) fn invalidate_after_lost_reply(&mut self) {
        if let Some(invalidation) = lost_invalidations(&self.session.shared, &mut self.session.node) {
            self.output.publish(invalidation);
        }
    }

    /// Moves the collected replies to the output, and returns their length in bytes. They answer the leading
    /// entries of `requests`, and are sent only once `commit` is durable. It also serves the clients that are blocked
    /// on the written keys, and updates the estimate of reply sizes.
    pub(super) fn append(&mut self, requests: &[Request<'_>], commit: Option<Commit>) -> usize {
        let answered = requests.get(..self.replies.len()).unwrap_or(requests);
        let bytes = self.output.append(&mut self.replies, commit, self.session.protocol);
        self.output.wake_waiting(&self.session.shared);
        self.session.shared.expected.learn(answered, bytes as u64);
        bytes
    }

    pub(super) async fn send_if_long(&mut self, wire: &mut ClientSocket) -> io::Result<()> {
        let is_long = self.output.len().max(self.output.publishing_bytes()) >= SEND_BYTES;
        if is_long { self.flush(wire).await } else { Ok(()) }
    }

    /// Executes a command that is not a data command, such as `EXEC` or one about the connection. It adds the reply to
    /// the output, if there is one.
    async fn step(
        &mut self,
        admitted: Admitted<'_>,
        args: Args<'_>,
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        let begun = time::now();
        // The command may be refused, for example because an earlier write has failed for a temporary reason.
        let refusal = self.session.refusal_of(&admitted, args, &mut self.refusal);
        let admitted = refusal.map_or(admitted, Admitted::Refused);

        // A command that the session executes itself first does what it needs from other nodes or the disk.
        let own_command = if let Admitted::Own(spec, args) = &admitted { Some((*spec, *args)) } else { None };
        let admitted = match own_command {
            Some((spec, args)) => {
                self.session.client.progress.begin(spec);
                self.session.prepare(spec, args).await.map_or_else(Admitted::Refused, |()| admitted)
            }
            None => admitted,
        };

        if own_command.is_some_and(|(spec, _)| spec.is_publish()) && wire.is_memory_scarce() {
            // Make a publisher wait while memory is scarce, because unread messages of subscribers may be
            // what is using it.
            self.flush(wire).await?;
            wire.admission().await;
        }

        let reply = match admitted {
            Admitted::Refused(error) => Reply::Error(error),
            Admitted::Queued => Reply::Simple("QUEUED".into()),
            // The session has already marked the connection as closing.
            Admitted::Hostile => {
                tracing::warn!(
                    event = "client_closed",
                    "closed a connection that sent HTTP to the Redis protocol port"
                );
                return Ok(());
            }
            Admitted::Exec => return self.exec(wire).await,
            Admitted::Watch(args) => self.watch(args, wire).await?,
            Admitted::Own(spec @ CommandSpec { run: Run::Session(SessionCommand::Sync), .. }, _) => {
                return Box::pin(self.send_snapshot(spec, wire)).await;
            }
            Admitted::Own(spec @ CommandSpec { run: Run::Session(command), .. }, args)
                if session::waits_for_replicas(*command) || session::may_wait(*command, args) =>
            {
                self.wait_for(spec, *command, args, wire).await?
            }
            Admitted::Own(spec @ CommandSpec { run: Run::Session(command), .. }, args)
                if session::is_subscribing(*command) =>
            {
                self.session.client.facts.lock().last_command = spec.name;
                self.change_subscriptions(*command, args, wire).await?;
                self.session.shared.command_stats.command(spec, &Reply::Ok, begun.elapsed());
                return Ok(());
            }
            Admitted::Own(spec, args) => match (spec.run, self.session.own(spec, args)) {
                (Run::Session(SessionCommand::ClientReply), Ok(Some(reply))) => {
                    // `CLIENT REPLY ON` enables replies, starting with its own.
                    self.output.mute(false);
                    reply
                }
                (_, Err(error)) => Reply::Error(error),
                (Run::Session(_), Ok(None)) => return Ok(()),
                (_, Ok(reply)) => reply.unwrap_or(Reply::Nil),
            },
            // Nothing to do for a data command: the caller has already added it to the requests that await
            // execution.
            Admitted::Request(_) => return Ok(()),
        };

        session::pause_after_failed_logins(&reply).await;

        // Later commands may rely on this one, as on a `SELECT`, so the session tracks whether it has failed.
        self.session.note_context(args, &reply);
        let command_stats = &self.session.shared.command_stats;
        match own_command {
            Some((spec, _)) => command_stats.command(spec, &reply, begun.elapsed()),
            None => {
                // This counts the reply only if it is an error.
                command_stats.failed(&reply);
            }
        }

        self.answer(reply, wire).await
    }

    /// Sends the earlier replies, and then executes a command of the session that may wait for long, and returns its
    /// reply. The commands that receive `until_ended` give up when the client disconnects. If one of the others is a
    /// write and fails for a temporary reason, it interrupts the rest of the pipeline.
    async fn wait_for(
        &mut self,
        spec: &'static CommandSpec,
        command: SessionCommand,
        args: Args<'_>,
        wire: &mut ClientSocket,
    ) -> io::Result<Reply> {
        self.flush(wire).await?;
        wire.finish().await?;

        self.session.begin_waiting(spec, command);
        let begun = crate::base::time::now();
        let reply = match command {
            _ if session::waits_for_replicas(command) => {
                self.session.wait_for_replicas(command, args, wire.until_ended()).await
            }
            SessionCommand::Changes => {
                self.session.changes(args, wire.until_ended()).await.unwrap_or_else(Reply::Error)
            }
            SessionCommand::Search | SessionCommand::IndexInfo => {
                Box::pin(self.session.search_until(command, args, wire.until_ended())).await
            }
            SessionCommand::Standby => {
                Box::pin(self.session.standby(args, wire.until_ended())).await.unwrap_or_else(Reply::Error)
            }
            _ => {
                let reply = self.session.wait_for(command, args).await;
                if spec.is_write() {
                    self.note_failure(&reply);
                }
                reply
            }
        };

        self.session.note_own_latency(spec, args, begun.elapsed());
        Ok(reply)
    }

    /// Adds a reply that depends on no commit, and sends the output if it is long.
    pub(super) async fn answer(&mut self, reply: Reply, wire: &mut ClientSocket) -> io::Result<()> {
        self.add(reply);
        self.send_if_long(wire).await
    }

    /// Adds a reply that depends on no commit.
    pub(super) fn add(&mut self, reply: Reply) {
        self.output.push(reply, self.session.protocol);
    }
}

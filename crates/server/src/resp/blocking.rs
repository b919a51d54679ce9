//! Blocking commands such as `BLPOP`, which wait until a list or sorted set has elements or a stream has new
//! entries.
//!
//! A blocked command is executed again when its client is first in the queue and a key was written, either by
//! the client itself or [on its behalf](crate::blocking::waiter). A pop is therefore an ordinary write: it is committed
//! and replicated, and its reply is sent once it is durable.

use super::caller::{CLIENT_GONE, ConnectionCaller};
use super::pipeline::Pipeline;
use super::wire::ClientSocket;
use crate::base::counters;
use crate::base::time;
use crate::blocking::pop_guard::{self, PopGuard};
use crate::blocking::wait_queues::{QueueMembership, WaitKind};
use crate::blocking::waiter::{BlockedCommand, DeliveredReply, ParkedSession};
use crate::clients::blocked::Unblock;
use crate::execute::retryable_errors;
use crate::memory::overhead::{BLOCKED_BYTES, Overhead};
use bytes::Bytes;
use kvorum_model::{Args, BlockingCall, Code, ErrorReply, Reply, ValueType, lookup};
use kvorum_node::{Commit, Mode, NamespaceId, Request, Waited};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The interval at which the first client of a queue retries without being notified of a write. A node
/// failure or a broken connection can lose the notification.
const RETRY_EVERY: Duration = Duration::from_secs(5);

/// The pause after a pop that was definitely not executed because its shard has no leader or no capacity.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a pop waits for the clients that are ahead of it at an earlier key, before it takes from a later one.
const YIELD_MAX: Duration = Duration::from_secs(1);

/// The longest interval at which a blocked `XREADGROUP … CLAIM` looks for idle entries.
const CLAIM_EVERY_MAX: Duration = Duration::from_secs(1);

/// How long a new command ignores the end of its connection. A client such as `echo BRPOP … | nc` closes its
/// sending side at once, but still reads the reply if there is an element.
const HALF_CLOSE_GRACE: Duration = Duration::from_millis(250);

/// The time after startup during which the server may still be reading commands that clients sent before it
/// began to serve. Those clients may have left long ago, so their blocking commands do not get
/// `HALF_CLOSE_GRACE`.
const BACKLOG_READ_WITHIN: Duration = Duration::from_secs(1);

/// A blocked command with an owned copy of its arguments, so that the connection needs no input buffer while
/// it waits.
pub(super) struct PendingWait {
    command: Arc<BlockedCommand>,
    tries: RetryState,
    until: Option<Instant>,
}

/// The result of one execution of a blocking command such as `BLPOP`.
pub(super) struct Attempt {
    pub(super) reply: Reply,
    pub(super) commit: Option<Commit>,
    begun: Instant,
    waited: Waited,
    /// Pushes the popped elements back if it is dropped. Present while this attempt at a blocking pop may
    /// have removed elements that the client has not received.
    pub(super) guard: Option<PopGuard>,
}

/// The event that wakes a blocked client.
enum Event {
    /// The client should try its keys again.
    Retry,
    /// The wait is over. The client gets this reply unless it has received elements.
    Over(Reply),
    /// The client has disconnected, or the server is stopping.
    Gone,
}

/// How the wait of a blocked client has ended.
enum Outcome {
    /// An execution of the command has produced the reply.
    Attempt(Attempt),
    /// The command was not executed, for example because it timed out.
    Reply(Reply),
}

/// The retry state of a blocked client.
pub(super) struct RetryState {
    /// The idempotency key of the next attempt. It is always set in a cluster, so that retrying a pop whose reply
    /// was lost returns that reply instead of popping again.
    id: Option<Bytes>,
    /// Whether the client chose the blocking command's idempotency key itself, with `CLIENT REQUESTID`.
    has_client_request_id: bool,
    /// Whether an attempt under the client's idempotency key got no reply, and so may still be executed.
    may_run_later: bool,
    /// Whether this is the first attempt at the blocking command, which reports errors that later attempts
    /// ignore.
    is_first: bool,
    /// The delay before the next attempt at the blocking command, set after a temporary failure or if
    /// its stream will expire.
    pause: Option<Duration>,
    /// The retryable error, such as `TRYAGAIN`, of the last attempt at a blocking command. It is kept only if
    /// the client chose the idempotency key, and is returned instead of nil if the command times out.
    refusal: Option<Reply>,
    /// Whether the blocked client is retrying its command without having been notified of a write to its
    /// keys.
    is_unprompted: bool,
    /// Since when a pop has passed over its later keys, to wait for its turn at an earlier one that has elements.
    yields_since: Option<Instant>,
    /// The indexes of the keys in which the latest attempt has seen elements, but did not have its turn.
    filled_keys: Vec<usize>,
    /// The time until which a new blocking command ignores that its client has closed the connection (see
    /// [`HALF_CLOSE_GRACE`]); `None` once every key has been tried.
    grace_until: Option<Instant>,
}

impl From<DeliveredReply> for Attempt {
    fn from(DeliveredReply { reply, commit, begun }: DeliveredReply) -> Attempt {
        Attempt { reply, commit, begun, waited: Waited::default(), guard: None }
    }
}

impl Attempt {
    fn is_nil(&self) -> bool {
        matches!(self.reply, Reply::Nil | Reply::NilArray)
    }

    fn code(&self) -> Code {
        self.reply.error().map_or(Code::Other, ErrorReply::code)
    }
}

impl Pipeline {
    /// Executes a command that may block, such as `BLPOP` or `XREAD`. If it has to block and `may_defer` is set, the
    /// wait is deferred to [`wait_deferred`](Pipeline::wait_deferred), after the input buffer has been freed.
    pub(super) async fn pop_or_wait(
        &mut self,
        request: Request<'_>,
        may_defer: bool,
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        self.session.client.facts.lock().last_command = request.spec.name;

        let call = BlockingCall::parse(request.spec, request.args);
        let (Ok(call), None) = (call, &self.refusal) else {
            // The arguments are invalid, or the pipeline was interrupted. Executing the command normally produces
            // the right error.
            return self.execute(&mut vec![request], wire).await;
        };

        // Only `XREAD` with the id `$` has ids that must first be replaced by that of the stream's last entry.
        if call.last_ids().is_empty() {
            return self.try_or_wait(request, &call, may_defer, wire).await;
        }

        let words = match self.resolve_last_ids(request, &call, wire).await? {
            Ok(words) => words,
            Err(error) => return self.answer(error, wire).await,
        };
        let words: Vec<&[u8]> = words.iter().map(Bytes::as_ref).collect();
        let request = Request { args: Args::new(&words), ..request };

        match BlockingCall::parse(request.spec, request.args) {
            Ok(call) => self.try_or_wait(request, &call, may_defer, wire).await,
            Err(error) => self.answer(Reply::Error(error), wire).await,
        }
    }

    /// Executes a blocking command at once unless other clients already wait for its keys, and waits for elements if
    /// that gives no final reply. With `may_defer`, the wait is only stored in `self.waiting`, for the caller to run
    /// later.
    async fn try_or_wait(
        &mut self,
        request: Request<'_>,
        call: &BlockingCall<'_>,
        may_defer: bool,
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        let until = call.timeout.and_then(|timeout| time::now().checked_add(timeout));
        let mut tries = self.new_retry_state(request);

        // A command with a client's idempotency key may be a retry, which must get its original reply even if
        // other clients are blocked on the key by now.
        if tries.has_client_request_id
            || self.shared().wait_queues.is_free(&wait_kind(request.namespace, call), call.keys)
        {
            let attempt = match self.attempt(request, &mut tries, wire).await {
                Err(error) if error.kind() == CLIENT_GONE => return self.close_without_reply(),
                attempt => attempt?,
            };

            let must_wait = attempt.is_nil() || self.may_succeed_later(request, &attempt);
            if !must_wait {
                return self.reply_with(request, attempt, &tries, wire).await;
            }
            // The grace period, in which a closed connection is ignored, ends once every key has been tried.
            tries.grace_until = None;
        }

        // Copy the arguments, so that the connection needs no input buffer while it waits.
        let words = request.args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let command = BlockedCommand { spec: request.spec, namespace: request.namespace, words };
        let waiting = PendingWait { command: Arc::new(command), tries, until };

        if may_defer {
            self.waiting = Some(Box::new(waiting));
            return Ok(());
        }
        self.wait_for_elements(waiting, wire).await
    }

    /// If the received input ended with a blocking command such as `BLPOP` that found no elements, waits
    /// until that command completes.
    pub(super) async fn wait_deferred(&mut self, wire: &mut ClientSocket) -> io::Result<()> {
        let Some(waiting) = self.waiting.take() else { return Ok(()) };
        self.wait_for_elements(*waiting, wire).await
    }

    /// Returns the retry state for a new blocking command, which takes the client's idempotency key if it writes.
    /// Without one, a command in a strong namespace of a cluster gets a generated key, so that retrying a pop whose
    /// reply was lost does not pop again.
    pub(super) fn new_retry_state(&mut self, request: Request<'_>) -> RetryState {
        let client_request_id = self.session.node.request_id.take_if(|_| request.spec.is_write());
        let has_client_request_id = client_request_id.is_some();
        let shared = self.shared();
        let needs_id = shared.node.is_clustered() && request.namespace.mode() == Mode::Strong;
        let id = client_request_id.or_else(|| needs_id.then(|| shared.request_ids.make()));

        // For a grace period, the command is executed even if the client has closed its sending side, as `nc` does.
        // There is none if the command may have waited for long before it was read, because its client may have left
        // long ago. A cluster node can listen for seconds before it serves.
        let has_just_started =
            shared.node.is_clustered() && time::now() < shared.started + BACKLOG_READ_WITHIN;
        let grace_until = (!self.was_held_back && !has_just_started).then(|| time::now() + HALF_CLOSE_GRACE);

        RetryState {
            id,
            has_client_request_id,
            may_run_later: false,
            is_first: true,
            pause: None,
            refusal: None,
            is_unprompted: false,
            yields_since: None,
            filled_keys: Vec::new(),
            grace_until,
        }
    }

    /// Blocks until the command has its reply, even if its namespace is replaced in the meantime.
    async fn wait_for_elements(&mut self, wait: PendingWait, wire: &mut ClientSocket) -> io::Result<()> {
        let mut next = Some(wait);
        while let Some(wait) = next.take() {
            self.wait_in_namespace(wait, &mut next, wire).await?;
        }
        Ok(())
    }

    /// Queues the client for the keys of its blocking command, and retries the command whenever it is woken, until it
    /// has a reply, times out, is unblocked or disconnects. Between attempts the session may be parked, so that a
    /// connection that writes a key can execute the command. Sets `next` if the wait continues in a namespace that has
    /// replaced that of the command.
    async fn wait_in_namespace(
        &mut self,
        PendingWait { command, mut tries, until }: PendingWait,
        next: &mut Option<PendingWait>,
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        let words: Vec<&[u8]> = command.words.iter().map(Bytes::as_ref).collect();
        let args = Args::new(&words);
        let request = Request { namespace: command.namespace, spec: command.spec, args };
        let call = match BlockingCall::parse(command.spec, args) {
            Ok(call) => call,
            Err(error) => return self.answer(Reply::Error(error), wire).await,
        };
        // `XREADGROUP` first marks its consumer as seen, which fails if the stream or the group is missing.
        if let Some(error) = self.note_consumer(request, &call, wire).await? {
            return self.answer(error, wire).await;
        }

        // Send all earlier replies first, so that a client that does not read cannot be at the head of a wait
        // queue.
        self.flush(wire).await?;
        wire.finish().await?;

        let shared = Arc::clone(&self.session.shared);
        let client = Arc::clone(&self.session.client);
        let keys = call.keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
        let mut membership = match shared.wait_queues.join(&client, wait_kind(command.namespace, &call), keys)
        {
            Ok(membership) => membership,
            Err(error) => return self.answer(Reply::Error(error), wire).await,
        };
        let _overhead = Overhead::new(&shared.memory, BLOCKED_BYTES);
        shared.wait_queues.subscribe(&shared.node).await;

        let outcome = loop {
            let paused_until = self.session.paused_until(command.spec, args);
            let generation = shared.generation();
            // For each key, whether this client is next in its queue.
            let mut turns = membership.turns();
            if paused_until.is_none() {
                if let Some(command) = command.in_replacement(&shared.node) {
                    *next = Some(PendingWait { command: command.into(), tries, until });
                    return Ok(());
                }

                // The user may have lost permissions in the meantime.
                if let Err(error) = self.session.permit_again(command.spec, args) {
                    break Outcome::Reply(Reply::Error(error));
                }

                match self.try_keys(request, &call, &mut turns, &mut tries, until, wire).await {
                    Ok(None) => {}
                    Ok(Some(outcome)) => {
                        membership.note_served();
                        break outcome;
                    }
                    Err(error) if error.kind() == CLIENT_GONE => return self.close_without_reply(),
                    Err(error) => return Err(error),
                }

                // No write announces that a stream expires or a pending entry becomes idle, so `XREADGROUP` needs a
                // timer.
                if call.reader.is_some() && tries.pause.is_none() && membership.turns().contains(&true) {
                    tries.pause = reader_pause(&call, self.first_expiry(request, call.keys, wire).await?);
                }
                if tries.can_be_parked() {
                    self.park(&membership, &command, generation);
                }
            }

            membership.block(&turns, tries.filled_keys.drain(..));
            client.progress.activity.rest();
            let event = self.until_event(&membership, until, paused_until, &mut tries, wire).await;
            if matches!(event, Event::Gone) {
                return self.close_without_reply();
            }

            // Take back a parked session. A reply that another connection has produced in it overrides a timeout.
            if let Some((session, delivered)) = membership.waiter.unpark().await {
                self.session.node = session;
                if let Some(delivered) = delivered {
                    break Outcome::Attempt(delivered.into());
                }
            }
            if let Event::Over(reply) = event {
                break Outcome::Reply(tries.final_error().unwrap_or(reply));
            }
        };

        // Sending a long reply waits for the client to read it, which must not hold up the clients behind it.
        drop(membership);
        self.end_wait(request, outcome, &tries, wire).await
    }

    /// Gives up the session, so that a connection that writes one of the keys can execute the command in it. `generation`
    /// is the one under which the client's permissions were checked.
    fn park(&mut self, membership: &QueueMembership, command: &Arc<BlockedCommand>, generation: u64) {
        let session = std::mem::take(&mut self.session.node);
        let command = Arc::clone(command);
        let host = Arc::clone(&self.session.shared);
        membership.waiter.park(ParkedSession { command, session, host, generation });
    }

    /// Adds the reply of a command that has been blocked to the output, and records it in the statistics. A temporary
    /// error interrupts the rest of the pipeline.
    async fn end_wait(
        &mut self,
        request: Request<'_>,
        outcome: Outcome,
        tries: &RetryState,
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        match outcome {
            Outcome::Attempt(attempt) => self.reply_with(request, attempt, tries, wire).await,
            Outcome::Reply(reply) => {
                self.note_failure(&reply);
                // As in Redis, the time for which a command was blocked does not count as its duration.
                self.shared().command_stats.command(request.spec, &reply, Duration::ZERO);
                self.answer(reply, wire).await
            }
        }
    }

    /// Waits until the client should retry its keys or its wait is over. `until` is the command's deadline, and
    /// `paused_until` is the end of `CLIENT PAUSE`, if one is active. Without any event it retries after `tries.pause`
    /// or else `RETRY_EVERY`, in case the notification of a write was lost.
    async fn until_event(
        &self,
        membership: &QueueMembership,
        until: Option<Instant>,
        paused_until: Option<Instant>,
        tries: &mut RetryState,
        wire: &mut ClientSocket,
    ) -> Event {
        let shared = &self.session.shared;
        let client = &self.session.client;

        let pause = tries.pause.take().unwrap_or(RETRY_EVERY);
        // An unprompted retry is one after `RETRY_EVERY`. If it finds elements, it is counted as a late wake-up.
        tries.is_unprompted = false;
        // From now on, a client that has closed its sending side counts as gone.
        tries.grace_until = None;

        tokio::select! {
            biased;
            () = wire.until_ended() => Event::Gone,
            () = shared.shutdown.stopping() => Event::Gone,
            how = client.blocked.unblocked() => Event::Over(match how {
                Unblock::Timeout => Reply::NilArray,
                Unblock::Error => Reply::Error(ErrorReply::new(
                    "UNBLOCKED client unblocked via CLIENT UNBLOCK",
                )),
            }),
            () = timed_out(membership, until) => Event::Over(Reply::NilArray),
            () = shared.pause.wait(paused_until.unwrap_or_else(time::now)), if paused_until.is_some() => {
                Event::Retry
            }
            () = membership.waiter.woken(), if paused_until.is_none() => Event::Retry,
            () = sleep(pause) => {
                tries.is_unprompted = pause == RETRY_EVERY;
                Event::Retry
            }
        }
    }

    /// Closes the connection because the client has disconnected or the server is stopping.
    pub(super) fn close_without_reply(&mut self) -> io::Result<()> {
        self.close();
        Ok(())
    }

    /// Tries a blocking command on each key for which this client is next in the wait queue: on all at once if
    /// that is possible, and otherwise one by one. Returns `None` if the client keeps waiting.
    /// Only the first attempt reports an awaited key of the wrong type; later ones keep waiting, except for the reader
    /// of a consumer group (`call.reader`). A turn that is not used is cleared in `turns`, because its key may have elements.
    async fn try_keys(
        &mut self,
        request: Request<'_>,
        call: &BlockingCall<'_>,
        turns: &mut [bool],
        tries: &mut RetryState,
        until: Option<Instant>,
        wire: &mut ClientSocket,
    ) -> io::Result<Option<Outcome>> {
        let has_all_turns = turns.iter().all(|is_turn| *is_turn);
        let is_first = std::mem::replace(&mut tries.is_first, false);

        // As in Redis, `XREADGROUP` returns the entries of all its streams in one reply. It therefore reads them all as soon
        // as it is first in the wait queue of any of them.
        let may_try_all_keys = has_all_turns || (call.reader.is_some() && turns.contains(&true));

        if may_try_all_keys {
            let attempt = self.attempt(request, tries, wire).await?;
            let has_type_changed = attempt.code() == Code::WrongType && !is_first && call.reader.is_none();
            let needs_separate_tries = has_type_changed && call.keys.len() > 1;

            if !needs_separate_tries {
                // The client stays blocked if its key has changed to another type. Only a command with a
                // destination needs a second read to tell which of its keys caused the error.
                let has_destination =
                    has_type_changed && request.spec.keys_of(request.args).count() > call.keys.len();
                let is_ignored = has_type_changed
                    && (!has_destination || is_wrong_type(&self.length_of(request, call, 0, wire).await?));
                return Ok(self.outcome_of(attempt, is_ignored, request, tries));
            }
        }

        // A pop takes from the first key that has elements, so it needs the lengths of the keys before its last turn.
        let is_pop = matches!(call.value_type, ValueType::List | ValueType::SortedSet);
        let last_turn = if is_pop { turns.iter().rposition(|is_turn| *is_turn) } else { None };

        for (key_index, key) in call.keys.iter().enumerate() {
            if turns.get(key_index) == Some(&true) {
                let words = call.only(key);
                let request = Request { args: Args::new(&words), ..request };
                let attempt = self.attempt(request, tries, wire).await?;
                let is_ignored = attempt.code() == Code::WrongType && !is_first && call.reader.is_none();
                if let Some(outcome) = self.outcome_of(attempt, is_ignored, request, tries) {
                    return Ok(Some(outcome));
                }
                continue;
            }

            // Another client is ahead at this key. It is only inspected: for its type at first, or if it has priority.
            let has_priority = last_turn.is_some_and(|last_turn| key_index < last_turn);
            if !is_first && !has_priority {
                continue;
            }

            let length = self.length_of(request, call, key_index, wire).await?;
            if is_first && is_wrong_type(&length) {
                return Ok(Some(Outcome::Reply(length)));
            }

            // The clients that are ahead are served first, and may leave elements for this one. Whether a stream's entries
            // are new to the group only shows when the first reader tries again.
            let has_elements = matches!(length, Reply::Integer(1..));
            if has_elements {
                tries.filled_keys.push(key_index);
            }
            if has_elements && has_priority && tries.may_yield(until) {
                tries.pause = Some(PAUSE);
                for is_turn in turns.iter_mut().skip(key_index) {
                    *is_turn = false;
                }
                return Ok(None);
            }
        }

        tries.yields_since = None;
        Ok(None)
    }

    /// Returns whether an attempt has failed for a temporary reason. A `READONLY` error is temporary while the
    /// namespace is being switched or if it is writable again, but not once it has become a standby.
    fn may_succeed_later(&self, request: Request<'_>, attempt: &Attempt) -> bool {
        let node = &self.shared().node;
        let namespace = node.current(request.namespace);
        retryable_errors::is_retryable(&attempt.reply)
            && (attempt.code() != Code::ReadOnly
                || node.delays_writes(namespace)
                || node.is_writable(namespace))
    }

    /// Returns the outcome if `attempt` ends the wait. The client keeps waiting after a temporary error, after nil, and
    /// if `is_ignored` is set, as it is for a key that has changed its type. A temporary error also schedules an early
    /// retry.
    fn outcome_of(
        &self,
        attempt: Attempt,
        is_ignored: bool,
        request: Request<'_>,
        tries: &mut RetryState,
    ) -> Option<Outcome> {
        if self.may_succeed_later(request, &attempt) {
            tries.pause = Some(PAUSE);
            return None;
        }

        if is_ignored || attempt.is_nil() {
            return None;
        }

        // A wake-up is late if only the periodic retry has ended the wait, and no notification of the write.
        counters::add(&self.shared().counters.late_wakeups, usize::from(tries.is_unprompted));
        Some(Outcome::Attempt(attempt))
    }

    /// Returns the number of elements of the key at `key_index`, or the `WRONGTYPE` error if it holds a different type
    /// than the command waits for.
    async fn length_of(
        &mut self,
        request: Request<'_>,
        call: &BlockingCall<'_>,
        key_index: usize,
        wire: &mut ClientSocket,
    ) -> io::Result<Reply> {
        let name = match call.value_type {
            ValueType::List => &b"LLEN"[..],
            ValueType::SortedSet => b"ZCARD",
            _ => b"XLEN",
        };
        let (Some(spec), Some(key)) = (lookup(name), call.keys.get(key_index)) else { return Ok(Reply::Nil) };

        let words = [name, key];
        let request = Request { spec, args: Args::new(&words), ..request };
        let attempt = self.run_one(request, wire).await?;
        Ok(attempt.reply)
    }

    /// Executes a blocking command once, without waiting for elements, under the idempotency key in `tries`. The result
    /// may hold a guard that pushes popped elements back unless they are delivered. Fails with [`CLIENT_GONE`] if the
    /// client has disconnected.
    pub(super) async fn attempt(
        &mut self,
        request: Request<'_>,
        tries: &mut RetryState,
        wire: &mut ClientSocket,
    ) -> io::Result<Attempt> {
        // During its grace period, a new command is executed even if the client has closed its sending side.
        if tries.grace_until.is_none() && wire.has_ended().await {
            return Err(CLIENT_GONE.into());
        }

        // The guard cancels the attempt, or pushes its elements back, if the client never receives them. It is
        // not needed if the client chose the idempotency key, because that client can fetch the elements by
        // repeating the command.
        let generated_id = tries.id.as_ref().filter(|_| !tries.has_client_request_id);
        let shared = &self.session.shared;
        let consistency = self.session.node.consistency;
        let guard = generated_id.and_then(|id| PopGuard::new(shared, request, id, consistency));
        let abandon_from =
            (!tries.has_client_request_id).then(|| tries.grace_until.unwrap_or_else(time::now));

        // The session may hold a client's id that a blocking read has left for the next write. It is restored below.
        let unused_id = std::mem::replace(&mut self.session.node.request_id, tries.id.clone());
        // For client-side caching, the keys are registered before the execution and confirmed after it.
        self.session.note_reads(&[request], self.output.is_publishing());
        let attempt = self.run_or_abandon(request, abandon_from, wire).await;
        self.session.confirm_reads();
        self.session.node.request_id = unused_id;
        let mut attempt = attempt?;

        // The request was forwarded to another node, whose reply did not arrive.
        if self.session.node.has_lost_answer() {
            if tries.has_client_request_id {
                tries.may_run_later = request.spec.is_write();
            } else {
                // The node has cancelled the idempotency key, unless the attempt has elements.
                tries.id = Some(self.shared().request_ids.make());
            }
            self.invalidate_after_lost_reply();
        }

        // If the command times out, such a client gets this error rather than nil.
        let keeps_refusal = tries.has_client_request_id && retryable_errors::is_retryable(&attempt.reply);
        tries.refusal = keeps_refusal.then(|| attempt.reply.clone());

        // The guard stays armed only if elements may have been popped.
        let is_refused = attempt.reply.is_error() && !pop_guard::is_unknown(&attempt.reply);
        match guard {
            Some(guard) if attempt.is_nil() || is_refused => guard.disarm(),
            guard => attempt.guard = guard,
        }
        Ok(attempt)
    }

    /// Executes one request without adding its reply to the output.
    pub(super) async fn run_one(
        &mut self,
        request: Request<'_>,
        wire: &mut ClientSocket,
    ) -> io::Result<Attempt> {
        self.run_or_abandon(request, None, wire).await
    }

    /// Executes one request without adding its reply to the output. From the time `abandon_from` on, if there is one,
    /// it stops waiting for other nodes when the client disconnects, and fails with [`CLIENT_GONE`].
    async fn run_or_abandon(
        &mut self,
        request: Request<'_>,
        abandon_from: Option<Instant>,
        wire: &mut ClientSocket,
    ) -> io::Result<Attempt> {
        self.session.client.progress.begin(request.spec);
        let shared = Arc::clone(&self.session.shared);
        let begun = time::now();
        let mut caller = ConnectionCaller::new(self, wire);
        caller.abandon_from = abandon_from;

        let (mut replies, commit) = shared.node.run(&mut caller, &[request]).await?;
        let reply = replies.pop().unwrap_or(Reply::Nil);
        Ok(Attempt { reply, commit, begun, waited: caller.waited(), guard: None })
    }

    /// Adds the reply of a blocking command's final attempt to the connection's output. If the command is a write, a
    /// temporary error also interrupts the rest of the pipeline.
    async fn reply_with(
        &mut self,
        request: Request<'_>,
        mut attempt: Attempt,
        tries: &RetryState,
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        if request.spec.is_write() {
            self.note_failure(&attempt.reply);
        }

        // If the reply is an error such as `UNKNOWN`, the client gets no elements. Drop the guard in that
        // case, which pushes back any elements that the pop removed.
        if attempt.reply.is_error() {
            attempt.guard = None;
        }

        self.replies.push(std::mem::replace(&mut attempt.reply, Reply::Nil));
        self.deliver(&[request], attempt, tries, wire).await
    }

    /// Adds the collected replies, which `attempt` got for `requests`, to the connection's output. It also records
    /// their statistics and disarms the guard of the attempt, so that the popped elements are not pushed back.
    pub(super) async fn deliver(
        &mut self,
        requests: &[Request<'_>],
        attempt: Attempt,
        tries: &RetryState,
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        // Under an idempotency key, even a generated one, the reply may be the stored one of an earlier attempt.
        let has_request_id = tries.id.is_some();
        self.filter_and_record(requests, attempt.begun, attempt.waited, has_request_id);

        self.reserve_reply(wire).await?;
        let bytes = self.append(requests, attempt.commit);
        if !requests.is_empty() {
            self.adapt_chunk(bytes, requests.len());
        }

        if let Some(guard) = attempt.guard {
            guard.disarm();
        }
        self.send_if_long(wire).await
    }
}

/// Completes when a blocked command may time out. Nil says that its keys are empty, so beyond its deadline, `until`, it
/// keeps waiting for its turn for as long as the clients ahead of it get elements.
async fn timed_out(membership: &QueueMembership, until: Option<Instant>) {
    let Some(until) = until else { return std::future::pending().await };
    sleep_until(until).await;

    // Nil is correct as soon as each key has been found empty after the deadline, even if it gets elements again later.
    let due_at = time::now();
    while membership.is_advancing_since(due_at) {
        sleep(PAUSE).await;
    }
}

/// Returns when a blocked `XREADGROUP` must try again for a reason that no write announces: it fails when its
/// stream expires, and with `CLAIM` it succeeds when a pending entry has been idle long enough.
fn reader_pause(call: &BlockingCall<'_>, until_expiry: Option<Duration>) -> Option<Duration> {
    let until_claim = call.claim_idle.map(|idle| (idle / 10).min(CLAIM_EVERY_MAX));
    until_expiry.into_iter().chain(until_claim).min().map(|pause| pause.clamp(PAUSE, RETRY_EVERY))
}

/// Returns the kind of wait queue that a blocking command joins: its namespace, the type of collection that
/// it waits for, and its consumer group, if any.
pub(super) fn wait_kind(namespace: NamespaceId, call: &BlockingCall<'_>) -> WaitKind {
    let group = call.reader.map(|[group, _]| Bytes::copy_from_slice(group));
    WaitKind { namespace, value_type: call.value_type, group, claim_idle: call.claim_idle }
}

impl RetryState {
    /// Returns the error that replaces the reply after a timeout or `CLIENT UNBLOCK`, if nil would wrongly suggest
    /// that nothing was popped under the client's idempotency key.
    fn final_error(&mut self) -> Option<Reply> {
        let unknown =
            "UNKNOWN an attempt got no reply and may still be executed: repeat it with the same request id";
        let refusal = self.refusal.take();
        if self.may_run_later { Some(Reply::Error(ErrorReply::new(unknown))) } else { refusal }
    }

    /// Returns whether a pop may keep waiting for its turn at an earlier key. The client that is ahead may be stalled, and
    /// the later keys must be tried before the command's deadline, `until`.
    fn may_yield(&mut self, until: Option<Instant>) -> bool {
        let now = time::now();
        let since = *self.yields_since.get_or_insert(now);
        now < since + YIELD_MAX && until.is_none_or(|until| now + 2 * PAUSE < until)
    }

    /// Returns whether a connection that writes one of the awaited keys may execute the blocked command on
    /// this client's behalf.
    fn can_be_parked(&self) -> bool {
        self.id.is_none() && self.pause.is_none()
    }
}

fn is_wrong_type(reply: &Reply) -> bool {
    reply.error().is_some_and(|error| error.code() == Code::WrongType)
}

//! Blocking commands such as `BLPOP`, which wait until a list or sorted set has elements or a stream has new
//! entries.
//!
//! A blocked command is executed again when its client is first in the queue and a key was written, either by
//! the client itself or [on its behalf](crate::waiter). A pop is therefore an ordinary write: it is committed
//! and replicated, and its reply is sent once it is durable.

use super::pipeline::Pipeline;
use super::repeats;
use super::wire::Wire;
use crate::counters;
use crate::pop_guard::{self, PopGuard};
use crate::time;
use crate::wait_queues::{Kind, Place, Unblock};
use crate::waiter::{Handed, Lent, WaitingCommand};
use bytes::Bytes;
use kvorum_model::{Args, BlockingCall, ErrorReply, Reply, TAG_LIST, TAG_SORTED_SET, lookup};
use kvorum_node::{Commit, NamespaceId, Request, Waited};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The interval at which the first client of a queue retries without being notified of a write. A node
/// failure or a broken connection can lose the notification.
const RETRY_EVERY: Duration = Duration::from_secs(5);

/// The pause after a pop that was definitely not executed because its shard has no leader or no capacity.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a new command ignores the end of its connection. A client such as `echo BRPOP … | nc` closes its
/// sending side at once, but still reads the reply if there is an element.
const HALF_CLOSE_GRACE: Duration = Duration::from_millis(250);

/// The kind of error with which an attempt reports that its client has gone.
const CLIENT_GONE: io::ErrorKind = io::ErrorKind::ConnectionAborted;

/// A blocked command with an owned copy of its arguments, so that the connection needs no input buffer while
/// it waits.
pub(super) struct Waiting {
    command: Arc<WaitingCommand>,
    tries: Tries,
    until: Option<Instant>,
}

/// The result of one execution of the command.
pub(super) struct Attempt {
    pub(super) reply: Reply,
    pub(super) commit: Option<Commit>,
    begun: Instant,
    waited: Waited,
    /// Present while the attempt may have removed elements that the client has not received.
    guard: Option<PopGuard>,
}

/// The event that wakes a blocked client.
enum Event {
    /// The client should try its keys again.
    Call,
    /// The wait is over. The client gets this reply unless it has received elements.
    Over(Reply),
    /// The client has disconnected, or the server is stopping.
    Gone,
}

/// The retry state of a blocked client.
pub(super) struct Tries {
    /// The idempotency key of the attempts. It is always set in a cluster, so that retrying a pop whose reply
    /// was lost returns that reply instead of popping again.
    id: Option<Bytes>,
    /// Whether the client has chosen the idempotency key.
    is_named: bool,
    /// Whether each key is tried separately, because the keys are in different shards.
    is_apart: bool,
    /// Whether this is the first attempt, which reports errors that later attempts ignore.
    is_first: bool,
    /// The delay before the next attempt, set after a temporary failure.
    pause: Option<Duration>,
    /// The error of the last attempt under the client's own key, if that attempt was refused.
    refusal: Option<Reply>,
    /// Whether the client is retrying without having been notified of a write.
    is_late: bool,
    /// The end of [`HALF_CLOSE_GRACE`]; `None` once every key has been tried.
    grace_until: Option<Instant>,
}

impl From<Handed> for Attempt {
    fn from(Handed { reply, commit, begun }: Handed) -> Attempt {
        Attempt { reply, commit, begun, waited: Waited::default(), guard: None }
    }
}

impl Attempt {
    fn is_nil(&self) -> bool {
        matches!(self.reply, Reply::Nil | Reply::NilArray)
    }

    fn code(&self) -> &str {
        self.reply.error().map_or("", ErrorReply::code)
    }
}

impl Pipeline {
    /// Executes a command that may block. If it has to block and `may_defer` is set, the wait is deferred to
    /// [`wait_deferred`](Pipeline::wait_deferred), after the input buffer has been freed.
    pub(super) async fn pop_or_wait(
        &mut self,
        request: Request<'_>,
        may_defer: bool,
        wire: &mut Wire,
    ) -> io::Result<()> {
        self.session.client.facts.lock().last_command = request.spec.name;
        let Ok(call) = BlockingCall::parse(request.spec, request.args) else {
            // Let the command itself produce the error reply.
            return self.execute(&mut vec![request], wire).await;
        };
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

    async fn try_or_wait(
        &mut self,
        request: Request<'_>,
        call: &BlockingCall<'_>,
        may_defer: bool,
        wire: &mut Wire,
    ) -> io::Result<()> {
        let until = call.timeout.and_then(|timeout| time::now().checked_add(timeout));
        let mut tries = self.tries();
        // A retry must get its first outcome, even if other clients wait for the key by now.
        if tries.is_named || self.shared().wait_queues.is_free(&kind(request.namespace, call), call.keys) {
            let attempt = match self.attempt(request, &mut tries, wire).await {
                Err(error) if error.kind() == CLIENT_GONE => return self.leave(),
                attempt => attempt?,
            };
            let waits = attempt.is_nil()
                || repeats::is_repeated(&attempt.reply)
                || tries.is_apart_after(&attempt, call);
            if !waits {
                return self.settle(request, attempt, &tries, wire).await;
            }
            if !tries.is_apart {
                tries.grace_until = None;
            }
        }
        let words = request.args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let command = WaitingCommand { spec: request.spec, namespace: request.namespace, words };
        let waiting = Waiting { command: Arc::new(command), tries, until };
        if may_defer {
            // `tries` keeps the idempotency key: if the first attempt is executed late, the next one returns
            // the elements that it popped.
            self.waiting = Some(Box::new(waiting));
            return Ok(());
        }
        self.wait_for_elements(waiting, wire).await
    }

    /// Waits for the elements that the last command of the input needs, if it has to wait.
    pub(super) async fn wait_deferred(&mut self, wire: &mut Wire) -> io::Result<()> {
        let Some(waiting) = self.waiting.take() else { return Ok(()) };
        self.wait_for_elements(*waiting, wire).await
    }

    fn tries(&mut self) -> Tries {
        let named = self.session.node.request_id.take();
        let is_named = named.is_some();
        let shared = self.shared();
        let id = named.or_else(|| shared.node.is_clustered().then(|| shared.request_ids.make()));
        let grace_until = Some(time::now() + HALF_CLOSE_GRACE);
        Tries {
            id,
            is_named,
            is_apart: false,
            is_first: true,
            pause: None,
            refusal: None,
            is_late: false,
            grace_until,
        }
    }

    async fn wait_for_elements(
        &mut self,
        Waiting { command, mut tries, until }: Waiting,
        wire: &mut Wire,
    ) -> io::Result<()> {
        let words: Vec<&[u8]> = command.words.iter().map(Bytes::as_ref).collect();
        let args = Args::new(&words);
        let request = Request { namespace: command.namespace, spec: command.spec, args };
        let call = match BlockingCall::parse(command.spec, args) {
            Ok(call) => call,
            Err(error) => return self.answer(Reply::Error(error), wire).await,
        };
        if let Some(error) = self.note_consumer(request, &call, wire).await? {
            return self.answer(error, wire).await;
        }
        // A client that does not read must not be the first in a queue.
        self.flush(wire).await?;
        wire.finish().await?;
        let (shared, client) = (Arc::clone(&self.session.shared), Arc::clone(&self.session.client));
        let keys = call.keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
        let mut place = match shared.wait_queues.join(&client, kind(command.namespace, &call), keys) {
            Ok(place) => place,
            Err(error) => return self.answer(Reply::Error(error), wire).await,
        };
        shared.wait_queues.subscribe(&shared.node).await;
        let reply = loop {
            let (paused, generation) = (self.session.is_held_until(command.spec), shared.generation());
            if paused.is_none() {
                // The user may have lost permissions in the meantime.
                if let Err(error) = self.session.permit_again(command.spec, args) {
                    let refusal = Reply::Error(error);
                    shared.tally.failed(&refusal);
                    break refusal;
                }
                match self.try_keys(request, &call, &place, &mut tries, wire).await {
                    Ok(false) => {}
                    Err(error) if error.kind() == CLIENT_GONE => return self.leave(),
                    answered => return answered.map(drop),
                }
                if tries.may_be_left() {
                    let session = std::mem::take(&mut self.session.node);
                    let (command, host) = (Arc::clone(&command), Arc::clone(&shared) as _);
                    place.waiter.lend(Lent { command, session, host, generation });
                }
            }
            place.block();
            let event = self.until_event(&place, (until, paused), &mut tries, wire).await;
            if matches!(event, Event::Gone) {
                return self.leave();
            }
            if let Some((session, handed)) = place.waiter.take_back().await {
                self.session.node = session;
                if let Some(handed) = handed {
                    return self.settle(request, handed.into(), &tries, wire).await;
                }
            }
            if let Event::Over(reply) = event {
                // Prefer the last error: nil would wrongly suggest to a retrying client that its earlier
                // attempt popped nothing.
                break tries.refusal.take().unwrap_or(reply);
            }
        };
        drop(place);
        self.answer(reply, wire).await
    }

    /// Waits until the client should retry its keys or its wait is over. `until` is the command's deadline,
    /// and `paused` is the end of `CLIENT PAUSE`, if one is active.
    async fn until_event(
        &self,
        place: &Place,
        (until, paused): (Option<Instant>, Option<Instant>),
        tries: &mut Tries,
        wire: &mut Wire,
    ) -> Event {
        let (shared, client) = (&self.session.shared, &self.session.client);
        let end = async |until: Option<Instant>| match until {
            Some(until) => sleep_until(until).await,
            None => std::future::pending().await,
        };
        let pause = tries.pause.take().unwrap_or(RETRY_EVERY);
        (tries.is_late, tries.grace_until) = (false, None);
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
            () = end(until) => Event::Over(Reply::NilArray),
            () = shared.pause.wait(paused.unwrap_or_else(time::now)), if paused.is_some() => Event::Call,
            () = place.waiter.woken(), if paused.is_none() => Event::Call,
            () = sleep(pause) => {
                tries.is_late = pause == RETRY_EVERY;
                Event::Call
            }
        }
    }

    /// Closes the connection because the client has disconnected or the server is stopping.
    fn leave(&mut self) -> io::Result<()> {
        self.close();
        Ok(())
    }

    /// Tries the keys for which it is the client's turn. Returns whether the client got a reply.
    async fn try_keys(
        &mut self,
        request: Request<'_>,
        call: &BlockingCall<'_>,
        place: &Place,
        tries: &mut Tries,
        wire: &mut Wire,
    ) -> io::Result<bool> {
        let turns = place.turns();
        let is_first = std::mem::replace(&mut tries.is_first, false);
        if !tries.is_apart && turns.iter().all(|is_turn| *is_turn) {
            let attempt = self.attempt(request, tries, wire).await?;
            let is_wrong = attempt.code() == "WRONGTYPE" && !is_first && call.reader.is_none();
            if !(tries.is_apart_after(&attempt, call) || is_wrong && call.keys.len() > 1) {
                // The client stays blocked if its key has changed to another type.
                let is_ignored = is_wrong && self.wrong_type(request, call, 0, wire).await?.is_some();
                return self.settle_unless(is_ignored, request, attempt, tries, wire).await;
            }
        }
        for (at, (key, is_turn)) in call.keys.iter().zip(turns).enumerate() {
            if is_turn {
                let words = call.only(key);
                let request = Request { args: Args::new(&words), ..request };
                let attempt = self.attempt(request, tries, wire).await?;
                let is_ignored = attempt.code() == "WRONGTYPE" && !is_first && call.reader.is_none();
                if self.settle_unless(is_ignored, request, attempt, tries, wire).await? {
                    return Ok(true);
                }
            } else if is_first && let Some(error) = self.wrong_type(request, call, at, wire).await? {
                self.answer(error, wire).await?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Replies to the client unless it has to keep waiting. Returns whether it replied.
    async fn settle_unless(
        &mut self,
        is_ignored: bool,
        request: Request<'_>,
        attempt: Attempt,
        tries: &mut Tries,
        wire: &mut Wire,
    ) -> io::Result<bool> {
        if repeats::is_repeated(&attempt.reply) {
            tries.pause = Some(PAUSE);
            return Ok(false);
        }
        if is_ignored || attempt.is_nil() {
            return Ok(false);
        }
        counters::add(&self.shared().counters.late_wakeups, usize::from(tries.is_late));
        self.settle(request, attempt, tries, wire).await?;
        Ok(true)
    }

    /// Returns the `WRONGTYPE` error if the key at index `at` holds a different type than the command waits
    /// for.
    async fn wrong_type(
        &mut self,
        request: Request<'_>,
        call: &BlockingCall<'_>,
        at: usize,
        wire: &mut Wire,
    ) -> io::Result<Option<Reply>> {
        let name = match call.tag {
            TAG_LIST => &b"LLEN"[..],
            TAG_SORTED_SET => b"ZCARD",
            _ => b"XLEN",
        };
        let (Some(spec), Some(key)) = (lookup(name), call.keys.get(at)) else { return Ok(None) };
        let words = [name, key];
        let request = Request { spec, args: Args::new(&words), ..request };
        let attempt = self.run_one(request, wire).await?;
        Ok((attempt.code() == "WRONGTYPE").then_some(attempt.reply))
    }

    /// Executes the command once. Fails with [`CLIENT_GONE`] if the client has disconnected.
    async fn attempt(
        &mut self,
        request: Request<'_>,
        tries: &mut Tries,
        wire: &mut Wire,
    ) -> io::Result<Attempt> {
        if tries.grace_until.is_none() && has_ended(wire).await {
            return Err(CLIENT_GONE.into());
        }
        // A client that chose the request id can fetch the elements by repeating the command.
        let own_id = tries.id.as_ref().filter(|_| !tries.is_named);
        let (shared, consistency) = (&self.session.shared, self.session.node.consistency);
        let guard = own_id.and_then(|id| PopGuard::new(shared, request, id, consistency));
        let abandon_from = guard.as_ref().map(|_| tries.grace_until.unwrap_or_else(time::now));
        self.session.node.request_id.clone_from(&tries.id);
        let attempt = self.run_or_abandon(request, abandon_from, wire).await;
        self.session.node.request_id = None;
        let mut attempt = attempt?;
        tries.refusal =
            (tries.is_named && repeats::is_repeated(&attempt.reply)).then(|| attempt.reply.clone());
        let is_refused = attempt.reply.is_error() && !pop_guard::is_unknown(&attempt.reply);
        match guard {
            Some(guard) if attempt.is_nil() || is_refused => guard.disarm(),
            guard => attempt.guard = guard,
        }
        Ok(attempt)
    }

    /// Executes one request without adding its reply to the output.
    pub(super) async fn run_one(&mut self, request: Request<'_>, wire: &mut Wire) -> io::Result<Attempt> {
        self.run_or_abandon(request, None, wire).await
    }

    /// Like [`run_one`](Pipeline::run_one), but from `abandon_from` on it stops waiting for other nodes when
    /// the client disconnects, and fails with [`CLIENT_GONE`].
    async fn run_or_abandon(
        &mut self,
        request: Request<'_>,
        abandon_from: Option<Instant>,
        wire: &mut Wire,
    ) -> io::Result<Attempt> {
        let (requests, begun, mut read_for) = ([request], time::now(), Duration::ZERO);
        let mut replies = Vec::with_capacity(1);
        loop {
            let (shared, session) = (&self.session.shared, &mut self.session.node);
            let progress = shared.node.execute(session, &requests, &mut replies);
            if progress.elsewhere && replies.is_empty() {
                replies = tokio::select! {
                    biased;
                    () = until_gone(wire, abandon_from) => return Err(CLIENT_GONE.into()),
                    replies = shared.node.serve(session, &requests) => replies,
                };
            }
            if let Some(reply) = replies.pop() {
                let mut waited = self.session.node.waited();
                waited.disk += read_for;
                return Ok(Attempt { reply, commit: progress.commit, begun, waited, guard: None });
            }
            if let Some(prefetch) = progress.blocked {
                let (fetched, took) = self.fetch(prefetch, wire).await?;
                read_for += took;
                self.session.node.resume(fetched);
            }
        }
    }

    /// Adds the reply to the output.
    async fn settle(
        &mut self,
        request: Request<'_>,
        attempt: Attempt,
        tries: &Tries,
        wire: &mut Wire,
    ) -> io::Result<()> {
        self.note_lost_answer();
        // The client gets no elements with `UNKNOWN`, so dropping the guard restores any that were removed.
        let guard = attempt.guard.filter(|_| !attempt.reply.is_error());
        self.replies.push(attempt.reply);
        self.count(&[request], attempt.begun, attempt.waited, tries.id.is_some());
        self.reserve_reply(wire).await?;
        self.append(&[request], attempt.commit);
        if let Some(guard) = guard {
            guard.disarm();
        }
        self.send_if_long(wire).await
    }
}

/// Whether the client is already known to have closed its side of the connection.
async fn has_ended(wire: &mut Wire) -> bool {
    tokio::select! {
        biased;
        () = wire.until_ended() => true,
        () = std::future::ready(()) => false,
    }
}

/// Resolves when the client has closed its side of the connection, but not before `from`. Never resolves if
/// `from` is `None`.
async fn until_gone(wire: &mut Wire, from: Option<Instant>) {
    match from {
        None => return std::future::pending().await,
        Some(from) if from > time::now() => sleep_until(from).await,
        Some(_) => {}
    }
    wire.until_ended().await;
}

/// Returns the kind of wait queue for a call.
fn kind(namespace: NamespaceId, call: &BlockingCall<'_>) -> Kind {
    let group = call.reader.map(|[group, _]| Bytes::copy_from_slice(group));
    Kind { namespace, tag: call.tag, group }
}

impl Tries {
    /// Returns whether other connections may execute the command on the client's behalf.
    fn may_be_left(&self) -> bool {
        self.id.is_none() && !self.is_apart && self.pause.is_none()
    }

    /// Switches to trying each key separately if `attempt` shows that the keys are in different shards, and
    /// returns whether that mode is on. The switch is not made under a client-chosen idempotency key, because
    /// the client's retry could pop a different key.
    fn is_apart_after(&mut self, attempt: &Attempt, call: &BlockingCall<'_>) -> bool {
        self.is_apart |= attempt.code() == "CROSSSLOT" && call.keys.len() > 1 && !self.is_named;
        self.is_apart
    }
}

//! Executes commands for HTTP requests.

use super::answer::Answer;
use super::text::text;
use super::trace;
use crate::memory::{Account, Reservation};
use crate::reading;
use crate::session;
use crate::shared::Shared;
use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderValue, RETRY_AFTER};
use kvorum_model::{Args, Cause, ErrorReply, Publication, Reply, resolve};
use kvorum_node::{
    Commit, Consistency, Fetched, Mode, NamespaceId, Outcome, Prefetch, Request, Served, Session, Waited,
    Watched,
};
use serde_json::json;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The options for executing commands.
#[derive(Clone, Copy)]
pub(super) struct Job<'j> {
    pub(super) namespace: NamespaceId,
    pub(super) consistency: Consistency,
    /// Whether the commands form a transaction.
    pub(super) atomic: bool,
    /// The idempotency key of the request.
    pub(super) request_id: Option<&'j [u8]>,
    /// Whether a write without a key may get an automatic one when it is forwarded.
    pub(super) assigns_ids: bool,
    /// The rules that scripts obey; `None`: they may do everything.
    pub(super) rules: Option<&'j Bytes>,
    /// Versions that keys must have; only for transactions.
    pub(super) expected: &'j [(&'j [u8], u64)],
}

impl Job<'_> {
    /// Commands that are executed one after the other.
    pub(super) fn in_order(namespace: NamespaceId, consistency: Consistency) -> Job<'static> {
        Job {
            namespace,
            consistency,
            atomic: false,
            request_id: None,
            assigns_ids: true,
            rules: None,
            expected: &[],
        }
    }

    /// Commands that are executed as a transaction.
    pub(super) fn as_one(namespace: NamespaceId, consistency: Consistency) -> Job<'static> {
        Job { atomic: true, ..Job::in_order(namespace, consistency) }
    }
}

/// The idempotency key of a request.
pub(super) fn request_id(headers: &HeaderMap) -> Result<Option<&[u8]>, Answer> {
    let Some(id) = headers.get("idempotency-key").map(HeaderValue::as_bytes) else { return Ok(None) };
    if session::request_id(id).is_none() {
        let text = format!("Idempotency-Key has 1 to {} bytes", session::REQUEST_ID_BYTES_MAX);
        return Err(Answer::text(StatusCode::BAD_REQUEST, text));
    }
    Ok(Some(id))
}

/// Runs one command and waits until its reply may be sent.
pub(super) async fn run_one(shared: &Shared, job: Job<'_>, words: &[&[u8]]) -> Result<Reply, Answer> {
    let replies = run(shared, job, &[words]).await?.unwrap_or_default();
    replies.into_iter().next().ok_or_else(|| unexpected(&Reply::Nil))
}

/// Runs a command on behalf of the server itself. Returns its reply, or `None` if it failed.
pub(crate) async fn run_own(shared: &Shared, namespace: NamespaceId, words: &[&[u8]]) -> Option<Reply> {
    // No client waits for the outcome, so save the automatic idempotency keys for clients.
    let job = Job { assigns_ids: false, ..Job::in_order(namespace, Consistency::default()) };
    run_one(shared, job, words).await.ok().filter(|reply| !reply.is_error())
}

/// Runs commands and waits until their replies may be sent. `None`: nothing was executed, because a
/// key does not have the expected version.
pub(super) async fn run(
    shared: &Shared,
    job: Job<'_>,
    commands: &[&[&[u8]]],
) -> Result<Option<Vec<Reply>>, Answer> {
    let mut requests = Vec::with_capacity(commands.len());
    for words in commands {
        let args = Args::new(words);
        let spec = resolve(args).map_err(|error| unexpected(&Reply::Error(error)))?;
        requests.push(Request { namespace: job.namespace, spec, args });
    }
    let executed = execute(shared, job, &requests).await;
    let is_cached = shared.node.pubsub().is_followed();
    let mut replies = match executed {
        Ok(replies) => replies,
        Err(answer) => {
            if is_cached && requests.iter().any(|request| request.spec.is_write()) {
                shared.publish(Publication::any_written(), None);
            }
            return Err(answer);
        }
    };
    let mut messages = Vec::new();
    if let (true, Some(replies)) = (is_cached, &replies) {
        messages = session::invalidations(shared, &requests, replies, job.request_id.is_some());
    }
    replies.iter_mut().flatten().for_each(|reply| reply.take_messages(&mut messages));
    messages.into_iter().for_each(|message| shared.publish(message, None));
    Ok(replies)
}

async fn execute(
    shared: &Shared,
    job: Job<'_>,
    requests: &[Request<'_>],
) -> Result<Option<Vec<Reply>>, Answer> {
    let mut gathering = Gathering::begin(shared, requests).await;
    let mut session = Session::new();
    session.consistency = job.consistency;
    session.request_id = job.request_id.map(Bytes::copy_from_slice);
    session.rules = job.rules.cloned();
    if !job.atomic {
        let replies = in_order(shared, &mut session, requests, job.assigns_ids, &mut gathering).await;
        trace::waited(session.waited());
        return replies.map(Some);
    }
    let mut watched = Watched::new();
    for (key, version) in job.expected {
        watched.expect(job.namespace, key, *version);
    }
    loop {
        let done = shared.node.transaction(&mut session, requests, &watched);
        match done.outcome {
            Outcome::Done(replies) => {
                settle(done.commit).await?;
                return Ok(Some(replies));
            }
            Outcome::Changed => {
                settle(done.commit).await?;
                return Ok(None);
            }
            Outcome::Blocked(prefetch) => session.resume(gathering.fetch(prefetch).await?),
            Outcome::Refused(error) => return Err(Answer::of(&error)),
            Outcome::Elsewhere => break,
        }
    }
    if job.namespace.mode() == Mode::Strong {
        shared.request_ids.assign_to_transaction(&mut session, requests.iter().map(|request| request.spec));
    }
    let served = shared.node.serve_transaction(&mut session, requests, &watched).await;
    note_lost_answer(shared, &mut session);
    trace::waited(session.waited());
    match served {
        Served::Done(replies) => Ok(Some(replies)),
        Served::Changed => Ok(None),
        Served::Error(error) => Err(unexpected(&Reply::Error(error))),
    }
}

async fn in_order(
    shared: &Shared,
    session: &mut Session,
    requests: &[Request<'_>],
    assigns_ids: bool,
    gathering: &mut Gathering<'_>,
) -> Result<Vec<Reply>, Answer> {
    let mut replies = Vec::with_capacity(requests.len());
    while let Some(rest) = requests.get(replies.len()..).filter(|rest| !rest.is_empty()) {
        let progress = shared.node.execute(session, rest, &mut replies);
        settle(progress.commit).await?;
        if progress.elsewhere {
            let rest = requests.get(replies.len()..).unwrap_or_default();
            let together = if assigns_ids { shared.request_ids.assign(session, rest) } else { rest.len() };
            replies.extend(shared.node.serve(session, rest.get(..together).unwrap_or(rest)).await);
            note_lost_answer(shared, session);
            continue;
        }
        if let Some(prefetch) = progress.blocked {
            session.resume(gathering.fetch(prefetch).await?);
        }
    }
    shared.expected.learn(requests, replies.iter().map(Reply::value_bytes).sum());
    Ok(replies)
}

/// Invalidates all client-side caches if a write was repeated, because its invalidations were lost with the first reply.
pub(super) fn note_lost_answer(shared: &Shared, session: &mut Session) {
    if session.lost_answer() && shared.node.pubsub().is_followed() {
        shared.publish(Publication::any_written(), None);
    }
}

/// Waits until what was written is durable.
pub(super) async fn settle(commit: Option<Commit>) -> Result<(), Answer> {
    let Some(commit) = commit else { return Ok(()) };
    let begun = crate::time::now();
    let outcome = commit.durable().await;
    trace::note(|times| times.commit += begun.elapsed());
    outcome.map_err(|error| {
        let trace_id = trace::current();
        tracing::error!(event = "outcome_unknown", trace_id, "a write was not made durable: {error}");
        Answer::of(&error)
    })
}

/// The memory of replies until they become a part of the response.
struct Gathering<'s> {
    shared: &'s Shared,
    account: Arc<Account>,
    _expected: Reservation,
    expected_bytes: usize,
    read: Option<Reservation>,
}

impl Gathering<'_> {
    /// Waits until the expected replies fit under the memory limit.
    async fn begin<'s>(shared: &'s Shared, requests: &[Request<'_>]) -> Gathering<'s> {
        // This memory needs an account of its own: that of the connection may still include an
        // earlier response.
        let account = shared.memory.account((Ipv4Addr::UNSPECIFIED, 0).into());
        let mut reservation = Reservation::new(&shared.memory, &account);
        let expected_bytes = shared.expected.of(requests);
        if expected_bytes > 0 {
            shared.memory.room_for_reply(expected_bytes as u64, &account).await;
            reservation.set(expected_bytes);
        }
        Gathering { shared, account, _expected: reservation, expected_bytes, read: None }
    }

    async fn fetch(&mut self, prefetch: Prefetch) -> Result<Fetched, Answer> {
        let reading = reading::read(prefetch, &self.shared.memory, &self.account, self.expected_bytes);
        let begun = crate::time::now();
        let read = reading.await;
        trace::waited(Waited { disk: begun.elapsed(), ..Waited::default() });
        let (fetched, reservation) =
            read.map_err(|error| Answer::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        self.read = Some(reservation);
        Ok(fetched)
    }
}

/// The response to a command's error, or to a reply that the command should never give.
pub(super) fn unexpected(reply: &Reply) -> Answer {
    match reply {
        Reply::Error(error) => {
            let status = status_of(error);
            let mut answer = Answer::text(status, error.text());
            if matches!(error.code(), "BUSY" | "TRYAGAIN" | "CLUSTERDOWN") {
                answer.header = Some((RETRY_AFTER, HeaderValue::from_static("1")));
            }
            answer
        }
        _ => Answer::text(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the command gave a reply that it should not give",
        ),
    }
}

/// Like [`unexpected`], for a command on one key that must contain a string. If it has another
/// type, the response is 409 and names the type.
pub(super) async fn unexpected_of(shared: &Shared, job: Job<'_>, key: &[u8], reply: &Reply) -> Answer {
    if !matches!(reply, Reply::Error(error) if error.code() == "WRONGTYPE") {
        return unexpected(reply);
    }
    match run_one(shared, job, &[b"TYPE", key]).await {
        Ok(Reply::Simple(name)) if name != "string" && name != "none" => {
            let text = format!("the key holds a value of type {name}, not a string: use the Redis protocol");
            Answer::json(StatusCode::CONFLICT, &json!({ "error": text, "type": name }))
        }
        // The type has changed in the meantime.
        _ => unexpected(reply),
    }
}

/// The version in the reply of `GETV`.
pub(super) fn version_in(reply: &Reply) -> Result<String, Answer> {
    match reply {
        Reply::Array(parts) => match parts.as_slice() {
            [_, Reply::Bulk(version), ..] => Ok(text(version)),
            _ => Err(unexpected(reply)),
        },
        _ => Err(unexpected(reply)),
    }
}

/// The status for an error, by its cause and its code.
fn status_of(error: &ErrorReply) -> StatusCode {
    match (error.cause(), error.code()) {
        (Cause::TooLarge, _) => StatusCode::PAYLOAD_TOO_LARGE,
        (Cause::DiskFull, _) => StatusCode::INSUFFICIENT_STORAGE,
        (Cause::Storage, _) => StatusCode::INTERNAL_SERVER_ERROR,
        (Cause::Coded, "ERR" | "CROSSSLOT") => StatusCode::BAD_REQUEST,
        (Cause::Coded, "CONFLICT" | "WRONGTYPE") => StatusCode::CONFLICT,
        (Cause::Coded, "UNKNOWN" | "NOREPLICAS") => StatusCode::GATEWAY_TIMEOUT,
        (Cause::Coded, "BUSY" | "MISCONF" | "TRYAGAIN" | "CLUSTERDOWN") => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_node::Error;
    use std::time::Duration;

    // Regression: most errors begin with `ERR`, whatever the cause, so a full disk was reported as
    // a mistake of the client.
    #[test]
    fn a_status_follows_from_what_happened() {
        let text = String::new;
        for (error, status) in [
            (Error::DiskFull(text()), 507),
            (Error::NamespaceFull(text()), 507),
            (Error::TooLarge(text()), 413),
            (Error::TooFew { at_most: 1, wanted: 2 }, 504),
            (Error::Busy { retry_after: Duration::from_millis(1) }, 503),
            (Error::ReadOnly(text()), 503),
            (Error::Storage(text()), 500),
            (Error::Invalid(text()), 400),
        ] {
            let by_reply = unexpected(&error.reply());
            assert_eq!(by_reply.status.as_u16(), status, "{error:?}");
            assert_eq!(Answer::of(&error).status.as_u16(), status, "{error:?}");
            assert_eq!(by_reply.header.is_some(), matches!(error, Error::Busy { .. }), "{error:?}");
        }
    }
}

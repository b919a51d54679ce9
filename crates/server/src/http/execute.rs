//! Executes commands for HTTP requests.

use super::answer::ShortResponse;
use super::text::text;
use super::trace;
use crate::clients::pause::SWITCH_CHECK_EVERY;
use crate::execute::caller::{Execution, publish_messages};
use crate::memory::{Account, Reservation};
use crate::observe::measured_work;
use crate::session;
use crate::shared::Shared;
use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderValue, RETRY_AFTER};
use kvorum_model::{Args, Cause, Code, ErrorReply, Publication, Reply, resolve};
use kvorum_node::{
    Commit, Consistency, NamespaceId, PastMoment, Request, Session, TransactionMode, TransactionOutcome,
    Watched,
};
use serde_json::json;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The options for executing commands.
#[derive(Clone, Copy)]
pub(super) struct Job<'j> {
    pub(super) namespace: NamespaceId,
    pub(super) consistency: Consistency,
    /// Set if the commands form a transaction.
    pub(super) transaction: Option<TransactionMode>,
    /// The idempotency key of the request.
    pub(super) request_id: Option<&'j [u8]>,
    /// The ACL rules that the request's scripts and scans must obey; `None` if they are unrestricted.
    pub(super) rules: Option<&'j Bytes>,
    /// Versions that keys must have; only for transactions.
    pub(super) expected: &'j [(&'j [u8], u64)],
    /// The past state that the commands read, if they do not use the present.
    pub(super) as_of: Option<PastMoment>,
    /// The total size of replies beyond which the remaining commands are not executed and get no reply; not for
    /// transactions.
    pub(super) replies_bytes_max: Option<u64>,
    /// The memory account that holds earlier replies of the same request. The job must not wait for their memory.
    pub(super) account: Option<&'j Arc<Account>>,
}

impl Job<'_> {
    /// Commands that are executed one after the other.
    pub(super) fn in_order(namespace: NamespaceId, consistency: Consistency) -> Job<'static> {
        Job {
            namespace,
            consistency,
            transaction: None,
            request_id: None,
            rules: None,
            expected: &[],
            as_of: None,
            replies_bytes_max: None,
            account: None,
        }
    }

    /// Commands that are executed as a transaction, which writes nothing if one of its writes fails.
    pub(super) fn atomically(namespace: NamespaceId, consistency: Consistency) -> Job<'static> {
        Job { transaction: Some(TransactionMode::AllOrNothing), ..Job::in_order(namespace, consistency) }
    }
}

/// The idempotency key of a request.
pub(super) fn request_id(headers: &HeaderMap) -> Result<Option<Bytes>, ShortResponse> {
    let Some(id) = headers.get("idempotency-key").map(HeaderValue::as_bytes) else { return Ok(None) };
    let Some(id) = session::request_id(id) else {
        let text = format!("Idempotency-Key must be 1 to {} bytes long", session::REQUEST_ID_BYTES_MAX);
        return Err(ShortResponse::text(StatusCode::BAD_REQUEST, text));
    };
    Ok(Some(id))
}

/// Refuses a request that has an idempotency key, on a route that would execute it again.
pub(super) fn refuse_request_id(headers: &HeaderMap, advice: &str) -> Result<(), ShortResponse> {
    if !headers.contains_key("idempotency-key") {
        return Ok(());
    }
    Err(ShortResponse::text(
        StatusCode::BAD_REQUEST,
        format!("this route cannot honour Idempotency-Key: {advice}"),
    ))
}

/// Runs one command and waits until its reply may be sent.
pub(super) async fn run_one(shared: &Shared, job: Job<'_>, words: &[&[u8]]) -> Result<Reply, ShortResponse> {
    let replies = run(shared, job, &[words]).await?.unwrap_or_default();
    replies.into_iter().next().ok_or_else(|| error_response(&Reply::Nil))
}

/// Runs `GETV`, but never returns a write that is not committed. `GETV` itself may return one, and then ends its reply
/// with the label `new`. This is for responses that have no place for that label.
pub(super) async fn get_committed(shared: &Shared, job: Job<'_>, key: &[u8]) -> Result<Reply, ShortResponse> {
    let reply = run_one(shared, job, &[b"GETV", key]).await?;
    let is_pending = matches!(&reply, Reply::Array(parts) if parts.last() == Some(&Reply::bulk("new")));
    if !is_pending {
        return Ok(reply);
    }

    // Read again in a transaction with `PTTL`, whose reply is not used. Unlike `GETV`, that command waits for the
    // pending write, and so the whole transaction does.
    let job = Job { transaction: Some(TransactionMode::AllOrNothing), ..job };
    let replies = run(shared, job, &[&[b"GETV", key], &[b"PTTL", key]]).await?.unwrap_or_default();
    replies.into_iter().next().ok_or_else(|| error_response(&Reply::Nil))
}

/// Runs commands and waits until their replies may be sent. `None`: nothing was executed, because a key does not have
/// the expected version. Writes first wait while their namespace is being switched. The events and cache invalidations
/// of the commands are published before it returns.
pub(super) async fn run(
    shared: &Shared,
    job: Job<'_>,
    commands: &[&[&[u8]]],
) -> Result<Option<Vec<Reply>>, ShortResponse> {
    let mut requests = Vec::with_capacity(commands.len());
    for words in commands {
        let args = Args::new(words);
        let spec = resolve(args).map_err(|error| error_response(&Reply::Error(error)))?;
        requests.push(Request { namespace: job.namespace, spec, args });
    }

    while shared.node.delays_writes(job.namespace) && requests.iter().any(|request| request.spec.is_write()) {
        tokio::time::sleep(SWITCH_CHECK_EVERY).await;
    }
    // The namespace may have been replaced by a new copy of it, or recreated.
    let job = Job { namespace: shared.node.current(job.namespace), ..job };
    for request in &mut requests {
        request.namespace = job.namespace;
    }

    let mut session = Session::new();
    session.consistency = job.consistency;
    session.request_id = job.request_id.map(Bytes::copy_from_slice);
    session.transaction_mode = job.transaction.unwrap_or(TransactionMode::AllOrNothing);
    session.rules = job.rules.cloned();
    session.as_of = job.as_of;
    // Clients know a namespace by its name, so the request continues in a copy that replaces it meanwhile.
    session.follows_copies = true;

    // Without an account of the job, charge the replies to a new one, because the connection's account may still
    // include an earlier response.
    let new_account = || shared.memory.account((Ipv4Addr::UNSPECIFIED, 0).into());
    let account = job.account.cloned().unwrap_or_else(new_account);
    let mut execution = Execution::new(shared, session, &account);
    execution.replies_bytes_max = job.replies_bytes_max;

    // Reserve memory for the replies before any value is read, by an estimate from recently read values.
    let mut reservation = Reservation::new(&shared.memory, &account);
    let expected_bytes = shared.expected.of(&requests);
    if expected_bytes > 0 {
        let granted = shared.memory.room_for_reply(expected_bytes as u64, &account).await;
        execution.expected_bytes = usize::try_from(granted).unwrap_or(expected_bytes);
        reservation.set(execution.expected_bytes);
    }

    let begun = crate::base::time::now();
    let mut executed = execute(shared, &mut execution, job, &requests).await;
    trace::waited(execution.waited());
    // Remove the slow log entries of single commands, because the request gets one entry for all of them.
    measured_work::claim(shared, &requests, begun.elapsed());

    if shared.node.pubsub().publishes_writes() {
        let invalidations = match &executed {
            Ok(Some(replies)) => session::invalidations(shared, &requests, replies, job.request_id.is_some()),
            // A failed write may have happened all the same, so invalidate all client-side caches.
            Err(_) if requests.iter().any(|request| request.spec.is_write()) => {
                vec![Publication::any_written()]
            }
            Ok(None) | Err(_) => Vec::new(),
        };
        for message in invalidations {
            shared.publish(message, None);
        }
    }

    let replies = executed.as_mut().ok().and_then(Option::as_deref_mut).unwrap_or_default();
    publish_messages(shared, &mut execution.session, replies);
    executed
}

/// Executes the requests, in order or as a transaction, and waits until their writes are durable. Returns `None` if a
/// transaction was not executed because a key does not have the expected version.
async fn execute(
    shared: &Shared,
    execution: &mut Execution<'_, Session>,
    job: Job<'_>,
    requests: &[Request<'_>],
) -> Result<Option<Vec<Reply>>, ShortResponse> {
    // Tell the watchdog for stalled requests which commands are running, and that the request has made progress.
    trace::with_client(|client| {
        client.progress.set_batch(requests);
        client.progress.activity.advance();
    });

    if job.transaction.is_none() {
        let (replies, commit) = shared.node.run(execution, requests).await.map_err(read_failed)?;
        trace::with_client(|client| client.note_aborts(&shared.node, requests, &replies));
        settle(shared, commit).await?;

        // Update the estimate of reply sizes. The requests beyond the size limit of the replies have no reply.
        let answered = requests.get(..replies.len()).unwrap_or(requests);
        shared.expected.learn(answered, replies.iter().map(Reply::value_bytes).sum());
        return Ok(Some(replies));
    }

    let mut watched = Watched::new();
    for (key, version) in job.expected {
        watched.expect(job.namespace, key, *version);
    }

    let done = shared.node.run_transaction(execution, requests, &watched).await.map_err(read_failed)?;
    settle(shared, done.commit).await?;

    match done.outcome {
        TransactionOutcome::Done(replies) => Ok(Some(replies)),
        TransactionOutcome::Changed => Ok(None),
        TransactionOutcome::Error(error) => Err(error_response(&Reply::Error(error))),
    }
}

/// The response if the thread that read from the disk has failed.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(super) fn read_failed(error: io::Error) -> ShortResponse {
    ShortResponse::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

/// Waits until the request's writes are durable, and records the wait in the node's commit latencies and in the
/// request's wait times. Returns at once if there is no `commit`.
pub(super) async fn settle(shared: &Shared, commit: Option<Commit>) -> Result<(), ShortResponse> {
    let Some(commit) = commit else { return Ok(()) };
    let begun = crate::base::time::now();
    let outcome = commit.durable().await;

    let took = begun.elapsed();
    shared.node.commit_times().note(took, 1);
    trace::note(|times| times.commit += took);
    outcome.map_err(|error| ShortResponse::of(&error))
}

/// The response to a command's error, or to a reply that the command should never give.
pub(super) fn error_response(reply: &Reply) -> ShortResponse {
    match reply {
        Reply::Error(error) => {
            let status = status_of(error);
            let mut answer = ShortResponse::text(status, error.text());
            if status == StatusCode::SERVICE_UNAVAILABLE && error.is_temporary() {
                answer.header = Some((RETRY_AFTER, HeaderValue::from_static("1")));
            }
            answer
        }
        _ => {
            ShortResponse::text(StatusCode::INTERNAL_SERVER_ERROR, "the command returned an unexpected reply")
        }
    }
}

/// The response to an error of the node.
pub(super) fn refusal(error: ErrorReply) -> ShortResponse {
    error_response(&Reply::Error(error))
}

/// Like [`error_response`], for a command on one key that must contain a string. If it has another
/// type, the response is 409 and names the type.
pub(super) async fn error_response_for_key(
    shared: &Shared,
    job: Job<'_>,
    key: &[u8],
    reply: &Reply,
) -> ShortResponse {
    if !matches!(reply, Reply::Error(error) if error.code() == Code::WrongType) {
        return error_response(reply);
    }
    match run_one(shared, job, &[b"TYPE", key]).await {
        Ok(Reply::Simple(name)) if name != "string" && name != "none" => {
            let text = format!("the key holds a value of type {name}, not a string: use the Redis protocol");
            ShortResponse::json(StatusCode::CONFLICT, &json!({ "error": text, "type": name }))
        }
        // The key is now a string or absent, or `TYPE` failed, so report the original error.
        _ => error_response(reply),
    }
}

/// The version in the reply of `GETV`.
pub(super) fn version_in(reply: &Reply) -> Result<String, ShortResponse> {
    match reply {
        Reply::Array(parts) => match parts.as_slice() {
            [_, Reply::Bulk(version), ..] => Ok(text(version)),
            _ => Err(error_response(reply)),
        },
        _ => Err(error_response(reply)),
    }
}

/// The status for an error, by its cause and its code.
fn status_of(error: &ErrorReply) -> StatusCode {
    match error.cause() {
        Cause::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Cause::DiskFull | Cause::NamespaceFull => StatusCode::INSUFFICIENT_STORAGE,
        Cause::Storage => StatusCode::INTERNAL_SERVER_ERROR,
        Cause::NotWritable => StatusCode::SERVICE_UNAVAILABLE,
        Cause::Role => StatusCode::CONFLICT,
        Cause::Unsupported | Cause::ScriptAborted | Cause::ScriptKilled | Cause::ReusedId | Cause::Arity => {
            StatusCode::BAD_REQUEST
        }
        Cause::Coded => status_of_code(error.code()),
    }
}

fn status_of_code(code: Code) -> StatusCode {
    match code {
        Code::Err | Code::CrossSlot | Code::ReadOnly | Code::NoGroup => StatusCode::BAD_REQUEST,
        Code::NoAuth | Code::WrongPass => StatusCode::UNAUTHORIZED,
        Code::NoPerm => StatusCode::FORBIDDEN,
        Code::Conflict | Code::WrongType => StatusCode::CONFLICT,
        Code::HistoryGone => StatusCode::GONE,
        Code::Limit => StatusCode::TOO_MANY_REQUESTS,
        Code::Oom => StatusCode::INSUFFICIENT_STORAGE,
        Code::Unknown | Code::NoReplicas => StatusCode::GATEWAY_TIMEOUT,
        Code::Loading
        | Code::Busy
        | Code::Misconf
        | Code::TryAgain
        | Code::Unavailable
        | Code::ClusterDown
        | Code::MasterDown
        | Code::NoQuorum => StatusCode::SERVICE_UNAVAILABLE,
        Code::Moved | Code::Ask | Code::NoBase | Code::RolledBack | Code::Other => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_node::Error;
    use std::time::Duration;

    // Regression: a list of codes lacked `UNAVAILABLE`, which was therefore reported as an internal error.
    #[test]
    fn a_temporary_refusal_asks_for_a_retry() {
        for text in ["UNAVAILABLE replaced", "LOADING copy", "TRYAGAIN no leader"] {
            let response = refusal(ErrorReply::new(text));
            assert_eq!((response.status.as_u16(), response.header.is_some()), (503, true), "{text}");
        }
    }

    // Regression: most errors begin with `ERR`, whatever the cause, so a full disk was reported as
    // a mistake of the client.
    #[test]
    fn the_status_follows_from_the_cause_of_an_error() {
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
            let by_reply = error_response(&error.reply());
            assert_eq!(by_reply.status.as_u16(), status, "{error:?}");
            assert_eq!(ShortResponse::of(&error).status.as_u16(), status, "{error:?}");
            assert_eq!(by_reply.header.is_some(), matches!(error, Error::Busy { .. }), "{error:?}");
        }
    }
}

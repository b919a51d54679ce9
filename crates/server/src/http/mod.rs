//! HTTP: entities, the JSON API, backups, health and metrics.

mod answer;
mod answering;
mod auth;
mod body;
mod conditions;
mod consistency;
mod console;
mod event_stream;
mod execute;
mod home;
mod json_input;
mod login;
mod once;
mod other_nodes;
mod past;
mod permit;
pub(crate) mod probes;
mod query;
mod registration;
mod request_times;
mod routes;
mod text;
mod trace;
mod upload;

use crate::acl::{self, audit};
use crate::base::counters;
use crate::memory::{Account, Reservation};
use crate::net::local::WorkerState;
use crate::net::stream::Stream;
use crate::net::write_timeout::WriteTimeout;
use crate::session::FAILED_LOGIN_PAUSE;
use crate::shared::Shared;
use answer::{ShortResponse, Unconfirmed};
pub(crate) use answering::register_peer_query_handler;
use auth::{ConnectionAuth, TokenLogin};
use body::Body;
use bytes::Bytes;
use hyper::header::{
    AUTHORIZATION, CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue,
    X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use registration::RegisteredBody;
pub(crate) use request_times::RequestTimes;
use routes::slow_log;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;
use trace::Traced;
use upload::Upload;

/// Timeout for the headers of a request, counted from the last response, and so the idle timeout.
const IDLE_WITHIN: Duration = Duration::from_secs(75);

/// The timeout for a client that reads nothing of a response. Otherwise a stalled backup would occupy the
/// only backup slot.
const WRITES_WITHIN: Duration = Duration::from_secs(60);

/// Limit for the headers of a request in bytes.
const HEADER_BYTES_MAX: usize = 64 * 1024;

/// Serves an HTTP connection until either side ends it. When the server stops, the current request is still answered.
/// `socket` is the connection's descriptor and local address.
pub(crate) async fn serve(
    stream: Stream,
    shared: Arc<Shared>,
    local: Arc<WorkerState>,
    account: Arc<Account>,
    socket: (RawFd, SocketAddr),
) {
    let stopping = shared.shutdown.clone();
    let mut access = ConnectionAuth::of(&stream, &shared);
    access.socket = Some(socket);

    let service = hyper::service::service_fn(|request: Request<hyper::body::Incoming>| {
        let shared = Arc::clone(&shared);
        let local = Arc::clone(&local);
        let account = Arc::clone(&account);
        let access = access.clone();

        let answer = async move {
            let request = request.map(|body| Upload::new(body, &shared.memory, &account));
            let response = answer_and_record(&shared, access, &account, request).await;
            // Until it has been sent, the body counts as the client's memory, and keeps the request in `CLIENT LIST`.
            RegisteredBody::of(response.map(|body| body.held(Reservation::new(&shared.memory, &account))))
        };
        async move {
            // A stopping worker waits for busy connections. The request may move to a pool thread for heavy work, but
            // this guard must be dropped on the connection's own thread, which then sends the response before it can
            // stop.
            let _busy = local.begin();
            Ok::<_, Infallible>(kvorum_node::offload::allow(answer).await)
        }
    });

    let stream = WriteTimeout::new(stream, WRITES_WITHIN).reporting_to(Arc::clone(&account));
    let connection = protocol().serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);

    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stopping.stopping() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!("an HTTP connection ended early: {error}");
    }
}

/// Marks the response to a request that was served without valid credentials. A wrong password counts there too, because
/// the right one can change the response.
#[derive(Clone)]
struct Anonymous;

/// Handles a request and records it in the metrics and the logs. The response to wrong credentials is delayed, to slow
/// down the guessing of passwords.
async fn answer_and_record(
    shared: &Arc<Shared>,
    access: ConnectionAuth,
    account: &Account,
    request: Request<Upload>,
) -> Response<Body> {
    counters::add(&shared.counters.requests, 1);
    let begun = crate::base::time::now();

    let route = routes::pattern(request.uri().path());
    let method = request.method().clone();
    let is_login = route == routes::SESSION && method == Method::POST;
    let gives_password = is_login || request.headers().contains_key(AUTHORIZATION);
    let uri = request.uri().clone();
    let traced = Traced::of(request.headers());
    // A long poll is slow on purpose.
    let skips_slow_log = route == routes::CHANGES
        || request.headers().get("kvorum-slow-log").is_some_and(|value| value == "skip");

    let response = traced.answer(answer(shared, access, account, request)).await;

    if !skips_slow_log {
        let finished = slow_log::Finished { route, method: &method, uri: &uri, traced: &traced };
        slow_log::note(shared, &finished, account.peer(), begun.elapsed());
    }

    // A route that needs no credentials serves a request with wrong ones as anonymous, rather than with 401.
    let is_anonymous = response.extensions().get::<Anonymous>().is_some();
    if gives_password && (is_anonymous || response.status() == StatusCode::UNAUTHORIZED) {
        record_failed_login(shared, account.peer());
        tokio::time::sleep(FAILED_LOGIN_PAUSE).await;
    }

    // A write that is answered with 504 may or may not have taken effect.
    if let Some(Unconfirmed(reason)) = response.extensions().get()
        && !matches!(method, Method::GET | Method::HEAD)
    {
        shared.command_stats.unknown_outcomes.record(1, reason, &String::from_utf8_lossy(&traced.id));
    }

    shared.http_times.note(route, method.as_str(), response.status().as_u16(), begun.elapsed());
    response
}

/// Counts a wrong password, and records it in `ACL LOG` and the audit log.
fn record_failed_login(shared: &Shared, peer: SocketAddr) {
    shared.logins.fail(peer.ip(), crate::base::time::now());

    let entry = acl::Event {
        reason: "auth",
        context: "toplevel",
        object: Bytes::from_static(b"AUTH"),
        user: Bytes::new(),
        client: format!("addr={peer}"),
    };
    shared.acl.log.add(entry, shared.settings().acl_log_entries_max);

    let event = audit::Event::new("login_failed").with("client", peer.to_string());
    shared.audit.add(event.with("protocol", "http"));
}

/// Settings of the HTTP protocol.
fn protocol() -> http1::Builder {
    let mut protocol = http1::Builder::new();
    protocol.timer(TokioTimer::new()).header_read_timeout(IDLE_WITHIN).max_buf_size(HEADER_BYTES_MAX);
    protocol
}

/// Waits until the node has caught up with changes to users. Fails with 503 if that takes too long, or if the
/// credentials in its settings are still to be applied. The routes that show the state of a node that cannot reach its
/// cluster do not wait.
async fn wait_for_users(shared: &Shared, path: &str) -> Result<(), ShortResponse> {
    // A node that is open only because it lacks its credentials so far must not describe the cluster to anyone.
    let lacks_password = shared.acl.is_awaited() && shared.acl.table().is_open(&shared.settings());
    let shows_state = match path {
        "/metrics" | "/v1/status" | "/v1/cluster" => !lacks_password,
        _ => path == "/" || probes::PATHS.contains(&path) || path.starts_with("/console"),
    };

    // A new node that cannot reach its cluster never gets users, and must still be told that it may stop.
    let has_no_cluster = !shared.node.started_with_users() && !shared.node.reaches_majority();
    let asks_to_stop = path.starts_with("/v1/cluster/nodes/")
        && (path.ends_with("/may-stop") || path.ends_with("/stop-permit"));

    if shows_state || asks_to_stop && has_no_cluster {
        return Ok(());
    }

    let has_current_users = shared.acl.trust.wait().await;
    // `is_awaited` holds while the credentials in the settings are still to be applied.
    if has_current_users && !shared.acl.is_awaited() {
        return Ok(());
    }
    Err(ShortResponse::text(StatusCode::SERVICE_UNAVAILABLE, crate::acl::trust::NO_USERS))
}

/// Authenticates a request, once the node knows its users, and passes it to its route. Turns a refusal into a response
/// in the route's format, and adds the headers that keep browsers from interpreting values.
async fn answer(
    shared: &Arc<Shared>,
    access: ConnectionAuth,
    account: &Account,
    mut request: Request<Upload>,
) -> Response<Body> {
    let uses_json_errors = routes::uses_json_errors(request.uri().path());
    let in_route_format =
        |refusal: ShortResponse| if uses_json_errors { refusal.into_json() } else { refusal };

    if let Err(refusal) = wait_for_users(shared, request.uri().path()).await {
        return in_route_format(refusal).into_response();
    }

    request.extensions_mut().insert(access);
    if let Some(login) = auth::token(request.headers()).map(|token| TokenLogin::of(shared, token)) {
        request.extensions_mut().insert(login);
    }

    // Read the change counter of the settings and users before the data itself, so that a cached login is
    // never tagged with a newer counter value than the data that it was checked against.
    let generation = shared.generation();
    let admitted = auth::admit(&shared.settings(), &shared.acl.table(), generation, request);
    let is_anonymous = admitted.as_ref().is_ok_and(|admitted| admitted.is_anonymous);
    let answered = match admitted {
        Ok(admitted) => {
            if admitted.is_login {
                let event = audit::Event::new("login").with("user", admitted.user());
                let event = event.with("client", account.peer().to_string());
                shared.audit.add(event.with("protocol", "http"));
            }
            routes::answer(shared, admitted).await
        }
        Err(refused) => Err(refused),
    };
    let mut response = answered.unwrap_or_else(|refusal| in_route_format(refusal).into_response());
    // The caller needs this mark to recognize a wrong password on a route that does not answer it with 401.
    if is_anonymous {
        response.extensions_mut().insert(Anonymous);
    }

    // Values may be any bytes, and a browser must not interpret them as a page.
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if headers.get(CONTENT_TYPE).is_some_and(|kind| kind == "application/octet-stream") {
        headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
        headers.insert(CONTENT_DISPOSITION, HeaderValue::from_static("attachment"));
    }
    response
}

#[cfg(test)]
mod tests;

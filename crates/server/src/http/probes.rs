//! Connections that are reserved for the health checks and `/metrics` once `maxclients` is reached.
//!
//! Without them a supervisor would kill a node that is merely busy. Each connection serves one request and
//! has short timeouts, so that other clients cannot occupy it for long.

use super::answer::ShortResponse;
use super::auth::ConnectionAuth;
use super::upload::Upload;
use crate::base::counters;
use crate::net::arrival::{Arrival, TOO_MANY_CLIENTS};
use crate::net::tls;
use crate::shared::Shared;
use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The number of reserved connections.
const CONNECTIONS_MAX: usize = 8;

/// The timeout for the TLS handshake, and again for the request's headers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for the request and its response together.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const PATHS: [&str; 4] = ["/healthz", "/readyz", "/primaryz", "/metrics"];

/// The reserved connections, oldest first.
#[derive(Default)]
pub(crate) struct Reserved(VecDeque<oneshot::Sender<()>>);

impl Reserved {
    /// Admits a connection, if necessary in place of the oldest, so that silent clients cannot keep probes out. The
    /// result resolves when the connection is displaced in turn.
    pub(crate) fn admit(&mut self) -> oneshot::Receiver<()> {
        self.0.retain(|connection| !connection.is_closed());
        if self.0.len() >= CONNECTIONS_MAX {
            self.0.pop_front();
        }

        let (connection, displaced) = oneshot::channel();
        self.0.push_back(connection);
        displaced
    }
}

/// Serves one request on a reserved connection. Requests for other paths get 503.
pub(crate) async fn serve(mut arrival: Arrival, shared: Arc<Shared>) {
    let Some(displaced) = arrival.probe_permit.take() else { return };
    tokio::select! {
        biased;
        () = exchange(arrival, shared) => {}
        _ = displaced => {}
    }
}

/// Completes the TLS handshake, if any, and serves a single request within short timeouts. Only the health checks and
/// `/metrics` are served; other paths get 503.
async fn exchange(arrival: Arrival, shared: Arc<Shared>) {
    let Arrival { stream, peer, endpoint, denied, .. } = arrival;
    let Ok(socket) = stream.register() else { return };
    let opened = timeout(REQUEST_TIMEOUT, tls::open(socket, peer, endpoint, denied, &shared)).await;
    let Ok(Some(stream)) = opened else { return };

    let access = ConnectionAuth::of(&stream, &shared);
    let account = shared.memory.account(peer);
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        let shared = Arc::clone(&shared);
        let access = access.clone();
        let account = Arc::clone(&account);

        async move {
            if !PATHS.contains(&request.uri().path()) {
                counters::add(&shared.counters.refused, 1);
                return Ok(
                    ShortResponse::text(StatusCode::SERVICE_UNAVAILABLE, TOO_MANY_CLIENTS).into_response()
                );
            }

            let request = request.map(|body| Upload::new(body, &shared.memory, &account));
            Ok::<_, Infallible>(super::answer_and_record(&shared, access, &account, request).await)
        }
    });

    let mut protocol = super::protocol();
    protocol.keep_alive(false).header_read_timeout(REQUEST_TIMEOUT);
    let connection = protocol.serve_connection(TokioIo::new(stream), service);
    if let Ok(Err(error)) = timeout(EXCHANGE_TIMEOUT, connection).await {
        tracing::debug!("a reserved HTTP connection ended early: {error}");
    }
}

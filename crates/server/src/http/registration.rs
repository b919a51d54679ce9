//! Registers a request as a client until its response has been sent. It then appears in `CLIENT LIST`, and ends with
//! `CLIENT KILL` or when its user, token or permission is gone.

use super::answer::ShortResponse;
use super::auth::TokenLogin;
use super::body::Body;
use super::permit::{Caller, Handler};
use super::query::Query;
use crate::acl::Rights;
use crate::acl::limits::Seat;
use crate::clients::Client;
use crate::shared::Shared;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// What a request asks for, as far as its head says.
pub(super) struct Target {
    pub(super) handler: Handler,
    /// The variable segments of the path.
    pub(super) names: Vec<Vec<u8>>,
    pub(super) query: Query,
}

/// The grounds on which a request was admitted.
struct Admission {
    shared: Arc<Shared>,
    client: Arc<Client>,
    rights: Arc<Rights>,
    token: Option<(Vec<u8>, TokenLogin)>,
    reads_only: bool,
    method: Method,
    target: Arc<Target>,
}

impl Admission {
    /// Returns whether the user, the token and the permission of the request are still valid.
    fn holds(&self) -> bool {
        let shared = &*self.shared;
        let Target { handler, names, query } = &*self.target;

        let Some(rights) = shared.acl.table().current_rights(self.rights.identity()) else { return false };
        if self.token.as_ref().is_some_and(|(token, login)| TokenLogin::of(shared, token) != *login) {
            return false;
        }

        // The feed checks the permissions for each page, and can tell its client what is missing.
        if rights.has_same_rules(&self.rights) || matches!(handler, Handler::Changes) {
            return true;
        }

        let caller = Caller { shared, rights, client: &self.client, reads_only: self.reads_only };
        let permitted = caller.permit(*handler, &self.method, names, query);
        // Other refusals, such as 404 for a dropped namespace, do not mean that a permission was revoked.
        !permitted.is_err_and(|refusal| refusal.status == StatusCode::FORBIDDEN)
    }
}

/// A request's entry in the list of clients, which is removed on drop.
pub(super) struct Registration {
    _seat: Option<Seat>,
    shared: Arc<Shared>,
    client: Arc<Client>,
}

impl Registration {
    /// Registers a request that has been admitted. Returns `None` for probes, logins and the list of clients itself.
    /// Fails with 429 if the user has reached a limit, and with 403 if the access has just been revoked.
    pub(super) fn begin(
        shared: &Arc<Shared>,
        caller: &Caller<'_>,
        head: &Parts,
        target: &Arc<Target>,
    ) -> Result<Option<Arc<Registration>>, ShortResponse> {
        if matches!(target.handler, Handler::Health | Handler::Metrics | Handler::Session | Handler::Clients)
        {
            return Ok(None);
        }

        let seat = check_limits(caller, target.handler).map_err(|error| {
            let mut refusal = ShortResponse::text(StatusCode::TOO_MANY_REQUESTS, error.text().to_owned());
            refusal.header = Some((hyper::header::RETRY_AFTER, 1.into()));
            refusal
        })?;

        let token = super::auth::token(&head.headers).map(<[u8]>::to_vec);
        let admission = Arc::new(Admission {
            shared: Arc::clone(shared),
            client: Arc::clone(caller.client),
            rights: Arc::clone(&caller.rights),
            token: token.zip(head.extensions.get::<TokenLogin>().cloned()),
            reads_only: caller.reads_only,
            method: head.method.clone(),
            target: Arc::clone(target),
        });

        // The list of clients calls `holds` from time to time, and ends the request once its access has been revoked.
        let registered = Arc::clone(&admission);
        shared.clients.begin_request(caller.client, Box::new(move || registered.holds()));
        let registration =
            Registration { _seat: seat, shared: Arc::clone(shared), client: Arc::clone(caller.client) };

        // Check once now, because a revocation between the authentication and the registration has missed the request.
        if !admission.holds() {
            return Err(ShortResponse::text(
                StatusCode::FORBIDDEN,
                "NOPERM the access has just been revoked",
            ));
        }
        Ok(Some(Arc::new(registration)))
    }
}

/// Counts a request towards its user's `max-connections` and `max-requests`, and fails if one has been reached. The
/// request counts as a connection until the returned seat is dropped. A user without that limit needs no seat.
fn check_limits(caller: &Caller<'_>, handler: Handler) -> Result<Option<Seat>, kvorum_model::ErrorReply> {
    let usages = &caller.shared.acl.usages;
    let rights = &caller.rights;

    let seat = usages.connect(rights.user(), rights.limits)?;
    // The route for commands counts each of them as a request when it executes them.
    if rights.limits.is_set() && !matches!(handler, Handler::Commands) {
        usages.request(rights.user(), rights.limits, crate::base::time::now())?;
    }
    Ok(seat)
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.clients.end_request(&self.client);
    }
}

/// The body of a response, which keeps its request registered.
pub(super) struct RegisteredBody {
    body: Body,
    _registration: Option<Arc<Registration>>,
}

impl RegisteredBody {
    /// Moves the registration from the extensions of a response to its body, which outlives them.
    pub(super) fn of(mut response: Response<Body>) -> Response<RegisteredBody> {
        let registration = response.extensions_mut().remove();
        response.map(|body| RegisteredBody { body, _registration: registration })
    }
}

impl hyper::body::Body for RegisteredBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

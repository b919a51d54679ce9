//! The routes: paths, methods, parameters and handlers.
//!
//! Authenticated requests reach the handlers through this table only. A test compares it with the
//! document at `/v1/openapi.json`.

pub(super) mod backup;
pub(super) mod batch;
pub(super) mod changes;
pub(super) mod clients;
pub(super) mod cluster;
pub(super) mod command_list;
pub(super) mod commands;
pub(super) mod diagnostics;
pub(super) mod entity;
pub(super) mod folders;
pub(super) mod health;
pub(super) mod history;
pub(super) mod hot_keys;
pub(super) mod json;
pub(super) mod keys;
pub(super) mod log;
pub(super) mod namespaces;
pub(super) mod operations;
pub(super) mod session;
pub(super) mod slow_log;
pub(super) mod status;
pub(super) mod strings;
pub(super) mod writing;

use super::answer::ShortResponse;
use super::auth::{AuthenticatedRequest, ConnectionAuth, TokenLogin};
use super::body::Body;
use super::consistency::CONSISTENCY;
use super::execute::refuse_request_id;
use super::permit::{Caller, Handler};
use super::query::{self, Query};
use super::registration::{Registration, Target};
use super::text::JSON;
use super::upload::Upload;
use super::{console, home};
use crate::base::endpoint::Endpoint;
use crate::shared::Shared;
use health::{about, measures};
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The description of the API.
pub(super) const OPENAPI: &str = include_str!("../openapi.json");

/// The URL path at which HTTP clients log in and get a session token.
pub(super) const SESSION: &str = "/v1/session";

/// The route of the change feed.
pub(super) const CHANGES: &str = "/v1/ns/{namespace}/changes";

/// A path with its methods, parameters and handler.
struct Route {
    /// `{…}` matches one segment, `{key}` the whole rest of the path.
    path: &'static str,
    methods: &'static [&'static str],
    /// Known query parameters; `None`: any, because probes and scrapers add their own.
    parameters: Option<&'static [&'static str]>,
    to: Handler,
}

const fn route(
    path: &'static str,
    methods: &'static [&'static str],
    parameters: &'static [&'static str],
    to: Handler,
) -> Route {
    Route { path, methods, parameters: Some(parameters), to }
}

const fn for_probes(path: &'static str, to: Handler) -> Route {
    Route { path, methods: &["GET"], parameters: None, to }
}

static ROUTES: &[Route] = &[
    route("/v0/entity", &["GET", "PUT", "DELETE"], &["id", "ack", "from"], Handler::Entity),
    route("/v0/entities", &["GET"], &["start", "end", "scope", "ack", "from"], Handler::Entities),
    route("/get", &["GET"], &["key"], Handler::Get),
    route("/set", &["POST"], &[], Handler::Set),
    route("/del", &["DELETE"], &["key"], Handler::Delete),
    route("/v1/ns", &["GET"], &[], Handler::Namespaces),
    route("/v1/ns/{namespace}", &["GET", "PUT", "DELETE"], &[], Handler::Namespace),
    route(
        "/v1/ns/{namespace}/keys",
        &["GET"],
        &["prefix", "delimiter", "details", "cursor", "limit", "at", "read", "durability", "ack", "from"],
        Handler::Keys,
    ),
    route(
        "/v1/ns/{namespace}/keys/{key}",
        &["GET", "PUT", "DELETE"],
        &["at", "read", "durability", "ack", "from"],
        Handler::Key,
    ),
    route(
        "/v1/ns/{namespace}/history/{key}",
        &["GET"],
        &["limit", "before", "values", "elements", "cause"],
        Handler::KeyHistory,
    ),
    route(
        CHANGES,
        &["GET"],
        &["cursor", "since", "prefix", "limit", "wait_ms", "values", "elements", "cause", "transactions"],
        Handler::Changes,
    ),
    route("/v1/ns/{namespace}/batch", &["POST"], &CONSISTENCY, Handler::Batch),
    route(
        "/v1/ns/{namespace}/commands",
        &["POST"],
        &["if_key", "if_version", "at", "read", "durability", "ack", "from"],
        Handler::Commands,
    ),
    route("/v1/status", &["GET"], &["scope"], Handler::Status),
    route("/v1/status/history", &["GET"], &["minutes", "series", "scope"], Handler::History),
    route("/v1/slowlog", &["GET"], &["limit", "scope"], Handler::SlowLog),
    route("/v1/log", &["GET"], &["limit", "node"], Handler::Log),
    route("/v1/clients", &["GET"], &["limit", "scope"], Handler::Clients),
    route("/v1/clients/{id}", &["DELETE"], &["node"], Handler::Client),
    route("/v1/operations/{kind}", &["DELETE"], &["node", "id"], Handler::Cancel),
    route("/v1/diagnostics", &["GET"], &[], Handler::Diagnostics),
    route("/v1/commands", &["GET"], &[], Handler::CommandList),
    route(SESSION, &["GET", "POST", "DELETE"], &[], Handler::Session),
    route("/v1/hotkeys", &["GET"], &["scope", "limit"], Handler::HotKeys),
    route("/v1/cluster", &["GET"], &[], Handler::Cluster),
    route("/v1/cluster/verify", &["GET"], &[], Handler::Verify),
    route("/v1/cluster/nodes/{name}", &["DELETE"], &[], Handler::Remove),
    route("/v1/cluster/nodes/{name}/force", &["DELETE"], &[], Handler::RemoveLost),
    route("/v1/cluster/nodes/{name}/drain", &["POST", "DELETE"], &[], Handler::Drain),
    route("/v1/cluster/nodes/{name}/may-stop", &["GET"], &[], Handler::MayStop),
    route("/v1/cluster/nodes/{name}/stop-permit", &["POST", "DELETE"], &["terminating"], Handler::StopPermit),
    route("/v1/cluster/recover", &["GET", "POST"], &["lost"], Handler::Recover),
    route("/v1/cluster/upgrade", &["GET", "POST"], &[], Handler::Upgrade),
    route("/v1/backup", &["POST"], &["partial"], Handler::Backup),
    route("/v1/openapi.json", &["GET"], &[], Handler::Document),
    for_probes("/healthz", Handler::Health),
    for_probes("/readyz", Handler::Health),
    Route { parameters: Some(&["namespace"]), ..for_probes("/primaryz", Handler::Health) },
    for_probes("/metrics", Handler::Metrics),
];

/// Finds the handler of a request and checks its method, parameters and permissions. It also records the user, the
/// route and the namespace for `CLIENT LIST`.
async fn admit(caller: &Caller<'_>, head: &Parts) -> Result<Target, ShortResponse> {
    let path = head.uri.path();
    let (route, names) = find(path).ok_or_else(|| unknown_path_response(path))?;
    route.check_method(&head.method)?;
    let query = match route.parameters {
        Some(known) => Query::of(&head.uri, known)?,
        None => Query::default(),
    };

    let node = &caller.shared.node;
    let namespace_name = if path.starts_with("/v1/ns/") { names.first() } else { None };
    let is_listing =
        matches!(route.to, Handler::Namespaces | Handler::Namespace) && head.method == Method::GET;
    // This node may not know yet of a namespace that was created through another node.
    if is_listing || namespace_name.is_some_and(|name| node.namespace(name).is_none()) {
        node.namespaces().refresh().await.map_err(|error| ShortResponse::of(&error))?;
    }

    caller.permit(route.to, &head.method, &names, &query)?;

    // These writes would be executed again when retried, so they must not seem to accept an `Idempotency-Key`.
    let cannot_honour_request_id = matches!(
        (route.to, &head.method),
        (Handler::Entity, &Method::PUT) | (Handler::Entity | Handler::Namespace, &Method::DELETE)
    );
    if cannot_honour_request_id {
        refuse_request_id(&head.headers, "nothing was changed")?;
    }

    let checks_conditions =
        matches!((route.to, &head.method), (Handler::Key, _) | (Handler::Namespace, &Method::PUT));
    if !checks_conditions && head.method != Method::GET {
        super::conditions::refuse_conditions(&head.headers)?;
    }

    let namespace = namespace_name.and_then(|name| node.namespace(name));
    let mut facts = caller.client.facts.lock();
    facts.user = caller.rights.identity().clone();
    facts.last_command = route.path;
    facts.namespace = namespace.unwrap_or(facts.namespace);

    Ok(Target { handler: route.to, names, query })
}

/// Serves an authenticated request: a file of the console, or else a route, after checking its method, parameters and
/// permissions. The request counts as a client until its response has been sent. Reads of data wait while the memory
/// for clients is full.
pub(super) async fn answer(
    shared: &Arc<Shared>,
    admitted: AuthenticatedRequest<Upload>,
) -> Result<Response<Body>, ShortResponse> {
    let (mut head, body, rights) = admitted.into_parts();
    if head.method == Method::HEAD {
        // Handled like `GET`; hyper sends only the headers.
        head.method = Method::GET;
    }

    let path = head.uri.path();
    if home::is_asked_for(&head) || console::has(path) {
        return console::answer(&shared.settings(), &head);
    }

    let login = head.extensions.get::<TokenLogin>().and_then(|token| token.0.as_ref());
    let reads_only = login.is_some_and(|login| login.reads_only);

    let socket = head.extensions.get::<ConnectionAuth>().and_then(|connection| connection.socket);
    // A connection that is reserved for probes has no socket details.
    let (descriptor, local_address) = socket.unwrap_or((-1, (Ipv4Addr::UNSPECIFIED, 0).into()));
    let client = shared.clients.make(Arc::clone(body.account()), descriptor, local_address, Endpoint::Http);
    let caller = Caller { shared, rights, client: &client, reads_only };

    let target = Arc::new(admit(&caller, &head).await?);
    let registration = Registration::begin(shared, &caller, &head, &target)?;

    let reads_data = path == "/get" || path.starts_with("/v0/") || path.starts_with("/v1/ns/");
    if reads_data && head.method == Method::GET {
        shared.memory.admission().await;
    }

    // Let the watchdog for stalled requests expect progress from those that work on keys, until `rest` below. Feeds and
    // the routes for administration take long by design.
    if (reads_data || matches!(path, "/set" | "/del"))
        && !matches!(target.handler, Handler::Changes | Handler::Namespace)
    {
        super::trace::set_client(&client);
        client.progress.activity.advance();
    }

    let mut response = handle(shared, &caller, &head, &target, body).await?;
    client.progress.activity.rest();

    // The response takes over the registration, so that the request stays listed while its body is sent.
    if let Some(registration) = registration {
        response.extensions_mut().insert(registration);
    }
    Ok(response)
}

/// Calls the handler of the route, for a request whose permission has been checked. `names` are the variable segments
/// of the path, such as the namespace and then the key.
async fn handle(
    shared: &Arc<Shared>,
    caller: &Caller<'_>,
    head: &Parts,
    Target { handler, names, query }: &Target,
    body: Upload,
) -> Result<Response<Body>, ShortResponse> {
    let name = |index: usize| names.get(index).map(Vec::as_slice).unwrap_or_default();
    let namespace = || namespaces::named(shared, name(0));

    match handler {
        Handler::Entity => entity::one(shared, &head.method, query, body).await,
        Handler::Entities => entity::range(shared, query).await,
        Handler::Get => json::get(shared, query, body.reservation()).await,
        Handler::Set => json::set(caller, &head.headers, body).await,
        Handler::Delete => json::delete(shared, &head.headers, query).await,
        Handler::Namespaces => Ok(namespaces::list(caller)),
        Handler::Namespace => namespaces::one(caller, name(0), head, body).await,
        Handler::Keys if folders::is_wanted(query) => folders::list(caller, namespace()?, query).await,
        Handler::Keys => keys::list(caller, namespace()?, query).await,
        Handler::Key => keys::one(caller, namespace()?, name(1), head, query, body).await,
        Handler::KeyHistory => {
            changes::of_key(shared, namespace()?, name(1), query, body.reservation()).await
        }
        Handler::Changes => {
            changes::feed(shared, caller, namespace()?, query, &head.headers, body.reservation()).await
        }
        Handler::Batch => batch::batch(caller, namespace()?, query, &head.headers, body).await,
        Handler::Commands => {
            commands::commands(shared, caller, namespace()?, query, &head.headers, body).await
        }
        Handler::Status => status::answer(shared, query).await,
        Handler::History => history::answer(shared, query).await,
        Handler::SlowLog => slow_log::answer(caller, query).await,
        Handler::Log => log::answer(shared, query).await,
        Handler::Clients => clients::list(shared, query).await,
        Handler::Client => clients::disconnect(shared, name(0), query).await,
        Handler::Cancel => operations::cancel(caller, name(0), query).await,
        Handler::Diagnostics => Ok(diagnostics::answer(shared).await),
        Handler::Session => session::answer(caller, head, body).await,
        Handler::CommandList => Ok(command_list::answer(&head.headers)),
        Handler::HotKeys => hot_keys::answer(caller, query).await,
        Handler::Cluster => cluster::status(shared),
        Handler::Verify => cluster::verify(shared).await,
        Handler::Remove => cluster::remove(caller, name(0)).await,
        Handler::RemoveLost => cluster::remove_lost(caller, name(0)).await,
        Handler::Drain => cluster::drain(caller, name(0), &head.method).await,
        Handler::MayStop => cluster::may_stop(shared, name(0)).await,
        Handler::StopPermit => cluster::stop_permit(caller, name(0), query, &head.method).await,
        Handler::Recover => cluster::recover(caller, query, &head.method).await,
        Handler::Upgrade => cluster::upgrade(caller, &head.method).await,
        Handler::Backup => {
            caller.audit_action("backup", "command", b"save");
            backup::take(shared, query, body).await
        }
        Handler::Document => Ok(openapi_document()),
        Handler::Metrics => {
            // Update the key counts that the metrics report.
            crate::status::info::count_keys(shared).await;
            Ok(measures(shared, head))
        }
        Handler::Health => Ok(about(shared, &head.uri, caller.may_see_readiness_reason())),
    }
}

fn openapi_document() -> Response<Body> {
    let mut response = Response::new(Body::full(OPENAPI));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    response
}

/// The pattern of the route that a path belongs to.
pub(super) fn pattern(path: &str) -> &'static str {
    ROUTES.iter().find(|route| route.fits(path)).map_or("other", |route| route.path)
}

/// Whether errors of a path are JSON, `{"error": text}`, like its other responses.
pub(super) fn uses_json_errors(path: &str) -> bool {
    path.starts_with("/v1/") || matches!(path, "/get" | "/set" | "/del")
}

/// The route of a path, and its decoded variable segments.
fn find(path: &str) -> Option<(&'static Route, Vec<Vec<u8>>)> {
    ROUTES.iter().find_map(|route| Some((route, route.names_in(path)?)))
}

/// Returns the error response for an unknown path, which lists the known paths. The status is 404, except in
/// the entity API, whose clients would take that for an absent key.
fn unknown_path_response(path: &str) -> ShortResponse {
    let status = if path.starts_with("/v0/") { StatusCode::BAD_REQUEST } else { StatusCode::NOT_FOUND };
    let paths: Vec<_> = ROUTES.iter().map(|route| route.path).collect();
    ShortResponse::text(status, format!("there is no such path; valid paths: {}", paths.join(", ")))
}

impl Route {
    /// Returns whether `path` matches this route, without decoding its variable segments.
    fn fits(&self, path: &str) -> bool {
        let mut parts = path.splitn(self.path.split('/').count(), '/');
        self.path.split('/').all(|wanted| match parts.next() {
            None => false,
            Some(part) if !wanted.starts_with('{') => part == wanted,
            Some(part) => !part.is_empty() && (wanted == "{key}" || !part.contains('/')),
        })
    }

    /// Returns the percent-decoded variable segments of `path`, or `None` if it does not match this route. A variable
    /// such as `{name}` matches one segment that is not empty. Only `{key}` may take the rest of the path, with its
    /// slashes.
    fn names_in(&self, path: &str) -> Option<Vec<Vec<u8>>> {
        let mut parts = path.splitn(self.path.split('/').count(), '/');
        let mut names = Vec::new();

        for wanted in self.path.split('/') {
            let part = parts.next()?;
            if !wanted.starts_with('{') {
                if part != wanted {
                    return None;
                }
            } else if part.is_empty() || part.contains('/') && wanted != "{key}" {
                return None;
            } else {
                names.push(query::part(part));
            }
        }
        Some(names)
    }

    /// Refuses a method that the route does not have with 405, and lists the valid ones. `GET` implies `HEAD`.
    fn check_method(&self, method: &Method) -> Result<(), ShortResponse> {
        if self.methods.contains(&method.as_str()) {
            return Ok(());
        }

        let head = self.methods.contains(&"GET").then_some("HEAD");
        let names = self.methods.iter().copied().chain(head).collect::<Vec<_>>().join(", ");

        let mut answer =
            ShortResponse::text(StatusCode::METHOD_NOT_ALLOWED, format!("method not allowed; use {names}"));
        answer.header = HeaderValue::from_str(&names).ok().map(|names| (ALLOW, names));
        Err(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;
    use std::collections::BTreeSet;

    #[test]
    fn variable_path_segments_are_matched_and_decoded() {
        let found = |path: &str| find(path).map(|(route, names)| (route.path, names));
        assert_eq!(found("/v1/ns"), Some(("/v1/ns", vec![])));
        let patterns = ["/v1/ns", "/v1/ns/0/keys/a/b%2F/c", "/v1/ns/0/other", "/v1/ns/"].map(pattern);
        assert_eq!(patterns, ["/v1/ns", "/v1/ns/{namespace}/keys/{key}", "other", "other"]);
        assert_eq!(found("/v1/ns/a%20b"), Some(("/v1/ns/{namespace}", vec![b"a b".to_vec()])));
        let key = ("/v1/ns/{namespace}/keys/{key}", vec![b"0".to_vec(), b"a/b//c".to_vec()]);
        assert_eq!(found("/v1/ns/0/keys/a/b%2F/c"), Some(key));
        for none in ["", "/", "*", "/get/", "/v1/nsx", "/v1/ns/", "/v1/ns/0/keys/", "/v1/ns/0/other", "/v1"] {
            assert_eq!(found(none), None, "{none}");
        }
    }

    #[test]
    fn the_security_page_lists_every_route() {
        let page = include_str!("../../../../../docs/operations/security.md");
        let table = page.split("## ").find(|section| section.starts_with("HTTP\n")).unwrap();
        for route in ROUTES {
            assert!(table.contains(&format!("`{}`", route.path)), "{} is missing", route.path);
        }
    }

    /// This test ensures that a test of all paths in the OpenAPI document covers all routes.
    #[test]
    fn the_openapi_document_matches_the_routes() {
        let document: Value = serde_json::from_str(OPENAPI).unwrap();
        let paths = document["paths"].as_object().unwrap();
        assert_eq!(paths.len(), ROUTES.len());
        for route in ROUTES {
            let item = paths.get(route.path).unwrap_or_else(|| panic!("{} is not described", route.path));
            let mut taken = BTreeSet::new();
            let mut take = |owner: &Value| {
                for parameter in owner["parameters"].as_array().into_iter().flatten() {
                    let pointer = parameter["$ref"].as_str().map(|name| name.trim_start_matches('#'));
                    let parameter = pointer.map_or(parameter, |name| document.pointer(name).unwrap());
                    if parameter["in"] == "query" {
                        taken.insert(parameter["name"].as_str().unwrap().to_owned());
                    }
                }
            };
            take(item);
            let operations = item.as_object().unwrap().iter().filter(|(name, _)| *name != "parameters");
            let methods: BTreeSet<String> = operations
                .map(|(method, operation)| {
                    take(operation);
                    method.to_uppercase()
                })
                .collect();
            let named = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
            assert_eq!(methods, named(route.methods), "{}", route.path);
            assert_eq!(taken, named(route.parameters.unwrap_or_default()), "{}", route.path);
        }
    }
}

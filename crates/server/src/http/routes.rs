//! The routes: paths, methods, parameters and handlers.
//!
//! Authenticated requests reach the handlers through this table only. A test compares it with the
//! document at `/v1/openapi.json`.

use super::answer::Answer;
use super::auth::Admitted;
use super::auth::TokenLogin;
use super::body::Body;
use super::consistency::CONSISTENCY;
use super::health::{about, measures};
use super::permit::{Caller, To};
use super::query::{self, Query};
use super::text::JSON;
use super::upload::Upload;
use super::{
    backup, batch, clients, cluster, command_list, commands, console, entity, folders, history, home,
    hot_keys, json, keys, log, namespaces, session, slow_log, status,
};
use crate::shared::Shared;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Response, StatusCode};
use std::sync::Arc;

/// The description of the API.
pub(super) const OPENAPI: &str = include_str!("openapi.json");

/// The path of logins.
pub(super) const SESSION: &str = "/v1/session";

/// A path with its methods, parameters and handler.
struct Route {
    /// `{…}` matches one segment, `{key}` the whole rest of the path.
    path: &'static str,
    methods: &'static [&'static str],
    /// Known query parameters; `None`: any, because probes and scrapers add their own.
    parameters: Option<&'static [&'static str]>,
    to: To,
}

const fn route(
    path: &'static str,
    methods: &'static [&'static str],
    parameters: &'static [&'static str],
    to: To,
) -> Route {
    Route { path, methods, parameters: Some(parameters), to }
}

const fn for_probes(path: &'static str, to: To) -> Route {
    Route { path, methods: &["GET"], parameters: None, to }
}

static ROUTES: &[Route] = &[
    route("/v0/entity", &["GET", "PUT", "DELETE"], &["id", "ack", "from"], To::Entity),
    route("/v0/entities", &["GET"], &["start", "end", "scope", "ack", "from"], To::Entities),
    route("/get", &["GET"], &["key"], To::Get),
    route("/set", &["POST"], &[], To::Set),
    route("/del", &["DELETE"], &["key"], To::Delete),
    route("/v1/ns", &["GET"], &[], To::Namespaces),
    route("/v1/ns/{namespace}", &["GET", "PUT", "DELETE"], &[], To::Namespace),
    route(
        "/v1/ns/{namespace}/keys",
        &["GET"],
        &["prefix", "delimiter", "details", "cursor", "limit", "read", "durability", "ack", "from"],
        To::Keys,
    ),
    route("/v1/ns/{namespace}/keys/{key}", &["GET", "PUT", "DELETE"], &CONSISTENCY, To::Key),
    route("/v1/ns/{namespace}/batch", &["POST"], &CONSISTENCY, To::Batch),
    route("/v1/ns/{namespace}/commands", &["POST"], &CONSISTENCY, To::Commands),
    route("/v1/status", &["GET"], &["scope"], To::Status),
    route("/v1/status/history", &["GET"], &["minutes", "series", "scope"], To::History),
    route("/v1/slowlog", &["GET"], &["limit", "scope"], To::SlowLog),
    route("/v1/log", &["GET"], &["limit", "node"], To::Log),
    route("/v1/clients", &["GET"], &["limit", "scope"], To::Clients),
    route("/v1/clients/{id}", &["DELETE"], &["node"], To::Client),
    route("/v1/commands", &["GET"], &[], To::CommandList),
    route(SESSION, &["GET", "POST", "DELETE"], &[], To::Session),
    route("/v1/hotkeys", &["GET"], &["scope", "limit"], To::HotKeys),
    route("/v1/cluster", &["GET"], &[], To::Cluster),
    route("/v1/cluster/verify", &["GET"], &[], To::Verify),
    route("/v1/cluster/nodes/{name}", &["DELETE"], &[], To::Remove),
    route("/v1/cluster/nodes/{name}/force", &["DELETE"], &[], To::RemoveLost),
    route("/v1/cluster/nodes/{name}/drain", &["POST", "DELETE"], &[], To::Drain),
    route("/v1/cluster/nodes/{name}/may-stop", &["GET"], &[], To::MayStop),
    route("/v1/cluster/recover", &["GET", "POST"], &["lost"], To::Recover),
    route("/v1/backup", &["POST"], &["partial"], To::Backup),
    route("/v1/openapi.json", &["GET"], &[], To::Document),
    for_probes("/healthz", To::Health),
    for_probes("/readyz", To::Health),
    for_probes("/metrics", To::Metrics),
];

/// Routes an authenticated request.
pub(super) async fn answer(
    shared: &Arc<Shared>,
    admitted: Admitted<Upload>,
) -> Result<Response<Body>, Answer> {
    let (mut head, body, rights) = admitted.into_parts();
    let login = head.extensions.get::<TokenLogin>().and_then(|token| token.0.as_ref());
    let reads_only = login.is_some_and(|login| login.reads_only);
    let caller = Caller { shared, rights, address: body.peer(), reads_only };
    if head.method == Method::HEAD {
        // Handled like `GET`; hyper sends only the headers.
        head.method = Method::GET;
    }
    let path = head.uri.path();
    if home::is_asked_for(&head) || console::has(path) {
        return console::answer(&shared.settings(), &head);
    }
    let (route, names) = find(path).ok_or_else(|| no_such(path))?;
    route.takes(&head.method)?;
    let query = match route.parameters {
        Some(known) => Query::of(&head.uri, known)?,
        None => Query::default(),
    };
    caller.permit(route.to, &head.method, &names, &query)?;
    let reads_data = path == "/get" || path.starts_with("/v0/") || path.starts_with("/v1/ns/");
    if reads_data && head.method == Method::GET {
        shared.memory.admission().await;
    }
    let name = |at: usize| names.get(at).map(Vec::as_slice).unwrap_or_default();
    let namespace = || namespaces::named(shared, name(0));
    match route.to {
        To::Entity => entity::one(shared, &head.method, &query, body).await,
        To::Entities => entity::range(shared, &query).await,
        To::Get => json::get(shared, &query, body.reservation()).await,
        To::Set => json::set(&caller, &head.headers, body).await,
        To::Delete => json::delete(shared, &head.headers, &query).await,
        To::Namespaces => Ok(namespaces::list(shared)),
        To::Namespace => namespaces::one(&caller, name(0), &head, body).await,
        To::Keys if folders::is_wanted(&query) => folders::list(&caller, namespace()?, &query).await,
        To::Keys => keys::list(&caller, namespace()?, &query).await,
        To::Key => keys::one(shared, namespace()?, name(1), &head, &query, body).await,
        To::Batch => batch::batch(&caller, namespace()?, &query, &head.headers, body).await,
        To::Commands => commands::commands(shared, &caller, namespace()?, &query, &head.headers, body).await,
        To::Status => status::answer(shared, &query).await,
        To::History => history::answer(shared, &query).await,
        To::SlowLog => slow_log::answer(shared, &query).await,
        To::Log => log::answer(shared, &query).await,
        To::Clients => clients::list(shared, &query).await,
        To::Client => clients::disconnect(shared, name(0), &query).await,
        To::Session => session::answer(&caller, &head, body).await,
        To::CommandList => Ok(command_list::answer(&head.headers)),
        To::HotKeys => hot_keys::answer(&caller, &query).await,
        To::Cluster => cluster::status(shared),
        To::Verify => cluster::verify(shared).await,
        To::Remove | To::RemoveLost | To::Drain => on_node(&caller, route.to, name(0), &head.method).await,
        To::MayStop => cluster::may_stop(shared, name(0)),
        To::Recover => cluster::recover(&caller, &query, &head.method).await,
        To::Backup => {
            caller.tell("backup", "command", b"save");
            backup::take(shared, &query, body).await
        }
        To::Document => {
            let mut response = Response::new(Body::full(OPENAPI));
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
            Ok(response)
        }
        To::Metrics => {
            crate::info::count_keys(shared).await;
            Ok(measures(shared, &head))
        }
        To::Health => Ok(about(shared, path, caller.may_know())),
    }
}

/// Drains or removes a node of the cluster.
async fn on_node(
    caller: &Caller<'_>,
    to: To,
    name: &[u8],
    method: &Method,
) -> Result<Response<Body>, Answer> {
    let event = if matches!(to, To::Drain) { "node_drained" } else { "node_removed" };
    caller.tell(event, "object", name);
    match to {
        To::Drain => cluster::drain(caller.shared, name, method).await,
        To::RemoveLost => cluster::remove_lost(caller.shared, name).await,
        _ => cluster::remove(caller.shared, name).await,
    }
}

/// The pattern of the route that a path belongs to.
pub(super) fn pattern(path: &str) -> &'static str {
    ROUTES.iter().find(|route| route.fits(path)).map_or("other", |route| route.path)
}

/// Whether errors of a path are JSON, `{"error": text}`, like its other responses.
pub(super) fn speaks_json(path: &str) -> bool {
    path.starts_with("/v1/") || matches!(path, "/get" | "/set" | "/del")
}

/// The route of a path, and its decoded variable segments.
fn find(path: &str) -> Option<(&'static Route, Vec<Vec<u8>>)> {
    ROUTES.iter().find_map(|route| Some((route, route.names_in(path)?)))
}

/// Lists the known paths. The status is 404 where the path could refer to something that was
/// deleted.
fn no_such(path: &str) -> Answer {
    let of_things = ["/v1/ns/", "/v1/cluster/"].iter().any(|part| path.starts_with(part));
    let status = if of_things { StatusCode::NOT_FOUND } else { StatusCode::BAD_REQUEST };
    let paths: Vec<_> = ROUTES.iter().map(|route| route.path).collect();
    Answer::text(status, format!("there is no such path; there are {}", paths.join(", ")))
}

impl Route {
    fn fits(&self, path: &str) -> bool {
        let mut parts = path.splitn(self.path.split('/').count(), '/');
        self.path.split('/').all(|wanted| match parts.next() {
            None => false,
            Some(part) if !wanted.starts_with('{') => part == wanted,
            Some(part) => !part.is_empty() && (wanted == "{key}" || !part.contains('/')),
        })
    }

    /// The decoded variable segments, if the path matches.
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

    /// Refuses other methods with 405.
    fn takes(&self, method: &Method) -> Result<(), Answer> {
        if self.methods.contains(&method.as_str()) {
            return Ok(());
        }
        let head = self.methods.contains(&"GET").then_some("HEAD");
        let names = self.methods.iter().copied().chain(head).collect::<Vec<_>>().join(", ");
        let mut answer = Answer::text(StatusCode::METHOD_NOT_ALLOWED, format!("this path takes {names}"));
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
    fn paths_with_names_in_them() {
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
    fn the_page_about_security_names_the_right_for_each_route() {
        let page = include_str!("../../../../docs/security.md");
        let table = page.split("## ").find(|section| section.starts_with("HTTP\n")).unwrap();
        for route in ROUTES {
            assert!(table.contains(&format!("`{}`", route.path)), "{} is missing", route.path);
        }
    }

    /// This test ensures that a test of all paths in the OpenAPI document covers all routes.
    #[test]
    fn the_document_describes_each_route_and_nothing_else() {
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

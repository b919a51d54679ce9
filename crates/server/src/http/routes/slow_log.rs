//! `/v1/slowlog`: the last slow commands.

use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::other_nodes::{self, is_for_cluster, number_within};
use crate::http::permit::Caller;
use crate::http::query::{Query, part};
use crate::http::text::{text, value_of};
use crate::http::trace::{Times, Traced};
use crate::observe::slow_log::{ENTRIES_MAX, HttpRequest};
use crate::shared::Shared;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::http::uri::PathAndQuery;
use hyper::{Method, Response, StatusCode, Uri};
use kvorum_model::Args;
use kvorum_node::NamespaceId;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;

/// The default number of entries returned.
const LIMIT_DEFAULT: u64 = 128;

/// Handles `GET /v1/slowlog?limit=N&scope=node|cluster`: responds with the newest slow log entries whose namespace and
/// keys the user may see. `silent` names the nodes that did not respond.
pub(crate) async fn answer(caller: &Caller<'_>, query: &Query) -> Result<Response<Body>, ShortResponse> {
    let shared = caller.shared;
    let limit = number_within(query, "limit", 1, ENTRIES_MAX as u64, LIMIT_DEFAULT)?;
    let limit = usize::try_from(limit).unwrap_or(ENTRIES_MAX);

    // Entries that the user may not see are removed below, so a restricted user needs all of them.
    let fetched = if caller.rights.is_all() { limit } else { ENTRIES_MAX };
    let mut entries = own(shared, fetched);
    let mut silent = Vec::new();
    if is_for_cluster(query)? {
        let (others, failures) =
            other_nodes::ask(shared, &json!({ "ask": "slowlog", "limit": fetched })).await;
        silent = failures;
        for other in others {
            entries.extend(other.as_array().into_iter().flatten().cloned());
        }
        entries.sort_by_key(|entry| std::cmp::Reverse(entry["time"].as_u64()));
    }

    entries.retain(|entry| {
        let words: Vec<Vec<u8>> = entry["command"].as_array().into_iter().flatten().map(bytes_of).collect();
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let namespace = entry["namespace"].as_str().unwrap_or_default();
        caller.rights.may_watch("slowlog|get", namespace.as_bytes(), Args::new(&words))
    });
    entries.truncate(limit);
    Ok(ShortResponse::json(StatusCode::OK, &json!({ "entries": entries, "silent": silent })).into_response())
}

/// Decodes the result of [`value_of`].
fn bytes_of(word: &Value) -> Vec<u8> {
    match word.as_str() {
        Some(text) => text.as_bytes().to_vec(),
        None => STANDARD.decode(word["base64"].as_str().unwrap_or_default()).unwrap_or_default(),
    }
}

/// A completed request.
pub(crate) struct Finished<'r> {
    pub(crate) route: &'static str,
    pub(crate) method: &'r Method,
    pub(crate) uri: &'r Uri,
    pub(crate) traced: &'r Traced,
}

/// Adds an HTTP request to the slow log if it worked on keys and was slow. `took` is the time from the request's
/// headers to the response's headers. The waits for the request's body and for a standalone node's commit do not count.
pub(crate) fn note(shared: &Shared, request: &Finished<'_>, client: SocketAddr, took: Duration) {
    let Times { body, commit, waited } = request.traced.times();
    let settings = shared.settings();
    let took = took.saturating_sub(body + commit);
    if !settings.records_as_slow(took) {
        return;
    }

    let namespace = match request.route {
        "/get" | "/set" | "/del" => Some(NamespaceId::ZERO),
        route if route.starts_with("/v0/") => Some(NamespaceId::ENTITY),
        route if route.starts_with("/v1/ns/{namespace}/") => {
            let name = request.uri.path().split('/').nth(3).unwrap_or_default();
            shared.node.namespace(&part(name))
        }
        _ => None,
    };
    let Some(namespace) = namespace else { return };

    let target = request.uri.path_and_query().map_or("", PathAndQuery::as_str);
    let method = request.method.as_str();
    let trace = request.traced.id.clone();
    let request = HttpRequest { method, target, client, trace, namespace, waited, commit };
    shared.slow_log.http(request, took, &settings);
}

/// Returns this node's entries, newest first.
pub(crate) fn own(shared: &Shared, limit: usize) -> Vec<Value> {
    let number = |number: u128| u64::try_from(number).unwrap_or(u64::MAX);
    let row = |entry: crate::observe::slow_log::Entry| {
        json!({
            "node": shared.node.name(),
            "id": entry.id,
            "time": number(entry.ended.as_millis()),
            "micros": number(entry.took.as_micros()),
            "work_micros": number(entry.work.as_micros()),
            "disk_micros": number(entry.waited.disk.as_micros()),
            "commit_micros": number(entry.waited.commit.as_micros()),
            "forward_micros": number(entry.waited.forward.as_micros()),
            "command": entry.words.iter().map(|word| value_of(word)).collect::<Vec<_>>(),
            "client": entry.client,
            "name": text(&entry.name),
            "trace": text(&entry.trace),
            "namespace": shared.name_of(entry.namespace),
            "pipeline": entry.pipeline,
        })
    };
    shared.slow_log.newest(limit).into_iter().map(row).collect()
}

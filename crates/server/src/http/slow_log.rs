//! `/v1/slowlog`: the last slow commands.

use super::answer::Answer;
use super::body::Body;
use super::other_nodes::{self, is_for_cluster, number_within};
use super::query::{Query, part};
use super::text::{text, value_of};
use super::trace::{Times, Traced};
use crate::shared::Shared;
use crate::slow_log::{ENTRIES_MAX, HttpRequest};
use hyper::http::uri::PathAndQuery;
use hyper::{Method, Response, StatusCode, Uri};
use kvorum_node::NamespaceId;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;

/// The default number of entries returned.
const TOLD: u64 = 128;

/// `GET /v1/slowlog?limit=N&scope=node|cluster`.
pub(super) async fn answer(shared: &Shared, query: &Query) -> Result<Response<Body>, Answer> {
    let limit = number_within(query, "limit", (1, ENTRIES_MAX as u64), TOLD)?;
    let limit_here = usize::try_from(limit).unwrap_or(ENTRIES_MAX);
    let (mut entries, mut silent) = (own(shared, limit_here), Vec::new());
    if is_for_cluster(query)? {
        let others;
        (others, silent) = other_nodes::ask(shared, &json!({ "ask": "slowlog", "limit": limit })).await;
        for other in others {
            entries.extend(other.as_array().into_iter().flatten().cloned());
        }
        entries.sort_by_key(|entry| std::cmp::Reverse(entry["time"].as_u64()));
        entries.truncate(limit_here);
    }
    Ok(Answer::json(StatusCode::OK, &json!({ "entries": entries, "silent": silent })).into_response())
}

/// A completed request.
pub(super) struct Finished<'r> {
    pub(super) route: &'static str,
    pub(super) method: &'r Method,
    pub(super) uri: &'r Uri,
    pub(super) traced: &'r Traced,
}

/// Records a request on keys if it was slow. `took` is the time from the request's headers to the response's
/// headers.
pub(super) fn note(shared: &Shared, request: &Finished<'_>, client: SocketAddr, took: Duration) {
    let Times { body, commit, waited } = request.traced.times();
    let (settings, took) = (shared.settings(), took.saturating_sub(body + commit));
    if !settings.notes(took) {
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
    let (method, trace) = (request.method.as_str(), request.traced.id.clone());
    let request = HttpRequest { method, target, client, trace, namespace, waited, commit };
    shared.slow_log.http(request, took, &settings);
}

/// Returns this node's entries, newest first.
pub(super) fn own(shared: &Shared, limit: usize) -> Vec<Value> {
    let number = |number: u128| u64::try_from(number).unwrap_or(u64::MAX);
    let row = |entry: crate::slow_log::Entry| {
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

//! `/v1/clients`: open connections of the Redis protocol, and running HTTP requests.

use crate::clients::Client;
use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::other_nodes::{self, is_for_cluster, number_within};
use crate::http::query::Query;
use crate::http::text::text;
use crate::shared::Shared;
use hyper::{Response, StatusCode};
use serde_json::{Value, json};
use std::sync::atomic::Ordering::Relaxed;

/// The maximum and the default number of connections reported for each node.
const LIMIT_MAX: u64 = 10_000;
const LIMIT_DEFAULT: u64 = 1000;

/// Handles `GET /v1/clients?limit=N&scope=node|cluster`: lists up to `limit` clients, this node's first. In the
/// response, `total` counts the omitted clients too, and `silent` names the nodes that did not respond.
pub(crate) async fn list(shared: &Shared, query: &Query) -> Result<Response<Body>, ShortResponse> {
    let limit = number_within(query, "limit", 1, LIMIT_MAX, LIMIT_DEFAULT)?;

    let mut lists = vec![own(shared, limit as usize)];
    let mut silent = Vec::new();
    if is_for_cluster(query)? {
        let (others, failures) = other_nodes::ask(shared, &json!({ "ask": "clients", "limit": limit })).await;
        lists.extend(others);
        silent = failures;
    }

    let total: u64 = lists.iter().filter_map(|list| list["total"].as_u64()).sum();
    let clients = lists.iter().filter_map(|list| list["clients"].as_array()).flatten();
    let clients: Vec<&Value> = clients.take(limit as usize).collect();
    let response_body = json!({ "clients": clients, "total": total, "silent": silent });
    Ok(ShortResponse::json(StatusCode::OK, &response_body).into_response())
}

/// Returns up to `limit` of this node's connections and running HTTP requests, oldest first, and their total number.
pub(crate) fn own(shared: &Shared, limit: usize) -> Value {
    let all = shared.clients.with_requests();
    let now = crate::base::time::now();

    let row = |client: &std::sync::Arc<Client>| {
        let facts = client.facts.lock().clone();
        let library = [text(&facts.library), text(&facts.library_version)].join(" ");
        json!({
            "node": shared.node.name(),
            "id": client.id,
            "address": client.address().to_string(),
            "name": text(&facts.name),
            "user": text(&facts.user.name),
            "namespace": shared.name_of(facts.namespace),
            "library": library.trim(),
            "age_seconds": client.age(now).as_secs(),
            "idle_seconds": client.idle(now).as_secs(),
            "command": facts.last_command.replace('|', " "),
            "flags": client.flag_letters(&facts),
            "subscriptions": client.subscriptions.iter().map(|count| count.load(Relaxed)).sum::<usize>(),
            "protocol": facts.protocol,
            "memory": client.account().parts().iter().sum::<u64>(),
        })
    };
    json!({ "clients": all.iter().take(limit).map(row).collect::<Vec<_>>(), "total": all.len() })
}

/// Handles `DELETE /v1/clients/{id}?node=NAME`: disconnects a client of the named node, by default of this one. The
/// status is 404 if there is no such client.
pub(crate) async fn disconnect(
    shared: &Shared,
    id: &[u8],
    query: &Query,
) -> Result<Response<Body>, ShortResponse> {
    let no_client = || ShortResponse::text(StatusCode::NOT_FOUND, "there is no such client");
    let id = kvorum_model::parse_u64(id).ok_or_else(no_client)?;

    let other_node = query.get("node").map(text).filter(|name| Some(name.as_str()) != shared.node.name());
    let was_disconnected = match other_node {
        None => disconnect_here(shared, id),
        Some(name) => {
            let question = json!({ "ask": "disconnect", "id": id });
            other_nodes::ask_one(shared, &name, &question).await?.as_bool().unwrap_or(false)
        }
    };

    if !was_disconnected {
        return Err(no_client());
    }
    Ok(ShortResponse::json(StatusCode::OK, &json!({ "disconnected": id })).into_response())
}

/// Disconnects a client of this node. Returns whether the client existed.
pub(crate) fn disconnect_here(shared: &Shared, id: u64) -> bool {
    let client = shared.clients.with_requests().into_iter().find(|client| client.id == id);
    if let Some(client) = &client {
        client.kill();
    }
    client.is_some()
}

//! `/v1/cluster`: the state of the cluster, and operations on its nodes.

use super::answer::Answer;
use super::body::Body;
use super::permit::Caller;
use super::query::Query;
use crate::shared::Shared;
use hyper::{Method, Response, StatusCode};
use kvorum_node::{Error, NodeStatus, Removal};
use serde_json::Value;

/// `GET /v1/cluster`.
pub(super) fn status(shared: &Shared) -> Result<Response<Body>, Answer> {
    json(serde_json::to_value(shared.node.cluster_status().ok_or_else(alone)?))
}

/// `GET /v1/cluster/verify`: compares the replicas of all shards.
pub(super) async fn verify(shared: &Shared) -> Result<Response<Body>, Answer> {
    if !shared.node.is_clustered() {
        return Err(alone());
    }
    let verified = shared.node.verify_cluster().await.map_err(|error| Answer::of(&error))?;
    json(Ok(serde_json::json!({
        "differing": verified.differing(),
        "unknown": verified.unknown(),
        "shards": verified.shards,
    })))
}

/// `DELETE /v1/cluster/nodes/{name}`.
pub(super) async fn remove(shared: &Shared, name: &[u8]) -> Result<Response<Body>, Answer> {
    removal(shared.node.nodes().remove(&name_of(shared, name)?).await)
}

/// `DELETE /v1/cluster/nodes/{name}/force`.
pub(super) async fn remove_lost(shared: &Shared, name: &[u8]) -> Result<Response<Body>, Answer> {
    removal(shared.node.nodes().remove_lost(&name_of(shared, name)?).await)
}

/// `POST`, `DELETE /v1/cluster/nodes/{name}/drain`.
pub(super) async fn drain(shared: &Shared, name: &[u8], method: &Method) -> Result<Response<Body>, Answer> {
    let (nodes, name) = (shared.node.nodes(), name_of(shared, name)?);
    node(if method == Method::POST { nodes.drain(&name).await } else { nodes.end_drain(&name).await })
}

/// `GET /v1/cluster/nodes/{name}/may-stop`: 200 if the node may be stopped, otherwise 409 with the reasons.
pub(super) fn may_stop(shared: &Shared, name: &[u8]) -> Result<Response<Body>, Answer> {
    shared.node.nodes().may_stop(&name_of(shared, name)?).map_err(|error| Answer::of(&error))?;
    json(Ok(serde_json::json!({ "may_stop": true })))
}

/// `/v1/cluster/recover`: `GET` describes the recovery, and `POST` carries it out.
pub(super) async fn recover(
    caller: &Caller<'_>,
    query: &Query,
    method: &Method,
) -> Result<Response<Body>, Answer> {
    let (nodes, names) =
        (caller.shared.node.nodes(), name_of(caller.shared, query.get("lost").unwrap_or_default())?);
    let lost: Vec<String> = names.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
    let recovery = if method == Method::POST {
        caller.tell("cluster_recovered", "object", names.as_bytes());
        nodes.recover(&lost).await
    } else {
        nodes.plan_recovery(&lost)
    };
    json(serde_json::to_value(recovery.map_err(|error| Answer::of(&error))?))
}

/// Decodes the name of a node. Fails on a standalone node.
fn name_of(shared: &Shared, name: &[u8]) -> Result<String, Answer> {
    if !shared.node.is_clustered() {
        return Err(alone());
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}

fn removal(done: Result<Removal, Error>) -> Result<Response<Body>, Answer> {
    let removal = done.map_err(|error| Answer::of(&error))?;
    let status = if removal.node.state == "left" { StatusCode::OK } else { StatusCode::ACCEPTED };
    let mut answer = json(serde_json::to_value(&removal))?;
    *answer.status_mut() = status;
    Ok(answer)
}

fn node(done: Result<NodeStatus, Error>) -> Result<Response<Body>, Answer> {
    json(serde_json::to_value(done.map_err(|error| Answer::of(&error))?))
}

fn json(value: serde_json::Result<Value>) -> Result<Response<Body>, Answer> {
    let value = value.map_err(|error| Answer::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(Answer::json(StatusCode::OK, &value).into_response())
}

fn alone() -> Answer {
    let text = "this node is alone: it was started without --peer, --peers and --join";
    Answer::text(StatusCode::NOT_FOUND, text)
}

//! `/v1/cluster`: the state of the cluster, and operations on its nodes.

use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::permit::Caller;
use crate::http::query::Query;
use crate::shared::Shared;
use hyper::{Method, Response, StatusCode};
use kvorum_node::{Error, NodeStatus, Removal};
use serde_json::Value;

/// `GET /v1/cluster`.
pub(crate) fn status(shared: &Shared) -> Result<Response<Body>, ShortResponse> {
    json(serde_json::to_value(shared.node.cluster_status().ok_or_else(standalone_error)?))
}

/// Handles `GET /v1/cluster/verify`: compares the replicas of all shards. The status is 404 on a standalone node.
pub(crate) async fn verify(shared: &Shared) -> Result<Response<Body>, ShortResponse> {
    if !shared.node.is_clustered() {
        return Err(standalone_error());
    }

    let verified = shared.node.verify_cluster().await.map_err(|error| ShortResponse::of(&error))?;
    json(Ok(serde_json::json!({
        "differing": verified.differing(),
        "unknown": verified.unknown(),
        "shards": verified.shards,
    })))
}

/// `DELETE /v1/cluster/nodes/{name}`.
pub(crate) async fn remove(caller: &Caller<'_>, name: &[u8]) -> Result<Response<Body>, ShortResponse> {
    let nodes = caller.shared.node.nodes();
    let name = decode_node_name(caller.shared, name)?;
    removal(audited(caller, "node_removed", &name, nodes.remove(&name)).await)
}

/// `DELETE /v1/cluster/nodes/{name}/force`.
pub(crate) async fn remove_lost(caller: &Caller<'_>, name: &[u8]) -> Result<Response<Body>, ShortResponse> {
    let nodes = caller.shared.node.nodes();
    let name = decode_node_name(caller.shared, name)?;
    removal(audited(caller, "node_removed", &name, nodes.remove_lost(&name)).await)
}

/// Handles `/v1/cluster/nodes/{name}/drain`: `POST` begins to drain the node, and `DELETE` ends that. Both are audited
/// as the same event, and respond with the node's status.
pub(crate) async fn drain(
    caller: &Caller<'_>,
    name: &[u8],
    method: &Method,
) -> Result<Response<Body>, ShortResponse> {
    let nodes = caller.shared.node.nodes();
    let name = decode_node_name(caller.shared, name)?;

    let change = async {
        if method == Method::POST { nodes.drain(&name).await } else { nodes.end_drain(&name).await }
    };
    node_status_response(audited(caller, "node_drained", &name, change).await)
}

/// `GET /v1/cluster/nodes/{name}/may-stop`: 200 if the node may be stopped, otherwise 409 with the reasons.
pub(crate) async fn may_stop(shared: &Shared, name: &[u8]) -> Result<Response<Body>, ShortResponse> {
    let name = decode_node_name(shared, name)?;
    shared.node.may_restart(&name).await.map_err(|error| ShortResponse::of(&error))?;
    json(Ok(serde_json::json!({ "may_stop": true })))
}

/// `/v1/cluster/nodes/{name}/stop-permit`: `POST` requests the permission to stop, and `DELETE` gives it back.
/// Only one node at a time gets it. `terminating=true` says that the node is going to be stopped in any case.
pub(crate) async fn stop_permit(
    caller: &Caller<'_>,
    name: &[u8],
    query: &Query,
    method: &Method,
) -> Result<Response<Body>, ShortResponse> {
    let node = &caller.shared.node;
    let name = decode_node_name(caller.shared, name)?;
    if method == Method::DELETE {
        node.nodes().cancel_stop(&name).await.map_err(|error| ShortResponse::of(&error))?;
        return json(Ok(serde_json::json!({ "lease_seconds": null, "note": null })));
    }

    let is_terminating = query.flag("terminating")?;
    let requested = audited(caller, "stop_permitted", &name, node.request_stop(&name, is_terminating)).await;
    json(serde_json::to_value(requested.map_err(|error| ShortResponse::of(&error))?))
}

/// Handles `/v1/cluster/recover`, which lets the surviving nodes continue without those that the parameter `lost`
/// lists, separated by commas. `GET` only describes the recovery, and `POST` carries it out.
pub(crate) async fn recover(
    caller: &Caller<'_>,
    query: &Query,
    method: &Method,
) -> Result<Response<Body>, ShortResponse> {
    let nodes = caller.shared.node.nodes();
    let names = decode_node_name(caller.shared, query.get("lost").unwrap_or_default())?;
    let lost: Vec<String> = names.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();

    let recovery = if method == Method::POST {
        audited(caller, "cluster_recovered", &names, nodes.recover(&lost)).await
    } else {
        nodes.plan_recovery(&lost)
    };
    json(serde_json::to_value(recovery.map_err(|error| ShortResponse::of(&error))?))
}

/// `/v1/cluster/upgrade`: `GET` shows the cluster version and the nodes' releases, and `POST` finalizes the
/// upgrade. A node without a cluster has a version too.
pub(crate) async fn upgrade(caller: &Caller<'_>, method: &Method) -> Result<Response<Body>, ShortResponse> {
    let node = &caller.shared.node;
    if method != Method::POST {
        return json(serde_json::to_value(node.upgrade()));
    }

    let upgrade = node.finalize_upgrade().await.map_err(|error| ShortResponse::of(&error))?;
    caller.audit_action("upgrade_finalized", "object", upgrade.newest.to_string().as_bytes());
    json(serde_json::to_value(upgrade))
}

/// Runs a change to the nodes named in `object`, and audits it unless it is refused.
fn audited<T>(
    caller: &Caller<'_>,
    event: &'static str,
    object: &str,
    change: impl Future<Output = Result<T, Error>>,
) -> impl Future<Output = Result<T, Error>> {
    caller.shared.audit.change(caller.event(event).with("object", object), Box::pin(change))
}

/// Decodes the name of a node. Fails on a standalone node.
fn decode_node_name(shared: &Shared, name: &[u8]) -> Result<String, ShortResponse> {
    if !shared.node.is_clustered() {
        return Err(standalone_error());
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}

/// Returns 200 if the node has left, and 202 if its removal is still in progress.
fn removal(outcome: Result<Removal, Error>) -> Result<Response<Body>, ShortResponse> {
    let removal = outcome.map_err(|error| ShortResponse::of(&error))?;
    let status = if removal.node.state == "left" { StatusCode::OK } else { StatusCode::ACCEPTED };
    let mut answer = json(serde_json::to_value(&removal))?;
    *answer.status_mut() = status;
    Ok(answer)
}

fn node_status_response(outcome: Result<NodeStatus, Error>) -> Result<Response<Body>, ShortResponse> {
    json(serde_json::to_value(outcome.map_err(|error| ShortResponse::of(&error))?))
}

fn json(value: serde_json::Result<Value>) -> Result<Response<Body>, ShortResponse> {
    let value =
        value.map_err(|error| ShortResponse::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(ShortResponse::json(StatusCode::OK, &value).into_response())
}

fn standalone_error() -> ShortResponse {
    let text = "this node is standalone: it was started without --peer, --peers and --join";
    ShortResponse::text(StatusCode::NOT_FOUND, text)
}

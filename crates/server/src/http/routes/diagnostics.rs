//! `GET /v1/diagnostics`: what is needed to investigate a fault, from all nodes. The slow log, the clients and the hot
//! keys are left out, because they show keys and values.

use super::{log, status};
use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::other_nodes;
use crate::shared::Shared;
use crate::status::metrics::{self, Format};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};

pub(crate) async fn answer(shared: &Shared) -> Response<Body> {
    let (mut nodes, silent) = other_nodes::ask(shared, &json!({ "ask": "diagnostics" })).await;
    nodes.push(own(shared));
    ShortResponse::json(StatusCode::OK, &json!({ "nodes": nodes, "silent": silent })).into_response()
}

/// Returns this node's part of the diagnostics: its status, its view of the cluster, its settings, its metrics and all
/// the log lines that it retains.
pub(crate) fn own(shared: &Shared) -> Value {
    json!({
        "node": shared.node.name(),
        "status": status::own(shared),
        "cluster": shared.node.cluster_status(),
        "settings": shared.settings().description,
        "metrics": metrics::text(shared, Format::wanted("")),
        "log": log::own(shared, usize::MAX),
    })
}

//! `DELETE /v1/operations/{kind}`: cancels long operations.

use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::other_nodes;
use crate::http::permit::Caller;
use crate::http::query::Query;
use crate::shared::Shared;
use hyper::{Response, StatusCode};
use kvorum_node::operations::OperationKind;
use serde_json::{Value, json};

pub(crate) fn kind_named(word: &[u8]) -> Result<OperationKind, String> {
    let kind = OperationKind::ALL.into_iter().find(|kind| kind.word().as_bytes() == word);
    kind.ok_or_else(|| {
        format!("the kind must be one of {}", OperationKind::ALL.map(OperationKind::word).join(", "))
    })
}

/// Cancels the long operations of the kind that `word` names, on the node in the query or on all nodes. With an `id`,
/// it cancels only that operation of one node, by default of this one. Responds with their number, and with the nodes that
/// did not respond (`silent`).
pub(crate) async fn cancel(
    caller: &Caller<'_>,
    word: &[u8],
    query: &Query,
) -> Result<Response<Body>, ShortResponse> {
    let kind = kind_named(word).map_err(|text| ShortResponse::text(StatusCode::BAD_REQUEST, text))?;
    let shared = caller.shared;
    let id = query.get("id").map(String::from_utf8_lossy);
    let only = id.as_deref();
    let named = query.get("node").map(String::from_utf8_lossy);
    let node = named.as_deref().or(only.and(shared.node.name()));

    // A node that does not know ids must refuse the question, instead of cancelling all its operations.
    let ask = if only.is_some() { "cancel_one" } else { "cancel" };
    let question = json!({ "ask": ask, "kind": kind, "id": only });
    let cancel_here = || Value::from(shared.node.cancel_operations(kind, only));
    caller.audit_action("operation_cancelled", "object", word);

    let (counts, silent) = match node {
        // The removal of a node is a state in the cluster map, which this node can change without asking another.
        node if kind == OperationKind::Removal => {
            (vec![cancel_removals(shared, node).await?.into()], Vec::new())
        }
        Some(name) if Some(name) == shared.node.name() => (vec![cancel_here()], Vec::new()),
        Some(name) => (vec![other_nodes::ask_one(shared, name, &question).await?], Vec::new()),
        None if only.is_some() => (vec![cancel_here()], Vec::new()),
        None => {
            let (mut counts, silent) = other_nodes::ask(shared, &question).await;
            counts.push(cancel_here());
            (counts, silent)
        }
    };

    let cancelled: u64 = counts.iter().filter_map(Value::as_u64).sum();
    Ok(ShortResponse::json(StatusCode::OK, &json!({ "cancelled": cancelled, "silent": silent }))
        .into_response())
}

/// Cancels the removal of the node `only`, or of all nodes that are leaving, and returns their number. No other node
/// has to be asked, because a removal is a state in the cluster map, which any node can change.
async fn cancel_removals(shared: &Shared, only: Option<&str>) -> Result<usize, ShortResponse> {
    // This refreshes the cluster map, in which the removal may just have been requested through another node.
    shared.node.namespaces().refresh().await.map_err(|error| ShortResponse::of(&error))?;

    let mut nodes = shared.node.cluster_summary().map(|status| status.nodes).unwrap_or_default();
    if let Some(name) = only
        && nodes.iter().all(|node| node.name != name || node.state == "left")
    {
        return Err(ShortResponse::text(
            StatusCode::NOT_FOUND,
            format!("the node {name:?} is unknown, or has already left"),
        ));
    }

    nodes.retain(|node| node.leaving.is_some() && only.is_none_or(|name| name == node.name));
    for node in &nodes {
        shared.node.nodes().cancel_removal(&node.name).await.map_err(|error| ShortResponse::of(&error))?;
    }
    Ok(nodes.len())
}

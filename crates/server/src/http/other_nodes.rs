//! Queries between the servers of a cluster, for `scope=cluster`. A query is a JSON object whose `ask` field
//! names the request. The response is also JSON, and is produced by the `answering` module.

use super::answer::ShortResponse;
use super::query::Query;
use crate::shared::Shared;
use hyper::StatusCode;
use serde_json::{Value, json};

/// Queries all other nodes. Returns their responses, and `{"node": …, "error": …}` for each node that did not
/// respond.
pub(super) async fn ask(shared: &Shared, question: &Value) -> (Vec<Value>, Vec<Value>) {
    let mut answers = Vec::new();
    let mut silent = Vec::new();
    for response in shared.node.ask_servers(question.to_string().as_bytes()).await {
        match response.answer.and_then(|answer| read(&answer)) {
            Ok(answer) => answers.push(answer),
            Err(error) => silent.push(json!({ "node": response.node, "error": error })),
        }
    }
    (answers, silent)
}

/// Asks one other node.
pub(super) async fn ask_one(shared: &Shared, node: &str, question: &Value) -> Result<Value, ShortResponse> {
    let answer = shared.node.ask_server(node, question.to_string().as_bytes()).await;

    let no_such_node =
        || ShortResponse::text(StatusCode::NOT_FOUND, format!("there is no node {node:?} in the cluster"));
    let failed = |why: String| ShortResponse::text(StatusCode::GATEWAY_TIMEOUT, format!("{node}: {why}"));
    answer.ok_or_else(no_such_node)?.and_then(|answer| read(&answer)).map_err(failed)
}

fn read(answer: &[u8]) -> Result<Value, String> {
    serde_json::from_slice(answer).map_err(|error| format!("invalid response: {error}"))
}

/// Whether a request is about all nodes.
pub(super) fn is_for_cluster(query: &Query) -> Result<bool, ShortResponse> {
    match query.get("scope") {
        None | Some(b"node") => Ok(false),
        Some(b"cluster") => Ok(true),
        Some(_) => Err(ShortResponse::text(StatusCode::BAD_REQUEST, "scope must be node or cluster")),
    }
}

/// Parses the query parameter `name` as a number from `least` to `most`, inclusive. Returns `default` if it is absent.
pub(super) fn number_within(
    query: &Query,
    name: &str,
    least: u64,
    most: u64,
    default: u64,
) -> Result<u64, ShortResponse> {
    let Some(text) = query.get(name) else { return Ok(default) };
    kvorum_model::parse_u64(text).filter(|number| (least..=most).contains(number)).ok_or_else(|| {
        let text = format!("{name} must be a number from {least} to {most}");
        ShortResponse::text(StatusCode::BAD_REQUEST, text)
    })
}

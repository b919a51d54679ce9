//! Handles the queries that the servers of other nodes send to this one.

use super::routes::{clients, history, log, slow_log, status};
use super::routes::{diagnostics, operations};
use crate::clients::credentials_of_nodes;
use crate::execute::scripts_of_nodes;
use crate::shared::Shared;
use serde_json::Value;
use std::sync::Arc;

/// Registers the handler for queries from the servers of other nodes.
pub(crate) fn register_peer_query_handler(shared: &Arc<Shared>) {
    // A weak reference, so that the node does not keep its server alive.
    let server = Arc::downgrade(shared);
    shared.node.answer_servers(move |question| {
        let shared = server.upgrade().ok_or("the node's server has stopped")?;
        let question = serde_json::from_slice(question).map_err(|error| error.to_string())?;
        let answer = answer(&shared, &question)?;
        serde_json::to_vec(&answer).map_err(|error| error.to_string())
    });
}

/// Answers a query from the server of another node with this node's part. The field `ask` names the query. Some queries
/// have an effect: `cancel` and `cancel_one` cancel long operations, `script` repeats `SCRIPT LOAD` or `SCRIPT FLUSH`, `kill`
/// stops a long script, and `disconnect` closes a connection.
fn answer(shared: &Shared, question: &Value) -> Result<Value, String> {
    let number = |name: &str| question[name].as_u64().unwrap_or_default();
    let limit = usize::try_from(number("limit")).unwrap_or(usize::MAX);

    match question["ask"].as_str() {
        Some("status") => Ok(status::own(shared)),
        Some("history") => Ok(history::own(shared, number("minutes"), &question["series"])),
        Some("slowlog") => Ok(slow_log::own(shared, limit).into()),
        Some("log") => Ok(log::own(shared, limit)),
        Some("diagnostics") => Ok(diagnostics::own(shared)),
        Some("cancel" | "cancel_one") => {
            let kind = operations::kind_named(question["kind"].as_str().unwrap_or_default().as_bytes())?;
            Ok(shared.node.cancel_operations(kind, question["id"].as_str()).into())
        }
        Some("clients") => Ok(clients::own(shared, limit)),
        Some("credentials") => Ok(credentials_of_nodes::answer(shared)),
        Some("script") => scripts_of_nodes::answer(shared, question),
        Some("kill") => Ok(shared.node.kill_script(question["function"] == true).is_ok().into()),
        Some("disconnect") => Ok(clients::disconnect_here(shared, number("id")).into()),
        _ => Err("the node runs an earlier release, which does not support this query".to_owned()),
    }
}

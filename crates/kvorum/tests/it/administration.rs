//! Helpers with which tests act as the administrator of real nodes: they run its commands, read the status, and stop
//! nodes.

use crate::process::{Node, run};
use kvorum_testkit::until;
use serde_json::Value;
use std::process::Command;

/// Runs `kvorum WORDS` against a node. Returns what it printed, as an error if it failed.
pub(crate) fn kvorum(node: &Node, words: &str) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvorum"));
    let output = run(command.args(words.split(' ')).args(["--http", &node.http.to_string()]));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

pub(crate) fn get(node: &Node, path: &str) -> Value {
    serde_json::from_slice(&node.http(&format!("GET {path}"), b"").raw).expect("JSON")
}

pub(crate) fn problem(node: &Node, code: &str) -> Option<Value> {
    get(node, "/v1/status")["problems"].as_array()?.iter().find(|problem| problem["code"] == code).cloned()
}

pub(crate) fn wait_healthy(nodes: &[Node]) {
    until("no problems", || {
        nodes.iter().all(|node| get(node, "/v1/status")["problems"] == Value::Array(Vec::new()))
    });
    until("equal replicas", || kvorum(&nodes[0], "cluster verify").is_ok());
}

pub(crate) fn stop(node: Node) {
    node.signal("TERM");
    assert_eq!(node.wait().0, Some(0));
}

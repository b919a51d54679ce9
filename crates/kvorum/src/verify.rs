//! `kvorum cluster verify`: checks that the replicas of each shard hold the same data.

use crate::ask::{HttpRequest, NodeClient, table};
use crate::output::tell;
use crate::settings::Settings;
use serde_json::Value;
use std::io::Write as _;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

/// Prints the shards that differ or could not be compared, and returns an error if there are any.
pub(crate) fn verify(settings: &Settings) -> Result<(), String> {
    let node = NodeClient::of(settings, "this command")?.with_long_timeout();
    let verified = std::thread::scope(|scope| {
        // Dropping `_running` at the end of this closure stops the progress reports.
        let (_running, ended) = mpsc::channel();
        // A second client polls the same node for the progress, while the long request below is running.
        let watched = node.other(node.address).with_short_timeout();
        scope.spawn(move || show_progress(&watched, &ended));
        node.json("/v1/cluster/verify", &HttpRequest::Get)
    })?;

    let (text, differing) = text_of(&verified);
    tell!("{text}");
    match differing {
        0 if verified["shards"].as_array().is_none_or(Vec::is_empty) => {
            Err("nothing was compared: the node knows no replicated shards".to_owned())
        }
        0 if verified["unknown"] == 0 => Ok(()),
        0 => Err("not all replicas could be compared".to_owned()),
        1 => Err("the replicas of 1 shard differ".to_owned()),
        count => Err(format!("the replicas of {count} shards differ")),
    }
}

/// Prints the progress of the node's running verification on standard error every few seconds, until the sender of
/// `ended` is dropped.
fn show_progress(node: &NodeClient<'_>, ended: &Receiver<()>) {
    while ended.recv_timeout(Duration::from_secs(3)) == Err(RecvTimeoutError::Timeout) {
        let line = match node.json("/v1/status", &HttpRequest::Get) {
            Ok(status) => {
                let mut operations = status["operations"].as_array().into_iter().flatten();
                operations.rfind(|operation| operation["kind"] == "verify").map(crate::status::progress)
            }
            Err(error) => Some(error),
        };

        // The comparison goes on even if standard error is closed.
        if let Some(line) = line {
            _ = writeln!(std::io::stderr(), "comparing: {line}");
        }
    }
}

/// Returns the report and the number of shards that differ.
fn text_of(verified: &Value) -> (String, u64) {
    let shards = verified["shards"].as_array().map(Vec::as_slice).unwrap_or_default();
    let rows: Vec<_> =
        shards.iter().filter(|shard| shard["equal"].as_bool() != Some(true)).map(row).collect();
    let number = |name: &str| verified[name].as_u64().unwrap_or(0);

    let mut text = String::new();
    if !rows.is_empty() {
        text.push_str(&table(&["SHARD", "NODES", "EQUAL", "DETAIL"], &rows));
        text.push('\n');
    }

    let equal = shards.len() - rows.len();
    text.push_str(&format!(
        "{} shards compared: {equal} equal, {} differ, {} unknown\n",
        shards.len(),
        number("differing"),
        number("unknown")
    ));
    (text, number("differing"))
}

/// Returns the row for a shard in the table of those that differ or could not be compared.
fn row(shard: &Value) -> Vec<String> {
    let word = |name: &str| shard[name].as_str().unwrap_or_default().to_owned();
    let nodes = shard["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
    let nodes: Vec<_> = nodes.iter().filter_map(Value::as_str).collect();
    let equal = match shard["equal"].as_bool() {
        Some(true) => "yes",
        Some(false) => "NO",
        None => "unknown",
    };
    vec![
        format!("{}/{}", word("namespace"), shard["place"]),
        nodes.join(" "),
        equal.to_owned(),
        word("detail"),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn equal_shards_are_counted_but_not_listed() {
        let shard = |place: u64, equal: Value, detail: &str| json!({"namespace": "0", "place": place, "nodes": ["a", "b"], "equal": equal, "detail": detail});
        let verified = json!({"differing": 1, "unknown": 1, "shards": [
            shard(0, json!(true), ""),
            shard(1, json!(false), "at 7: a 1, b 2"),
            shard(2, json!(null), "no answer of b"),
        ]});
        let expected = "SHARD  NODES  EQUAL    DETAIL\n\
                        0/1    a b    NO       at 7: a 1, b 2\n\
                        0/2    a b    unknown  no answer of b\n\
                        \n3 shards compared: 1 equal, 1 differ, 1 unknown\n";
        assert_eq!(text_of(&verified), (expected.to_owned(), 1));
    }
}

//! `/v1/hotkeys`: the keys that are used most.

use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::permit::Caller;
use crate::http::query::Query;
use crate::http::text::put_text;
use crate::status::hot_keys::{KEYS_DEFAULT, KEYS_MAX, asked_for, seen_by};
use hyper::{Response, StatusCode};
use kvorum_node::HotKeyRow;
use serde_json::{Map, Value, json};

/// `GET /v1/hotkeys?scope=node|cluster&limit=N`. Lists only keys that the caller may read.
pub(crate) async fn answer(caller: &Caller<'_>, query: &Query) -> Result<Response<Body>, ShortResponse> {
    let rights = &caller.rights;
    let node = &caller.shared.node;
    let refused = |text: &str| ShortResponse::text(StatusCode::BAD_REQUEST, text);
    let limit = match query.get("limit") {
        None => KEYS_DEFAULT,
        Some(word) => std::str::from_utf8(word)
            .ok()
            .and_then(|word| word.parse().ok())
            .filter(|limit| (1..=KEYS_MAX).contains(limit))
            .ok_or_else(|| refused(&format!("limit must be a number from 1 to {KEYS_MAX}")))?,
    };

    // A restricted user needs more than `limit` keys from the node, because `seen_by` removes the hidden ones.
    let asked = asked_for(rights, limit);
    let response_body = match query.get("scope") {
        None | Some(b"node") => json!({ "keys": rows(seen_by(rights, node, node.hot_keys(asked), limit)) }),
        Some(b"cluster") => {
            let found = node.hot_keys_of_cluster(asked).await;
            let silent = found.silent.iter().map(|node| json!({ "node": node.name, "error": node.reason }));
            json!({ "keys": rows(seen_by(rights, node, found.keys, limit)), "silent": silent.collect::<Vec<_>>() })
        }
        Some(_) => return Err(refused("scope must be node or cluster")),
    };
    Ok(ShortResponse::json(StatusCode::OK, &response_body).into_response())
}

/// Converts hot keys to JSON objects. A key that is not UTF-8 goes into the field `key_base64` instead of `key`.
fn rows(keys: Vec<HotKeyRow>) -> Vec<Value> {
    let row = |row: HotKeyRow| {
        let mut fields = Map::new();
        put_text(&mut fields, "key", &row.key);
        let rest = json!({
            "namespace": row.namespace,
            "node": row.node,
            "per_second": row.per_second,
            "reads": row.reads,
            "writes": row.writes,
            "bytes": row.bytes,
            "error": row.error,
        });
        fields.extend(rest.as_object().cloned().unwrap_or_default());
        Value::Object(fields)
    };
    keys.into_iter().map(row).collect()
}

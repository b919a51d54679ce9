//! `/v1/log`: the last lines of a node's log.

use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::other_nodes::{self, number_within};
use crate::http::query::Query;
use crate::http::text::text;
use crate::shared::Shared;
use hyper::{Response, StatusCode};
use serde_json::{Map, Value, json};

/// The default and the maximum number of lines returned.
const LIMIT_DEFAULT: u64 = 100;
const LIMIT_MAX: u64 = 1000;

/// `GET /v1/log?limit=N&node=NAME`.
pub(crate) async fn answer(shared: &Shared, query: &Query) -> Result<Response<Body>, ShortResponse> {
    let limit = number_within(query, "limit", 1, LIMIT_MAX, LIMIT_DEFAULT)?;
    let node = query.get("node").map(text).filter(|name| Some(name.as_str()) != shared.node.name());
    let lines = match node {
        None => own(shared, limit as usize),
        Some(name) => other_nodes::ask_one(shared, &name, &json!({ "ask": "log", "limit": limit })).await?,
    };
    Ok(ShortResponse::json(StatusCode::OK, &json!({ "lines": lines })).into_response())
}

/// Returns up to `limit` of this node's log lines, newest first. Each is an object that also has the line's structured
/// fields.
pub(crate) fn own(shared: &Shared, limit: usize) -> Value {
    let lines = shared.log.newest(limit).into_iter().map(|(time, line)| {
        let mut row = Map::new();
        row.insert("time".into(), u64::try_from(time.as_millis()).unwrap_or(u64::MAX).into());
        row.insert("level".into(), line.level.word().into());
        row.insert("event".into(), line.event.into());
        row.insert("text".into(), line.text.into());
        row.extend(line.facts.into_iter().map(|(name, value)| (name.to_owned(), value.into())));
        Value::Object(row)
    });
    lines.collect()
}

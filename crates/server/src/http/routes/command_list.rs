//! `/v1/commands`: all commands with their syntax, for completion and hints.

use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::session::changes_connection;
use hyper::header::{ETAG, HeaderMap, HeaderValue, IF_NONE_MATCH};
use hyper::{Response, StatusCode};
use kvorum_model::{Argument, CommandSpec, Flags, Run, table};
use serde_json::{Value, json};
use std::sync::LazyLock;
use xxhash_rust::xxh3::xxh3_64;

/// The command list and its ETag. Both are constant while the program runs.
static LIST: LazyLock<(Value, String)> = LazyLock::new(|| {
    let all = table().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let commands = all.filter(|spec| spec.subcommands.is_empty() && !spec.summary.is_empty()).map(row);
    let list = json!({ "commands": commands.collect::<Vec<_>>() });
    let tag = format!("\"{:016x}\"", xxh3_64(list.to_string().as_bytes()));
    (list, tag)
});

/// Describes a command for `/v1/commands`. The name of a subcommand, such as `client|list`, becomes `CLIENT LIST`.
fn row(spec: &CommandSpec) -> Value {
    let name = spec.name.to_ascii_uppercase().replace('|', " ");
    let words = std::iter::once(name.clone()).chain(spec.arguments.iter().map(Argument::syntax));
    json!({
        "name": name,
        "summary": spec.summary,
        "syntax": words.collect::<Vec<_>>().join(" "),
        "group": spec.group.name(),
        "readonly": spec.flags.has(Flags::READONLY),
        "changes_connection": matches!(spec.run, Run::Session(command) if changes_connection(command)),
    })
}

/// Handles `GET /v1/commands`: responds with the list of commands, or with 304 if the client has its current ETag.
pub(crate) fn answer(headers: &HeaderMap) -> Response<Body> {
    let (list, tag) = &*LIST;
    let is_known = headers.get(IF_NONE_MATCH).is_some_and(|known| known == tag.as_str());

    let mut response = if is_known {
        let mut response = Response::new(Body::full(""));
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else {
        ShortResponse::json(StatusCode::OK, list).into_response()
    };

    if let Ok(tag) = HeaderValue::from_str(tag) {
        response.headers_mut().insert(ETAG, tag);
    }
    response
}

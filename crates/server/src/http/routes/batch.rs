//! `POST /v1/ns/{namespace}/batch`: executes several operations atomically.

use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::consistency::consistency;
use crate::http::execute::{
    Job, error_response, error_response_for_key, get_committed, request_id, run, version_in,
};
use crate::http::once::claim;
use crate::http::permit::Caller;
use crate::http::query::Query;
use crate::http::text::{JsonText, text};
use crate::http::upload::{Numbers, Upload, collect_json};
use crate::memory::Reservation;
use crate::shared::Shared;
use base64::Engine as _;
use bytes::Bytes;
use hyper::header::HeaderMap;
use hyper::{Response, StatusCode};
use kvorum_model::{Reply, parse_u64};
use kvorum_node::{Consistency, NamespaceId};
use serde_json::{Map, Value, json};

/// Limit for the operations of a batch.
pub(crate) const OPERATIONS_MAX: usize = 10_000;

/// The maximum number of attempts at a batch. A batch is retried if it failed on a version conflict, but all
/// versions match when they are read afterwards.
const TRIES_MAX: usize = 8;

/// An operation of an HTTP batch, translated into a Redis command.
struct Operation {
    words: Vec<Vec<u8>>,
    /// The version that the key must have.
    if_version: Option<u64>,
}

impl Operation {
    fn key(&self) -> &[u8] {
        self.words.get(1).map(Vec::as_slice).unwrap_or_default()
    }
}

/// Executes all operations, or none if one of the keys does not have the required version or a write is refused.
pub(crate) async fn batch(
    caller: &Caller<'_>,
    namespace: NamespaceId,
    query: &Query,
    headers: &HeaderMap,
    body: Upload,
) -> Result<Response<Body>, ShortResponse> {
    let shared = caller.shared;
    let consistency = consistency(query)?;
    let mut reservation = body.reservation();
    let parsed = collect_json(shared, headers, body, Numbers::Parsed).await?;
    if parsed.get("operations").and_then(Value::as_array).is_some_and(|all| all.len() > OPERATIONS_MAX) {
        let text = format!("a batch can have at most {OPERATIONS_MAX} operations");
        return Err(ShortResponse::text(StatusCode::PAYLOAD_TOO_LARGE, text));
    }

    let operations = parse(&parsed).map_err(|what| ShortResponse::text(StatusCode::BAD_REQUEST, what))?;
    let words: Vec<Vec<&[u8]>> =
        operations.iter().map(|operation| operation.words.iter().map(Vec::as_slice).collect()).collect();
    let commands: Vec<_> = words.iter().map(Vec::as_slice).collect();
    for words in &commands {
        caller.check(namespace, words)?;
    }

    let expected: Vec<_> =
        operations.iter().filter_map(|operation| Some((operation.key(), operation.if_version?))).collect();
    let request_id = request_id(headers)?;
    let request_id = request_id.as_deref();
    // Reserve the idempotency key, if any, for these commands. That fails if a different request has used it.
    claim(shared, request_id, namespace, &commands, &expected).await?;

    for _ in 0..TRIES_MAX {
        let job = Job { expected: &expected, request_id, ..Job::atomically(namespace, consistency) };
        if let Some(replies) = run(shared, job, &commands).await? {
            // Charge the replies to the connection, and hold the response back while clients exceed their memory limit.
            let bytes = replies.iter().map(Reply::value_bytes).sum::<u64>();
            reservation.set(usize::try_from(bytes).unwrap_or(usize::MAX));
            reservation.memory().wait_below_limit(reservation.account()).await;
            return results(&operations, replies, reservation);
        }

        // A version did not match. If all match by now, the keys have changed again, and the batch is retried.
        let conflicts = conflicts(shared, namespace, consistency, &operations).await?;
        if !conflicts.is_empty() {
            let body =
                json!({ "error": "some keys do not have the expected version", "conflicts": conflicts });
            return Err(ShortResponse::json(StatusCode::PRECONDITION_FAILED, &body));
        }
    }

    Err(ShortResponse::text(
        StatusCode::SERVICE_UNAVAILABLE,
        "the keys are being modified concurrently: try again",
    ))
}

/// Returns the index and the current version for each operation whose key does not have the required version.
async fn conflicts(
    shared: &Shared,
    namespace: NamespaceId,
    consistency: Consistency,
    operations: &[Operation],
) -> Result<Vec<Value>, ShortResponse> {
    let mut conflicts = Vec::new();
    for (index, operation) in operations.iter().enumerate() {
        let Some(expected) = operation.if_version else { continue };

        let job = Job::in_order(namespace, consistency);
        let reply = get_committed(shared, job, operation.key()).await?;
        if reply.is_error() {
            return Err(error_response_for_key(shared, job, operation.key(), &reply).await);
        }

        let version = version_in(&reply)?;
        if version != expected.to_string() {
            conflicts.push(json!({ "index": index, "version": version }));
        }
    }
    Ok(conflicts)
}

/// Builds the response. Values are encoded as the client reads, because all of the text together
/// would need several times their memory.
fn results(
    operations: &[Operation],
    replies: Vec<Reply>,
    reservation: Reservation,
) -> Result<Response<Body>, ShortResponse> {
    let mut text = JsonText::default();
    text.push("{\"results\":[");
    for (index, (operation, reply)) in operations.iter().zip(replies).enumerate() {
        if index > 0 {
            text.push(",");
        }
        add_result(&mut text, operation, &reply)?;
    }
    text.push("]}\n");
    Ok(text.into_response(reservation))
}

/// Appends the result of one operation as a JSON object. The kind of reply identifies the operation: a `put` returns
/// the new version, a `delete` a count, and a `get` an array with the value (nil for an absent key) and the version.
fn add_result(to: &mut JsonText, operation: &Operation, reply: &Reply) -> Result<(), ShortResponse> {
    match reply {
        Reply::Bulk(version) => to.push(&json!({ "version": text(version) }).to_string()),
        Reply::Integer(deleted) => to.push(&json!({ "deleted": deleted }).to_string()),
        Reply::Array(parts) => {
            to.push("{");
            to.push_field("key", &Bytes::copy_from_slice(operation.key()));
            if let [Reply::Bulk(value), ..] = parts.as_slice() {
                to.push(",");
                to.push_field("value", value);
            }
            to.push(&format!(",\"version\":\"{}\"}}", version_in(reply)?));
        }
        // A `get` has found a key that does not hold a string. Report the error in this operation's result; the
        // other operations of the batch are still executed.
        Reply::Error(error) => {
            to.push("{");
            to.push_field("key", &Bytes::copy_from_slice(operation.key()));
            to.push(&format!(",\"error\":{}}}", Value::from(error.text())));
        }
        other => return Err(error_response(other)),
    }
    Ok(())
}

fn parse(body: &Value) -> Result<Vec<Operation>, String> {
    let operations = body.get("operations").and_then(Value::as_array);
    let operations = operations.ok_or("the body must be {\"operations\": [...]}")?;

    let parse_numbered = |(index, operation): (usize, &Value)| {
        parse_one(operation).map_err(|what| format!("operation {index}: {what}"))
    };
    operations.iter().enumerate().map(parse_numbered).collect()
}

/// Translates one JSON operation of a batch, `put`, `delete` or `get`, into its command and the version that its key
/// must have.
fn parse_one(operation: &Value) -> Result<Operation, String> {
    let fields = operation.as_object().ok_or("must be an object")?;
    let known = ["op", "key", "key_base64", "value", "value_base64", "ttl_ms", "if_version"];
    if let Some(unknown) = fields.keys().find(|name| !known.contains(&name.as_str())) {
        return Err(format!("unknown field {unknown:?}; expected one of {}", known.join(", ")));
    }

    let key = bytes(fields, "key")?.ok_or("key or key_base64 is missing")?;
    let value = bytes(fields, "value")?;
    let if_version = match fields.get("if_version") {
        None => None,
        Some(version) => {
            let parsed = version.as_str().and_then(|text| parse_u64(text.as_bytes()));
            Some(parsed.ok_or("if_version must be a string of digits")?)
        }
    };
    let ttl = match fields.get("ttl_ms") {
        None => None,
        Some(ttl) => Some(ttl.as_u64().filter(|ms| *ms > 0).ok_or("ttl_ms must be a positive integer")?),
    };

    let op = fields.get("op").and_then(Value::as_str).unwrap_or_default();
    let words = match (op, value) {
        ("put", Some(value)) => {
            let mut words = vec![b"SETV".to_vec(), key, value];
            if let Some(ms) = ttl {
                words.extend([b"PX".to_vec(), ms.to_string().into_bytes()]);
            }
            words
        }
        ("put", None) => return Err("value or value_base64 is missing".into()),
        ("delete", None) if ttl.is_none() => vec![b"DEL".to_vec(), key],
        ("get", None) if ttl.is_none() => vec![b"GETV".to_vec(), key],
        ("delete" | "get", _) => return Err(format!("{op} takes neither value nor ttl_ms")),
        _ => return Err("op must be put, delete or get".into()),
    };
    Ok(Operation { words, if_version })
}

/// The value of a field: text, or base64 in a field with the suffix `_base64`.
fn bytes(fields: &Map<String, Value>, name: &str) -> Result<Option<Vec<u8>>, String> {
    let encoded = format!("{name}_base64");
    match (fields.get(name), fields.get(&encoded)) {
        (None, None) => Ok(None),
        (Some(Value::String(text)), None) => Ok(Some(text.clone().into_bytes())),
        (None, Some(Value::String(text))) => match base64::engine::general_purpose::STANDARD.decode(text) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) => Err(format!("{encoded}: {error}")),
        },
        (Some(_), Some(_)) => Err(format!("{name} and {encoded} are mutually exclusive")),
        _ => Err(format!("{name} must be a string")),
    }
}

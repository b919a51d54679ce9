//! The small JSON API on namespace `0`: the same data as `SELECT 0` of the Redis protocol.

use super::entity::parameter;
use super::strings::{self, WriteBackEntry};
use super::writing::{Change, Write};
use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::conditions::Conditions;
use crate::http::execute::{Job, error_response, error_response_for_key, get_committed, request_id, run};
use crate::http::once::claim;
use crate::http::permit::Caller;
use crate::http::query::Query;
use crate::http::text::{JsonText, text};
use crate::http::upload::{Upload, collect_long, must_be_json};
use crate::memory::Reservation;
use crate::shared::Shared;
use bytes::Bytes;
use hyper::header::HeaderMap;
use hyper::{Response, StatusCode};
use kvorum_model::Reply;
use kvorum_node::{Consistency, NamespaceId};
use serde_json::{Map, json};

/// Handles `GET /get?key=K`: responds with the key, its committed value and its version in database 0, or with 404.
/// `reservation` accounts for the memory of a long value while it is sent.
pub(crate) async fn get(
    shared: &Shared,
    query: &Query,
    reservation: Reservation,
) -> Result<Response<Body>, ShortResponse> {
    let key = parameter(query, "key")?;
    let reply = get_committed(shared, job_in_database_zero(shared), key).await?;
    let Reply::Array(parts) = reply else {
        return Err(error_response_for_key(shared, job_in_database_zero(shared), key, &reply).await);
    };
    let [Reply::Bulk(value), Reply::Bulk(version), ..] = parts.as_slice() else {
        return Err(ShortResponse::json(StatusCode::NOT_FOUND, &json!({"error": "not_found"})));
    };

    let mut answer = JsonText::default();
    answer.push("{");
    answer.push_field("key", &Bytes::copy_from_slice(key));
    answer.push(",");
    answer.push_field("value", value);
    answer.push(&format!(",\"version\":\"{}\"}}\n", text(version)));
    Ok(answer.into_response(reservation))
}

/// The database of these routes: number 0.
fn database(shared: &Shared) -> NamespaceId {
    shared.node.current(NamespaceId::ZERO)
}

fn job_in_database_zero(shared: &Shared) -> Job<'static> {
    Job::in_order(database(shared), Consistency::default())
}

/// Handles `POST /set` with `{"key": "value", …}`, which sets all these keys in database 0 or none, and
/// responds with their versions. A body in the form of a response of `GET /get` is a conditional write of that one key
/// instead.
pub(crate) async fn set(
    caller: &Caller<'_>,
    headers: &HeaderMap,
    body: Upload,
) -> Result<Response<Body>, ShortResponse> {
    let shared = caller.shared;
    must_be_json(headers)?;
    let id = request_id(headers)?;
    let id = id.as_deref();
    let body = collect_long(shared, body).await?.into_utf8().await?;
    let entries = strings::read(&body)?;

    if let Some(returned) = WriteBackEntry::of(&entries)? {
        caller.check(NamespaceId::ZERO, &[b"SET", &returned.key, b""])?;
        return write_back(shared, id, &returned).await;
    }

    for key in entries.keys() {
        caller.check(NamespaceId::ZERO, &[b"SET", key.as_bytes(), b""])?;
    }
    let commands: Vec<_> =
        entries.iter().map(|(key, value)| [&b"SETV"[..], key.as_bytes(), value.as_bytes()]).collect();
    let commands: Vec<_> = commands.iter().map(<[_; 3]>::as_slice).collect();

    let database = database(shared);
    // Reserve the idempotency key, if any, for these commands. That fails if a different request has used it.
    claim(shared, id, database, &commands, &[]).await?;
    let job = Job { request_id: id, ..Job::atomically(database, Consistency::default()) };
    let replies = run(shared, job, &commands).await?.unwrap_or_default();

    let mut versions = Map::new();
    for (key, reply) in entries.keys().zip(&replies) {
        let Reply::Bulk(version) = reply else { return Err(error_response(reply)) };
        versions.insert(key.clone(), text(version).into());
    }
    Ok(ShortResponse::json(StatusCode::OK, &json!({ "versions": versions })).into_response())
}

/// Handles a `POST /set` whose body is an earlier response of `GET /get` with a changed value. Writes only if
/// the key still has the version in that response. `id` is the request's idempotency key.
async fn write_back(
    shared: &Shared,
    id: Option<&[u8]>,
    returned: &WriteBackEntry<'_>,
) -> Result<Response<Body>, ShortResponse> {
    let change = Change::Put { value: &returned.value, expiry: None };
    match write(shared, id, &returned.key).run(&change, &Conditions::is_version(returned.version)).await? {
        Reply::Bulk(version) => {
            let answer = json!({ "versions": { returned.name: text(&version) } });
            Ok(ShortResponse::json(StatusCode::OK, &answer).into_response())
        }
        other => Err(error_response(&other)),
    }
}

/// Handles `DELETE /del?key=K`: deletes the key in database 0, and responds with the number of deleted keys.
pub(crate) async fn delete(
    shared: &Shared,
    headers: &HeaderMap,
    query: &Query,
) -> Result<Response<Body>, ShortResponse> {
    let key = parameter(query, "key")?;
    let id = request_id(headers)?;
    match write(shared, id.as_deref(), key).run(&Change::Delete, &Conditions::default()).await? {
        Reply::Integer(deleted) => {
            Ok(ShortResponse::json(StatusCode::OK, &json!({ "deleted": deleted })).into_response())
        }
        other => Err(error_response(&other)),
    }
}

fn write<'w>(shared: &'w Shared, id: Option<&'w [u8]>, key: &'w [u8]) -> Write<'w> {
    Write { shared, namespace: database(shared), consistency: Consistency::default(), id, key }
}

//! `/v1/ns/{namespace}/keys`: values with versions as entity tags, conditions, listings.

use super::writing::{Change, Write};
use crate::acl::KeyVisibility;
use crate::execute::permitted_scan::{PermittedScan, pattern_of_prefix};
use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::conditions::{Conditions, conflict};
use crate::http::consistency::consistency;
use crate::http::execute::{Job, error_response, error_response_for_key, request_id, run, run_one};
use crate::http::past;
use crate::http::permit::Caller;
use crate::http::query::Query;
use crate::http::text::{put_text, text};
use crate::http::upload::{Upload, collect};
use crate::shared::Shared;
use hyper::header::{CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use kvorum_model::{Args, Reply, parse_u64};
use kvorum_node::{Mode, NamespaceId, ReadMode, Session, TransactionMode};
use serde_json::{Map, Value, json};

/// Remaining time to live in milliseconds, in requests and responses.
const TTL: HeaderName = HeaderName::from_static("kvorum-ttl-ms");

/// Maximum age of a stale read in milliseconds.
const AGE: HeaderName = HeaderName::from_static("kvorum-age-ms");

/// The header with the label that `GETV` returns: `stable` if no write of the key is in flight; `old` or
/// `new` if one is, for the value before or after that write; `stale` if the leader was not asked.
const LABEL: HeaderName = HeaderName::from_static("kvorum-label");

/// Default and maximum number of keys in a listing.
const LISTED_KEYS: u64 = 1000;
const LISTED_KEYS_MAX: u64 = 10_000;

/// Handles `/v1/ns/{namespace}/keys/{key}`: `GET` reads the key, with `at` in an earlier state, `PUT` sets it to the
/// body, and `DELETE` deletes it. All honour `If-Match` and `If-None-Match`, whose entity tags are versions of the key.
pub(crate) async fn one(
    caller: &Caller<'_>,
    namespace: NamespaceId,
    key: &[u8],
    head: &Parts,
    query: &Query,
    body: Upload,
) -> Result<Response<Body>, ShortResponse> {
    let shared = caller.shared;
    let consistency = consistency(query)?;
    let conditions = Conditions::of(&head.headers)?;

    if head.method == Method::GET {
        let as_of = past::moment(caller, namespace, query).await?;
        return get(shared, Job { as_of, ..Job::in_order(namespace, consistency) }, key, &conditions).await;
    }

    if query.get("at").is_some() {
        return Err(ShortResponse::text(
            StatusCode::BAD_REQUEST,
            "the past cannot be changed: only GET takes at",
        ));
    }

    let id = request_id(&head.headers)?;
    let write = Write { shared, namespace, consistency, id: id.as_deref(), key };
    if head.method == Method::DELETE {
        return match write.run(&Change::Delete, &conditions).await? {
            Reply::Integer(deleted) => {
                Ok(ShortResponse::json(StatusCode::OK, &json!({ "deleted": deleted })).into_response())
            }
            other => Err(error_response(&other)),
        };
    }

    let expiry = ttl(&head.headers)?;
    let value = collect(shared, body).await?;
    match write.run(&Change::Put { value: &value, expiry }, &conditions).await? {
        Reply::Bulk(version) => {
            let answer = ShortResponse::json(StatusCode::OK, &json!({ "version": text(&version) }));
            Ok(tagged(answer.into_response(), &text(&version)))
        }
        other => Err(error_response(&other)),
    }
}

/// Responds to `GET` of a key with its value. The version becomes the entity tag, and headers give the time to live and
/// the label of the read. The status is 412 if `If-Match` fails, 404 for a missing key, and 304 if `If-None-Match`
/// names the version.
///
/// The label says whether a write of the key was in flight, or the read was stale.
async fn get(
    shared: &Shared,
    job: Job<'_>,
    key: &[u8],
    conditions: &Conditions,
) -> Result<Response<Body>, ShortResponse> {
    // If the shard's leader serves the read, fetch the value and its time to live in one transaction, so that
    // they are consistent.
    let reads_from_leader = job.consistency.read.is_none_or(|read| read == ReadMode::Leader);
    let transaction =
        (job.namespace.mode() == Mode::Strong && reads_from_leader).then_some(TransactionMode::AllOrNothing);
    let commands: [&[&[u8]]; 2] = [&[b"GETV", key], &[b"PTTL", key]];
    let replies = run(shared, Job { transaction, ..job }, &commands).await?.unwrap_or_default();

    let [Reply::Array(parts), time_left] = replies.as_slice() else {
        let error = replies.iter().find(|reply| reply.is_error()).unwrap_or(&Reply::Nil);
        return Err(error_response_for_key(shared, job, key, error).await);
    };
    let [value, Reply::Bulk(version), Reply::Bulk(label)] = parts.as_slice() else {
        return Err(error_response(&Reply::Nil));
    };

    let version = text(version);
    // For the conditions, an absent key has version 0.
    let number = if matches!(value, Reply::Bulk(_)) { parse_u64(version.as_bytes()).unwrap_or(0) } else { 0 };
    if !conditions.satisfies_if_match(number) {
        return Err(conflict(&version));
    }
    let is_unchanged = !conditions.satisfies_if_none_match(number);
    let Reply::Bulk(value) = value else {
        return Err(ShortResponse::json(StatusCode::NOT_FOUND, &json!({ "error": "not found" })));
    };

    let mut response = Response::new(if is_unchanged { Body::full("") } else { Body::full(value.clone()) });
    if is_unchanged {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    } else {
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    }

    if let Reply::Integer(ms) = time_left
        && *ms > 0
    {
        response.headers_mut().insert(TTL, HeaderValue::from(*ms));
    }

    // The label of a stale read is `stale:` and its age in milliseconds, which gets a header of its own.
    let (word, age) = match label.strip_prefix(b"stale:") {
        Some(age) => (&b"stale"[..], Some(age)),
        None => (&label[..], None),
    };
    for (name, value) in [(LABEL, Some(word)), (AGE, age)] {
        if let Some(value) = value.and_then(|value| HeaderValue::from_bytes(value).ok()) {
            response.headers_mut().insert(name, value);
        }
    }

    Ok(tagged(response, &version))
}

/// Handles `GET /v1/ns/{namespace}/keys?prefix=P&cursor=C&limit=N`: responds with one page of a `SCAN` for the keys
/// that the user may see, and the next cursor, which is null at the end. It lists shard by shard, sorted within each.
pub(crate) async fn list(
    caller: &Caller<'_>,
    namespace: NamespaceId,
    query: &Query,
) -> Result<Response<Body>, ShortResponse> {
    let bad = |text: String| ShortResponse::text(StatusCode::BAD_REQUEST, text);
    let limit = match query.get("limit") {
        None => LISTED_KEYS,
        Some(text) => parse_u64(text)
            .filter(|limit| (1..=LISTED_KEYS_MAX).contains(limit))
            .ok_or_else(|| bad(format!("limit must be a number from 1 to {LISTED_KEYS_MAX}")))?,
    };

    // Clients send an empty cursor for the first page.
    let cursor = query.get("cursor").filter(|cursor| !cursor.is_empty()).unwrap_or(b"0");
    let prefix = query.get("prefix").unwrap_or_default();
    let pattern = pattern_of_prefix(prefix);
    let limit = limit.to_string();
    let words = [&b"SCAN"[..], cursor, b"MATCH", &pattern, b"COUNT", limit.as_bytes()];

    let job = Job {
        as_of: past::moment(caller, namespace, query).await?,
        rules: caller.rights.script_rules(),
        ..Job::in_order(namespace, consistency(query)?)
    };
    let reply = if caller.visibility_under(namespace, prefix) == KeyVisibility::All {
        run_one(caller.shared, job, &words).await?
    } else {
        // The cursor of a plain `SCAN` could reveal keys that are hidden from the user.
        let mut session = Session::new();
        session.consistency = job.consistency;
        session.as_of = job.as_of;
        let scan = PermittedScan::new(caller.shared, session, caller.client.account(), namespace);
        Box::pin(scan.page(&caller.rights, Args::new(&words))).await.unwrap_or_else(Reply::Error)
    };

    let Reply::Array(parts) = &reply else { return Err(error_response(&reply)) };
    let [Reply::Bulk(next), Reply::Array(keys)] = parts.as_slice() else {
        return Err(error_response(&reply));
    };

    let keys = keys.iter().filter_map(|key| match key {
        Reply::Bulk(key) => Some(named(key)),
        _ => None,
    });
    let next = if next == "0" { Value::Null } else { text(next).into() };
    let answer = json!({ "keys": keys.collect::<Vec<_>>(), "cursor": next });
    Ok(ShortResponse::json(StatusCode::OK, &answer).into_response())
}

/// A key as JSON: `{"key": …}`, or `{"key_base64": …}` if it is not UTF-8.
pub(crate) fn named(key: &[u8]) -> Value {
    let mut object = Map::new();
    put_text(&mut object, "key", key);
    Value::Object(object)
}

/// The time to live in a request, as an argument for the option `PX`.
fn ttl(headers: &HeaderMap) -> Result<Option<String>, ShortResponse> {
    let Some(value) = headers.get(TTL) else { return Ok(None) };
    let ms = parse_u64(value.as_bytes()).filter(|ms| *ms > 0);
    let ms = ms.ok_or_else(|| {
        ShortResponse::text(StatusCode::BAD_REQUEST, format!("{TTL} must be a positive integer"))
    })?;
    Ok(Some(ms.to_string()))
}

/// Adds `version` to a response as its entity tag.
fn tagged(mut response: Response<Body>, version: &str) -> Response<Body> {
    if let Ok(tag) = HeaderValue::from_str(&format!("\"{version}\"")) {
        response.headers_mut().insert(ETAG, tag);
    }
    response
}

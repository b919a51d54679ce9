//! `/v1/ns`: the namespaces and their settings.

use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::conditions::Conditions;
use crate::http::permit::Caller;
use crate::http::upload::{Numbers, Upload, collect_json};
use crate::shared::Shared;
use crate::status::maxmemory;
use hyper::header::IF_MATCH;
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use kvorum_node::{Error, NamespaceChange, NamespaceId, NamespaceInfo, NamespaceSettings};
use serde_json::{Map, Value, json};

/// A placeholder version for evaluating `If-Match` and `If-None-Match` on a namespace. Namespaces have no
/// versions, so only `*` can match.
const UNTAGGED: u64 = u64::MAX;

/// `GET /v1/ns`.
pub(crate) fn list(caller: &Caller<'_>) -> Response<Body> {
    let is_visible =
        |info: &&NamespaceInfo| caller.rights.may_observe("namespace|list", info.name.as_bytes());
    let all: Vec<_> = caller.shared.node.namespaces().list().iter().filter(is_visible).map(object).collect();
    ShortResponse::json(StatusCode::OK, &json!({ "namespaces": all })).into_response()
}

/// The namespace of this name, or 404.
pub(crate) fn named(shared: &Shared, name: &[u8]) -> Result<NamespaceId, ShortResponse> {
    shared.node.namespace(name).ok_or_else(|| response_to(&Error::NoNamespace(text(name))))
}

/// Handles `/v1/ns/{namespace}`: `GET` describes the namespace, `DELETE` drops it, and `PUT` creates it or changes its
/// settings. `If-Match: *` requires that it exists, and `If-None-Match: *` that it does not.
pub(crate) async fn one(
    caller: &Caller<'_>,
    name: &[u8],
    head: &Parts,
    body: Upload,
) -> Result<Response<Body>, ShortResponse> {
    let shared = caller.shared;
    let name = &text(name);
    let namespaces = shared.node.namespaces();
    let known = namespaces.get(name.as_bytes());

    if head.method == Method::DELETE {
        let event = caller.event("namespace_dropped").with("namespace", name.as_bytes());
        shared.audit.change(event, namespaces.drop(name)).await.map_err(|error| response_to(&error))?;
        return Ok(ShortResponse::json(StatusCode::OK, &json!({ "dropped": name })).into_response());
    }
    if head.method == Method::GET {
        let known = known.ok_or_else(|| response_to(&Error::NoNamespace(name.clone())))?;
        return Ok(ShortResponse::json(StatusCode::OK, &object(&known)).into_response());
    }

    let requested = collect_json(shared, &head.headers, body, Numbers::Parsed).await?;
    let changes = changes(&requested)?;
    let has_other_layout = |known: &NamespaceInfo| {
        changes.iter().any(|change| match change {
            NamespaceChange::Mode(mode) => *mode != known.settings.mode,
            NamespaceChange::Shards(shards) => *shards != known.settings.shards,
            _ => false,
        })
    };

    let conditions = Conditions::of(&head.headers)?;
    // Namespaces have no versions, so the conditions get a placeholder that only says whether this one exists.
    let version = |known: Option<&NamespaceInfo>| if known.is_some() { UNTAGGED } else { 0 };
    let is_matched = conditions.satisfies_if_match(version(known.as_ref()));
    // A numbered database always exists. If its mode or number of shards differs, try to recreate it, unless
    // `If-Match` shows that the client wants to modify the existing one.
    let is_retained = |known: &NamespaceInfo| {
        known.id.number().is_none() || !has_other_layout(known) || head.headers.contains_key(IF_MATCH)
    };
    let known = known.filter(is_retained);

    if !is_matched || !conditions.satisfies_if_none_match(version(known.as_ref())) {
        let name = name.clone();
        let error = if known.is_some() { Error::Exists(name) } else { Error::NoNamespace(name) };
        return Err(ShortResponse::text(StatusCode::PRECONDITION_FAILED, error.to_string()));
    }

    maxmemory::check_lasting(shared, name, &changes).map_err(|error| response_to(&error))?;
    let (status, info) = match known {
        Some(known) => {
            if has_other_layout(&known) {
                let text = format!(
                    "{name} already exists with a different mode or number of shards, which cannot be changed"
                );
                return Err(ShortResponse::text(StatusCode::CONFLICT, text));
            }
            let event = caller.event("namespace_changed").with("namespace", name.as_bytes());
            (StatusCode::OK, shared.audit.change(event, namespaces.set(name, changes)).await)
        }
        None => {
            // For a numbered database the route has checked only the permission for `NAMESPACE SET`, which
            // does not allow creating it.
            caller.check(NamespaceId::ZERO, &[b"NAMESPACE", b"CREATE", name.as_bytes()])?;
            let settings = NamespaceSettings::from_changes(&changes).map_err(|error| response_to(&error))?;
            let event = caller.event("namespace_created").with("namespace", name.as_bytes());
            (StatusCode::CREATED, shared.audit.change(event, namespaces.create(name, settings)).await)
        }
    };
    let info = info.map_err(|error| response_to(&error))?;
    Ok(ShortResponse::json(status, &object(&info)).into_response())
}

/// Describes a namespace as a JSON object with its name, its id and its settings. Counts become numbers, the rest stays text.
fn object(info: &NamespaceInfo) -> Value {
    let mut object = Map::new();
    object.insert("name".into(), info.name.clone().into());
    object.insert("id".into(), info.id.id().into());
    for (word, value) in info.settings.pairs() {
        let is_numeric = matches!(word, "shards" | "groups" | "replication");
        let number = if is_numeric { value.parse::<u64>().ok() } else { None };
        object.insert(word.into(), number.map_or_else(|| value.into(), Value::from));
    }
    Value::Object(object)
}

/// Parses the settings in the JSON body of a request. An empty object changes nothing. `name` and `id` are ignored, so
/// that a client can send back the description that `GET` returns.
fn changes(body: &Value) -> Result<Vec<NamespaceChange>, ShortResponse> {
    let bad = |text: String| ShortResponse::text(StatusCode::BAD_REQUEST, text);
    let object = body.as_object().ok_or_else(|| bad("the body must be an object of settings".into()))?;

    let change = |(word, value): (&String, &Value)| {
        let text = match value {
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            _ => return Err(bad(format!("{word} must be a string or a number"))),
        };
        NamespaceChange::parse(word, &text).map_err(|error| response_to(&error))
    };
    object.iter().filter(|(word, _)| !matches!(word.as_str(), "name" | "id")).map(change).collect()
}

fn response_to(error: &Error) -> ShortResponse {
    ShortResponse::of(error)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

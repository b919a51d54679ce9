//! `/v1/ns`: the namespaces and their settings.

use super::answer::Answer;
use super::body::Body;
use super::conditions::Conditions;
use super::permit::Caller;
use super::upload::{Upload, collect_json};
use crate::shared::Shared;
use hyper::header::IF_MATCH;
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use kvorum_node::{Error, NamespaceChange, NamespaceId, NamespaceInfo, NamespaceSettings};
use serde_json::{Map, Value, json};

/// A placeholder version. Namespaces have no versions, so only the condition `*` can match.
const UNTAGGED: u64 = u64::MAX;

/// `GET /v1/ns`.
pub(super) fn list(shared: &Shared) -> Response<Body> {
    let all: Vec<_> = shared.node.namespaces().list().iter().map(object).collect();
    Answer::json(StatusCode::OK, &json!({ "namespaces": all })).into_response()
}

/// The namespace of this name, or 404.
pub(super) fn named(shared: &Shared, name: &[u8]) -> Result<NamespaceId, Answer> {
    shared.node.namespace(name).ok_or_else(|| of(&Error::NoNamespace(text(name))))
}

/// `GET`, `PUT`, `DELETE /v1/ns/{namespace}`.
pub(super) async fn one(
    caller: &Caller<'_>,
    name: &[u8],
    head: &Parts,
    body: Upload,
) -> Result<Response<Body>, Answer> {
    let (shared, name) = (caller.shared, &text(name));
    let namespaces = shared.node.namespaces();
    let known = namespaces.get(name.as_bytes());
    if head.method == Method::DELETE {
        namespaces.drop(name).await.map_err(|error| of(&error))?;
        caller.tell("namespace_dropped", "namespace", name.as_bytes());
        return Ok(Answer::json(StatusCode::OK, &json!({ "dropped": name })).into_response());
    }
    if head.method == Method::GET {
        let known = known.ok_or_else(|| of(&Error::NoNamespace(name.clone())))?;
        return Ok(Answer::json(StatusCode::OK, &object(&known)).into_response());
    }
    let asked = collect_json(shared, &head.headers, body).await?;
    let changes = changes(&asked)?;
    let is_other = |known: &NamespaceInfo| {
        changes.iter().any(|change| match change {
            NamespaceChange::Mode(mode) => *mode != known.settings.mode,
            NamespaceChange::Shards(shards) => *shards != known.settings.shards,
            _ => false,
        })
    };
    let conditions = Conditions::of(&head.headers)?;
    let version = |known: Option<&NamespaceInfo>| if known.is_some() { UNTAGGED } else { 0 };
    let is_matched = conditions.is_matched(version(known.as_ref()));
    // A numbered database always exists. If its mode or number of shards differs, try to recreate it, unless
    // `If-Match` shows that the client wants to modify the existing one.
    let stays = |known: &NamespaceInfo| {
        known.id.number().is_none() || !is_other(known) || head.headers.contains_key(IF_MATCH)
    };
    let known = known.filter(stays);
    if !is_matched || !conditions.is_changed(version(known.as_ref())) {
        let name = name.clone();
        let error = if known.is_some() { Error::Exists(name) } else { Error::NoNamespace(name) };
        return Err(Answer::text(StatusCode::PRECONDITION_FAILED, error.to_string()));
    }
    let (status, made) = match known {
        Some(known) => {
            if is_other(&known) {
                let text = format!(
                    "{name} is there with another mode or number of shards, which stay as they were made"
                );
                return Err(Answer::text(StatusCode::CONFLICT, text));
            }
            (StatusCode::OK, namespaces.set(name, changes).await)
        }
        None => {
            let settings = NamespaceSettings::made_of(&changes).map_err(|error| of(&error))?;
            (StatusCode::CREATED, namespaces.create(name, settings).await)
        }
    };
    let made = made.map_err(|error| of(&error))?;
    let event = if status == StatusCode::CREATED { "namespace_created" } else { "namespace_changed" };
    caller.tell(event, "namespace", name.as_bytes());
    Ok(Answer::json(status, &object(&made)).into_response())
}

/// A namespace with its settings.
fn object(info: &NamespaceInfo) -> Value {
    let mut object = Map::new();
    object.insert("name".into(), info.name.clone().into());
    for (word, value) in info.settings.pairs() {
        let number = matches!(word, "shards" | "replication").then(|| value.parse::<u64>().ok()).flatten();
        object.insert(word.into(), number.map_or_else(|| value.into(), Value::from));
    }
    Value::Object(object)
}

/// The settings in a request; an empty body changes nothing.
fn changes(body: &Value) -> Result<Vec<NamespaceChange>, Answer> {
    let bad = |text: String| Answer::text(StatusCode::BAD_REQUEST, text);
    let object = body.as_object().ok_or_else(|| bad("the body must be an object of settings".into()))?;
    let change = |(word, value): (&String, &Value)| {
        let text = match value {
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            _ => return Err(bad(format!("{word} must be a string or a number"))),
        };
        NamespaceChange::parse(word, &text).map_err(|error| of(&error))
    };
    object.iter().filter(|(word, _)| *word != "name").map(change).collect()
}

fn of(error: &Error) -> Answer {
    Answer::of(error)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

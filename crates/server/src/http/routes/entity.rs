//! `/v0/entity` and `/v0/entities`: a key-value API on a leaderless namespace. A request goes to `from`
//! replicas, of which `ack` must respond.

use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::query::Query;
use crate::http::upload::{Upload, collect};
use crate::shared::Shared;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Response, StatusCode};
use kvorum_node::Quorum;

/// Handles `GET`, `PUT` and `DELETE /v0/entity?id=K[&ack=A&from=F]`, which access the key `K` on `F`
/// replicas, of which `A` must respond.
pub(crate) async fn one(
    shared: &Shared,
    method: &Method,
    query: &Query,
    body: Upload,
) -> Result<Response<Body>, ShortResponse> {
    let id = parameter(query, "id")?;
    let quorum = Quorum { ack: number(query, "ack")?, from: number(query, "from")? };
    let entity = shared.node.entity();

    if *method == Method::GET {
        let found = entity.get(id, quorum).await.map_err(|error| ShortResponse::of(&error))?;
        let Some(entry) = found else {
            return Err(ShortResponse::text(StatusCode::NOT_FOUND, "there is no such entity"));
        };
        return Ok(bytes(Body::full(entry.value)));
    }

    let status = if *method == Method::PUT {
        let value = collect(shared, body).await?;
        entity.put(id, &value, quorum).await.map_err(|error| ShortResponse::of(&error))?;
        StatusCode::CREATED
    } else {
        entity.delete(id, quorum).await.map_err(|error| ShortResponse::of(&error))?;
        StatusCode::ACCEPTED
    };

    let mut response = Response::new(Body::full(""));
    *response.status_mut() = status;
    Ok(response)
}

/// `GET /v0/entities?start=A[&end=B]`: entries from `start`, inclusive, to `end`, exclusive, one
/// chunk per entry. They are those of this node, or with `&scope=cluster[&ack=A&from=F]` those of
/// the cluster.
///
/// `from` is the number of replicas that store an entry, and `ack` of them must answer.
pub(crate) async fn range(shared: &Shared, query: &Query) -> Result<Response<Body>, ShortResponse> {
    let start = parameter(query, "start")?;
    let end = query.get("end");
    if end.is_some_and(<[u8]>::is_empty) {
        return Err(ShortResponse::text(
            StatusCode::BAD_REQUEST,
            "end is empty: omit it to read to the last key",
        ));
    }

    let entity = shared.node.entity();
    let range = match query.get("scope") {
        None | Some(b"node") => entity.range(start, end).await,
        Some(b"cluster") => {
            let quorum = Quorum { ack: number(query, "ack")?, from: number(query, "from")? };
            entity.range_of_cluster(start, end, quorum).await
        }
        Some(_) => return Err(ShortResponse::text(StatusCode::BAD_REQUEST, "scope must be node or cluster")),
    };
    let range = range.map_err(|error| ShortResponse::of(&error))?;
    Ok(bytes(Body::entries(range)))
}

fn bytes(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    response
}

/// A required parameter, which must not be empty.
pub(crate) fn parameter<'q>(query: &'q Query, name: &str) -> Result<&'q [u8], ShortResponse> {
    query
        .get(name)
        .filter(|value| !value.is_empty())
        .ok_or_else(|| ShortResponse::text(StatusCode::BAD_REQUEST, format!("{name} is missing or empty")))
}

/// An optional parameter that must be a positive number.
pub(crate) fn number(query: &Query, name: &str) -> Result<Option<u32>, ShortResponse> {
    let Some(value) = query.get(name) else { return Ok(None) };
    // `parse` alone would accept a leading `+`.
    let is_digits = value.iter().all(u8::is_ascii_digit);
    let number = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    match number {
        Some(number) if is_digits && number > 0 => Ok(Some(number)),
        _ => Err(ShortResponse::text(StatusCode::BAD_REQUEST, format!("{name} must be a positive integer"))),
    }
}

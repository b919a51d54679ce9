//! `GET /v1/ns/{namespace}/changes` and `GET /v1/ns/{namespace}/history/{key}`.

use crate::execute::feed::mark_of;
use crate::execute::feed::{FEED_COUNTS, Feed, KEY_COUNTS};
use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::event_stream::is_outage;
use crate::http::event_stream::{EventStream, add_change};
use crate::http::execute::refusal;
use crate::http::permit::Caller;
use crate::http::query::Query;
use crate::http::text::JsonText;
use crate::memory::Reservation;
use crate::shared::Shared;
use bytes::Bytes;
use hyper::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::{Response, StatusCode};
use kvorum_model::parse_u64;
use kvorum_node::{ChangeFields, ChangePage};
use kvorum_node::{ChangeOptions, HistoryPoint, NamespaceId, Position};
use std::sync::Arc;
use std::time::Duration;

const EVENT_STREAM: &str = "text/event-stream";

/// The longest wait of a long poll, in milliseconds.
const WAIT_MS_MAX: u64 = 600_000;

fn bad(text: impl Into<String>) -> ShortResponse {
    ShortResponse::text(StatusCode::BAD_REQUEST, text)
}

/// Parses `limit`, given its default and maximum, and the optional fields.
fn options(query: &Query, (count, count_max): (usize, usize)) -> Result<ChangeOptions, ShortResponse> {
    let limit = query.get("limit").map_or(Some(count), |limit| usize::try_from(parse_u64(limit)?).ok());
    let count = limit.filter(|limit| (1..=count_max).contains(limit));
    let count = count.ok_or_else(|| bad(format!("limit must be a number from 1 to {count_max}")))?;

    let fields = ChangeFields {
        values: flag(query, "values")?,
        elements: flag(query, "elements")?,
        cause: flag(query, "cause")?,
    };
    Ok(ChangeOptions { count, fields, transactions: false })
}

fn flag(query: &Query, name: &str) -> Result<bool, ShortResponse> {
    match query.get(name) {
        None | Some(b"false") => Ok(false),
        Some(b"true") => Ok(true),
        Some(_) => Err(bad(format!("{name} must be true or false"))),
    }
}

/// Appends the field `changes` with the changes of a page, and closes the JSON object that the caller has opened.
fn add_list(
    text: &mut JsonText,
    page: &ChangePage,
    cursor: &dyn Fn(Position) -> String,
    options: ChangeOptions,
) {
    text.push("\"changes\":[");
    for (index, change) in page.changes.iter().enumerate() {
        text.push(if index > 0 { "," } else { "" });
        add_change(text, change, &cursor(change.position), options, mark_of(page, index, options));
    }
    text.push("]}\n");
}

/// Responds with the history of one key as JSON. The cursor in the parameter `before` restricts it to earlier changes.
/// `reservation` accounts for the memory of the changes.
pub(crate) async fn of_key(
    shared: &Shared,
    namespace: NamespaceId,
    key: &[u8],
    query: &Query,
    mut reservation: Reservation,
) -> Result<Response<Body>, ShortResponse> {
    let node = &shared.node;
    let options = options(query, KEY_COUNTS)?;
    let before = query.get("before").filter(|cursor| !cursor.is_empty());
    let before = before.map(|cursor| node.parse_cursor(namespace, cursor)).transpose().map_err(refusal)?;

    let changes = Box::pin(node.changes_of(namespace, key, before, options, &mut reservation))
        .await
        .map_err(refusal)?;

    let mut text = JsonText::default();
    text.push("{");
    add_list(&mut text, &changes, &node.cursors_of(namespace), options);
    Ok(text.into_response(reservation))
}

/// Serves the feed as a long poll, or as server-sent events. The feed lists the changes of a namespace's keys after a
/// cursor.
pub(crate) async fn feed(
    shared: &Arc<Shared>,
    caller: &Caller<'_>,
    namespace: NamespaceId,
    query: &Query,
    headers: &HeaderMap,
    reservation: Reservation,
) -> Result<Response<Body>, ShortResponse> {
    let options =
        ChangeOptions { transactions: flag(query, "transactions")?, ..options(query, FEED_COUNTS)? };
    let accepts = |value: &HeaderValue| value.to_str().is_ok_and(|value| value.contains(EVENT_STREAM));
    let is_stream = headers.get_all(ACCEPT).iter().any(accepts);

    let from = match start(shared, namespace, query, headers) {
        // A browser's `EventSource` would give up for good after an error status. An empty stream makes it reconnect.
        Err(refused) if is_stream && refused.status == StatusCode::SERVICE_UNAVAILABLE => {
            return Ok(stream(shared, None, None));
        }
        from => from?,
    };

    let wait_ms = query.get("wait_ms").map_or(Some(0), parse_u64).filter(|wait_ms| *wait_ms <= WAIT_MS_MAX);
    let wait_ms = wait_ms.ok_or_else(|| bad(format!("wait_ms must be a number from 0 to {WAIT_MS_MAX}")))?;
    let prefix = Bytes::copy_from_slice(query.get("prefix").unwrap_or_default());
    let mut feed = Feed {
        namespace,
        user: caller.rights.identity().clone(),
        from,
        cursor_resets: shared.node.cursor_resets(namespace),
        prefix,
        options,
        memory: reservation,
    };

    let requested_ms = shared.node.now_ms();

    // A stream reads its first page at once too, so that an error can have a status.
    let page = if wait_ms > 0 && !is_stream {
        Box::pin(feed.next(shared, tokio::time::sleep(Duration::from_millis(wait_ms)))).await
    } else {
        feed.read(shared).await
    };
    // A stream is opened during an outage too, and retries the read itself.
    if is_stream && page.as_ref().err().is_none_or(is_outage) {
        // The failed read has not fixed where `Now` is. Resolved after the outage, it would skip the writes that the
        // client makes once it has the response, so start at the time of the request instead.
        if page.is_err() && feed.from == HistoryPoint::Now {
            feed.from = HistoryPoint::Time(requested_ms);
        }
        return Ok(stream(shared, Some(feed), page.as_ref().ok()));
    }
    let page = page.map_err(refusal)?;

    let cursor = shared.node.cursors_of(namespace);
    let mut text = JsonText::default();
    text.push(&format!("{{\"cursor\":\"{}\",", cursor(page.end)));
    add_list(&mut text, &page, &cursor, options);
    Ok(text.into_response(feed.memory))
}

/// Returns the response with server-sent events.
fn stream(shared: &Arc<Shared>, feed: Option<Feed>, page: Option<&ChangePage>) -> Response<Body> {
    let mut response = Response::new(Body::events(EventStream::new(Arc::clone(shared), feed, page)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // By default, nginx holds a response back until its buffer is full.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// Returns where the change feed starts: at a cursor, at the time `since`, at the oldest change (cursor `0`), or at the
/// present (cursor `$`, and by default). `Last-Event-ID` takes precedence, because a browser reconnects to the same
/// URL.
fn start(
    shared: &Shared,
    namespace: NamespaceId,
    query: &Query,
    headers: &HeaderMap,
) -> Result<HistoryPoint, ShortResponse> {
    let resumed = headers.get("last-event-id").map(HeaderValue::as_bytes).filter(|id| !id.is_empty());
    let point = match (resumed, query.get("cursor"), query.get("since")) {
        (_, Some(_), Some(_)) => return Err(bad("cursor and since cannot be combined")),
        (None, None, None) | (None, Some(b"$"), _) => Ok(HistoryPoint::Now),
        (None, Some(b"0"), _) => Ok(HistoryPoint::Oldest),
        (Some(cursor), ..) | (None, Some(cursor), _) => {
            shared.node.parse_cursor(namespace, cursor).map(HistoryPoint::Position)
        }
        (None, None, Some(time)) => shared.node.parse_past_time(time),
    };
    point.map_err(refusal)
}

//! The change feed as server-sent events. The next page is read only when the client has taken the previous one, so
//! a slow client holds at most one page in memory.

use super::text::JsonText;
use crate::base::time;
use crate::execute::feed::{Feed, names_of, time_of};
use crate::execute::feed::{cause_of, mark_of};
use crate::shared::Shared;
use bytes::Bytes;
use kvorum_model::ErrorReply;
use kvorum_node::{Change, ChangeOptions, ChangePage};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long the stream may be silent. The cursor that is then sent keeps the client within the history.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The pause before a page is requested again from groups that were unavailable.
const RETRY_AFTER: Duration = Duration::from_millis(200);

const UNAVAILABLE: &str = ": the namespace is unavailable\n\n";

/// Returns whether an error passes by itself. An `EventSource` would give up for good after the status of one.
pub(super) fn is_outage(error: &ErrorReply) -> bool {
    error.is_temporary_refusal()
}

/// The body of a response with server-sent events.
pub(crate) struct EventStream {
    shared: Arc<Shared>,
    /// `None` after the last event.
    feed: Option<Feed>,
    unsent: JsonText,
}

impl EventStream {
    /// Creates a stream that begins with the page that `feed` has just returned, or during an outage without one. Without a
    /// feed it ends at once, so that the client connects again.
    pub(super) fn new(shared: Arc<Shared>, feed: Option<Feed>, page: Option<&ChangePage>) -> EventStream {
        let mut stream = EventStream { shared, feed, unsent: JsonText::default() };
        match page {
            Some(page) => stream.add(page),
            None => stream.unsent.push(UNAVAILABLE),
        }
        stream
    }

    /// Returns the next piece of the body, or `None` at its end. When all queued text has been returned, it waits for
    /// the next page of changes, but at most for `SILENCE_MAX`, after which the empty page yields an event with the
    /// cursor. An outage yields a comment line, and the read is retried. Any other error becomes the last event.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(piece) = self.unsent.next() {
                return Some(piece);
            }

            let feed = self.feed.as_mut()?;
            if self.shared.shutdown.is_stopping() {
                return None;
            }

            let until: Instant = time::now() + SILENCE_MAX;
            match feed.next(&self.shared, tokio::time::sleep_until(until)).await {
                Ok(page) => self.add(&page),
                Err(error) if is_outage(&error) => {
                    tokio::time::sleep(RETRY_AFTER).await;
                    self.unsent.push(UNAVAILABLE);
                }
                Err(error) => {
                    self.unsent
                        .push(&format!("event: error\ndata: {}\n\n", json!({ "error": error.text() })));
                    self.feed = None;
                }
            }
        }
    }

    /// Queues a server-sent event for each change of a page, or one with the cursor if the page is empty. The id of
    /// each event is its cursor, from which a client resumes when it reconnects.
    fn add(&mut self, page: &ChangePage) {
        let Some(feed) = &self.feed else { return };
        let cursor_at = self.shared.node.cursors_of(feed.namespace);

        for (index, change) in page.changes.iter().enumerate() {
            let cursor = cursor_at(change.position);
            self.unsent.push(&format!("id: {cursor}\ndata: "));
            add_change(&mut self.unsent, change, &cursor, feed.options, mark_of(page, index, feed.options));
            self.unsent.push("\n\n");
        }
        if page.changes.is_empty() {
            // Some clients ignore an event without data. The type keeps it from the handlers of changes.
            let cursor = cursor_at(page.end);
            self.unsent
                .push(&format!("id: {cursor}\nevent: cursor\ndata: {}\n\n", json!({ "cursor": cursor })));
        }
    }
}

/// Appends a change as a JSON object on one line. `options` selects the optional fields. `mark` is the name and the
/// value of an extra boolean field, such as `ends_transaction`.
pub(super) fn add_change(
    text: &mut JsonText,
    change: &Change,
    cursor: &str,
    options: ChangeOptions,
    mark: Option<(&str, bool)>,
) {
    let (event, type_name) = names_of(change);
    let version = change.version;
    let time = Value::from(time_of(change));
    let expires_at = Value::from(change.expires_at);
    text.push(&format!(
        "{{\"cursor\":\"{cursor}\",\"time\":{time},\"event\":\"{event}\",\"type\":\"{type_name}\",\"version\":\"{version}\",\"expires_at\":{expires_at}"
    ));

    let value_field = if options.fields.values { Some(("value", &change.value)) } else { None };
    for (name, bytes) in [("key", &change.key)].into_iter().chain(value_field) {
        text.push(",");
        match bytes {
            Some(bytes) => text.push_field(name, bytes),
            None => text.push(&format!("\"{name}\":null")),
        }
    }

    if options.fields.elements {
        text.push(",\"elements\":");
        add_edits(text, change.details.edits.as_deref());
    }
    if options.fields.cause {
        text.push(&format!(",\"cause\":\"{}\"", cause_of(change)));
    }
    if let Some((name, flag)) = mark {
        text.push(&format!(",\"{name}\":{flag}"));
    }
    text.push("}");
}

/// Appends the edits of a collection's elements as a JSON list of lists of words, or `null` if there are none to
/// report.
fn add_edits(text: &mut JsonText, edits: Option<&[Vec<Bytes>]>) {
    let Some(edits) = edits else { return text.push("null") };
    text.push("[");
    for (index, edit) in edits.iter().enumerate() {
        text.push(if index > 0 { ",[" } else { "[" });
        for (index, word) in edit.iter().enumerate() {
            text.push(if index > 0 { "," } else { "" });
            text.push_bytes(word);
        }
        text.push("]");
    }
    text.push("]");
}

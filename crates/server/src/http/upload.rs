//! Request bodies: within the memory limit of connections, and refused early if their announced
//! length is too long.

use super::answer::ShortResponse;
use super::json_input::{Encoded, detect_encoding, parsed_bytes, quote_numbers};
use super::text::JSON;
use super::trace;
use crate::memory::{Account, Memory, Reservation};
use crate::shared::Shared;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderMap};
use serde_json::{Map, Value};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for the next part of a request's body.
pub(super) const BODY_WITHIN: Duration = Duration::from_secs(30);

/// A body that is being received, and the memory account of its connection.
pub(crate) struct Upload {
    incoming: Incoming,
    memory: Arc<Memory>,
    account: Arc<Account>,
}

/// A received body with its memory reservation.
pub(crate) struct ReceivedBody {
    bytes: Bytes,
    reservation: Reservation,
}

/// Parsed JSON with its memory reservation.
pub(super) struct Parsed {
    value: Value,
    _reservation: Reservation,
}

/// How the numbers in the lists of a JSON body are parsed.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Numbers {
    /// As 64-bit integers or floating-point numbers.
    Parsed,
    /// As strings with exactly the characters that the client sent.
    Verbatim,
}

impl Deref for ReceivedBody {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Deref for Parsed {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.value
    }
}

/// Receives a body that is a single value.
pub(super) async fn collect(shared: &Shared, body: Upload) -> Result<ReceivedBody, ShortResponse> {
    let value_max = shared.node.value_bytes_max();
    let body_max = shared.settings().http_body_bytes_max;
    if body_max < value_max {
        return body.collect(body_max, "http_body_bytes_max").await;
    }
    body.collect(value_max, "max_value, at most an eighth of memory").await
}

/// Receives a body with a list of commands.
pub(super) async fn collect_long(shared: &Shared, body: Upload) -> Result<ReceivedBody, ShortResponse> {
    let limit = (shared.node.settings().memory_bytes / 8).min(shared.settings().http_body_bytes_max);
    body.collect(limit, "an eighth of memory").await
}

/// Reads a JSON body and checks its content type. An empty body counts as an empty object.
pub(super) async fn collect_json(
    shared: &Shared,
    headers: &HeaderMap,
    body: Upload,
    numbers: Numbers,
) -> Result<Parsed, ShortResponse> {
    let body = collect_long(shared, body).await?;
    if body.is_empty() {
        return Ok(body.no_json());
    }

    must_be_json(headers)?;
    body.into_utf8().await?.json(numbers).await
}

/// Refuses content types other than JSON with 415.
pub(super) fn must_be_json(headers: &HeaderMap) -> Result<(), ShortResponse> {
    let kind = headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let kind = kind.split(';').next().unwrap_or_default().trim();
    if kind.eq_ignore_ascii_case(JSON) {
        return Ok(());
    }
    Err(ShortResponse::text(StatusCode::UNSUPPORTED_MEDIA_TYPE, "the content type must be application/json"))
}

/// Waits for the next piece of a request's body, and returns `None` at its end. Fails with 408 if none arrives in time.
/// The wait is added to the request's wait times, so that the slow log does not count it.
pub(super) async fn next_piece<B>(body: &mut B) -> Result<Option<Bytes>, ShortResponse>
where
    B: hyper::body::Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let begun = crate::base::time::now();
    let frame = tokio::time::timeout(BODY_WITHIN, body.frame()).await;
    trace::note(|times| times.body += begun.elapsed());

    let Ok(frame) = frame else {
        let text = format!("timed out after {} s waiting for more of the body", BODY_WITHIN.as_secs());
        return Err(ShortResponse::text(StatusCode::REQUEST_TIMEOUT, text));
    };
    let frame = frame.transpose().map_err(|error| {
        let error: Box<dyn std::error::Error + Send + Sync> = error.into();
        ShortResponse::text(StatusCode::BAD_REQUEST, format!("cannot read the body: {error}"))
    })?;

    // An HTTP trailer frame carries no data, and yields an empty piece of the body.
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

impl Upload {
    /// The memory account of the connection.
    pub(super) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub(crate) fn new(incoming: Incoming, memory: &Arc<Memory>, account: &Arc<Account>) -> Upload {
        Upload { incoming, memory: Arc::clone(memory), account: Arc::clone(account) }
    }

    /// Creates an empty memory reservation that is charged to the connection of this request.
    pub(super) fn reservation(&self) -> Reservation {
        Reservation::new(&self.memory, &self.account)
    }

    async fn next_piece(&mut self) -> Result<Option<Bytes>, ShortResponse> {
        let _awaited = self.account.awaited();
        let piece = next_piece(&mut self.incoming).await?;
        Ok(piece.inspect(|piece| self.account.note_moved(piece.len())))
    }

    /// Receives the whole body, up to `limit` bytes; `allowed_by` names the limit in the error. It waits for room
    /// within the clients' memory limit before it allocates the announced length, and again whenever the buffer grows.
    pub(super) async fn collect(
        mut self,
        limit: u64,
        allowed_by: &str,
    ) -> Result<ReceivedBody, ShortResponse> {
        let too_long = |length: u64| {
            let text = format!("the body of {length} bytes is over the limit of {limit} ({allowed_by})");
            Err(ShortResponse::text(StatusCode::PAYLOAD_TOO_LARGE, text))
        };

        let announced = self.incoming.size_hint().lower();
        if announced > limit {
            return too_long(announced);
        }

        let mut reservation = Reservation::new(&self.memory, &self.account);
        let mut whole = Vec::new();
        let mut capacity = usize::try_from(announced).unwrap_or(usize::MAX);
        self.memory.room(announced).await;
        reservation.set(capacity);
        whole.reserve_exact(capacity);

        while let Some(piece) = self.next_piece().await? {
            let length = whole.len() + piece.len();
            if length as u64 > limit {
                return too_long(length as u64);
            }

            if length > capacity {
                capacity = length.max(capacity * 2);
                self.memory.room_to_grow((capacity - whole.len()) as u64, &self.account).await;
                reservation.set(capacity);
                whole.reserve_exact(capacity - whole.len());
            }
            whole.extend_from_slice(&piece);
        }

        Ok(ReceivedBody { bytes: Bytes::from(whole), reservation })
    }
}

impl ReceivedBody {
    /// Returns an empty JSON object as the parsed form of an empty request body.
    pub(super) fn no_json(self) -> Parsed {
        Parsed { value: Value::Object(Map::new()), _reservation: self.reservation }
    }

    /// Converts a JSON body to UTF-8 without a byte-order mark.
    pub(super) async fn into_utf8(mut self) -> Result<ReceivedBody, ShortResponse> {
        let bad = |text: String| ShortResponse::text(StatusCode::BAD_REQUEST, text);
        self.bytes = match detect_encoding(&self.bytes).map_err(bad)? {
            Encoded::Utf8(text) => self.bytes.slice_ref(text),
            Encoded::Utf16(text) => {
                let length = text.utf8_bytes().ok_or_else(|| bad("the body is not valid UTF-16".into()))?;
                // Wait for memory. Both encodings are held during the conversion, and only the new one afterwards.
                self.reservation.memory().room(length as u64).await;
                self.reservation.set(self.bytes.len() + length);

                let converted = text.to_utf8(length);
                self.reservation.set(length);
                converted.into()
            }
        };
        Ok(self)
    }

    /// Parses JSON. Many small values need many times the memory of their text, so the reservation
    /// grows first.
    async fn json(mut self, numbers: Numbers) -> Result<Parsed, ShortResponse> {
        // The size of the parsed form: a copy of the text, and an overhead for each value.
        let bytes = self.bytes.len() + parsed_bytes(&self.bytes);
        let memory = self.reservation.memory();
        if bytes as u64 > memory.single_bytes_max() {
            let text = format!(
                "the JSON has too many values: parsing it needs {bytes} bytes of memory, and the limit is {} (a quarter of memory)",
                memory.single_bytes_max()
            );
            return Err(ShortResponse::text(StatusCode::PAYLOAD_TOO_LARGE, text));
        }

        memory.room_to_grow(bytes.saturating_sub(self.bytes.len()) as u64, self.reservation.account()).await;
        // The text and its parsed form are both held until the text is dropped below.
        self.reservation.set(self.bytes.len() + bytes);

        let invalid = |error| ShortResponse::text(StatusCode::BAD_REQUEST, format!("invalid JSON: {error}"));
        if numbers == Numbers::Verbatim
            && let Some(quoted) = quote_numbers(&self.bytes).map_err(invalid)?
        {
            self.bytes = quoted.into();
        }
        let value = serde_json::from_slice(&self.bytes).map_err(invalid)?;

        drop(self.bytes);
        self.reservation.set(bytes);
        Ok(Parsed { value, _reservation: self.reservation })
    }
}

//! JSON responses with values of any length. Long values are encoded as the client reads, never all
//! at once.

use super::body::Body;
use crate::memory::Reservation;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::Response;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use kvorum_model::Invariant;
use serde_json::{Map, Value, json};
use std::collections::VecDeque;

/// The media type of JSON.
pub(super) const JSON: &str = "application/json";

/// The number of bytes of values that are encoded for one chunk of a response. It is a multiple of three, so
/// that chunks of base64 can be concatenated.
const PART_BYTES: usize = 48 << 10;

/// A JSON response under construction.
#[derive(Default)]
pub(super) struct JsonText {
    parts: VecDeque<JsonPart>,
    /// The total size of the values that the response contains, in bytes.
    bytes: usize,
    reservation: Option<Reservation>,
}

enum JsonPart {
    /// Serialized JSON, which is sent as it is.
    Text(String),
    /// The remaining bytes of a UTF-8 value, which are yet to be escaped as a JSON string.
    Utf8(Bytes),
    Base64(Bytes),
}

impl JsonText {
    /// Appends JSON text.
    pub(super) fn push(&mut self, text: &str) {
        match self.parts.back_mut() {
            Some(JsonPart::Text(last)) => last.push_str(text),
            _ => self.parts.push_back(JsonPart::Text(text.to_owned())),
        }
    }

    /// Appends the JSON field `name` with `bytes` as a string. If they are not UTF-8, they are written in base64, and
    /// the name gets the suffix `_base64`. The value is only queued here, and encoded when the response is read.
    pub(super) fn push_field(&mut self, name: &str, bytes: &Bytes) {
        let is_text = std::str::from_utf8(bytes).is_ok();
        let suffix = if is_text { "" } else { "_base64" };
        self.push(&format!("{}:\"", Value::from(format!("{name}{suffix}"))));
        self.bytes += bytes.len();
        self.parts.push_back(if is_text {
            JsonPart::Utf8(bytes.clone())
        } else {
            JsonPart::Base64(bytes.clone())
        });
        self.push("\"");
    }

    /// Appends `bytes` as a JSON string, or as `{"base64": …}` if they are not UTF-8. The value is only queued here,
    /// and encoded when the response is read.
    pub(super) fn push_bytes(&mut self, bytes: &Bytes) {
        let is_text = std::str::from_utf8(bytes).is_ok();
        self.push(if is_text { "\"" } else { "{\"base64\":\"" });
        self.bytes += bytes.len();
        self.parts.push_back(if is_text {
            JsonPart::Utf8(bytes.clone())
        } else {
            JsonPart::Base64(bytes.clone())
        });
        self.push(if is_text { "\"" } else { "\"}" });
    }

    /// Builds the response. A short body is encoded immediately. A long one is streamed, and `reservation`
    /// accounts for the memory of its values meanwhile.
    pub(super) fn into_response(mut self, mut reservation: Reservation) -> Response<Body> {
        let body = if self.bytes <= PART_BYTES {
            let mut whole = Vec::new();
            while let Some(text) = self.next() {
                whole.extend_from_slice(&text);
            }
            Body::full(whole)
        } else {
            reservation.set(self.bytes);
            self.reservation = Some(reservation);
            Body::text(self)
        };

        let mut response = Response::new(body);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
        response
    }

    /// Encodes and returns the next chunk of the JSON response; `None` at its end. A long value spans several chunks.
    /// The memory reservation shrinks to the bytes of values that are still to be encoded.
    pub(super) fn next(&mut self) -> Option<Bytes> {
        let mut text = Vec::new();
        while text.len() < PART_BYTES
            && let Some(part) = self.parts.front_mut()
        {
            let encoded_bytes = match part {
                JsonPart::Text(ready) => {
                    text.extend_from_slice(ready.as_bytes());
                    ready.clear();
                    0
                }
                JsonPart::Utf8(rest) => {
                    let part = rest.split_to(character_end(rest, PART_BYTES));
                    // Serializing adds quotes, which are cut off: those around the whole value are in the adjacent
                    // parts.
                    let escaped = Value::from(String::from_utf8_lossy(&part)).to_string();
                    text.extend_from_slice(escaped.get(1..escaped.len() - 1).expect_or_default().as_bytes());
                    part.len()
                }
                JsonPart::Base64(rest) => {
                    let part = rest.split_to(rest.len().min(PART_BYTES));
                    text.extend_from_slice(STANDARD.encode(&part).as_bytes());
                    part.len()
                }
            };
            self.bytes -= encoded_bytes;

            let is_finished = match part {
                JsonPart::Text(_) => true,
                JsonPart::Utf8(rest) | JsonPart::Base64(rest) => rest.is_empty(),
            };
            if is_finished {
                self.parts.pop_front();
            }
        }

        if let Some(reservation) = &mut self.reservation {
            reservation.set(self.bytes);
        }
        (!text.is_empty()).then(|| text.into())
    }
}

/// Bytes as text; invalid UTF-8 is replaced.
pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Bytes as a string, or as an object with base64 if they are not UTF-8.
pub(super) fn value_of(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({ "base64": STANDARD.encode(bytes) }),
    }
}

/// Adds a field: text as it is, other bytes in base64 with the suffix `_base64`.
pub(super) fn put_text(answer: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => answer.insert(name.into(), text.into()),
        Err(_) => {
            let encoded = STANDARD.encode(bytes);
            answer.insert(format!("{name}_base64"), encoded.into())
        }
    };
}

/// The end of the last complete character within `limit` bytes of a text.
fn character_end(text: &[u8], limit: usize) -> usize {
    let is_continuation = |end: &usize| text.get(*end).is_some_and(|byte| byte & 0xc0 == 0x80);
    let end = text.len().min(limit);
    (0..=end).rev().find(|end| !is_continuation(end)).unwrap_or(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a JSON object with `value` as its only field. Returns the parsed result and the number of
    /// chunks in which it was produced.
    fn written(value: &[u8]) -> (Value, usize) {
        let mut json = JsonText::default();
        json.push("{");
        json.push_field("a", &Bytes::copy_from_slice(value));
        json.push("}");
        let (mut text, mut parts) = (Vec::new(), 0);
        while let Some(part) = json.next() {
            assert!(part.len() <= 8 * PART_BYTES, "escapes take six bytes for one");
            text.extend_from_slice(&part);
            parts += 1;
        }
        assert_eq!(json.bytes, 0);
        (serde_json::from_slice(&text).unwrap(), parts)
    }

    #[test]
    fn long_values_are_written_part_by_part() {
        for text in
            ["", "\"\u{1}\\é", &"é".repeat(PART_BYTES), &"x€".repeat(PART_BYTES), &"\u{1}".repeat(PART_BYTES)]
        {
            let (json, parts) = written(text.as_bytes());
            assert_eq!(json["a"].as_str(), Some(text));
            assert!(parts >= text.len() / PART_BYTES);
        }
        let bytes: Vec<u8> = (0..PART_BYTES * 3 + 1).map(|at| at as u8).collect();
        assert_eq!(written(&bytes).0["a_base64"].as_str(), Some(STANDARD.encode(&bytes).as_str()));
    }
}

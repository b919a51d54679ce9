//! Short responses: a status with a line of text or JSON.

use super::body::Body;
use super::text::JSON;
use hyper::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::{Response, StatusCode};
use kvorum_node::Error;

/// A short response: a status with a line of text or JSON.
pub(crate) struct ShortResponse {
    pub(super) status: StatusCode,
    pub(super) text: String,
    pub(super) content_type: &'static str,
    pub(super) header: Option<(hyper::header::HeaderName, HeaderValue)>,
}

/// An extension of a response with the status 504, which holds the reason. If the request was a write, its outcome is
/// unknown.
#[derive(Clone)]
pub(super) struct Unconfirmed(pub(super) String);

impl ShortResponse {
    pub(super) fn text(status: StatusCode, text: impl Into<String>) -> ShortResponse {
        ShortResponse {
            status,
            text: text.into() + "\n",
            content_type: "text/plain; charset=utf-8",
            header: None,
        }
    }

    pub(super) fn json(status: StatusCode, value: &impl serde::Serialize) -> ShortResponse {
        match serde_json::to_string(value) {
            Ok(text) => ShortResponse { status, text: text + "\n", content_type: JSON, header: None },
            Err(error) => ShortResponse::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        }
    }

    /// Converts a text response to JSON of the form `{"error": text}`. A JSON response is returned unchanged.
    pub(super) fn into_json(self) -> ShortResponse {
        if self.content_type == JSON {
            return self;
        }

        let body = serde_json::json!({ "error": self.text.trim_end() });
        ShortResponse { text: format!("{body}\n"), content_type: JSON, ..self }
    }

    /// Builds the HTTP response. One with the status 504 also gets the extension [`Unconfirmed`], so that a write whose
    /// outcome is unknown can be counted and logged before the response is sent.
    pub(super) fn into_response(self) -> Response<Body> {
        let is_unconfirmed = self.status == StatusCode::GATEWAY_TIMEOUT;
        let unconfirmed = is_unconfirmed.then(|| Unconfirmed(self.text.trim_end().to_owned()));

        let mut response = Response::new(Body::full(self.text));
        if let Some(unconfirmed) = unconfirmed {
            response.extensions_mut().insert(unconfirmed);
        }
        *response.status_mut() = self.status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        if let Some((name, value)) = self.header {
            response.headers_mut().insert(name, value);
        }
        response
    }

    /// The response to an error of the node. 504 means that the write may have happened; every
    /// other status, that it has not.
    pub(super) fn of(error: &Error) -> ShortResponse {
        let status = match error {
            Error::Busy { .. } | Error::ReadOnly(_) | Error::TryAgain(_) | Error::Replaced => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Error::TooFew { .. } | Error::Unknown(_) => StatusCode::GATEWAY_TIMEOUT,
            Error::DiskFull(_) | Error::NamespaceFull(_) => StatusCode::INSUFFICIENT_STORAGE,
            Error::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Error::Invalid(_) | Error::NeedsStrong => StatusCode::BAD_REQUEST,
            Error::NoNamespace(_) | Error::NoNode(_) => StatusCode::NOT_FOUND,
            Error::Exists(_) | Error::NotNow(_) | Error::Standby(_) => StatusCode::CONFLICT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };

        // `resp` puts a Redis error code before the message. `TooFew` has a documented text, `Not Enough Replicas`.
        let text = if matches!(error, Error::TooFew { .. }) { error.to_string() } else { error.resp() };
        let mut answer = ShortResponse::text(status, text);
        if let Error::Busy { retry_after } = error {
            let seconds = HeaderValue::from(retry_after.as_secs().max(1));
            answer.header = Some((RETRY_AFTER, seconds));
        }
        answer
    }
}

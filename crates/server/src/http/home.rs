//! Redirects browsers from `/` to the console.

use super::body::Body;
use hyper::header::{ACCEPT, CACHE_CONTROL, HeaderValue, LOCATION};
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};

/// Whether a browser asks for `/`, to show the response to a person.
pub(super) fn is_asked_for(head: &Parts) -> bool {
    let wants_page = |accept: &HeaderValue| accept.to_str().is_ok_and(|kinds| kinds.contains("text/html"));
    head.uri.path() == "/"
        && matches!(head.method, Method::GET | Method::HEAD)
        && head.headers.get_all(ACCEPT).iter().any(wants_page)
}

/// Returns a redirect to a relative path, so that it also works behind a proxy that adds a prefix. It must
/// not be cached, because programs get a different response at the same path.
pub(super) fn moved(to: &'static str) -> Response<Body> {
    let mut response = Response::new(Body::full(""));
    *response.status_mut() = StatusCode::FOUND;
    response.headers_mut().insert(LOCATION, HeaderValue::from_static(to));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

//! `/healthz`, `/readyz`, `/primaryz` and `/metrics`.

use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::shared::Shared;
use crate::status::metrics::{self, Format};
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Response, StatusCode, Uri};

/// `GET /metrics`, in a format that the scraper accepts.
pub(crate) fn measures(shared: &Shared, head: &Parts) -> Response<Body> {
    let accept: Vec<&str> =
        head.headers.get_all(ACCEPT).iter().filter_map(|kinds| kinds.to_str().ok()).collect();
    let format = Format::wanted(&accept.join(","));

    let mut response = Response::new(Body::full(metrics::text(shared, format)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(format.content_type()));
    response
}

/// Handles a health check. `/healthz` always succeeds, `/readyz` needs the node to be ready, and `/primaryz` also needs
/// the namespace to accept writes. `tells_why` is whether the user may see why the node is not ready.
pub(crate) fn about(shared: &Shared, uri: &Uri, tells_why: bool) -> Response<Body> {
    let trouble = if uri.path() == "/healthz" { None } else { shared.trouble() };
    match trouble {
        Some(_) if !tells_why => ShortResponse::text(StatusCode::SERVICE_UNAVAILABLE, "not ready"),
        Some(trouble) => ShortResponse::text(StatusCode::SERVICE_UNAVAILABLE, trouble),
        None if uri.path() == "/primaryz" && !is_primary(shared, uri) => {
            ShortResponse::text(StatusCode::SERVICE_UNAVAILABLE, "not the primary")
        }
        None => ShortResponse::text(StatusCode::OK, "ok"),
    }
    .into_response()
}

/// Returns whether the role of the namespace in the parameter `namespace`, or else of database 0, allows writes. The route
/// needs no password, so an unknown namespace gets the same answer as a standby.
fn is_primary(shared: &Shared, uri: &Uri) -> bool {
    let named = uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("namespace="));
    let namespace = shared.node.namespace(named.unwrap_or("0").as_bytes());
    namespace.is_some_and(|id| shared.node.is_writable(id) && !shared.node.is_role_unconfirmed(id))
}

//! `POST /v1/backup`: a backup as a stream, created by `kvorum_node::backup`.
//!
//! The body may list the hashes of files that the client already has, one per line in hexadecimal;
//! their contents are left out.
//!
//! The method is `POST` because a backup causes work: browsers send `Origin` with it, so that
//! requests of foreign pages can be refused.

use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::query::Query;
use crate::http::upload::{Upload, collect_long};
use crate::shared::Shared;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use kvorum_node::backup::Held;
use kvorum_node::spawn_blocking;

/// Creates a backup and streams it. The body lists the hashes of the files that the client already has, whose contents
/// are left out. With `partial=true`, shards without a leader are left out too, instead of failing the backup. The
/// status is 409 while another backup of this node is in progress.
pub(crate) async fn take(
    shared: &Shared,
    query: &Query,
    body: Upload,
) -> Result<Response<Body>, ShortResponse> {
    let allow_partial = query.flag("partial")?;
    let held = collect_long(shared, body).await?;
    let held = Held::parse(&String::from_utf8_lossy(&held)).map_err(|error| ShortResponse::of(&error))?;

    let node = shared.node.clone();
    let take =
        move || if allow_partial { node.partial_backup_without(&held) } else { node.backup_without(&held) };
    let taken = spawn_blocking(take).await.map_err(|error| {
        ShortResponse::text(StatusCode::INTERNAL_SERVER_ERROR, format!("the backup failed: {error}"))
    })?;
    let Some(backup) = taken.map_err(|error| ShortResponse::of(&error))? else {
        let text = "another backup of this node is in progress; wait until it has finished";
        return Err(ShortResponse::text(StatusCode::CONFLICT, text));
    };

    let mut response = Response::new(Body::backup(backup));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    Ok(response)
}

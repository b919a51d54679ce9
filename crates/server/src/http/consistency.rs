//! The consistency options of requests that read or write keys.

use super::answer::ShortResponse;
use super::query::Query;
use super::routes::entity::number;
use hyper::StatusCode;
use kvorum_node::{Consistency, ReadMode, parse_durability};

/// Query parameters of all requests that read or write keys.
pub(super) const CONSISTENCY: [&str; 4] = ["read", "durability", "ack", "from"];

/// The consistency options of a request.
pub(super) fn consistency(query: &Query) -> Result<Consistency, ShortResponse> {
    let bad = |text: &str| ShortResponse::text(StatusCode::BAD_REQUEST, text);
    let word = |name| query.get(name).map(|value| String::from_utf8_lossy(value).into_owned());

    let mut requested = Consistency::default();
    if let Some(read) = word("read") {
        let read = ReadMode::from_name(&read).ok_or_else(|| bad("read must be leader, follower or stale"))?;
        requested.read = Some(read);
    }
    if let Some(durability) = word("durability") {
        let class = parse_durability(&durability);
        requested.durability =
            Some(class.ok_or_else(|| bad("durability must be synced, written or buffered"))?);
    }
    requested.ack = number(query, "ack")?;
    requested.from = number(query, "from")?;
    Ok(requested)
}

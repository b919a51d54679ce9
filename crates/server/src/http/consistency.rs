//! The consistency options of requests that read or write keys.

use super::answer::ShortResponse;
use super::query::Query;
use super::routes::entity::number;
use hyper::StatusCode;
use kvorum_node::{Consistency, ReadMode, parse_durability};

/// Query parameters of all requests that read or write keys.
pub(super) const CONSISTENCY: [&str; 4] = ["read", "durability", "ack", "from"];

/// Parses the consistency options in the query of a request. `read` says which replicas serve reads in a strong
/// (leader-based) namespace, and `durability` what an acknowledged write must survive. `ack` and `from` are the quorum
/// of an available (leaderless) namespace: `ack` replicas must answer, of the `from` that store an entry.
///
/// An absent option stays `None`, which selects the namespace's setting. A malformed one gives status 400; whether the
/// quorum is possible is not checked here.
pub(super) fn consistency(query: &Query) -> Result<Consistency, ShortResponse> {
    let bad = |text: &str| ShortResponse::text(StatusCode::BAD_REQUEST, text);
    let text_of = |name| query.get(name).map(|value| String::from_utf8_lossy(value).into_owned());

    let mut requested = Consistency::default();
    if let Some(read) = text_of("read") {
        let read = ReadMode::from_name(&read).ok_or_else(|| bad("read must be leader, follower or stale"))?;
        requested.read = Some(read);
    }
    if let Some(durability) = text_of("durability") {
        let class = parse_durability(&durability);
        requested.durability =
            Some(class.ok_or_else(|| bad("durability must be synced, written or buffered"))?);
    }
    requested.ack = number(query, "ack")?;
    requested.from = number(query, "from")?;
    Ok(requested)
}

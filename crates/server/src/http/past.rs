//! The parameter `at`, with which a request reads the past.

use super::answer::ShortResponse;
use super::execute::refusal;
use super::permit::Caller;
use super::query::Query;
use kvorum_node::{HistoryPoint, NamespaceId, PastMoment};

/// Returns the earlier state of the namespace that the parameter `at` names, if the request has it: a time, `now`, or a
/// cursor of the change feed. The user needs the permission for `ASOF`.
pub(super) async fn moment(
    caller: &Caller<'_>,
    namespace: NamespaceId,
    query: &Query,
) -> Result<Option<PastMoment>, ShortResponse> {
    let Some(at) = query.get("at") else { return Ok(None) };
    caller.check(namespace, &[b"ASOF"])?;

    let node = &caller.shared.node;
    // No time begins with a letter, and every cursor does.
    let begins_with_letter = at.first().is_some_and(u8::is_ascii_alphabetic);
    let point = if !begins_with_letter {
        node.parse_past_time(at)
    } else if at.eq_ignore_ascii_case(b"now") {
        Ok(HistoryPoint::Now)
    } else {
        node.parse_cursor(namespace, at).map(HistoryPoint::Position)
    };

    node.past_moment(namespace, point.map_err(refusal)?).await.map(Some).map_err(refusal)
}

//! Checks for transactions across groups that cannot be completed.

use super::Finding;
use crate::node::Inner;
use kvorum_catalog::ShardId;
use kvorum_catalog::problem::Severity;
use kvorum_control::Map;
use std::collections::BTreeSet;

/// The maximum number of pairs of groups that the problem names, because it is sent in every heartbeat.
const NAMED_MAX: usize = 4;

/// Reports prepared transactions whose outcome this node cannot learn.
pub(super) fn unresolved(node: &Inner) -> Option<Finding> {
    let map = node.cluster.get()?.control.map();
    describe(&map, &node.transaction_counters.unresolved.lock())
}

/// Returns the finding for groups that cannot learn the outcome of a prepared transaction, or `None` if there are none.
/// Each of `waits` is such a group, and the transaction's home group, which has the outcome.
fn describe(map: &Map, waits: &[(ShardId, ShardId)]) -> Option<Finding> {
    let name = |(waiting, home): &(ShardId, ShardId)| {
        format!("group {} waits for group {}", map.group_name(*waiting), map.group_name(*home))
    };
    let pairs: BTreeSet<String> = waits.iter().map(name).collect();
    let more = if pairs.len() > NAMED_MAX { " (and more groups)" } else { "" };
    let named = pairs.into_iter().take(NAMED_MAX).reduce(|all, next| format!("{all}, {next}"))?;

    let text = format!("the outcome of a transaction is unknown, so its keys stay locked: {named}{more}");
    let remedy =
        "start or reconnect a majority of the awaited group's nodes; the transaction then ends automatically";
    Some(Finding::new("transaction_unresolved", Severity::Error, text, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pair_of_groups_is_named_once() {
        let pair = (ShardId { namespace: 0, index: 8 }, ShardId { namespace: 1, index: 0 });
        assert_eq!(describe(&Map::default(), &[]), None);
        let text = describe(&Map::default(), &[pair, pair]).unwrap().text;
        assert!(text.ends_with("locked: group 0/8 waits for group 1/0"), "{text}");
    }
}

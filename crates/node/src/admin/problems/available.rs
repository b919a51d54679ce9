//! Checks for problems of the available namespaces.

use super::Finding;
use super::finding::FAILOVER_WITHIN;
use crate::runtime::{ClusterStatus, FetchingStatus};
use kvorum_catalog::problem::Severity;
use std::time::Duration;

/// Returns a warning for each node that still has to fetch keys of available (leaderless) namespaces from other nodes,
/// for example because it has just joined. The other nodes must keep their disks until it has them.
pub(super) fn missing_entries(status: &ClusterStatus) -> impl Iterator<Item = Finding> {
    let is_down = |name: &&String| status.nodes.iter().any(|node| node.name == **name && !node.reachable);
    status.fetching.iter().map(move |fetching| {
        let down: Vec<&str> = fetching.from.iter().filter(is_down).map(String::as_str).collect();
        let remedy = match down.join(", ") {
            down if down.is_empty() => "wait, and do not stop or replace another node meanwhile".to_owned(),
            down => format!("start {down}; a node that is permanently lost must be replaced or removed"),
        };

        let text = format!("the node {} {}", fetching.node, describe(fetching));
        let finding = Finding::new("entries_missing", Severity::Warning, text, remedy);
        finding.about(&fetching.node).log_after(Duration::from_secs(300))
    })
}

/// Describes what a node still has to fetch, as the predicate of a sentence.
pub(super) fn describe(fetching: &FetchingStatus) -> String {
    let from = if fetching.from.is_empty() { "the others".to_owned() } else { fetching.from.join(", ") };
    format!("still has to fetch entries of {} from {from}", fetching.namespaces.join(", "))
}

/// Reports the available namespaces in which some keys have too few running replicas for the default quorum, if there
/// are any.
pub(super) fn without_quorum(status: &ClusterStatus) -> Option<Finding> {
    let text = format!(
        "too few replicas are running for the default quorum: some keys of {} cannot be read or written with it",
        status.without_quorum.join(", ")
    );
    let remedy = "start the nodes that are down, and free the disks of those that are read-only";
    let finding = Finding::new("no_quorum", Severity::Error, text, remedy);
    (!status.without_quorum.is_empty()).then(|| finding.log_after(FAILOVER_WITHIN))
}

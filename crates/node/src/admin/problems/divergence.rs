//! The problem `diverged`, whose remedy depends on the state of all nodes.

use super::Finding;
use crate::runtime::{ClusterStatus, NodeStatus};
use kvorum_catalog::problem::Severity;

/// The remedy if no side serves. Emptying a node could then destroy the only copy of the history that is chosen later.
pub(super) const CHOOSE_ONE: &str = "the nodes have different histories, and none of them is served: do not empty any node. Choose the node whose data you want to keep, stop all others, and run there: kvorum cluster recover --dry-run, with their names";

/// Reports that this node has committed writes that other nodes lack. If the others still serve, the operator can
/// continue from either side. Otherwise no node may be emptied, because it may have the only copy of the data that is
/// chosen later.
pub(super) fn look(status: &ClusterStatus) -> Option<Finding> {
    if !status.diverged {
        return None;
    }

    let text = "this node has acknowledged writes that other nodes have forgotten, as after a rollback of disks; it keeps its data and does not participate in the cluster";
    let others = status.nodes.iter().filter(|node| node.id != status.me).map(|node| node.name.as_str());
    let others = others.collect::<Vec<_>>().join(" ");

    let remedy = if do_others_serve(status) {
        format!(
            "to continue from this node's data, stop the others and run here: kvorum cluster recover --dry-run {others}. To continue from theirs, restart this node with an empty data directory. Either way, the writes that only the other side has are lost"
        )
    } else {
        CHOOSE_ONE.to_owned()
    };
    Some(Finding::new("diverged", Severity::Critical, text, remedy))
}

/// Returns whether diverged nodes keep the cluster from having a majority.
pub(super) fn prevents_majority(status: &ClusterStatus) -> bool {
    (status.diverged || !status.others_diverged.is_empty()) && !do_others_serve(status)
}

/// Returns whether the reachable nodes that have not diverged are a majority of the voters and of every group.
fn do_others_serve(status: &ClusterStatus) -> bool {
    let takes_part = |node: &NodeStatus| {
        let has_diverged =
            if node.id == status.me { status.diverged } else { status.others_diverged.contains(&node.name) };
        // A diverged node whose report has not arrived yet is recognized by its state, because it has halted.
        node.reachable && !has_diverged && node.state != "read-only"
    };
    let active: Vec<&str> =
        status.nodes.iter().filter(|node| takes_part(node)).map(|node| node.name.as_str()).collect();
    let is_majority =
        |names: Vec<&str>| names.iter().filter(|name| active.contains(name)).count() > names.len() / 2;

    let voters = status.nodes.iter().filter(|node| node.votes).map(|node| node.name.as_str());
    is_majority(voters.collect())
        && status
            .groups
            .iter()
            .all(|group| is_majority(group.first_shard.members.iter().map(String::as_str).collect()))
}

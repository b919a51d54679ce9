//! Checks for problems of the cluster, as one of its nodes sees it.

use super::finding::FAILOVER_WITHIN;
use super::{Finding, available, divergence};
use crate::node::Inner;
use crate::runtime::{ClusterStatus, GroupStatus, NodeStatus, ShardStatus};
use kvorum_catalog::problem::Severity;
use kvorum_catalog::version::NEWEST;
use kvorum_control::Upgrade;
use kvorum_execute::settings::ClusterSettings;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time within which nodes that are started one after another should find each other.
pub(super) const FOUND_WITHIN: Duration = Duration::from_secs(30);

/// The time after which an upgrade that has not been finalized is reported as a problem.
const FINALIZED_WITHIN: Duration = Duration::from_secs(7 * 24 * 3600);

/// Returns the problems of the cluster as this node sees it. Until the node is part of a running cluster, only that is
/// reported. `has_served` says whether any shard has had a leader since this node started, which tells a failover from
/// a start. `electing` has the namespaces that are electing their first leaders.
pub(super) fn look(status: &ClusterStatus, has_served: bool, electing: &BTreeSet<&str>) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(no_cluster(status));
    // The cluster map has version 0 until the cluster is founded. A displaced node serves nothing, because another
    // cluster has a node at its name and address.
    if status.version > 0 && !status.displaced {
        found.extend(catching_up(status));
        found.extend(unreachable(status));
        found.extend(broken_links(status));
        found.extend(congested_links(status));
        found.extend(zones_at_risk(status));
        found.extend(no_control(status));
        // During a failover that can succeed, missing leaders become critical only if they last.
        let is_expected_to_pass = has_served && can_elect(status);
        found.extend(unserved(status, electing).map(|finding| Finding { is_expected_to_pass, ..finding }));
        found.extend(under_replicated(status));
        found.extend(available::missing_entries(status));
        found.extend(available::without_quorum(status));
        found.extend(wrong_clocks(status));
        found.extend(undecided_clocks(status));
    }
    found
}

/// Reports a peer port that accepts nodes without credentials, as it does while the first secret is introduced.
pub(super) fn no_secret(settings: &ClusterSettings) -> Option<Finding> {
    let address = settings.listener.address();
    let requires_secret =
        settings.secret.is_some() && !settings.previous_secret.as_ref().is_some_and(Vec::is_empty);
    let requires_tls = settings.tls.is_some() && !settings.is_tls_optional;
    let is_open = !requires_secret && !requires_tls && !address.ip().to_canonical().is_loopback();

    let text = format!(
        "the cluster secret is not required yet: any client that reaches {address} can read and change everything"
    );
    let remedy = "once all nodes have the secret, restart each without cluster_previous_secret_file";
    is_open.then(|| Finding::new("no_cluster_secret", Severity::Warning, text, remedy))
}

/// Reports a change of the credentials between nodes that has not been completed.
pub(super) fn old_credentials(settings: &ClusterSettings) -> Option<Finding> {
    let text = "this node still accepts nodes with the previous cluster secret, or without TLS";
    let remedy = "once all nodes have the new credentials, restart each without cluster_previous_secret_file and cluster_tls";
    (settings.previous_secret.is_some() || settings.is_tls_optional)
        .then(|| Finding::new("old_credentials_accepted", Severity::Warning, text, remedy))
}

/// Reports an upgrade that could have been finalized long ago. `upgrade` is `None` without a cluster, where only
/// the `stored` version counts. `uptime` is how long this release has been running on the node.
pub(super) fn not_finalized(upgrade: Option<&Upgrade>, stored: u16, uptime: Duration) -> Option<Finding> {
    let version = upgrade.map_or(stored, |upgrade| upgrade.version);
    let is_due =
        version < NEWEST && uptime >= FINALIZED_WITHIN && upgrade.and_then(Upgrade::obstacle).is_none();

    is_due.then(|| {
        let text = format!("all nodes can run cluster version {NEWEST}, but the version is still {version}");
        let remedy = "once you no longer need to go back to the release that you upgraded from, run kvorum cluster upgrade --finalize";
        Finding::new("upgrade_not_finalized", Severity::Warning, text, remedy)
    })
}

/// Reports that there is no cluster yet, or that this node cannot join it.
fn no_cluster(status: &ClusterStatus) -> Option<Finding> {
    let founded = status.version > 0;
    let why = match &status.trouble {
        Some(trouble) => trouble.clone(),
        None if founded => return None,
        None => "its nodes are still discovering each other".to_owned(),
    };

    let text = format!("this node is not part of a running cluster: {why}");
    let finding = Finding::new(
        "no_cluster",
        Severity::Critical,
        text,
        "start the other nodes, or fix the reported cause",
    );
    Some(finding.log_after(FOUND_WITHIN))
}

/// Reports that another cluster expects one of its nodes at this node's name and address. This is critical if this node
/// is displaced, that is, serves nothing because of that.
pub(super) fn second_cluster(status: &ClusterStatus) -> Option<Finding> {
    let caller = status.claimed_by.as_ref()?;
    let mut text = format!(
        "the node {caller:?} of another cluster expects one of its own at this node's name and address"
    );
    if let Some(namespace) = &status.claimed_only_copy_of {
        text += &format!(", with the only copy of some keys of {namespace:?}, which joining would lose");
    }

    if !status.displaced {
        let remedy = "if that node is left over from a former cluster, stop it";
        return Some(Finding::new("second_cluster", Severity::Warning, text, remedy));
    }

    let remedy = "if this node's original data directory is only missing, restart the node with it. To join that cluster, move the present directory aside and restart with --join. To keep this cluster, stop the nodes of the other one and restart this node";
    Some(Finding::new(
        "second_cluster",
        Severity::Critical,
        format!("{text}: this node serves nothing"),
        remedy,
    ))
}

/// Reports that this node is catching up. Stopping another node now could cost a majority, so an orchestrator
/// has to wait.
fn catching_up(status: &ClusterStatus) -> Option<Finding> {
    let me = status.nodes.iter().find(|node| node.id == status.me);
    let fetching = status.fetching.iter().find(|fetching| me.is_some_and(|me| me.name == fetching.node));
    // `catching_up` is `None` once the node has caught up.
    let missing_shards = status.catching_up?;
    // A node whose data has diverged has a problem of its own, and waiting does not help it.
    if status.diverged {
        return None;
    }

    let text = match (missing_shards, fetching) {
        (0, Some(fetching)) => format!("this node has started and {}", available::describe(fetching)),
        (0, None) => "this node has started and is catching up with the others".to_owned(),
        (missing, _) => {
            format!("this node has started and still has to receive replicas of {missing} shards")
        }
    };

    let finding = Finding::new(
        "catching_up",
        Severity::Critical,
        text,
        "wait; kvorum cluster status shows the transfers",
    );
    Some(finding.log_after(Duration::from_secs(3600)))
}

fn has_broken_link(status: &ClusterStatus, node: &NodeStatus) -> bool {
    status.broken_links.iter().flatten().any(|name| *name == node.name)
}

/// Returns the nodes that neither this node nor any node connected to it can reach.
fn down(status: &ClusterStatus) -> impl Iterator<Item = &NodeStatus> {
    status.nodes.iter().filter(|node| !node.reachable && !has_broken_link(status, node))
}

fn names_of_down(status: &ClusterStatus, separator: &str) -> String {
    down(status).map(|node| node.name.as_str()).collect::<Vec<_>>().join(separator)
}

/// Returns whether the control plane and every replicated shard have a majority that this node reaches.
fn has_majorities(status: &ClusterStatus) -> bool {
    let voters = status.nodes.iter().filter(|node| node.votes);
    let has_voter_majority = voters.clone().filter(|node| node.reachable).count() > voters.count() / 2;
    let has_replica_majority =
        |shard: &ShardStatus| shard.members.len() == 1 || shard.replicas > shard.members.len() / 2;
    has_voter_majority && first_shards(status).all(has_replica_majority)
}

/// Returns whether a leader can be expected without help from an operator.
fn can_elect(status: &ClusterStatus) -> bool {
    let is_lost = |shard: &ShardStatus| shard.replicas == 0 || !shard.led && shard.is_damaged;
    has_majorities(status) && !first_shards(status).any(is_lost)
}

/// Iterates over one shard of each group.
fn first_shards(status: &ClusterStatus) -> impl Iterator<Item = &ShardStatus> {
    status.groups.iter().map(|group| &group.first_shard)
}

/// Returns the advice to the operator for a control plane or a group that has no leader. It depends on whether nodes
/// have diverged, links are broken, an election can be expected, or nodes are down.
fn advice_for_missing_leader(status: &ClusterStatus) -> String {
    match names_of_down(status, " ") {
        _ if divergence::prevents_majority(status) && down(status).next().is_none() => divergence::CHOOSE_ONE.to_owned(),
        _ if down(status).next().is_none() && !status.broken_links.is_empty() => "repair the network between the nodes".to_owned(),
        _ if can_elect(status) => "wait: a majority is running, and elects a leader within seconds".to_owned(),
        lost if lost.is_empty() => {
            "wait for the election or the transfers; if a majority of the replicas is permanently lost: kvorum cluster recover --dry-run. If a majority reports damaged files, first stop those nodes, and add their names to that command".to_owned()
        }
        lost => format!("start {}; if permanently lost: kvorum cluster recover --dry-run {lost}", names_of_down(status, ", ")),
    }
}

/// Returns a warning for each node that is down, with advice on how to bring it back or remove it.
fn unreachable(status: &ClusterStatus) -> impl Iterator<Item = Finding> {
    // Suggest `remove --force` only if it would be accepted: the control plane and every replicated shard
    // must have a majority without the unreachable node.
    let is_removable = has_majorities(status);
    down(status).map(move |node| {
        let text = format!("the node {} cannot be reached at {}", node.name, node.peer);
        let remedy = if is_removable {
            format!("start it; if it is permanently lost: kvorum cluster remove --force {}", node.name)
        } else {
            advice_for_missing_leader(status)
        };
        let finding = Finding::new("node_unreachable", Severity::Warning, text, remedy).about(&node.name);
        finding.log_after(FAILOVER_WITHIN)
    })
}

fn broken_links(status: &ClusterStatus) -> Option<Finding> {
    let links: Vec<String> = status.broken_links.iter().map(|pair| pair.join(" and ")).collect();
    let text = format!("running nodes cannot reach each other: {}", links.join("; "));
    let remedy = "repair the network between them; until then, leaders move to nodes that all can reach, and other nodes relay commands";
    (!links.is_empty()).then(|| Finding::new("link_broken", Severity::Warning, text, remedy))
}

fn congested_links(status: &ClusterStatus) -> Option<Finding> {
    let links: Vec<String> = status.congested_links.iter().map(|pair| pair.join(" and ")).collect();
    let text = format!("data has been queuing for seconds between nodes: {}", links.join("; "));
    let remedy = "check their network and their disks, or limit transfer_rate and backup_rate";
    (!links.is_empty())
        .then(|| Finding::new("link_congested", Severity::Warning, text, remedy).log_after(FOUND_WITHIN))
}

/// Reports a namespace whose `leader-zone` has no effect, as after a typing error.
pub(super) fn empty_leader_zone(node: &Inner, status: &ClusterStatus) -> Option<Finding> {
    node.namespaces.all().find_map(|namespace| {
        let zone = String::from(namespace.settings().leader_zone?);
        let name = namespace.name();

        let text = format!("no node is known to be in {zone}, the leader-zone of the namespace {name}");
        let remedy =
            format!("start a node with --zone {zone}, or run kvorum namespace set {name} leader-zone=any");
        let finding =
            Finding::new("leader_zone_empty", Severity::Warning, text, remedy).log_after(FOUND_WITHIN);
        status.nodes.iter().all(|node| node.zone != zone).then_some(finding)
    })
}

/// Reports the zones whose loss alone would stop a part of the cluster, if there are any.
fn zones_at_risk(status: &ClusterStatus) -> Option<Finding> {
    let risks: Vec<String> = status
        .zones_at_risk
        .iter()
        .map(|[zone, what]| format!("the loss of zone {zone} would stop {what}"))
        .collect();
    let remedy = "with at least three zones, replicas and voters move by themselves: wait, or add a zone";
    let finding = Finding::new("zone_holds_majority", Severity::Warning, risks.join("; "), remedy);
    (!risks.is_empty()).then(|| finding.log_after(Duration::from_secs(300)))
}

/// Reports that the control plane has no leader, unless no node is down and this one merely has a broken link.
fn no_control(status: &ClusterStatus) -> Option<Finding> {
    let text = "the control plane has no leader: no shard can fail over to another node";
    let finding =
        || Finding::new("no_control_plane", Severity::Error, text, advice_for_missing_leader(status));

    // A node that has lost only its link to the control plane's leader still gets the cluster map through
    // another node, so do not report a missing leader in that case.
    let is_relayed = status.nodes.iter().any(|node| node.id == status.me && has_broken_link(status, node))
        && down(status).next().is_none();
    (status.control.is_none() && !is_relayed).then(|| finding().log_after(FAILOVER_WITHIN))
}

/// Reports shards without a leader that has a majority. This is critical if no shard has one. The namespaces in
/// `electing`, which have not had their first leaders yet, do not count.
fn unserved(status: &ClusterStatus, electing: &BTreeSet<&str>) -> Option<Finding> {
    let is_established = |group: &GroupStatus| !electing.contains(group.namespace.as_str());
    let all = status.count_shards(is_established);
    let unserved = status.count_shards(|group| !group.led && is_established(group));
    let (severity, text) = match all - unserved {
        _ if unserved == 0 && all > 0 => return None,
        0 => (
            Severity::Critical,
            "no shard has a leader with a majority: nothing can be read or written".to_owned(),
        ),
        _ => (
            Severity::Error,
            format!(
                "{unserved} of {all} shards have no leader with a majority: their keys cannot be read or written"
            ),
        ),
    };

    let finding = Finding::new("shard_without_leader", severity, text, advice_for_missing_leader(status));
    Some(finding.log_after(FAILOVER_WITHIN))
}

/// Reports the shards that have fewer usable replicas than they should, if there are any.
fn under_replicated(status: &ClusterStatus) -> Option<Finding> {
    let lacks = |shard: &ShardStatus| shard.replicas < shard.wanted;
    let count = status.count_shards(|group| lacks(&group.first_shard));
    let worst = first_shards(status).filter(|shard| lacks(shard)).min_by_key(|shard| shard.replicas)?;

    let text = format!(
        "{count} shards have fewer replicas than they should: down to {} of {}",
        worst.replicas, worst.wanted
    );
    let remedy = match names_of_down(status, ", ") {
        down if !down.is_empty() => format!("start {down}, or add a node"),
        _ => "all nodes run: wait for the transfers, or fix the other problems that are listed".to_owned(),
    };
    let finding = Finding::new("under_replicated", Severity::Warning, text, remedy);
    Some(finding.log_after(Duration::from_secs(300)))
}

/// Reports each node whose clock is wrong, with its offset.
fn wrong_clocks(status: &ClusterStatus) -> impl Iterator<Item = Finding> {
    status.nodes.iter().filter(|node| node.clock_wrong).map(|node| {
        let ahead_ms = node.clock_ahead_ms.unwrap_or(0);
        let which = if ahead_ms < 0 { "behind" } else { "ahead of" };
        let seconds = ahead_ms.unsigned_abs() as f64 / 1000.0;
        let text = format!(
            "the clock of the node {} is {seconds:.1} s {which} those of most nodes: it leads no shards, and uses their time",
            node.name
        );
        Finding::new("clock_wrong", Severity::Warning, text, "correct it (NTP)").about(&node.name)
    })
}

fn undecided_clocks(status: &ClusterStatus) -> Option<Finding> {
    let text = "the nodes' clocks differ, and no majority agrees: it is unknown which ones are right";
    let finding = Finding::new("clocks_differ", Severity::Warning, text, "correct them (NTP)");
    status.clocks_differ.then(|| finding.log_after(FAILOVER_WITHIN))
}

//! Metrics about the node and its view of the cluster.

use super::table::{Metric, Samples, Sources, counter, gauge};
use kvorum_node::{Problem, ShardStatus};
use std::collections::BTreeMap;

/// Defines a gauge that has no sample on a standalone node.
macro_rules! of_cluster {
    ($name:literal, $help:literal, |$cluster:ident| $value:expr) => {
        gauge($name, &[], $help, |from, to| {
            if let Some($cluster) = &from.cluster {
                to.one($value);
            }
        })
    };
}

pub(super) const METRICS: &[Metric] = &[
    gauge(
        "ready",
        &[],
        "0 if this node has a critical problem, such as `catching_up`, and 1 otherwise",
        |from, to| {
            to.one(!from.problems.iter().any(Problem::is_unready));
        },
    ),
    gauge(
        "problems",
        &[],
        "Number of current problems of this node and its cluster; see /v1/status",
        |from, to| {
            to.one(from.problems.len());
        },
    ),
    gauge(
        "problem",
        &["code", "severity", "node"],
        "1 for each current problem; node names the node concerned, but is empty for problems of the cluster and for most of this node's own",
        |from, to| {
            for problem in &from.problems {
                let node = problem.node.as_deref().unwrap_or_default();
                to.with([&problem.code, problem.severity.word(), node], 1_u64);
            }
        },
    ),
    gauge("build_info", &["version"], "Always 1; the label holds the version of Kvorum", |_, to| {
        to.with([env!("CARGO_PKG_VERSION")], 1_u64);
    }),
    gauge("epoch", &[], "The store's epoch, which increases with every start", |from, to| {
        to.one(from.node.epoch);
    }),
    gauge(
        "shards",
        &["namespace", "state"],
        "Shards of strong namespaces by state, as this node sees them: led, no_leader, under_replicated, or rebuilding (a replica is being filled)",
        shards,
    ),
    counter(
        "leader_changes",
        &["namespace", "reason"],
        "Leader changes of a namespace's groups in the whole cluster; reason is transfer, timeout or slow_disk",
        |from, to| {
            for changes in &from.measures.leader_changes {
                to.with([&changes.namespace, changes.reason], changes.count);
            }
        },
    ),
    gauge(
        "replication_lag_seconds",
        &["namespace", "node"],
        "How long this node, as leader, has seen a follower unreachable, catching up or more than 2,048 entries behind; the maximum \
         over the groups that this node leads",
        |from, to| {
            for lag in &from.measures.lags {
                to.with([&lag.namespace, &lag.node], lag.time.as_secs_f64());
            }
        },
    ),
    gauge(
        "replication_lag_entries",
        &["namespace", "node"],
        "Log entries of the leader's current epoch that a follower has not acknowledged; the maximum over the groups that this node leads",
        |from, to| {
            for lag in &from.measures.lags {
                to.with([&lag.namespace, &lag.node], lag.entries);
            }
        },
    ),
    gauge("peer_up", &["node"], "Whether this node is connected to the other node", |from, to| {
        for peer in &from.measures.peers {
            to.with([&peer.node], peer.is_up);
        }
    }),
    counter(
        "peer_bytes",
        &["node", "direction"],
        "Bytes sent to (out) and received from (in) another node",
        |from, to| {
            for peer in &from.measures.peers {
                to.with([&peer.node, "in"], peer.bytes_in);
                to.with([&peer.node, "out"], peer.bytes_out);
            }
        },
    ),
    gauge("peer_queue_bytes", &["node"], "Bytes queued for sending to another node", |from, to| {
        for peer in &from.measures.peers {
            to.with([&peer.node], peer.queued_bytes);
        }
    }),
    counter(
        "peer_rejected_messages",
        &["node"],
        "Attempts to send a message to another node that failed because its send queue was full",
        |from, to| {
            for peer in &from.measures.peers {
                to.with([&peer.node], peer.rejected_messages);
            }
        },
    ),
    of_cluster!("cluster_map_version", "Version of the cluster map", |cluster| cluster.version),
    of_cluster!("cluster_version", "Cluster version, which rises when an upgrade is finalized", |cluster| {
        u64::from(cluster.upgrade.version)
    }),
    gauge(
        "replica_groups",
        &["namespace", "leader"],
        "Replica groups by namespace and by the node that was last chosen to lead them",
        groups,
    ),
    of_cluster!("cluster_nodes", "Nodes in the cluster", |cluster| cluster.nodes.len()),
    of_cluster!(
        "cluster_nodes_reachable",
        "Nodes of the cluster that this node is connected to, including itself once it has joined",
        |cluster| cluster.nodes.iter().filter(|node| node.reachable).count()
    ),
    of_cluster!(
        "cluster_members",
        "Shards of strong namespaces that have a replica on this node",
        |cluster| cluster.count_shards(|group| group.local_role().is_some())
    ),
    of_cluster!("cluster_leads", "Shards that this node leads", |cluster| {
        cluster.count_shards(|group| group.local_role() == Some("leader"))
    }),
    of_cluster!(
        "cluster_clocks_wrong",
        "Nodes whose clocks differ from the median by more than `max_clock_skew` plus the error of measurement; 0 unless a majority agrees",
        |cluster| cluster.nodes.iter().filter(|node| node.clock_wrong).count()
    ),
    of_cluster!(
        "clock_difference_seconds",
        "Offset of this node's clock from the median of the reachable nodes' clocks; positive if it is ahead, and 0 if the offset is unknown",
        |cluster| {
            let this_node = cluster.nodes.iter().find(|node| node.id == cluster.me);
            this_node.and_then(|node| node.clock_ahead_ms).unwrap_or(0) as f64 / 1000.0
        }
    ),
];

pub(super) const OF_AVAILABLE: &[Metric] = &[
    gauge(
        "hints_bytes",
        &[],
        "Size of the hints, which are writes stored for replicas that missed them",
        |from, to| {
            to.one(from.available("hint_bytes"));
        },
    ),
    counter(
        "hints",
        &["outcome"],
        "Hints by outcome: kept, delivered (which includes those found obsolete at delivery) or dropped (not stored because of a size limit)",
        |from, to| {
            for outcome in ["kept", "delivered", "dropped"] {
                to.with([outcome], from.available(&format!("hints_{outcome}")));
            }
        },
    ),
    counter(
        "repaired_entries",
        &["by"],
        "Missing or outdated entries that this node has sent for read repair (read), or has sent or fetched in completed \
         anti-entropy comparisons (comparison)",
        |from, to| {
            to.with(["read"], from.available("entries_repaired"));
            to.with(["comparison"], from.available("entries_compared_and_moved"));
        },
    ),
    counter(
        "superseded_writes",
        &[],
        "Attempts to write a key that found a newer version on a replica before reaching their write quorum; a write that is \
         retried can count several times",
        |from, to| {
            to.one(from.available("writes_superseded"));
        },
    ),
    counter(
        "versions_refused",
        &[],
        "Versions rejected because their timestamp was too far in the future, except those that this node has fetched itself, as for anti-entropy",
        |from, to| {
            to.one(from.available("versions_refused_ahead"));
        },
    ),
    gauge(
        "namespaces_rebuilding",
        &[],
        "Namespaces whose replica on this node is being rebuilt",
        |from, to| {
            to.one(from.available("namespaces_rebuilding"));
        },
    ),
];

/// Adds the number of replica groups that each node leads in each namespace.
fn groups(from: &Sources<'_>, to: &mut Samples) {
    let mut counts: BTreeMap<[&str; 2], u64> = BTreeMap::new();
    for group in from.cluster.iter().flat_map(|cluster| &cluster.groups) {
        *counts.entry([&group.namespace, group.leader.as_deref().unwrap_or_default()]).or_default() += 1;
    }

    for (labels, count) in counts {
        to.with(labels, count);
    }
}

/// Adds, for each namespace, the number of shards that have a leader, have none, are under-replicated, or are
/// rebuilding. A shard can be in several of these states.
fn shards(from: &Sources<'_>, to: &mut Samples) {
    let mut counts: BTreeMap<&str, [u64; 4]> = BTreeMap::new();
    for group in from.cluster.iter().flat_map(|cluster| &cluster.groups) {
        // The shards of a group share their replicas, so the first one stands for all.
        let ShardStatus { led, replicas, wanted, learners, here: local_replica, .. } = &group.first_shard;
        let is_rebuilding =
            !learners.is_empty() || local_replica.as_ref().is_some_and(|local| !local.readable);
        let states = [*led, !led, replicas < wanted, is_rebuilding].map(u64::from);
        let counts = counts.entry(&group.namespace).or_default();
        for (count, state) in counts.iter_mut().zip(states) {
            *count += state * u64::from(group.shards);
        }
    }

    for (namespace, [led, no_leader, under_replicated, rebuilding]) in counts {
        to.with([namespace, "led"], led);
        to.with([namespace, "no_leader"], no_leader);
        to.with([namespace, "under_replicated"], under_replicated);
        to.with([namespace, "rebuilding"], rebuilding);
    }
}

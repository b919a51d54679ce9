//! Checks that requests succeed while a majority is healthy, and that each node's status agrees with its replies.

use super::health::{describe, rows};
use crate::clients::{Client, words};
use crate::cluster::Cluster;
use crate::concurrency::all;
use crate::node::Node;
use std::time::Duration;

/// The time for which requests may fail although the node is healthy and at most one other is not. It covers the
/// five seconds after which a disk counts as stalled, and the five for which a request waits.
pub(crate) const FAILING_MAX: Duration = Duration::from_secs(12);

/// The same if that node was killed or stopped, which the others notice at once. It allows one failed probe.
const FAILING_AFTER_KILL_MAX: Duration = Duration::from_secs(4);

/// A node whose requests have failed for this long must report that, and the other way round.
const SILENCE_MAX: Duration = Duration::from_secs(10);

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Shorter than the node's own timeout, so that the probes notice soon when it serves again.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A node with a slow link has nothing to report as long as its requests succeed within its own timeout.
const SLOW_PROBE_TIMEOUT: Duration = Duration::from_secs(6);
/// The probes take turns with this many keys, which are in different groups if there are several.
const KEYS: usize = 8;

/// Probes all members, until the future is dropped.
pub(crate) async fn probe(cluster: &Cluster) {
    all(cluster.nodes.iter().map(|node| probe_node(cluster, node))).await;
}

/// Requires that these nodes soon accept writes to all groups, in a state in which the probes would excuse them.
pub(crate) async fn await_service(cluster: &Cluster, nodes: &[&Node]) {
    let serves = async |node: &Node| {
        let mut client = Client::new(cluster, &format!("service-{}", node.name), "0");
        client.only_node = Some(node);
        let writes = async {
            for key in 0..2 * KEYS {
                client.retry(&[words!["SET", format!("service:{key}"), 1]]).await;
            }
        };
        if cluster.world.timeout(2 * FAILING_MAX, writes).await.is_none() {
            describe(cluster).await;
            cluster.report.violation("liveness", format!("{} does not serve all groups", node.name));
        }
    };
    all(nodes.iter().map(|node| serves(node))).await;
}

/// The times since which something has been the case at a node without interruption.
struct Periods {
    /// No probe has succeeded, although all should have.
    owed: Duration,
    /// No probe has succeeded, although the node answered and listed no error.
    concealed: Duration,
    /// All probes have succeeded in a cluster without faults, although the node was not ready.
    denied: Duration,
}

async fn probe_node(cluster: &Cluster, node: &Node) {
    let mut client = Client::new(cluster, &format!("probe-{}", node.name), "0");
    client.only_node = Some(node);
    client.tolerated = &["TRYAGAIN timed out"];
    let start = client.now();
    let mut since = Periods { owed: start, concealed: start, denied: start };
    loop {
        let start = client.now();
        let key = format!("probe:{}:{}", node.name, client.successes % KEYS);
        let is_member = node.is_member();
        client.timeout = if node.has_slow_link.get() { SLOW_PROBE_TIMEOUT } else { PROBE_TIMEOUT };
        let has_served =
            is_member && client.succeed(&[words!["SET", key, 1], words!["GET", key]]).await.is_some();
        let impaired = cluster.expectations.impaired_since(start.saturating_sub(PROBE_INTERVAL));
        let has_majority = impaired.is_empty() || impaired.len() == 1 && cluster.members().len() >= 3;
        if has_served || !is_member || !has_majority || impaired.contains(&node.number) {
            since.owed = client.now();
        }
        // A node does not report a saturated link, although its probes may time out, so that case is exempt.
        if has_served || !is_member || node.has_narrow_link.get() || !lists_no_error(cluster, node).await {
            since.concealed = client.now();
        }
        // A request for the status can outlast a reboot, and then says nothing about the time before it.
        since.concealed = since.concealed.max(node.started_at.get());
        let is_due = start > since.denied + SILENCE_MAX / 4;
        if !has_served || !impaired.is_empty() || is_due && is_ready_or_receiving(node).await {
            since.denied = client.now();
        }
        let is_only_killed = cluster.expectations.is_decisive_since(since.owed);
        let failing_max = if is_only_killed { FAILING_AFTER_KILL_MAX } else { FAILING_MAX };
        for (kind, since, limit, finding) in [
            ("liveness", since.owed, failing_max, "has not served this key although a majority was healthy"),
            ("status", since.concealed, SILENCE_MAX, "has not served this key but listed no error"),
            ("status", since.denied, SILENCE_MAX, "has served all keys without a fault but was not ready"),
        ] {
            if client.now() > since + limit {
                describe(cluster).await;
                cluster.report.violation(kind, format!("{key}: since {since:.3?}, {} {finding}", node.name));
            }
        }
        client.sleep(PROBE_INTERVAL).await;
    }
}

/// A node that has started is not ready until it has its replicas, although it forwards requests meanwhile. That
/// excuses it only while it receives or installs a replica.
async fn is_ready_or_receiving(node: &Node) -> bool {
    node.check_ready().await.is_ok()
        || node.get("/v1/cluster").await.is_ok_and(|view| {
            !view["catching_up"].is_null()
                && rows(&view["shards"]).any(|shard| shard["here"]["receiving"] == true)
        })
}

/// Returns whether a node answers, and lists no problem that is worse than a warning.
async fn lists_no_error(cluster: &Cluster, node: &Node) -> bool {
    let status = cluster.world.timeout(PROBE_TIMEOUT, node.get("/v1/status")).await.and_then(Result::ok);
    status.is_some_and(|status| rows(&status["problems"]).all(|problem| problem["severity"] == "warning"))
}

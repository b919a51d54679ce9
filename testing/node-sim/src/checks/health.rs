//! Decides whether a cluster has recovered. Each check fails with the first obstacle that it finds.

use crate::clients::http;
use crate::cluster::{BOUND, Cluster};
use crate::node::{HTTP_PORT, Node, Role, ZONES};
use crate::report::brief;
use serde_json::Value;
use std::time::Duration;

/// A node needs a moment to notice damage, and replicas move one at a time, so one good sample proves little.
const STEADY_TIME: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const REPLICATION: usize = 3;
const VOTERS_MAX: usize = 5;

/// The workloads keep a few megabytes of live data.
const DATA_BYTES_MAX: u64 = 128 << 20;

/// All of these are zero on a node that takes part in no transaction.
const TRANSACTION_GAUGES: [&str; 3] =
    ["kvorum_cross_group_locks", "kvorum_cross_group_prepare_records", "kvorum_cross_group_decision_records"];

/// Returns the items of a JSON array.
pub(crate) fn rows(array: &Value) -> impl Iterator<Item = &Value> + Clone {
    array.as_array().into_iter().flatten()
}

fn require(holds: bool, obstacle: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(obstacle()) }
}

/// Waits until all nodes, replicas and voters are present, and no node reports a problem.
pub(crate) async fn await_whole(cluster: &Cluster) {
    let mut whole_since = None;
    let mut last_obstacle = String::new();
    let mut description_due = Some(cluster.world.now() + BOUND / 2);
    let attempt = async || {
        let start = cluster.world.now();
        if description_due.take_if(|due| *due < start).is_some() {
            describe(cluster).await;
        }
        if let Err(obstacle) = check_whole(cluster).await {
            whole_since = None;
            last_obstacle = obstacle;
        }
        let since = *whole_since.get_or_insert(start + POLL_INTERVAL);
        if start + POLL_INTERVAL >= since + STEADY_TIME { Ok(since) } else { Err(last_obstacle.clone()) }
    };
    let since = cluster.report.until("the cluster is whole", BOUND, POLL_INTERVAL, attempt).await;
    cluster.expectations.note_whole(since);
    cluster.report.note("the cluster is whole");
}

/// Adds the view of each node to the trace, for the reader of a run that is stuck.
pub(super) async fn describe(cluster: &Cluster) {
    for node in cluster.members() {
        let view = node.get("/v1/cluster").await.map_or_else(|failure| failure, |view| view.to_string());
        node.check_ready().await.unwrap_or_else(|reason| cluster.report.note(&reason));
        cluster.report.note(&format!("the view of {}: {view}", node.name));
    }
}

async fn check_whole(cluster: &Cluster) -> Result<(), String> {
    let members = cluster.members();
    for node in &members {
        require(node.role.get() != Role::Leaving, || {
            format!("the removal of {} has not finished", node.name)
        })?;
        node.check_ready().await?;
    }
    for node in &members {
        let problems = node.get("/v1/status").await?["problems"].take();
        let is_chosen = |problem: &&Value| {
            // `replica_failed` stays listed for an hour. The check of the log reports unexpected failures.
            problem["code"] == "replica_failed"
                || problem["code"] == "zone_holds_majority" && !can_spread_over_zones(&members)
        };
        if let Some(problem) = rows(&problems).find(|problem| !is_chosen(problem)) {
            return Err(format!("{} lists {problem}", node.name));
        }
        if !cluster.setup.has_peer_port {
            continue;
        }
        let view = node.get("/v1/cluster").await?;
        // Other faults can defeat the request that ends a drain, or delay the one that starts it.
        for row in rows(&view["nodes"]).filter(|row| row["state"] == "draining") {
            node.request(
                "DELETE",
                &format!("/v1/cluster/nodes/{}/drain", row["name"].as_str().unwrap_or("-")),
            )
            .await;
        }
        let complete = check_members(&view, &members).and_then(|()| check_groups(cluster, &view, &members));
        complete.map_err(|obstacle| format!("according to {}, {obstacle}", node.name))?;
    }
    Ok(())
}

/// Returns whether replicas and voters can be placed so that no zone has a majority.
fn can_spread_over_zones(members: &[&Node]) -> bool {
    let count = |zone| members.iter().filter(|node| node.zone() == zone).count();
    (0..ZONES).all(|zone| count(zone) > 0 && 2 * count(zone) < members.len())
}

fn is_member(name: &Value, members: &[&Node]) -> bool {
    members.iter().any(|node| *name == node.name)
}

fn check_members(view: &Value, members: &[&Node]) -> Result<(), String> {
    let listed: Vec<_> = rows(&view["nodes"]).filter(|row| row["state"] != "left").collect();
    let is_fine =
        |row: &Value| is_member(&row["name"], members) && row["state"] == "up" && row["reachable"] == true;
    listed.iter().try_for_each(|row| require(is_fine(row), || format!("a node is {row}")))?;
    require(listed.len() == members.len(), || {
        format!("there are {} nodes instead of {}", listed.len(), members.len())
    })?;
    let voters = listed.iter().filter(|row| row["votes"] == true).count();
    require(voters == VOTERS_MAX.min(members.len() - 1 + members.len() % 2), || {
        format!("there are {voters} voters")
    })?;
    require(is_member(&view["control"], members), || "the control plane has no leader".to_owned())
}

fn check_groups(cluster: &Cluster, view: &Value, members: &[&Node]) -> Result<(), String> {
    for shard in rows(&view["shards"]) {
        let replicas = rows(&shard["members"]).filter(|name| is_member(name, members)).count();
        let is_complete =
            replicas == REPLICATION.min(members.len()) && replicas == rows(&shard["members"]).count();
        let is_settled = shard["led"] == true && rows(&shard["learners"]).count() == 0;
        require(is_complete && is_settled, || format!("a shard is incomplete: {shard}"))?;
    }
    rows(&view["groups"])
        .try_for_each(|group| require(group["sealed"] != true, || format!("a group is sealed: {group}")))?;
    let count = rows(&view["groups"]).filter(|group| group["namespace"] == "0").count();
    let wanted = cluster.wanted_groups.get();
    require(wanted.is_none_or(|wanted| wanted == count), || {
        format!("database 0 has {count} groups instead of {wanted:?}")
    })
}

/// Waits until no transaction has left anything, the replicas are equal, and no garbage is on the disks. The
/// workloads must have stopped.
pub(crate) async fn await_clean(cluster: &Cluster) {
    let attempt = async || {
        let members = cluster.members();
        if cluster.setup.is_standalone() {
            return check_disk(members[0]);
        }
        for node in &members {
            check_released(node).await?;
            check_disk(node)?;
        }
        let address = members[0].address(HTTP_PORT);
        let result =
            http::request(&cluster.world, address, "GET", "/v1/cluster/verify", "", BOUND).await.json()?;
        let unequal = rows(&result["shards"]).find(|shard| shard["equal"] != true);
        require(result["differing"] == 0 && result["unknown"] == 0, || {
            format!("verify finds {}", brief(&unequal))
        })
    };
    cluster
        .report
        .until("the replicas are equal and nothing is left over", BOUND, Duration::from_secs(1), attempt)
        .await;
    cluster.report.note("the cluster is clean");
}

async fn check_released(node: &Node) -> Result<(), String> {
    let metrics = node.request("GET", "/metrics").await.body;
    TRANSACTION_GAUGES.iter().try_for_each(|gauge| {
        let lines: Vec<_> = metrics.lines().filter(|line| line.starts_with(gauge)).collect();
        let is_zero = !lines.is_empty() && lines.iter().all(|line| line.ends_with(" 0"));
        require(is_zero, || format!("{} has {gauge} {lines:?}", node.name))
    })
}

fn check_disk(node: &Node) -> Result<(), String> {
    let data = node.synced_data();
    let files = |directory: &str| std::fs::read_dir(data.join(directory)).into_iter().flatten().flatten();
    for directory in ["transfers", "backup.tmp"] {
        require(files(directory).next().is_none(), || format!("{} has leftovers in {directory}", node.name))?;
    }
    let bytes = node.data_bytes();
    require(bytes <= DATA_BYTES_MAX, || format!("{} has {bytes} bytes of tables and blobs", node.name))
}

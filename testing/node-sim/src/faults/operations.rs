//! What an operator does to a running cluster without changing its members.

use super::targets::{hold, targets, view};
use crate::checks::health::rows;
use crate::clients::{Client, words};
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use fastrand::Rng;
use std::time::Duration;

const GROUPS: [&str; 8] = ["1", "1", "2", "2", "3", "4", "8", "auto"];
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) async fn drain(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let path = format!("/v1/cluster/nodes/{}/drain", node.name);
    let response = cluster.any_node(&mut rng).request("POST", &path).await;
    hold(cluster, &mut rng, &format!("drain {} (status {})", node.name, response.status)).await;
    cluster.any_node(&mut rng).request("DELETE", &path).await;
}

pub(super) async fn regroup(cluster: &Cluster, mut rng: Rng) {
    let view = view(cluster).await;
    let mut namespaces: Vec<_> =
        rows(&view["groups"]).filter_map(|group| group["namespace"].as_str()).collect();
    namespaces.dedup();
    namespaces.push("0");
    let mut client = Client::new(cluster, &format!("regroup-{}", rng.u16(..)), "0");
    for _ in 0..rng.usize(1..=3) {
        let (namespace, groups) = (rng.pick(&namespaces), rng.pick(&GROUPS));
        // A request with an unknown outcome may take effect at any later time.
        let was_known = namespace == "0" && cluster.wanted_groups.take().is_some();
        let is_accepted =
            client.succeed(&[words!["NAMESPACE", "SET", namespace, "groups", groups]]).await.is_some();
        if was_known && is_accepted {
            cluster.wanted_groups.set(groups.parse().ok());
        }
        cluster
            .report
            .note(&format!("groups {groups} for the namespace {namespace}; accepted: {is_accepted}"));
        cluster.world.sleep(rng.seconds(0.0, 1.5)).await;
    }
}

pub(super) async fn upgrade(cluster: &Cluster, mut rng: Rng) {
    if !cluster.is_upgrading.get() {
        return cluster.report.note_miss("there is nothing to upgrade");
    }
    // The request is refused while other faults keep a node away.
    let attempt = async || {
        let state = cluster.any_node(&mut rng).request("POST", "/v1/cluster/upgrade").await.json()?;
        if state["version"] == state["newest"] { Ok(()) } else { Err(state.to_string()) }
    };
    cluster.report.until("the upgrade is finalized", BOUND, RETRY_PAUSE, attempt).await;
    cluster.report.reach("upgrade/finalized");
    // The other nodes learn of it, and their requests of the previous version end.
    cluster.world.sleep(Duration::from_secs(1)).await;
    cluster.is_upgrading.set(false);
}

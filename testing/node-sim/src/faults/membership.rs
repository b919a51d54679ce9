//! Adds and removes nodes.

use super::targets::{Reservation, targets};
use crate::checks::health::await_whole;
use crate::cluster::{BOUND, Cluster, SPARE_NODES};
use crate::dice::{Dice, rng_for};
use crate::node::{Node, Role};
use fastrand::Rng;
use std::time::Duration;

const NODES_MIN: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Starts an empty node that joins through another.
pub(super) fn start_newcomer<'c>(cluster: &'c Cluster, through: &Node) -> &'c Node {
    let node = cluster.take_spare(Role::Member);
    cluster.report.note(&format!("{} joins through {}", node.name, through.name));
    node.bootstrap.replace(vec!["--join".to_owned(), through.peer_address().to_string()]);
    cluster.start(node);
    node
}

/// Lets the other nodes join the founder, which is under load.
pub(crate) async fn grow(cluster: &Cluster, founder: &Node) {
    let mut rng = rng_for(cluster.setup.seed, "growth");
    let mut impairments = Vec::new();
    for _ in 1..cluster.setup.nodes {
        cluster.world.sleep(rng.seconds(0.0, 1.0)).await;
        impairments.push(cluster.expectations.impair(&[start_newcomer(cluster, founder)]));
    }
    cluster.wanted_groups.set(cluster.setup.groups.parse().ok());
    await_whole(cluster).await;
}

pub(super) async fn join(cluster: &Cluster, mut rng: Rng) {
    if cluster.members().len() < cluster.setup.nodes + SPARE_NODES {
        add_one(cluster, &mut rng).await;
    } else {
        remove_one(cluster, &mut rng).await;
    }
}

pub(super) async fn remove(cluster: &Cluster, mut rng: Rng) {
    prepare_removal(cluster, &mut rng).await;
    remove_one(cluster, &mut rng).await;
}

async fn prepare_removal(cluster: &Cluster, rng: &mut Rng) {
    if cluster.members().len() <= NODES_MIN {
        cluster.is_preparing_removal.set(true);
        add_one(cluster, rng).await;
        cluster.is_preparing_removal.set(false);
    }
}

async fn add_one(cluster: &Cluster, rng: &mut Rng) {
    let node = start_newcomer(cluster, rng.pick(&cluster.members()));
    let _impaired = cluster.expectations.impair_by_request(&[node]);
    await_whole(cluster).await;
}

async fn remove_one(cluster: &Cluster, rng: &mut Rng) {
    let node = targets(cluster, rng).await[0];
    let _impaired = cluster.expectations.impair_by_request(&[node]);
    node.role.set(Role::Leaving);
    request_removal(cluster, rng, node, "").await;
    await_whole(cluster).await;
}

pub(super) async fn cancelled_removal(cluster: &Cluster, mut rng: Rng) {
    prepare_removal(cluster, &mut rng).await;
    let node = targets(cluster, &mut rng).await[0];
    let _impaired = cluster.expectations.impair_by_request(&[node]);
    node.role.set(Role::Leaving);
    request_removal(cluster, &mut rng, node, "").await;
    let delay_max = rng.pick(&[0.3, 3.0, 8.0]);
    cluster.world.sleep(rng.seconds(0.0, delay_max)).await;
    let line = format!("cluster cancel removal {}", node.name);
    // A request that is refused or has an unknown outcome is repeated, until the node has stayed or left.
    while node.role.get() == Role::Leaving {
        if cluster.operate(rng.pick(&cluster.staying()), &line).await.is_ok() {
            cluster.report.reach("remove/cancelled");
            node.role.set(Role::Member);
        }
        cluster.world.sleep(4 * RETRY_PAUSE).await;
    }
    await_whole(cluster).await;
}

/// Repeats the request until it is accepted, since it is refused while other faults keep nodes down.
pub(super) async fn request_removal(cluster: &Cluster, rng: &mut Rng, node: &Node, suffix: &str) {
    let path = format!("/v1/cluster/nodes/{}{suffix}", node.name);
    cluster.report.note(&format!("DELETE {path}"));
    let attempt = async || {
        let response = rng.pick(&cluster.staying()).request("DELETE", &path).await;
        // The node is unknown if an earlier request has succeeded after all.
        if response.is_success() || response.status == 404 { Ok(()) } else { Err(response.to_string()) }
    };
    cluster
        .report
        .until(&format!("the removal of {} is accepted", node.name), BOUND, RETRY_PAUSE, attempt)
        .await;
}

pub(super) async fn force_remove(cluster: &Cluster, mut rng: Rng) {
    prepare_removal(cluster, &mut rng).await;
    let node = targets(cluster, &mut rng).await[0];
    drop(Reservation::wait_for(cluster, node).await);
    let _impaired = cluster.expectations.impair(&[node]);
    cluster.retire(node);
    request_removal(cluster, &mut rng, node, "/force").await;
    await_whole(cluster).await;
}

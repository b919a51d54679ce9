//! Faults of the links between nodes. Clients still reach all nodes.

use super::targets::{hold, targets};
use crate::checks::liveness::await_service;
use crate::cluster::Cluster;
use crate::dice::Dice;
use crate::node::{Node, names};
use fastrand::Rng;
use std::time::Duration;

/// A node that has been alone for this long must not claim to be ready.
const ALONE_MAX: Duration = Duration::from_secs(10);

/// Holds back the packets from some nodes to others, until it is dropped.
pub(super) struct Cut<'n>(Vec<[&'n Node; 2]>);

impl<'n> Cut<'n> {
    fn one_way(senders: &[&'n Node], receivers: &[&'n Node]) -> Cut<'n> {
        let links: Vec<_> =
            senders.iter().flat_map(|&from| receivers.iter().map(move |&to| [from, to])).collect();
        links.iter().for_each(|[from, to]| from.machine.cut(&to.machine));
        Cut(links)
    }

    pub(super) fn between(some: &[&'n Node], others: &[&'n Node]) -> [Cut<'n>; 2] {
        [Cut::one_way(some, others), Cut::one_way(others, some)]
    }
}

impl Drop for Cut<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|[from, to]| from.machine.repair(&to.machine));
    }
}

/// Returns all machines but these, including those of nodes that may still join.
pub(super) fn all_but<'c>(cluster: &'c Cluster, nodes: &[&Node]) -> Vec<&'c Node> {
    cluster.nodes.iter().filter(|node| !nodes.contains(node)).collect()
}

pub(super) async fn partition(cluster: &Cluster, mut rng: Rng) {
    let nodes = targets(cluster, &mut rng).await;
    let minority = &nodes[..rng.usize(1..=(nodes.len() / 2).max(1))];
    let _impaired = cluster.expectations.impair(minority);
    let _cut = Cut::between(minority, &all_but(cluster, minority));
    let start = cluster.world.now();
    hold(cluster, &mut rng, &format!("separate {} from the others", names(minority))).await;
    if let [alone] = minority
        && cluster.world.now() > start + ALONE_MAX
        && alone.check_ready().await.is_ok()
    {
        cluster
            .report
            .violation("status", format!("{} is ready, but has been alone since {start:.3?}", alone.name));
    }
}

pub(super) async fn broken_link(cluster: &Cluster, mut rng: Rng) {
    let [one, other, ..] = targets(cluster, &mut rng).await[..] else { return };
    let _impaired = cluster.expectations.impair(&[one]);
    let _cut = Cut::between(&[one], &[other]);
    hold(cluster, &mut rng, &format!("cut the link between {} and {}", one.name, other.name)).await;
}

/// Cuts links so that hardly any leader can be reached by all nodes. Every node must serve all the same.
pub(super) async fn two_broken_links(cluster: &Cluster, mut rng: Rng) {
    let [first, second, third, fourth, ..] = targets(cluster, &mut rng).await[..] else {
        return cluster.report.note_miss("there are too few nodes");
    };
    let _impaired = cluster.expectations.impair(&[first, third]);
    let _cuts = [Cut::between(&[first], &[second]), Cut::between(&[third], &[fourth])];
    cluster.report.note(&format!(
        "cut the links {} and {}",
        names(&[first, second]),
        names(&[third, fourth])
    ));
    cluster.world.sleep(Duration::from_secs(3)).await;
    await_service(cluster, &cluster.members()).await;
}

pub(super) async fn one_way(cluster: &Cluster, mut rng: Rng) {
    let nodes = targets(cluster, &mut rng).await;
    let (node, others) = nodes[..rng.usize(2..=nodes.len().max(2)).min(nodes.len())].split_at(1);
    let (senders, receivers) = rng.pick(&[(node, others), (others, node)]);
    let _impaired = cluster.expectations.impair(node);
    let _cut = Cut::one_way(senders, receivers);
    hold(
        cluster,
        &mut rng,
        &format!("hold back the packets from {} to {}", names(senders), names(receivers)),
    )
    .await;
}

pub(super) async fn flapping(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let _impaired = cluster.expectations.impair(&[node]);
    for _ in 0..rng.usize(2..5) {
        let cut = Cut::between(&[node], &all_but(cluster, &[node]));
        cluster.report.note(&format!("cut the links of {}", node.name));
        cluster.world.sleep(rng.seconds(0.1, 1.6)).await;
        drop(cut);
        cluster.report.note(&format!("repair the links of {}", node.name));
        cluster.world.sleep(rng.seconds(0.05, 0.8)).await;
    }
}

pub(super) async fn resets(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let _impaired = cluster.expectations.impair(&[node]);
    for _ in 0..rng.usize(1..10) {
        let others: Vec<_> =
            cluster.members().into_iter().filter(|other| *other != node && rng.chance(0.7)).collect();
        // Most requests are in flight around a sync.
        super::traps::await_sync(cluster, &[node]).await;
        cluster.report.note(&format!("reset the connections between {} and {}", node.name, names(&others)));
        others.iter().for_each(|other| node.machine.reset_connections(&other.machine));
        cluster.world.sleep(rng.seconds(0.01, 0.6)).await;
    }
}

pub(super) async fn slow_link(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let delay = Duration::from_millis(rng.pick(&[10, 60, 200]));
    let _impaired = cluster.expectations.impair(&[node]);
    node.machine.set_delay(delay);
    node.has_slow_link.set(true);
    hold(cluster, &mut rng, &format!("delay the packets of {} by {delay:?}", node.name)).await;
    node.machine.set_delay(Duration::ZERO);
    node.has_slow_link.set(false);
}

pub(super) async fn narrow_link(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let bytes = rng.pick(&[20_000, 200_000]);
    let _impaired = cluster.expectations.impair(&[node]);
    node.set_bandwidth(Some(bytes));
    hold(cluster, &mut rng, &format!("the connections of {} carry {bytes} bytes a second", node.name)).await;
    node.set_bandwidth(None);
}

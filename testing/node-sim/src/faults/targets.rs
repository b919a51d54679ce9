//! Chooses the nodes that a fault strikes, and how long it lasts.

use crate::checks::health::rows;
use crate::checks::liveness::FAILING_MAX;
use crate::cluster::Cluster;
use crate::dice::Dice;
use crate::node::Node;
use fastrand::Rng;
use serde_json::Value;

/// Returns the cluster's status according to a healthy node, or null.
pub(super) async fn view(cluster: &Cluster) -> Value {
    match cluster.members().into_iter().find(|node| !cluster.expectations.is_impaired(node)) {
        Some(witness) => witness.get("/v1/cluster").await.unwrap_or_default(),
        None => Value::Null,
    }
}

/// Returns the members in the order in which a fault should choose them.
///
/// With few groups most nodes lead nothing. So the leader of a group or of the control plane usually comes first.
pub(super) async fn targets<'c>(cluster: &'c Cluster, rng: &mut Rng) -> Vec<&'c Node> {
    let view = view(cluster).await;
    let groups = rows(&view["groups"]).filter(|group| group["namespace"] == "0");
    let leaders: Vec<_> = groups.map(|group| &group["leader"]).collect();
    let first = match rng.u8(..10) {
        0..5 => rng.choice(leaders),
        5..7 => Some(&view["control"]),
        _ => None,
    };
    let mut nodes = cluster.members();
    rng.shuffle(&mut nodes);
    nodes.sort_by_key(|node| first.is_none_or(|name| *name != node.name));
    nodes
}

/// Chooses one node, or sometimes a majority, or all nodes.
pub(super) async fn victims<'c>(cluster: &'c Cluster, rng: &mut Rng) -> Vec<&'c Node> {
    let mut nodes = targets(cluster, rng).await;
    nodes.truncate(match rng.u8(..10) {
        0..7 => 1,
        7..9 => nodes.len() / 2 + 1,
        _ => nodes.len(),
    });
    nodes
}

/// Announces a fault and waits for its duration, which is sometimes long enough to test the liveness of the others.
pub(super) async fn hold(cluster: &Cluster, rng: &mut Rng, description: &str) {
    let is_lone = cluster.running_faults.borrow().len() == 1
        && cluster.expectations.impaired_since(cluster.world.now()).len() == 1;
    let duration = match rng.u8(..40) {
        0..5 if is_lone => FAILING_MAX + rng.seconds(2.0, 6.0),
        0..6 => rng.seconds(3.0, 7.0),
        6..22 => rng.seconds(1.0, 3.0),
        _ => rng.seconds(0.0, 1.0),
    };
    cluster.report.note(&format!("{description} for {duration:.3?}"));
    cluster.world.sleep(duration).await;
}

/// Keeps other faults, and the supervisor, away from the processes of some nodes until it is dropped.
pub(super) struct Reservation<'c>(pub(super) Vec<&'c Node>);

impl<'c> Reservation<'c> {
    /// Reserves those of the nodes that are free and still members.
    pub(super) fn of(nodes: &[&'c Node]) -> Reservation<'c> {
        Reservation(
            nodes
                .iter()
                .copied()
                .filter(|node| node.is_member() && !node.is_reserved.replace(true))
                .collect(),
        )
    }

    /// Reserves one node, once no other fault has it.
    pub(super) async fn wait_for(cluster: &Cluster, node: &'c Node) -> Reservation<'c> {
        while node.is_reserved.get() {
            cluster.world.sleep(std::time::Duration::from_millis(50)).await;
        }
        Reservation::of(&[node])
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|node| node.is_reserved.set(false));
    }
}

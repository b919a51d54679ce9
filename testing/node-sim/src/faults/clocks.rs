//! Faults of the wall clocks.

use super::targets::{hold, targets};
use crate::checks::health::{await_clean, await_whole};
use crate::clients::{Client, words};
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use crate::node::Node;
use fastrand::Rng;
use std::time::Duration;

/// The time that the nodes get to notice that a clock is right again.
const CLOCK_RECOVERY: Duration = Duration::from_secs(5);

/// Two clocks with this error still agree within the default of `max_clock_skew`.
const SKEW_MILLIS_MAX: i64 = 200;

fn step(node: &Node, millis: i64) {
    node.machine.change(|conditions| conditions.clock_offset_millis += millis);
}

pub(super) async fn clock(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    // Request ids expire after ten minutes by the wall clock, so a larger step could legally repeat a write.
    let seconds: i64 = rng.pick(&[-1, 1]) * rng.pick(&[1, 5, 60, 240]);
    let _impaired = cluster.expectations.impair(&[node]);
    cluster.expectations.wrong_clock_until.set(Duration::MAX);
    step(node, seconds * 1_000);
    hold(cluster, &mut rng, &format!("the clock of {} is off by {seconds} s", node.name)).await;
    step(node, -seconds * 1_000);
    cluster.expectations.wrong_clock_until.set(cluster.world.now() + CLOCK_RECOVERY);
}

/// The clocks stay within the allowed difference, so no node counts as impaired.
pub(super) async fn skew(cluster: &Cluster, mut rng: Rng) {
    let errors: Vec<_> =
        cluster.nodes.iter().map(|node| (node, rng.pick(&[-1, 1]) * SKEW_MILLIS_MAX)).collect();
    cluster.expectations.skewed_clocks_until.set(Duration::MAX);
    errors.iter().for_each(|&(node, millis)| step(node, millis));
    let description =
        Vec::from_iter(errors.iter().map(|(node, millis)| format!("{} {millis:+} ms", node.name)));
    hold(cluster, &mut rng, &format!("the clocks are off by {}", description.join(", "))).await;
    errors.iter().for_each(|&(node, millis)| step(node, -millis));
    cluster.expectations.skewed_clocks_until.set(cluster.world.now() + CLOCK_RECOVERY);
}

/// No node can tell that all clocks are wrong, so the versions of available namespaces must be moved back later.
pub(super) async fn all_ahead(cluster: &Cluster, mut rng: Rng) {
    let mut client = Client::new(cluster, "clocks-ahead", "0");
    client.workload = "clocks-ahead";
    client.tolerated = &["ERR namespace restamped already exists"];
    client.retry(&[words!["NAMESPACE", "CREATE", "restamped", "mode", "available"]]).await;
    "restamped".clone_into(&mut client.namespace);
    let (nodes, millis) = (cluster.members(), rng.pick(&[120, 3_600, 400 * 86_400]) * 1_000);
    let impaired = cluster.expectations.impair(&nodes);
    nodes.iter().for_each(|node| step(node, millis));
    let stepped_at = cluster.world.now();
    hold(cluster, &mut rng, &format!("all clocks are {millis} ms ahead")).await;
    // Until all nodes have adopted the wrong time, a write through one that has outranks later ones.
    let is_adopted = cluster.world.now() > stepped_at + Duration::from_secs(2);
    let mut survivors = vec!["first", "second", "third", "early"];
    let mut unacknowledged = Vec::new();
    for &value in &survivors {
        let writes = [words!["SET", "kept", value], words!["SET", "changed", value]];
        if client.attempt(&writes).await != Some(vec!["OK".into(); 2]) {
            // The attempt may still take effect, and wins if its node has adopted the wrong time before the others.
            unacknowledged.push(value);
            client.retry(&writes).await;
        }
    }
    // Each node chooses the size of its correction, so a replica that has missed the last write may move an
    // earlier one above it.
    if rng.bool() && is_adopted {
        await_clean(cluster).await;
        survivors.retain(|value| *value == "early" || unacknowledged.contains(value));
    }
    nodes.iter().for_each(|node| step(node, -millis));
    // Writes during a correction must not make another one necessary.
    let writes = async {
        loop {
            client.attempt(&[words!["SET", "busy", 1]]).await;
            client.sleep(Duration::from_millis(5)).await;
        }
    };
    cluster.world.timeout(CLOCK_RECOVERY, writes).await;
    drop(impaired);
    await_whole(cluster).await;
    let rewrite = async {
        client.retry(&[words!["SET", "changed", "late"]]).await;
        await_clean(cluster).await;
        client.retry_all(&[words!["GET", "kept"], words!["GET", "changed"]]).await
    };
    let found = cluster.world.timeout(BOUND, rewrite).await;
    let is_legal = survivors.iter().any(|&kept| found == Some(vec![kept.into(), "late".into()]));
    client.require(is_legal, || format!("the keys are {found:?}"));
}

//! Faults that end or delay a node at an exact step.

use super::processes::{kill_and_restart, switch_off_and_on};
use super::targets::{Reservation, hold, victims};
use crate::checks::logs::is_frequent;
use crate::cluster::Cluster;
use crate::dice::Dice;
use crate::node::{Node, names};
use fastrand::Rng;
use futures::StreamExt;
use kvorum_world::Notice;
use std::time::Duration;

/// Other faults, or the workloads, may keep a step from ever being reached.
const WAIT_MAX: Duration = Duration::from_secs(2);

const COMMIT_STEPS: [&str; 11] = [
    "locked",
    "prepared",
    "decided",
    "resolved",
    "lock-granted",
    "prepare-proposed",
    "prepare-committed",
    "decision-proposed",
    "decision-committed",
    "resolve-proposed",
    "resolve-committed",
];

const STALLED_STEPS: [&str; 8] =
    ["map/", "map/", "map/", "commit/", "call/", "regroup/", "transfer/", "backup/"];

/// Waits for the `count`th notice of a member that `is_wanted` accepts. That node runs no further until the caller waits.
pub(super) async fn await_notice(
    cluster: &Cluster,
    count: usize,
    is_wanted: impl Fn(&Node, &Notice) -> bool,
) -> Option<(&Node, Notice)> {
    let mut notices = cluster.world.exact_notices();
    let found = async {
        let mut seen = 0;
        loop {
            let (address, notice) = notices.next().await?;
            let node = cluster.node_at(address).filter(|node| node.is_member() && is_wanted(node, &notice));
            seen += usize::from(node.is_some());
            if seen == count {
                return node.map(|node| (node, notice));
            }
        }
    };
    cluster.world.timeout(WAIT_MAX, found).await?
}

pub(super) async fn await_sync(cluster: &Cluster, nodes: &[&Node]) {
    await_notice(cluster, 1, |node, notice| nodes.contains(&node) && *notice == Notice::Synced).await;
}

pub(super) async fn crash_at_commit(cluster: &Cluster, mut rng: Rng) {
    let step = Notice::Reached(format!("commit/{}", rng.pick(&COMMIT_STEPS)));
    let found =
        await_notice(cluster, rng.usize(1..4), |node, notice| !node.is_reserved.get() && *notice == step)
            .await;
    if let Some((node, step)) = found {
        crash(cluster, &mut rng, node, &step).await;
    }
}

/// Every step of an operation is marked as a point, is logged, or ends with a sync soon after one of those.
pub(super) async fn crash_at_step(cluster: &Cluster, mut rng: Rng) {
    let is_step = |node: &Node, notice: &Notice| match notice {
        _ if node.is_reserved.get() => false,
        Notice::Reached(point) => !is_frequent(point) && !point.starts_with("call/"),
        Notice::Line(_) => true,
        Notice::Synced => false,
    };
    let steps_max = rng.pick(&[2, 6, 20]);
    let Some((node, step)) = await_notice(cluster, rng.usize(1..=steps_max), is_step).await else { return };
    for _ in 0..rng.pick(&[0, 0, 1, 2, 4]) {
        await_sync(cluster, &[node]).await;
    }
    crash(cluster, &mut rng, node, &step).await;
}

/// Kills a node or cuts its power, sometimes together with all others.
async fn crash(cluster: &Cluster, rng: &mut Rng, node: &Node, step: &Notice) {
    cluster.report.note(&format!("crash {} after {step:?}", node.name));
    if let Notice::Reached(point) = step {
        cluster.report.reach(&format!("crash at {point}"));
    }
    let reserved = Reservation::of(&if rng.chance(0.15) { cluster.members() } else { vec![node] });
    if rng.bool() {
        kill_and_restart(cluster, rng, &reserved).await;
    } else {
        switch_off_and_on(cluster, rng, &reserved).await;
    }
}

/// Widens the races of one kind of step, by suspending the threads that reach it while the others run on.
pub(super) async fn stall_at_step(cluster: &Cluster, mut rng: Rng) {
    let nodes = victims(cluster, &mut rng).await;
    let (prefix, time_max) =
        (rng.pick(&STALLED_STEPS), Duration::from_millis(rng.pick(&[100, 1_000, 7_000])));
    let _impaired = cluster.expectations.impair(&nodes);
    let set = |stalled: Option<&str>| {
        let stalled = stalled.map(|prefix| (prefix.to_owned(), time_max));
        nodes.iter().for_each(|node| node.machine.change(|now| now.stalled_points.clone_from(&stalled)));
    };
    set(Some(prefix));
    hold(cluster, &mut rng, &format!("{} stall for up to {time_max:?} at {prefix}*", names(&nodes))).await;
    set(None);
    cluster.world.sleep(time_max).await;
}

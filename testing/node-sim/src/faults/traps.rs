//! Faults that end or delay a node at an exact step.

use super::damage::wipe;
use super::processes::{kill_and_restart, switch_off_and_on};
use super::targets::{Reservation, hold, victims};
use crate::clients::{Client, words};
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use crate::node::{Node, names};
use fastrand::Rng;
use futures::StreamExt;
use futures::future::{Either, join, select};
use kvorum_sim_machines::Notice;
use std::pin::pin;
use std::time::Duration;

/// Other faults, or the workloads, may keep a step from ever being reached.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The longest wait for an operation, which may itself be waiting for its trap.
const OPERATION_MAX: Duration = Duration::from_secs(15);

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

const REPLICA_MOVE_STEPS: [&str; 6] = [
    "voters_changing",
    "transfer/files-exported",
    "transfer/piece-received",
    "transfer/files-received",
    "leader_changed",
    "map/being-applied",
];

const STALLED_STEPS: [&str; 8] =
    ["map/", "map/", "map/", "commit/", "call/", "regroup/", "transfer/", "backup/"];

/// Waits for the `count`th notice of a member that `is_wanted` accepts. That node runs no further until the caller waits.
pub(super) async fn await_notice(
    cluster: &Cluster,
    count: usize,
    is_wanted: impl Fn(&Node, &Notice) -> bool,
) -> Option<(&Node, Notice)> {
    cluster.world.timeout(WAIT_MAX, next_notice(cluster, count, is_wanted)).await?
}

async fn next_notice(
    cluster: &Cluster,
    count: usize,
    is_wanted: impl Fn(&Node, &Notice) -> bool,
) -> Option<(&Node, Notice)> {
    let mut notices = cluster.world.exact_notices();
    let mut seen = 0;
    loop {
        let (address, notice) = notices.next().await?;
        let node = cluster.node_at(address).filter(|node| node.is_member() && is_wanted(node, &notice));
        seen += usize::from(node.is_some());
        if seen == count {
            return node.map(|node| (node, notice));
        }
    }
}

pub(super) async fn await_sync(cluster: &Cluster, nodes: &[&Node]) {
    await_notice(cluster, 1, |node, notice| nodes.contains(&node) && *notice == Notice::Synced).await;
}

pub(super) async fn crash_at_commit(cluster: &Cluster, mut rng: Rng) {
    let step = Notice::Reached(format!("commit/{}", rng.pick(&COMMIT_STEPS)));
    let found =
        await_notice(cluster, rng.usize(1..4), |node, notice| !node.is_reserved.get() && *notice == step)
            .await;
    let Some((node, step)) = found else { return cluster.report.note_miss("the step was not reached") };
    crash(cluster, &mut rng, node, &step).await;
}

/// Ends the leader between the two log entries of a change of the voters, or shortly before or after.
pub(super) async fn crash_in_voter_change(cluster: &Cluster, mut rng: Rng) {
    let wipe = wipe(cluster, rng.fork());
    let trap = async {
        let is_step = |node: &Node, notice: &Notice| {
            !node.is_reserved.get()
                && matches!(notice, Notice::Reached(point) if point == "control/voters-chosen")
        };
        let found = cluster.world.timeout(OPERATION_MAX, next_notice(cluster, 1, is_step)).await;
        let Some((node, step)) = found.flatten() else { return };
        for _ in 0..rng.usize(1..=2) {
            await_sync(cluster, &[node]).await;
        }
        crash(cluster, &mut rng, node, &step).await;
    };
    join(wipe, trap).await;
}

/// Returns the points and the log events that mark the steps of an operation.
fn steps_of(operation: &str) -> Vec<&'static str> {
    let own: &[&str] = match operation {
        "join" | "wipe" | "failed-transfer" => {
            &["join/becomes-replicated", "control/snapshot-installed", "available/entries-fetched"]
        }
        "remove" => &["remove/entries-handed-off", "control/leader-yields"],
        "flip" | "truncate" => &["repair/store-being-set-aside", "repair/store-set-aside"],
        "force-remove" => &[],
        "isolated-founder" => {
            return vec!["repair/rejoin-requested", "repair/store-set-aside", "second_cluster"];
        }
        "drain" => return vec!["drain/begins", "leader_changed", "map/being-applied"],
        "regroup" => {
            return vec![
                "regroup/seal-changed",
                "regroup/replica-continued",
                "regroup/replica-emptied",
                "leader_changed",
                "map/being-applied",
            ];
        }
        "backup" => {
            return vec![
                "backup/part-begins",
                "backup/marked",
                "backup/part-taken",
                "backup/merged",
                "backup/part-ends",
            ];
        }
        "replication" => return vec!["replication/entries-copied", "map/being-applied"],
        "upgrade" => return vec!["map/being-applied"],
        _ => return Vec::new(),
    };
    [own, &REPLICA_MOVE_STEPS].concat()
}

/// Waits for a step of a running operation, and crashes its node there or at one of the next syncs.
pub(super) async fn crash_at_step(cluster: &Cluster, mut rng: Rng) {
    // The operation begins at the same time as this fault.
    cluster.world.sleep(Duration::from_micros(1)).await;
    let steps_with_operation =
        |&operation: &&'static str| steps_of(operation).into_iter().map(move |step| (operation, step));
    let steps: Vec<_> = cluster.running_faults.borrow().iter().flat_map(steps_with_operation).collect();
    let Some((operation, step)) = rng.choice(steps) else {
        return cluster.report.note_miss("no operation runs");
    };
    let event = format!("\"event\":\"{step}\"");
    let is_step = |node: &Node, notice: &Notice| match notice {
        _ if node.is_reserved.get() || cluster.is_preparing_removal.get() => false,
        Notice::Reached(point) => point == step,
        Notice::Line(line) => line.contains(&event),
        Notice::Synced => false,
    };
    // The cluster goes on working for a while after the request of some operations.
    let end = async {
        let deadline = cluster.world.now() + OPERATION_MAX;
        while cluster.running_faults.borrow().contains(&operation) && cluster.world.now() < deadline {
            cluster.world.sleep(Duration::from_millis(100)).await;
        }
        cluster.world.sleep(WAIT_MAX).await;
    };
    let count = rng.pick(&[1, 1, 1, 2, 3]);
    let Either::Left((Some((node, step)), _)) =
        select(pin!(next_notice(cluster, count, is_step)), pin!(end)).await
    else {
        return cluster.report.note_miss("the step was not reached");
    };
    cluster.report.reach(&format!("crash during {operation}"));
    for _ in 0..rng.pick(&[0, 0, 1, 2, 4]) {
        await_sync(cluster, &[node]).await;
    }
    crash(cluster, &mut rng, node, &step).await;
}

/// Crashes a node at each step of a transaction in turn, so that none depends on luck.
pub(super) async fn crash_at_every_commit_step(cluster: &Cluster, mut rng: Rng) {
    if !cluster.report.reached.borrow().contains("map/being-applied") {
        return cluster.report.note_miss("this build marks no steps");
    }
    let mut client = Client::new(cluster, &format!("commits-{}", rng.u32(..)), "0");
    cluster.wanted_groups.set(None);
    client.retry(&[words!["NAMESPACE", "SET", 0, "groups", 4]]).await;
    let write: Vec<_> = words!["MSET"]
        .into_iter()
        .chain((0..8).flat_map(|key| words![format!("commits:{key}"), 1]))
        .collect();
    let writes = async {
        loop {
            client.attempt(std::slice::from_ref(&write)).await;
            client.sleep(Duration::from_millis(200)).await;
        }
    };
    let crashes = async {
        for step in COMMIT_STEPS.map(|step| Notice::Reached(format!("commit/{step}"))) {
            let found =
                cluster.world.timeout(BOUND, next_notice(cluster, 1, |_, notice| *notice == step)).await;
            let Some((node, _)) = found.flatten() else {
                return cluster.report.violation("coverage", format!("no transaction has passed {step:?}"));
            };
            crash(cluster, &mut rng, node, &step).await;
        }
    };
    select(pin!(writes), pin!(crashes)).await;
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
    let prefix = rng.pick(&STALLED_STEPS);
    let time_max = Duration::from_millis(rng.pick(&[100, 1_000, 7_000]));
    stall(cluster, rng, prefix, time_max).await;
}

/// Lets writes and flushes overtake the reads that hold no latch.
pub(super) async fn stall_reads(cluster: &Cluster, rng: Rng) {
    stall(cluster, rng, "read/", Duration::from_millis(300)).await;
}

async fn stall(cluster: &Cluster, mut rng: Rng, prefix: &str, time_max: Duration) {
    let nodes = victims(cluster, &mut rng).await;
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

//! The permanent loss of a majority, and `kvorum cluster recover`.

use super::membership::start_newcomer;
use super::processes::switch_off;
use super::targets::{Reservation, view};
use super::traps::await_notice;
use crate::checks::health::{await_clean, await_whole, rows};
use crate::clients::{Client, words};
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use crate::node::{Node, Role, names};
use fastrand::Rng;
use futures::future::join;
use kvorum_sim_machines::Notice;
use std::time::Duration;

/// A recovery is refused while a lost node has been heard in the last five seconds.
const SILENCE: Duration = Duration::from_secs(7);
const KEYS: usize = 40;

pub(super) async fn recover(cluster: &Cluster, mut rng: Rng) {
    let mut client = Client::new(cluster, "recover", "0");
    client.workload = "recover";
    let writes: Vec<_> = (0..KEYS).map(|key| words!["SET", format!("recover:{key}"), key]).collect();
    client.retry(&writes).await;
    await_whole(cluster).await;
    let mut nodes = rng.sample(&cluster.members(), usize::MAX);
    let leader = view(cluster).await["control"].take();
    if rng.chance(0.7) {
        nodes.sort_by_key(|node| leader != node.name);
    }
    let (survivors, lost) = nodes.split_at((nodes.len() - 1) / 2);
    // The loss often finds the control plane in the middle of a change.
    client.retry(&[words!["NAMESPACE", "SET", 0, "groups", rng.pick(&[1, 2, 4])]]).await;
    cluster.wanted_groups.set(None);
    let delay_max = rng.pick(&[0.02, 0.5]);
    cluster.world.sleep(rng.seconds(0.0, delay_max)).await;
    let _impaired = cluster.expectations.impair(&nodes);
    let removes = rng.chance(0.4);
    if removes {
        let path = format!("/v1/cluster/nodes/{}", survivors[0].name);
        cluster.report.note(&format!("DELETE {path}: {}", survivors[0].request("DELETE", &path).await));
    }
    cluster.report.note(&format!("lose {}", names(lost)));
    for node in lost {
        switch_off(&mut rng, node);
        cluster.retire(node);
    }
    // Unless it is the last survivor, the node may finish leaving before the recovery cancels its removal.
    let may_leave = removes && survivors.len() > 1;
    if may_leave {
        survivors[0].role.set(Role::Leaving);
    }

    cluster.world.sleep(SILENCE).await;
    let through = rng.pick(&cluster.staying());
    run_recovery(cluster, &mut rng, through, lost).await;
    if may_leave && is_listed(cluster, through, survivors[0]).await {
        survivors[0].role.set(Role::Member);
    }

    for node in lost {
        node.machine.switch_on();
    }
    for _ in lost {
        start_newcomer(cluster, survivors[survivors.len() - 1]);
    }
    await_whole(cluster).await;
    let reads: Vec<_> = (0..KEYS).map(|key| words!["GET", format!("recover:{key}")]).collect();
    let found = cluster.world.timeout(BOUND, client.retry_all(&reads)).await.unwrap_or_default();
    // With more than three nodes, all replicas of a group may have been lost.
    let kept = found.iter().zip(0..).filter(|(value, key)| value.number() == Some(*key)).count();
    client.require(found.len() == KEYS && (kept == KEYS || nodes.len() > 3), || {
        format!("the keys are {found:?}")
    });
    await_clean(cluster).await;
}

/// Returns whether `node` is part of the cluster according to `through`.
async fn is_listed(cluster: &Cluster, through: &Node, node: &Node) -> bool {
    let ask = async || through.get("/v1/cluster").await;
    let view =
        cluster.report.until("the recovered node replies", BOUND, Duration::from_millis(100), ask).await;
    rows(&view["nodes"]).any(|row| row["name"] == node.name)
}

/// Runs the command. It must succeed at once, unless a survivor crashes meanwhile.
async fn run_recovery(cluster: &Cluster, rng: &mut Rng, through: &Node, lost: &[&Node]) {
    let line = format!("cluster recover {}", names(lost).replace(',', " "));
    if rng.chance(0.5) {
        if let Err(reason) = cluster.operate(through, &line).await {
            cluster.report.fail::<()>("recover", reason).await;
        }
        return;
    }
    let (outcome, ()) = join(cluster.operate(through, &line), crash_survivor(cluster, rng)).await;
    if outcome.is_err() {
        let again = async || cluster.operate(through, &line).await;
        cluster.report.until("the repeated recovery succeeds", BOUND, Duration::from_secs(3), again).await;
    }
}

async fn crash_survivor(cluster: &Cluster, rng: &mut Rng) {
    let is_step = |_: &Node, notice: &Notice| !matches!(notice, Notice::Line(_));
    if let Some((node, step)) = await_notice(cluster, rng.usize(1..12), is_step).await {
        let _reserved = Reservation::of(&[node]);
        cluster.report.note(&format!("crash {} after {step:?}", node.name));
        cluster.report.reach("crash during a recovery");
        switch_off(rng, node);
        cluster.world.sleep(rng.seconds(0.0, 1.0)).await;
        node.machine.switch_on();
        cluster.start(node);
    }
}

//! Faults that end or suspend processes.

use super::targets::{Reservation, hold, targets, victims};
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use crate::node::{Node, Role, names};
use fastrand::Rng;
use kvorum_sim_machines::{Exit, Survival};
use std::time::Duration;

const SIGTERM: i32 = 15;

pub(super) async fn kill(cluster: &Cluster, mut rng: Rng) {
    let reserved = Reservation::of(&victims(cluster, &mut rng).await);
    kill_and_restart(cluster, &mut rng, &reserved).await;
}

pub(super) async fn kill_and_restart(cluster: &Cluster, rng: &mut Rng, reserved: &Reservation<'_>) {
    let nodes = &reserved.0;
    let _impaired = cluster.expectations.impair_by_kill(nodes);
    nodes.iter().for_each(|node| node.kill());
    hold(cluster, rng, &format!("kill {}", names(nodes))).await;
    nodes.iter().for_each(|node| cluster.start(node));
}

pub(super) async fn power_loss(cluster: &Cluster, mut rng: Rng) {
    let reserved = Reservation::of(&victims(cluster, &mut rng).await);
    if rng.chance(if cluster.setup.is_standalone() { 0.6 } else { 0.3 }) {
        // Slow syncs give clients the time to read what the power failure will undo.
        let _impaired = cluster.expectations.impair(&reserved.0);
        let set = |time| {
            reserved.0.iter().for_each(|node| node.machine.change(|conditions| conditions.sync_time = time));
        };
        set(Duration::from_millis(200));
        hold(cluster, &mut rng, &format!("the syncs of {} become slow", names(&reserved.0))).await;
        set(cluster.setup.hardware.conditions.sync_time);
        return switch_off_and_on(cluster, &mut rng, &reserved).await;
    }
    // Little is unsynced at a random moment, so the power usually fails just after a node has begun to write.
    super::traps::await_sync(cluster, &reserved.0).await;
    cluster.world.sleep(cluster.setup.hardware.conditions.sync_time.mul_f64(2.0 * rng.f64())).await;
    switch_off_and_on(cluster, &mut rng, &reserved).await;
}

pub(super) async fn switch_off_and_on(cluster: &Cluster, rng: &mut Rng, reserved: &Reservation<'_>) {
    let nodes = &reserved.0;
    let _impaired = cluster.expectations.impair(nodes);
    let unsynced: usize = nodes.iter().map(|node| switch_off(rng, node)).sum();
    if unsynced > 0 {
        cluster.report.reach("power-loss/unsynced-changes");
    }
    hold(cluster, rng, &format!("switch off {} with {unsynced} unsynced files and names", names(nodes)))
        .await;
    for node in nodes {
        node.machine.switch_on();
        cluster.start(node);
    }
}

/// Returns the number of files and names that were not durable.
pub(super) fn switch_off(rng: &mut Rng, node: &Node) -> usize {
    node.kill();
    node.machine
        .switch_off(rng.pick(&[Survival::Nothing, Survival::Some]))
        .expect("the changes can be undone")
}

pub(super) async fn pause(cluster: &Cluster, mut rng: Rng) {
    let reserved = Reservation::of(&victims(cluster, &mut rng).await);
    let _impaired = cluster.expectations.impair(&reserved.0);
    reserved.0.iter().for_each(|node| node.set_paused(true));
    hold(cluster, &mut rng, &format!("pause {}", names(&reserved.0))).await;
    reserved.0.iter().for_each(|node| node.set_paused(false));
}

pub(super) async fn stop(cluster: &Cluster, mut rng: Rng) {
    let reserved = Reservation::of(&targets(cluster, &mut rng).await[..1]);
    let &[node] = &reserved.0[..] else { return };
    let _impaired = cluster.expectations.impair_by_kill(&[node]);
    shut_down(cluster, node).await;
    hold(cluster, &mut rng, &format!("{} is stopped", node.name)).await;
    cluster.start(node);
}

/// Ends a reserved node in an orderly way.
pub(super) async fn shut_down(cluster: &Cluster, node: &Node) {
    let Some(process) = node.process.take() else { return };
    cluster.report.note(&format!("send SIGTERM to {}", node.name));
    let may_fail = || node.broken_disks.get() > 0 || node.role.get() == Role::Leaving;
    let could_fail = may_fail();
    process.terminate();
    match cluster.world.timeout(BOUND, process.exit()).await {
        // A process that has just started has not installed its signal handler yet.
        Some(Exit::Status(0) | Exit::Signal(SIGTERM) | Exit::Restart) => {}
        Some(Exit::Status(1)) if could_fail || may_fail() => {}
        exit => {
            cluster
                .report
                .fail::<()>("exit", format!("after SIGTERM, {} has ended as {exit:?}", node.name))
                .await;
        }
    }
}

//! Faults of disks that destroy nothing durable.

use super::processes::{kill_and_restart, switch_off_and_on};
use super::targets::{Reservation, hold, targets, victims};
use crate::cluster::Cluster;
use crate::dice::Dice;
use crate::node::names;
use fastrand::Rng;
use std::time::Duration;

/// Parts of the paths of a node's log, its tables, and all its files.
const FILES: [&str; 4] = ["/wal/", "/tables/", "/data", "/data"];

/// The errors that a node may log if it cannot write.
const NO_WRITES: &[&str] = &[
    "read_only",
    "disk_full",
    "flush_failed",
    "compaction_failed",
    "replica_halted",
    "checkpoint_failed",
    "map_not_followed",
    "failed",
];

/// The time for which a node may still fail to start after its disk has been repaired.
const DISK_RECOVERY: Duration = Duration::from_millis(500);

pub(super) async fn slow_sync(cluster: &Cluster, mut rng: Rng) {
    let nodes = victims(cluster, &mut rng).await;
    let time = Duration::from_millis(rng.pick(&[20, 50, 50, 200]));
    let _impaired = cluster.expectations.impair(&nodes);
    nodes.iter().for_each(|node| node.machine.change(|conditions| conditions.sync_time = time));
    hold(cluster, &mut rng, &format!("the syncs of {} take {time:?}", names(&nodes))).await;
    let usual = cluster.setup.hardware.conditions.sync_time;
    nodes.iter().for_each(|node| node.machine.change(|conditions| conditions.sync_time = usual));
}

pub(super) async fn hung_sync(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let files = rng.pick(&FILES);
    let _impaired = cluster.expectations.impair(&[node]);
    node.machine.change(|conditions| conditions.hung_syncs = Some(files.to_owned()));
    hold(cluster, &mut rng, &format!("the syncs of {files} hang on {}", node.name)).await;
    node.machine.change(|conditions| conditions.hung_syncs = None);
}

pub(super) async fn failed_sync(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let files = rng.pick(&FILES);
    let _impaired = cluster.expectations.impair(&[node]);
    cluster.expectations.allow_errors(Some(node), NO_WRITES);
    node.broken_disks.update(|count| count + 1);
    node.machine.change(|conditions| conditions.failing_syncs = Some(files.to_owned()));
    hold(cluster, &mut rng, &format!("the syncs of {files} fail on {}", node.name)).await;
    node.machine.change(|conditions| conditions.failing_syncs = None);
    // A failed sync is final, so the operator has to restart the node.
    let reserved = Reservation::wait_for(cluster, node).await;
    if rng.bool() {
        kill_and_restart(cluster, &mut rng, &reserved).await;
    } else {
        switch_off_and_on(cluster, &mut rng, &reserved).await;
    }
    node.broken_disks.update(|count| count - 1);
}

pub(super) async fn full_disk(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let free_bytes = rng.pick(&[0, 100 << 10, 10 << 20]);
    let _impaired = cluster.expectations.impair(&[node]);
    cluster.expectations.allow_errors(Some(node), NO_WRITES);
    node.broken_disks.update(|count| count + 1);
    cluster.expectations.full_disk_until.set(Duration::MAX);
    node.machine.set_free_bytes(Some(free_bytes));
    hold(cluster, &mut rng, &format!("the disk of {} has {free_bytes} free bytes", node.name)).await;
    node.machine.set_free_bytes(None);
    cluster.world.sleep(DISK_RECOVERY).await;
    cluster.expectations.full_disk_until.set(cluster.world.now());
    node.broken_disks.update(|count| count - 1);
}

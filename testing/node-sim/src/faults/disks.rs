//! Faults of disks that destroy nothing durable.

use super::ballast::{self, client_of};
use super::processes::{kill_and_restart, switch_off_and_on};
use super::targets::{Reservation, hold, targets, victims};
use crate::checks::health::await_whole;
use crate::checks::liveness::await_service;
use crate::clients::resp::Reply;
use crate::clients::{run_of_sets, words};
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use crate::node::names;
use fastrand::Rng;
use std::time::Duration;

/// Parts of the paths of a node's log, its tables, and all its files.
const FILES: [&str; 4] = ["/wal/", "/tables/", "/data", "/data"];

/// The errors that a node may log if it cannot write.
const NO_WRITES: &[&str] = &[
    "read_only",
    "copy_too_large",
    "group_full",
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

/// More than the write buffers of a node with little memory hold.
const BUFFERS_BYTES: usize = 30 << 20;
const EXPIRING_BYTES: usize = 8 << 20;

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

pub(super) async fn hung_tables(cluster: &Cluster, mut rng: Rng) {
    let nodes = targets(cluster, &mut rng).await;
    let _impaired = cluster.expectations.impair(&nodes[..1]);
    cluster.report.note(&format!("the syncs of /tables/ hang on {}", nodes[0].name));
    nodes[0].machine.change(|conditions| conditions.hung_syncs = Some("/tables/".to_owned()));
    let mut client = client_of(cluster, "hung-tables");
    client.only_node = Some(nodes[1]);
    let is_written =
        cluster.world.timeout(BOUND, ballast::write(&mut client, BUFFERS_BYTES, &[])).await.is_some();
    client.require(is_written, || "the writes have stopped".to_owned());
    await_service(cluster, &nodes[1..]).await;
    nodes[0].machine.change(|conditions| conditions.hung_syncs = None);
    await_whole(cluster).await;
}

pub(super) async fn all_full(cluster: &Cluster, mut rng: Rng) {
    let nodes = cluster.members();
    let stored = || nodes.iter().map(|node| node.data_bytes()).sum::<u64>();
    let mut client = client_of(cluster, "full");
    // The history would keep the expired keys, and the backup's flush must not count as ballast.
    client.retry(&[words!["NAMESPACE", "SET", 0, "history", 0]]).await;
    ballast::flush(&mut client).await;
    let before = stored();
    // After a reboot or a wrong clock, nodes drop nothing expired for an hour. The keys are then deleted instead.
    let expires = cluster.report.faults.get() <= 1;
    ballast::write(&mut client, EXPIRING_BYTES, if expires { &["EX", "25"] } else { &[] }).await;
    let _impaired = cluster.expectations.impair(&nodes);
    cluster.expectations.allow_errors(None, NO_WRITES);
    nodes.iter().for_each(|node| node.machine.set_free_bytes(Some(20 << 20)));
    cluster.report.note("all disks are full");
    cluster.world.sleep(Duration::from_secs(10)).await;
    let replies = client.attempt(&run_of_sets("full", "value")).await.unwrap_or_default();
    client.require(replies.iter().all(Reply::is_error), || format!("full disks accept writes: {replies:?}"));

    let node = rng.pick(&nodes);
    if let Err(reason) = node.check_ready().await.and(cluster.operate(node, "backup operator/full").await) {
        cluster.report.violation("full", reason);
    }
    if !expires && cluster.world.timeout(BOUND, ballast::delete(&mut client, EXPIRING_BYTES)).await.is_none()
    {
        cluster.report.violation("full", "keys cannot be deleted".to_owned());
    }
    let is_freed = async || match stored().saturating_sub(before) {
        left if left < EXPIRING_BYTES as u64 / 2 => Ok(()),
        left => Err(format!("{left} bytes are left")),
    };
    cluster.report.until("the space of the keys is freed", 2 * BOUND, Duration::from_secs(2), is_freed).await;
    nodes.iter().for_each(|node| node.machine.set_free_bytes(None));
    await_whole(cluster).await;
}

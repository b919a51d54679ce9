//! Faults that destroy durable data on one node of a whole cluster.

use super::processes::shut_down;
use super::targets::{Reservation, targets};
use crate::checks::health::await_whole;
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use crate::node::Node;
use fastrand::Rng;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A segment of the log without its header cannot be told from an unused one.
const SEGMENT_HEADER_BYTES: usize = 4096;
/// Some workloads write more than a narrow link carries, so a node might never catch up.
const NARROW_MAX: Duration = Duration::from_secs(30);
/// The errors that a node with damaged files may log.
pub(super) const DAMAGE: &[&str] = &["file_damaged", "store_damaged", "replica_halted"];
pub(super) const OWN_FILES: &str = "the files belong to the simulation";

/// Restarts a node with an empty disk after a moment.
pub(super) async fn replace_disk(cluster: &Cluster, rng: &mut Rng, node: &Node, bootstrap: Vec<String>) {
    let _reserved = Reservation::wait_for(cluster, node).await;
    cluster.report.note(&format!("wipe {}, and restart it with {bootstrap:?}", node.name));
    node.kill();
    node.erase();
    node.bootstrap.replace(bootstrap);
    let pause_max = rng.pick(&[0.1, 2.0]);
    cluster.world.sleep(rng.seconds(0.0, pause_max)).await;
    cluster.start(node);
}

pub(super) async fn wipe(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let _impaired = cluster.expectations.impair(&[node]);
    replace_disk(cluster, &mut rng, node, cluster.peers_flags()).await;
    await_whole(cluster).await;
}

pub(super) async fn failed_transfer(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let _impaired = cluster.expectations.impair(&[node]);
    replace_disk(cluster, &mut rng, node, cluster.peers_flags()).await;
    node.machine.change(|conditions| conditions.failing_syncs = Some("/transfers/".to_owned()));
    cluster.world.sleep(rng.seconds(1.0, 5.0)).await;
    node.machine.change(|conditions| conditions.failing_syncs = None);
    await_whole(cluster).await;
}

/// Returns the flags that tell a node to found a cluster by itself.
pub(super) fn founding_flags(node: &Node) -> Vec<String> {
    vec!["--peers".to_owned(), format!("{}={}", node.name, node.peer_address())]
}

pub(super) async fn wipe_founder(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let _impaired = cluster.expectations.impair(&[node]);
    replace_disk(cluster, &mut rng, node, founding_flags(node)).await;
    await_whole(cluster).await;
}

pub(super) async fn rolling_wipe(cluster: &Cluster, mut rng: Rng) {
    // On a fast network a node would have all its data before anyone could ask whether it is ready.
    let bandwidth = rng.pick(&[None, Some(100_000), Some(200_000)]);
    let nodes = rng.sample(&cluster.members(), usize::MAX);
    let widen = || nodes.iter().for_each(|node| node.set_bandwidth(None));
    let mut impairments = Vec::new();
    for node in &nodes {
        impairments.push(cluster.expectations.impair(&[node]));
        node.set_bandwidth(bandwidth);
        replace_disk(cluster, &mut rng, node, cluster.peers_flags()).await;
        let narrow_until = cluster.world.now() + NARROW_MAX;
        let attempt = async || {
            if cluster.world.now() > narrow_until {
                widen();
            }
            node.check_ready().await
        };
        cluster
            .report
            .until(&format!("{} is ready", node.name), BOUND, Duration::from_millis(50), attempt)
            .await;
    }
    widen();
    drop(impairments);
    await_whole(cluster).await;
}

/// Returns the files in a directory in the order of their names.
pub(super) fn files_in(directory: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> =
        fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

pub(super) async fn flip(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let reserved = Reservation::wait_for(cluster, node).await;
    let _impaired = cluster.expectations.impair(&[node]);
    cluster.expectations.allow_errors(Some(node), DAMAGE);
    shut_down(cluster, node).await;
    let tables = files_in(&node.synced_data().join("tables"));
    let damaged = rng.choice(tables).and_then(|table| {
        let mut bytes = fs::read(&table).ok().filter(|bytes| !bytes.is_empty())?;
        let offset = rng.usize(..bytes.len());
        bytes[offset] ^= 1 << rng.u8(..8);
        fs::write(&table, &bytes).expect(OWN_FILES);
        cluster.report.note(&format!("flip a bit of {} at {offset} in {:?}", node.name, table.file_name()));
        Some((table, bytes))
    });
    cluster.start(node);
    drop(reserved);
    if let Some((table, bytes)) = damaged {
        let is_gone = async || {
            fs::read(&table).ok().filter(|now| *now == bytes).map_or(Ok(()), |_| Err("it is there".into()))
        };
        cluster
            .report
            .until("the damaged file is replaced", BOUND, Duration::from_millis(500), is_gone)
            .await;
    } else {
        cluster.report.note_miss("the node has no table");
    }
    await_whole(cluster).await;
}

pub(super) async fn truncate(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let reserved = Reservation::wait_for(cluster, node).await;
    let _impaired = cluster.expectations.impair(&[node]);
    cluster.expectations.allow_errors(Some(node), DAMAGE);
    node.kill();
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "wal");
    let segments = files_in(&node.synced_data().join("wal")).into_iter().rev().filter(is_segment);
    let mut used =
        segments.filter_map(|path| Some((fs::read(&path).ok()?.iter().rposition(|&byte| byte != 0)?, path)));
    if let Some((last, path)) = used.next() {
        let length = rng.usize(SEGMENT_HEADER_BYTES..=last.max(SEGMENT_HEADER_BYTES));
        fs::File::options()
            .write(true)
            .open(&path)
            .and_then(|file| file.set_len(length as u64))
            .expect(OWN_FILES);
        cluster.report.note(&format!(
            "truncate {:?} of {} from {last} used bytes to {length}",
            path.file_name(),
            node.name
        ));
    }
    cluster.start(node);
    drop(reserved);
    await_whole(cluster).await;
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    fs::read_dir(from)?.try_for_each(|entry| {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_tree(&entry.path(), &target)
        } else {
            fs::copy(entry.path(), target).map(drop)
        }
    })
}

pub(super) async fn rollback(cluster: &Cluster, mut rng: Rng) {
    let node = targets(cluster, &mut rng).await[0];
    let data = node.synced_data();
    let snapshot = data.with_file_name("snapshot");
    copy_tree(&data, &snapshot).expect(OWN_FILES);
    let age = rng.seconds(2.0, 4.0);
    cluster.world.sleep(age).await;
    let _impaired = cluster.expectations.impair(&[node]);
    cluster.expectations.allow_errors(Some(node), DAMAGE);
    cluster.report.note(&format!("roll {} back by {age:.3?}", node.name));
    node.kill();
    node.erase();
    fs::rename(snapshot, data).expect(OWN_FILES);
    cluster.start(node);
    // Only the other nodes can expose the rollback, so no fault may disturb them until they have.
    await_whole(cluster).await;
}

//! Takes backups under load, and later restores them for the workloads to check.

use super::processes::switch_off;
use super::targets::Reservation;
use super::traps::await_notice;
use crate::cluster::{BACKUPS_MAX, Backup, Cluster};
use crate::dice::Dice;
use crate::node::Role;
use fastrand::Rng;
use futures::future::join;
use kvorum_sim_machines::Notice;
use std::time::Duration;

/// The time for which a backup without a coordinator may keep others out.
const ABANDONED_MAX: Duration = Duration::from_secs(20);

pub(super) async fn backup(cluster: &Cluster, mut rng: Rng) {
    let start = cluster.world.now();
    let path = format!("operator/backup-{}", start.as_millis());
    match cluster.operate(cluster.any_node(&mut rng), &format!("backup {path}")).await {
        Ok(()) => cluster.backups.borrow_mut().push(Backup { path, start, end: cluster.world.now() }),
        Err(reason) if cluster.expectations.is_calm_since(start) => {
            cluster.report.violation("backup", format!("a whole cluster cannot be backed up: {reason}"));
        }
        // Other faults may defeat a backup.
        Err(_) => {}
    }
}

pub(super) async fn abandoned(cluster: &Cluster, mut rng: Rng) {
    let nodes = rng.sample(&cluster.members(), 2);
    let _impaired = cluster.expectations.impair(&nodes[..1]);
    let reserved = Reservation::wait_for(cluster, nodes[0]).await;
    let take = async |node| {
        cluster.operate(node, &format!("backup operator/backup-{}", cluster.world.now().as_millis())).await
    };
    let loss = async {
        await_notice(
            cluster,
            1,
            |_, notice| matches!(notice, Notice::Reached(point) if point == "backup/marked"),
        )
        .await;
        switch_off(&mut rng, nodes[0]);
    };
    let _ = join(take(nodes[0]), loss).await;
    let again = async || take(nodes[1]).await;
    cluster.report.until("the next backup succeeds", ABANDONED_MAX, Duration::from_secs(1), again).await;
    nodes[0].machine.switch_on();
    cluster.start(nodes[0]);
    drop(reserved);
}

/// Starts a standalone node from each of the last backups, in the order of the machines, and forgets the others.
pub(crate) async fn restore_all(cluster: &Cluster) {
    let mut backups = cluster.backups.take();
    backups.drain(..backups.len().saturating_sub(BACKUPS_MAX));
    for backup in &backups {
        let node = cluster.take_spare(Role::Restored);
        let line = format!("restore {} --data {}", backup.path, node.data_flag());
        if let Err(reason) = cluster.run(&node.machine, &line, std::future::pending()).await {
            return cluster
                .report
                .fail("backup", format!("{} cannot be restored: {reason}", backup.path))
                .await;
        }
        cluster.report.reach("backup/restored");
        cluster.start(node);
    }
    cluster.backups.replace(backups);
}

//! Takes backups under load, and later restores them for the workloads to check.

use crate::cluster::{BACKUPS_MAX, Backup, Cluster};
use crate::node::Role;
use fastrand::Rng;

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

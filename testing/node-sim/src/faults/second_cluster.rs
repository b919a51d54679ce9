//! A node that founds a second cluster, because its disk is empty and the first one cannot reach it.

use super::damage::{founding_flags, replace_disk};
use super::network::{Cut, all_but};
use super::targets::targets;
use super::traps::crash_at_step;
use crate::checks::health::{await_clean, await_whole};
use crate::clients::resp::Reply;
use crate::clients::{Client, words};
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use fastrand::Rng;
use std::time::Duration;

/// The time that the node gets to learn that another cluster expects it, and to act on that.
const NOTICE_TIME: Duration = Duration::from_secs(8);

pub(super) async fn isolated_founder(cluster: &Cluster, mut rng: Rng) {
    let mut client = Client::new(cluster, "isolated-founder", "0");
    client.workload = "isolated-founder";
    client.retry(&[words!["SET", "founder:first", "kept"]]).await;
    await_whole(cluster).await;
    let node = targets(cluster, &mut rng).await[0];
    let _impaired = cluster.expectations.impair(&[node]);
    let cut = Cut::between(&[node], &all_but(cluster, &[node]));
    replace_disk(cluster, &mut rng, node, founding_flags(node)).await;
    client.only_node = Some(node);
    cluster.world.timeout(BOUND, client.retry(&[words!["SET", "founder:second", "set aside"]])).await;
    drop(cut);
    if rng.chance(0.7) {
        crash_at_step(cluster, rng.fork()).await;
        cluster.world.sleep(NOTICE_TIME).await;
        // A node that has restarted with data keeps it, and asks the operator to move it aside.
        if node.check_ready().await.is_err_and(|reason| reason.contains("another cluster")) {
            replace_disk(cluster, &mut rng, node, cluster.peers_flags()).await;
        }
    }
    await_whole(cluster).await;
    let reads = [words!["GET", "founder:first"], words!["GET", "founder:second"]];
    let found = cluster.world.timeout(BOUND, client.retry_all(&reads)).await;
    client.require(found == Some(vec!["kept".into(), Reply::Nil]), || format!("the keys are {found:?}"));
    await_clean(cluster).await;
}

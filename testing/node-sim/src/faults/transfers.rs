//! Transfers over links that keep breaking, or that are narrow.

use super::ballast::{self, client_of};
use super::damage::replace_disk;
use super::network::Cut;
use super::network::all_but;
use crate::checks::health::{await_clean, await_whole, rows};
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use fastrand::Rng;
use futures::future::select;
use std::pin::pin;
use std::time::Duration;

const BYTES: usize = 12 << 20;
const BYTES_PER_SECOND: u32 = 1 << 20;
/// Half of the time that the transfer needs.
const INTACT_TIME: Duration = Duration::from_secs(6);

/// At this bandwidth, one piece of a transfer takes longer than a link may be silent.
const NARROW_BYTES_PER_SECOND: u32 = 50_000;
const NARROW_BYTES: usize = 4 << 20;
const NARROW_TIME: Duration = Duration::from_secs(15);

pub(super) async fn interrupted(cluster: &Cluster, mut rng: Rng) {
    ballast::write(&mut client_of(cluster, "transfer"), BYTES, &[]).await;
    let node = rng.pick(&cluster.members());
    let _impaired = cluster.expectations.impair(&[node]);
    node.set_bandwidth(Some(BYTES_PER_SECOND));
    replace_disk(cluster, &mut rng, node, cluster.peers_flags()).await;
    let interruptions = async {
        loop {
            cluster.world.sleep(INTACT_TIME).await;
            cluster.report.note(&format!("cut the links of {}", node.name));
            let _cut = Cut::between(&[node], &all_but(cluster, &[node]));
            cluster.world.sleep(rng.seconds(1.0, 2.0)).await;
        }
    };
    let is_ready = async || node.check_ready().await;
    let arrival =
        cluster.report.until("the interrupted transfers end", BOUND, Duration::from_millis(500), is_ready);
    select(pin!(arrival), pin!(interruptions)).await;
    node.set_bandwidth(None);
    await_whole(cluster).await;
    await_clean(cluster).await;
}

/// Heartbeats must not wait behind the pieces of a transfer. Otherwise the receiver counts as unreachable, and takes its
/// old map and users for the current ones.
pub(super) async fn narrow(cluster: &Cluster, mut rng: Rng) {
    ballast::write(&mut client_of(cluster, "transfer"), NARROW_BYTES, &[]).await;
    let node = rng.pick(&cluster.members());
    let observer = all_but(cluster, &[node])[0];

    let _impaired = cluster.expectations.impair(&[node]);
    node.set_bandwidth(Some(NARROW_BYTES_PER_SECOND));
    replace_disk(cluster, &mut rng, node, cluster.peers_flags()).await;

    let until = cluster.world.now() + NARROW_TIME;
    while cluster.world.now() < until {
        let status = observer.get("/v1/status").await.unwrap_or_default();
        if let Some(problem) = rows(&status["problems"]).find(|problem| problem["code"] == "link_broken") {
            cluster.report.violation("heartbeats", format!("{} reports {problem}", observer.name));
        }
        cluster.world.sleep(Duration::from_millis(500)).await;
    }

    node.set_bandwidth(None);
    await_whole(cluster).await;
    await_clean(cluster).await;
}

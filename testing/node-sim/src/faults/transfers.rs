//! A transfer over links that keep breaking.

use super::ballast::{self, client_of};
use super::damage::replace_disk;
use super::network::Cut;
use super::network::all_but;
use crate::checks::health::{await_clean, await_whole};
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

//! Transfers over links that keep breaking, or that are narrow.

use super::ballast::{self, client_of};
use super::damage::replace_disk;
use super::network::Cut;
use super::network::all_but;
use crate::checks::health::{await_clean, await_whole, rows};
use crate::clients::words;
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use crate::workloads::sessions::{PASSWORD, REVOCATION_MAX, is_served};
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
/// The time that remains for the transfer after [`NARROW_TIME`], if a third of the link's capacity is wasted.
const NARROW_REST: Duration = Duration::from_secs(110);

/// The size of a function library, and so of the cluster map, that takes several seconds over a link of
/// [`MAP_BYTES_PER_SECOND`].
const LIBRARY_BYTES: usize = 800_000;
const MAP_BYTES_PER_SECOND: u32 = 250_000;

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
/// old map and users for the current ones. Nor may repeated requests fill the link with duplicates of slow pieces.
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

    if !cluster.has_workload_data.get() {
        let is_ready = async || node.check_ready().await;
        cluster.report.until("the slow transfer ends", NARROW_REST, Duration::from_secs(1), is_ready).await;
    }

    node.set_bandwidth(None);
    await_whole(cluster).await;
    await_clean(cluster).await;
}

/// A node that hears heartbeats, but gets the cluster map only slowly, must not keep serving a deleted user.
pub(super) async fn large_map(cluster: &Cluster, mut rng: Rng) {
    let mut client = client_of(cluster, "large-map");
    let comment = ballast::random_text(&mut rng, LIBRARY_BYTES);
    let code = format!("#!lua name=large\nredis.register_function('large', function() end) -- {comment}");
    client.retry(&[words!["FUNCTION", "LOAD", "REPLACE", code]]).await;

    let user = client.unique();
    client.retry(&[words!["ACL", "SETUSER", user, "on", format!(">{PASSWORD}"), "~*", "+@all"]]).await;

    let node = rng.pick(&cluster.members());
    let serves_user = async || is_served(&client, node, &user).await.then_some(()).ok_or(String::new());
    cluster.report.until("the new user is served", BOUND, Duration::from_millis(100), serves_user).await;

    // The node misses the log entries, so it has to fetch the whole map.
    let Some(neighbour) = cluster.members().into_iter().find(|member| *member != node) else { return };
    let _impaired = cluster.expectations.impair(&[node]);
    let _cut = Cut::between(&[node], &all_but(cluster, &[node, neighbour]));
    node.set_bandwidth(Some(MAP_BYTES_PER_SECOND));

    let deletion = [words!["ACL", "DELUSER", user]];
    let delete = async || match client.attempt_at(neighbour, &deletion).await {
        Some(replies) if replies[0].number().is_some() => Ok(()),
        outcome => Err(format!("{outcome:?}")),
    };
    cluster.report.until("the user is deleted", BOUND, Duration::from_millis(100), delete).await;
    cluster.world.sleep(REVOCATION_MAX).await;

    let is_served = is_served(&client, node, &user).await;
    client.require(!is_served, || format!("{} still serves the deleted user", node.name));
}

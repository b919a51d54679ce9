//! Damage that a cluster cannot repair by simply copying a group from its leader.

use super::ballast::{client_of, flush, random_text};
use super::damage::{DAMAGE, OWN_FILES, files_in};
use super::processes::shut_down;
use super::targets::Reservation;
use crate::checks::health::{await_clean, await_whole};
use crate::clients::{Client, words};
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use crate::node::Node;
use fastrand::Rng;
use std::fs;
use std::time::Duration;

/// These keys lie in different shards, of 8 and of 16.
const KEYS: [&str; 3] = ["{b}marker", "{c}marker", "{a}marker"];

/// Writes a value to each key by which its table can be found.
async fn write_markers(client: &mut Client<'_>) -> [String; 3] {
    let markers = KEYS.map(|_| random_text(&mut client.rng, 40));
    for (key, marker) in KEYS.iter().zip(&markers) {
        client.retry(&[words!["SET", key, marker]]).await;
    }
    await_whole(client.cluster).await;
    flush(client).await;
    markers
}

/// Stops all nodes, flips a bit in one marker on each of the given ones, and starts them.
async fn damage(cluster: &Cluster, flips: &[(&Node, &String)]) {
    let members = cluster.members();
    let _reserved = Reservation::of(&members);
    cluster.expectations.allow_errors(None, DAMAGE);
    for node in &members {
        shut_down(cluster, node).await;
    }
    for (node, marker) in flips {
        for table in files_in(&node.synced_data().join("tables")) {
            let mut bytes = fs::read(&table).expect(OWN_FILES);
            if let Some(at) = bytes.windows(marker.len()).position(|window| window == marker.as_bytes()) {
                bytes[at] ^= 1;
                fs::write(&table, bytes).expect(OWN_FILES);
                cluster.report.note(&format!("flip a bit of {} in {:?}", node.name, table.file_name()));
                cluster.report.reach("marker damaged");
            }
        }
    }
    members.iter().for_each(|node| cluster.start(node));
}

/// Requires that all markers can be read, and that this lasts while the nodes find and repair the damage.
async fn await_markers(cluster: &Cluster, client: &mut Client<'_>, markers: &[String; 3]) {
    client.tolerated = &["ERR storage"];
    let reads = KEYS.map(|key| words!["GET", key]);
    for _ in 0..4 {
        let found = cluster.world.timeout(BOUND, client.retry_all(&reads)).await.unwrap_or_default();
        let is_right =
            found.iter().map(|reply| reply.text()).eq(markers.iter().map(|marker| Some(marker.as_str())));
        client.require(is_right, || format!("the damaged keys are {found:?}"));
        cluster.world.sleep(Duration::from_secs(3)).await;
    }
}

pub(super) async fn damaged_leader(cluster: &Cluster, mut rng: Rng) {
    let mut client = client_of(cluster, "repair");
    let markers = write_markers(&mut client).await;
    let nodes = rng.sample(&cluster.members(), usize::MAX);
    for node in &nodes[1..] {
        nodes[0].request("POST", &format!("/v1/cluster/nodes/{}/drain", node.name)).await;
    }
    cluster.world.sleep(Duration::from_secs(3)).await;
    let _impaired = cluster.expectations.impair(&nodes);
    damage(cluster, &[(nodes[0], &markers[0])]).await;
    await_markers(cluster, &mut client, &markers).await;
    for node in &nodes[1..] {
        nodes[0].request("DELETE", &format!("/v1/cluster/nodes/{}/drain", node.name)).await;
    }
    await_whole(cluster).await;
    await_clean(cluster).await;
}

pub(super) async fn flips_everywhere(cluster: &Cluster, mut rng: Rng) {
    let mut client = client_of(cluster, "repair");
    let markers = write_markers(&mut client).await;
    let nodes = rng.sample(&cluster.members(), usize::MAX);
    let _impaired = cluster.expectations.impair(&nodes);
    damage(cluster, &Vec::from_iter(nodes.iter().copied().zip(&markers))).await;
    await_markers(cluster, &mut client, &markers).await;
    await_clean(cluster).await;
    await_whole(cluster).await;
}

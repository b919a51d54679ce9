//! Makes assertions fail, to check what they stop. No process may end.

use super::ballast::client_of;
use super::targets::victims;
use crate::checks::health::rows;
use crate::checks::liveness::await_service;
use crate::clients::resp::Reply;
use crate::clients::{transaction, words};
use crate::cluster::{BOUND, Cluster};
use crate::dice::Dice;
use crate::node::{Node, names};
use fastrand::Rng;
use std::time::Duration;

const INCREMENT_BOTH: &str = "for _, key in ipairs(KEYS) do pcall(redis.pcall, 'INCR', key) end return 1";

fn set_panics(nodes: &[&Node], panics: Option<(&str, f64)>) {
    for node in nodes {
        node.machine.change(|conditions| {
            conditions.panics = panics.map(|(place, probability)| (place.to_owned(), probability));
        });
    }
}

pub(super) async fn failed_replica(cluster: &Cluster, mut rng: Rng) {
    let nodes = victims(cluster, &mut rng).await;
    let _impaired = cluster.expectations.impair(&nodes);
    let probability = rng.pick(&[0.02, 0.2, 1.0]);
    cluster.report.note(&format!("the replicas of {} fail with probability {probability}", names(&nodes)));

    set_panics(&nodes, Some(("replica", probability)));
    cluster.world.sleep(rng.seconds(0.5, 2.0)).await;
    if nodes.len() == 1 {
        // Even the node of the failing replicas must go on serving its clients.
        await_service(cluster, &nodes).await;
    }
    set_panics(&nodes, None);

    if !cluster.report.reached.borrow().contains("event assertion_failed") {
        return cluster.report.note_miss("no replica has failed");
    }
    let is_reported = async || match cluster.report.reached.borrow().contains("event replica_failed") {
        true => Ok(()),
        false => Err("no node has logged it".to_owned()),
    };
    let interval = Duration::from_millis(500);
    cluster.report.until("replica_failed is listed", BOUND, interval, is_reported).await;
    for node in nodes {
        cluster
            .report
            .until("the replicas are open again", BOUND, interval, async || check_open(node).await)
            .await;
    }
}

/// Fails unless a node has a running replica of each shard that is placed on it.
async fn check_open(node: &Node) -> Result<(), String> {
    let view = node.get("/v1/cluster").await?;
    for shard in rows(&view["shards"]) {
        let is_member = rows(&shard["members"]).any(|name| *name == node.name);
        if is_member && (shard["here"].is_null() || shard["here"]["role"] == "halted") {
            return Err(format!("{} has {shard}", node.name));
        }
    }
    Ok(())
}

/// Increments two counters together. Both must end at the number of requests that had no error.
pub(super) async fn failed_evaluation(cluster: &Cluster, mut rng: Rng) {
    let nodes = cluster.members();
    let mut client = client_of(cluster, "failed-evaluation");
    client.tolerated = &["ERR internal error", "EXECABORT"];

    // The first pair is in one group, and the second is in two if there are several.
    for keys in [["{failing}:1", "{failing}:2"], ["failing:{a}", "failing:{b}"]] {
        client.retry(&[words!["MSET", keys[0], 0, keys[1], 0]]).await;

        set_panics(&nodes, Some(("evaluation", 0.2)));
        let mut successes = 0;
        for _ in 0..30 {
            let request = match rng.bool() {
                true => transaction(keys.iter().map(|key| ("0", words!["INCR", key]))),
                false => vec![words!["EVAL", INCREMENT_BOTH, 2, keys[0], keys[1]]],
            };
            successes += usize::from(client.succeed(&request).await.is_some());
        }
        set_panics(&nodes, None);

        let counts = client.retry(&[words!["MGET", keys[0], keys[1]]]).await;
        let expected = Reply::from_iter([successes.to_string(), successes.to_string()]);
        client
            .require(counts == expected, || format!("{keys:?} are {counts:?} after {successes} increments"));
    }
}

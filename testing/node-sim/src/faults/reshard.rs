//! Changes the number of shards of database 0 under the workloads, by a switch to a standby in the same cluster.

use super::operations::upgrade;
use crate::checks::health::await_whole;
use crate::clients::resp::{Command, Reply};
use crate::clients::{Client, run_of_sets, words};
use crate::cluster::{BOUND, Cluster};
use crate::concurrency::all;
use crate::dice::Dice;
use fastrand::Rng;
use futures::future::join;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

const RESTING_KEYS: usize = 60;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Each reading of the clock takes simulated time, so that the switch can happen in the middle of the script.
const COUNT: &str = "local found = 0 for _, key in ipairs(KEYS) do found = found + redis.call('EXISTS', key) \
    for _ = 1, ARGV[1] do os.clock() end end return found";

pub(super) async fn reshard(cluster: &Cluster, mut rng: Rng) {
    if cluster.is_upgrading.get() {
        upgrade(cluster, rng.fork()).await;
    }
    cluster.expectations.resharding_until.set(Duration::MAX);
    let copy = format!("reshard-{}", rng.u32(..));
    let mut client = Client::new(cluster, &copy, "0");
    client.workload = "reshard";

    // Nothing changes these keys, so every read must find them.
    let keys: Vec<_> = (0..RESTING_KEYS).map(|number| format!("{copy}:{number}")).collect();
    let pairs = keys.iter().flat_map(|key| words![key, "resting"]);
    client.retry(&[words!["MSET"].into_iter().chain(pairs).collect()]).await;

    cluster.wanted_groups.set(None);
    let shards = rng.pick(&[8, 12, 24]);
    client
        .retry(&[words!["NAMESPACE", "CREATE", copy, "shards", shards, "groups", cluster.setup.groups]])
        .await;
    client.retry(&[words!["STANDBY", "ADD", copy]]).await;
    follow(client.companion(), &copy, &keys[0]).await;

    let mut scanner = client.companion();
    scanner.only_node = Some(scanner.any_node());
    let first_page = scanner.retry(&[words!["SCAN", 0, "COUNT", RESTING_KEYS / 2]]).await;

    let is_switching = Cell::new(true);
    let readers: Vec<_> =
        [false, true].map(|by_script| read(client.companion(), &keys, by_script, &is_switching)).into();
    let switch = async {
        switch(client.companion(), &copy).await;
        is_switching.set(false);
    };
    join(all(readers), switch).await;
    finish_scan(&mut scanner, first_page, &keys).await;

    client.retry(&[words!["NAMESPACE", "SET", 0, "history", "off"]]).await;
    await_whole(cluster).await;
    cluster.expectations.resharding_until.set(cluster.world.now());
}

/// Makes `copy` a standby of database 0. It must never show a part of its source, or accept a write.
async fn follow(mut client: Client<'_>, copy: &str, key: &str) {
    copy.clone_into(&mut client.namespace);
    client.tolerated = &["LOADING", "READONLY"];
    // The other nodes learn of the role a moment later.
    client.only_node = Some(client.any_node());
    client.retry(&[words!["STANDBY", "FOLLOW", 0]]).await;

    let cluster = client.cluster;
    let has_loaded =
        async || client.succeed(&[words!["GET", key]]).await.ok_or_else(|| "it is not readable".to_owned());
    let replies = cluster.report.until("the standby has its copy", BOUND, RETRY_PAUSE, has_loaded).await;
    client.require(replies == ["resting".into()], || format!("the standby has {replies:?} for {key}"));

    let replies = client.attempt(&run_of_sets(key, "written")).await.unwrap_or_default();
    client
        .require(replies.iter().all(Reply::is_error), || format!("the standby accepts writes: {replies:?}"));
}

/// Exchanges database 0 and its standby, and drops the former data.
async fn switch(mut client: Client<'_>, copy: &str) {
    // Each step is refused until the one before it has taken effect.
    client.tolerated = &["ERR", "TRYAGAIN"];
    client.only_node = Some(client.any_node());
    insist(&mut client, words!["STANDBY", "SWITCH", copy], |reply| !reply.is_error()).await;
    insist(&mut client, words!["STANDBY", "STATUS"], |reply| reply.field("role").text() == Some("primary"))
        .await;
    insist(&mut client, words!["STANDBY", "REMOVE", copy], |reply| !reply.is_error()).await;
    insist(&mut client, words!["NAMESPACE", "DROP", copy], |reply| !reply.is_error()).await;
}

/// Repeats a command until `is_done` accepts its reply.
async fn insist(client: &mut Client<'_>, command: Command, is_done: fn(&Reply) -> bool) {
    let report = &client.cluster.report;
    let attempt = async || match client.attempt(std::slice::from_ref(&command)).await {
        Some(replies) if is_done(&replies[0]) => Ok(()),
        other => Err(format!("{other:?}")),
    };
    report.until(&format!("{command:?} succeeds"), BOUND, RETRY_PAUSE, attempt).await;
}

async fn read(mut client: Client<'_>, keys: &[String], by_script: bool, is_switching: &Cell<bool>) {
    while is_switching.get() {
        let (command, expected) = match by_script {
            true => (
                [words!["EVAL_RO", COUNT, keys.len()], keys.to_vec(), words![100]].concat(),
                keys.len().into(),
            ),
            false => (words!["GET", client.rng.pick(keys)], Reply::from("resting")),
        };
        if let Some(replies) = client.succeed(&[command]).await {
            client.require(replies[0] == expected, || {
                format!("a read of unchanged keys returned {replies:?} instead of {expected:?}")
            });
        }
        client.sleep(Duration::from_millis(5)).await;
    }
}

/// Continues a scan from before the switch. It must return all keys.
async fn finish_scan(client: &mut Client<'_>, mut page: Reply, keys: &[String]) {
    let mut missing: BTreeSet<String> = keys.iter().cloned().collect();
    loop {
        for key in page.item(1).texts() {
            missing.remove(&key);
        }
        let Some(cursor) = page.item(0).text().filter(|cursor| *cursor != "0") else { break };
        let Some(mut replies) = client.succeed(&[words!["SCAN", cursor, "COUNT", 500]]).await else { return };
        page = replies.remove(0);
    }
    client.require(missing.is_empty(), || format!("a SCAN across the switch has missed {missing:?}"));
}

//! The safeguards of maintenance, in clusters of real processes whose data is in available namespaces.

mod promises;
mod replication;

use crate::administration::{get, kvorum, wait_healthy};
use crate::backup::{backup, restore, succeeded};
use crate::cluster::{Cluster, wait_formed};
use crate::process::{Client, Node, Reply, encode};
use kvorum_testkit::{sized, until};
use serde_json::Value;

/// In the whole form, so many keys that a node takes several seconds to fetch them.
fn key_count() -> usize {
    sized(1_000, 12_000)
}

const PIPELINE: usize = 100;

fn select(node: &Node, namespace: &str) -> Client {
    let mut client = node.connect();
    assert_eq!(client.call(&["SELECT", namespace]), Reply::ok());
    client
}

/// Sends `command` for each of the first `keys` keys, and repeats a pipeline until none of its replies is an error.
fn for_all_keys(client: &mut Client, keys: usize, command: &[&str], expected: &Reply) {
    for first in (0..keys).step_by(PIPELINE) {
        let request = |number| encode(&[&[command[0], &format!("key:{number}")], &command[1..]].concat());
        let pipeline: Vec<u8> = (first..first + PIPELINE).flat_map(request).collect();
        until("a pipeline succeeds", || {
            client.send(&pipeline).expect("a connection");
            let replies: Vec<Reply> = (0..PIPELINE).map(|_| client.read().expect("a reply")).collect();
            let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
            assert!(
                replies.iter().all(|reply| reply == expected || is_error(reply)),
                "keys from {first}: {replies:?}"
            );
            !replies.iter().any(is_error)
        });
    }
}

fn fill(node: &Node, namespace: &str, keys: usize) {
    if namespace != "entity" {
        assert_eq!(
            node.connect().call(&["NAMESPACE", "CREATE", namespace, "mode", "available"]),
            Reply::ok()
        );
    }
    for_all_keys(&mut select(node, namespace), keys, &["SET", "value"], &Reply::ok());
}

fn assert_has_all(node: &Node, namespace: &str, keys: usize) {
    for_all_keys(&mut select(node, namespace), keys, &["GET"], &Reply::bulk("value"));
}

/// Counts the entries of the namespace `entity` in the node's own store.
fn stored_entities(node: &Node) -> usize {
    node.http("GET /v0/entities?start=key", b"").chunks().len()
}

/// Starts a node with an empty disk in place of `nodes[number]`.
fn replace(cluster: &Cluster, nodes: &mut Vec<Node>, number: usize) {
    nodes.remove(number).kill();
    std::fs::remove_dir_all(cluster.data(number)).expect("its data");
    nodes.insert(number, cluster.join(number, (number + 1) % cluster.peers.len()));
}

fn assert_backup_has_all(cluster: &Cluster, node: &Node, namespace: &str, keys: usize) {
    let (copy, data) = (cluster.data(98), cluster.data(99));
    until("a backup succeeds", || backup(node, &copy, &[]).status.success());
    succeeded(&restore(&copy, &data));
    assert_has_all(&Node::start(&data, &[]), namespace, keys);
}

/// Regression test: readiness and `may-stop` counted only strong groups, so this procedure of the manual lost most
/// keys of an available namespace.
#[test]
fn replacing_all_nodes_in_turn_loses_no_key() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    fill(&nodes[0], "carts", key_count());
    for number in 0..3 {
        kvorum(&nodes[number], &format!("cluster may-stop n{number} --wait 180")).expect("it may stop");
        replace(&cluster, &mut nodes, number);
        until("it is ready", || nodes[number].http("GET /readyz", b"").status == 200);
    }
    assert_has_all(&nodes[0], "carts", key_count());
}

/// Regression test: each of these reported that all was well while a replaced node still lacked entries.
#[test]
fn no_safeguard_gives_the_all_clear_while_a_node_lacks_entries() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    fill(&nodes[0], "entity", key_count());
    let old = get(&nodes[0], "/v1/cluster")["me"].clone();
    replace(&cluster, &mut nodes, 0);
    for node in &nodes {
        let has_new =
            |rows: &Vec<serde_json::Value>| rows.len() == 3 && rows.iter().all(|row| row["id"] != old);
        until("it has joined", || get(node, "/v1/cluster")["nodes"].as_array().is_some_and(has_new));
    }
    let has_no_problem = |node| get(node, "/v1/status")["problems"].as_array().is_some_and(Vec::is_empty);
    let safeguards: [(&str, &(dyn Fn() -> bool + Sync)); 6] = [
        ("readiness", &|| nodes[0].http("GET /readyz", b"").status == 200),
        ("its own status", &|| has_no_problem(&nodes[0])),
        ("the status of another node", &|| has_no_problem(&nodes[1])),
        ("may-stop", &|| kvorum(&nodes[1], "cluster may-stop n1").is_ok()),
        ("a drain", &|| {
            kvorum(&nodes[2], "cluster drain n2").is_ok_and(|text| !text.contains("may not stop"))
        }),
        ("verify", &|| kvorum(&nodes[0], "cluster verify").is_ok()),
    ];
    let early: Vec<_> = std::thread::scope(|scope| {
        let new = &nodes[0];
        let watch = |(name, is_clear): (&'static str, &(dyn Fn() -> bool + Sync))| {
            until(name, is_clear);
            Some((name, stored_entities(new))).filter(|(_, stored)| *stored < key_count())
        };
        let watchers = safeguards.map(|safeguard| scope.spawn(move || watch(safeguard)));
        assert_backup_has_all(&cluster, new, "entity", key_count());
        watchers.into_iter().filter_map(|watcher| watcher.join().expect("a watcher")).collect()
    });
    assert_eq!(early, []);
}

#[test]
fn a_node_that_is_removed_while_another_is_replaced_takes_no_key_with_it() {
    let cluster = Cluster::new(4);
    let mut nodes = cluster.start_all();
    fill(&nodes[0], "carts", key_count());
    replace(&cluster, &mut nodes, 0);
    until("the removal completes", || kvorum(&nodes[1], "cluster remove n3").is_ok());
    nodes.truncate(3);
    kvorum(&nodes[1], "cluster may-stop n1 --wait 180").expect("it may stop");
    replace(&cluster, &mut nodes, 1);
    until("it is ready", || nodes[1].http("GET /readyz", b"").status == 200);
    assert_has_all(&nodes[2], "carts", key_count());
}

/// Returns whether a node sees all groups with a leader, and with one member in each zone.
fn is_led_in_three_zones(node: &Node) -> bool {
    let view = get(node, "/v1/cluster");
    let rows = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let zone_of = |name: &Value| {
        let row = rows(&view["nodes"]).into_iter().find(|row| row["name"] == *name)?;
        row["zone"].as_str().map(str::to_owned)
    };

    rows(&view["groups"]).iter().all(|group| {
        let mut zones: Vec<_> = rows(&group["members"]).iter().filter_map(zone_of).collect();
        zones.sort();
        group["led"] == true && zones == ["a", "b", "c"]
    })
}

/// Regression test: available namespaces ignored zones, so the loss of one left many keys without a quorum.
#[test]
fn all_keys_survive_the_loss_of_a_zone_once_the_nodes_have_zones() {
    const FEW: usize = 1000;
    let cluster = Cluster::new(6);
    let nodes = cluster.start_all();
    fill(&nodes[0], "carts", FEW);
    wait_healthy(&nodes);
    nodes.into_iter().for_each(Node::kill);

    // The map gets the zones in the same way when a cluster of release 0.3.0 has been migrated.
    let start = |number: usize| {
        let zone = ["a", "b", "c"][number / 2];
        cluster.start_with(number, &["--peers", &cluster.list(), "--zone", zone])
    };
    let mut nodes: Vec<Node> = (0..6).map(start).collect();
    wait_formed(&nodes);
    // The backup also needs database 0. Until its move has ended, it depends on its former members too.
    until("database 0 is led in three zones", || nodes.iter().all(is_led_in_three_zones));
    wait_healthy(&nodes);
    nodes.split_off(4).into_iter().for_each(Node::kill);
    assert_has_all(&nodes[0], "carts", FEW);
    until("all keys are counted", || select(&nodes[1], "carts").call(&["DBSIZE"]) == Reply::Integer(1000));
    assert_backup_has_all(&cluster, &nodes[2], "carts", FEW);
}

/// Regression test: each node assumed that all store equal shares, so the only node of a zone overestimated the
/// namespace and refused writes below its `max-size`.
#[test]
fn no_node_overestimates_a_namespace_if_the_zones_are_unequal() {
    let cluster = Cluster::new(3);
    let start = |(number, zone)| cluster.start_with(number, &["--peers", &cluster.list(), "--zone", zone]);
    let nodes: Vec<Node> = ["a", "b", "b"].into_iter().enumerate().map(start).collect();
    wait_formed(&nodes);

    let settings = "mode=available replication=2 max-size=1GiB";
    kvorum(&nodes[0], &format!("namespace create carts {settings}")).expect("a namespace");
    let value = "v".repeat(4000);
    for_all_keys(&mut select(&nodes[0], "carts"), 4 * PIPELINE, &["SET", &value], &Reply::ok());

    until("the first node measures one copy, and the others no more", || {
        // The only node of its zone stores every key.
        let copy_bytes = metric_of_carts(&nodes[0], "bytes");
        let tolerated = copy_bytes / 2..copy_bytes;
        metric_of_carts(&nodes[0], "used_bytes") == copy_bytes
            && nodes[1..].iter().all(|node| tolerated.contains(&metric_of_carts(node, "used_bytes")))
    });
}

/// Regression test: a node took the new factor for all entries, and so measured three times their size.
#[test]
fn lowering_the_replication_does_not_fill_a_namespace() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    wait_formed(&nodes);

    kvorum(&nodes[0], "namespace create carts mode=available").expect("a namespace");
    let value = "v".repeat(4000);
    for_all_keys(&mut select(&nodes[0], "carts"), 4 * PIPELINE, &["SET", &value], &Reply::ok());

    // Only a namespace with a limit is measured, so no measurement is from before this change.
    kvorum(&nodes[0], "namespace set carts replication=1 max-size=1GiB").expect("a change");
    until("each node measures one copy", || {
        let is_exact = |node| metric_of_carts(node, "used_bytes") == metric_of_carts(node, "bytes");
        nodes.iter().all(|node| metric_of_carts(node, "bytes") > 0 && is_exact(node))
    });
}

/// Regression test: all keys had the same weight, so many small ones with one copy multiplied the size of the large ones.
#[test]
fn small_keys_with_fewer_copies_do_not_fill_a_namespace() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    wait_formed(&nodes);

    kvorum(&nodes[0], "namespace create carts mode=available").expect("a namespace");
    let mut client = select(&nodes[0], "carts");
    let value = "v".repeat(20_000);
    for number in 0..100 {
        assert_eq!(client.call(&["SET", &format!("large{number}"), &value]), Reply::ok());
    }

    kvorum(&nodes[0], "namespace set carts replication=1").expect("a change");
    // Until the change is complete, new keys still get three copies.
    until("the change is complete", || kvorum(&nodes[0], "cluster verify").is_ok());
    for_all_keys(&mut client, 4 * PIPELINE, &["SET", "v"], &Reply::ok());
    kvorum(&nodes[0], "namespace set carts max-size=1GiB").expect("a change");
    for node in &nodes {
        until("the node has measured", || metric_of_carts(node, "used_bytes") > 0);
        assert!(metric_of_carts(node, "used_bytes") < metric_of_carts(node, "bytes") * 5 / 4);
    }
}

fn metric_of_carts(node: &Node, name: &str) -> u64 {
    let metrics = node.http("GET /metrics", b"").text();
    let prefix = format!("kvorum_namespace_{name}{{namespace=\"carts\"}} ");
    metrics.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok()).unwrap_or(0)
}

/// Regression test: a cluster named the request id that it had generated as the reason.
#[test]
fn a_blocking_pop_is_refused_because_it_needs_a_strong_namespace() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    wait_formed(&nodes);

    let mut client = nodes[0].connect();
    assert_eq!(client.call(&["SELECT", "entity"]), Reply::ok());
    assert_eq!(client.call(&["BLPOP", "queue", "1"]), Reply::Error("ERR needs a strong namespace".into()));
}

/// Regression test: after a start, background work treated a namespace as one without siblings until its first request.
/// The digests of that time stayed in the cache, so equal replicas differed.
#[test]
fn replicas_with_siblings_are_equal_after_a_restart() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    let create = ["NAMESPACE", "CREATE", "carts", "mode", "available", "conflicts", "keep"];
    assert_eq!(nodes[0].connect().call(&create), Reply::ok());
    for_all_keys(&mut select(&nodes[0], "carts"), PIPELINE, &["SET", "value"], &Reply::ok());
    until("the replicas are equal", || kvorum(&nodes[0], "cluster verify").is_ok());

    nodes.drain(..).for_each(Node::kill);
    let nodes = cluster.start_all();
    until("the replicas have been compared", || {
        let Err(report) = kvorum(&nodes[0], "cluster verify") else { return true };
        assert!(!report.contains("the replicas of"), "{report}");
        false
    });
}

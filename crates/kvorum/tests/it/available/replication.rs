//! Changes of the replication factor of an available namespace.

use super::{PIPELINE, assert_has_all, fill, for_all_keys, select, stored_entities};
use crate::administration::{kvorum, problem, stop};
use crate::cluster::{Cluster, wait_formed};
use crate::process::{Node, Reply};
use kvorum_testkit::until;

fn set_replication(node: &Node, factor: u8) {
    until("the factor is set", || {
        kvorum(node, &format!("namespace set entity replication={factor}")).is_ok()
    });
}

fn wait_verified(node: &Node) {
    until("the replicas are equal", || kvorum(node, "cluster verify").is_ok());
}

/// Checks that each key has its value or cannot be read, but is never reported as absent.
fn assert_none_is_absent(node: &Node, namespace: &str) {
    let mut client = select(node, namespace);
    let requests =
        (0..PIPELINE).flat_map(|number| crate::process::encode(&["GET", &format!("key:{number}")]));
    client.send(&requests.collect::<Vec<u8>>()).expect("a connection");

    for _ in 0..PIPELINE {
        let reply = client.read().expect("a reply");
        assert!(reply == Reply::bulk("value") || matches!(reply, Reply::Error(_)), "{reply:?}");
    }
}

/// Regression test: the entries kept their one copy, so two of three replicas reported them as absent, while
/// `cluster verify` and `may-stop` saw no problem.
#[test]
fn raising_the_factor_copies_the_entries_first() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    kvorum(&nodes[0], "namespace create single mode=available replication=1").expect("a namespace");
    for_all_keys(&mut select(&nodes[0], "single"), PIPELINE, &["SET", "value"], &Reply::ok());

    // The change cannot end without the node that has the only copy of some keys.
    stop(nodes.remove(2));
    until("the factor is set", || kvorum(&nodes[0], "namespace set single replication=3").is_ok());
    assert_none_is_absent(&nodes[0], "single");
    assert!(matches!(select(&nodes[0], "single").call(&["DBSIZE"]), Reply::Error(_)));
    until("the status names the node", || {
        problem(&nodes[0], "entries_missing").is_some_and(|problem| problem.to_string().contains("start n2"))
    });

    nodes.push(cluster.start(2));
    assert_has_all(&nodes[1], "single", PIPELINE);
    until("a node may stop", || kvorum(&nodes[0], "cluster may-stop n0").is_ok());
    nodes.remove(0).kill();
    assert_has_all(&nodes[1], "single", PIPELINE);
}

/// Regression test: the one remaining replica of a key could be the one that had missed its write.
#[test]
fn lowering_the_factor_hides_no_write() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    stop(nodes.remove(2));
    fill(&nodes[0], "entity", PIPELINE);
    set_replication(&nodes[0], 1);

    // The node that has the hints is gone when the other one returns.
    stop(nodes.remove(0));
    nodes.push(cluster.start(2));
    assert_none_is_absent(&nodes[0], "entity");

    nodes.insert(0, cluster.start(0));
    wait_verified(&nodes[0]);
    assert_has_all(&nodes[0], "entity", PIPELINE);
}

#[test]
fn a_factor_that_was_raised_on_a_standalone_node_holds_once_others_join() {
    let cluster = Cluster::new(3);
    let standalone = Node::start(&cluster.data(0), &[]);
    set_replication(&standalone, 1);
    fill(&standalone, "entity", PIPELINE);
    set_replication(&standalone, 3);
    stop(standalone);

    let nodes = [cluster.start_with(0, &[]), cluster.join(1, 0), cluster.join(2, 0)];
    wait_formed(&nodes);
    wait_verified(&nodes[0]);
    assert_eq!(nodes.each_ref().map(stored_entities), [PIPELINE; 3]);
}

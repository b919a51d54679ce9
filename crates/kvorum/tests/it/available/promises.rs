//! An available namespace refuses the promises that it cannot keep, and counts only the copies that it has.

use super::select;
use crate::administration::{get, kvorum};
use crate::cluster::{Cluster, wait_formed};
use crate::process::{Node, Reply, http};
use kvorum_testkit::until;

/// Regression test: two concurrent writes with the same condition could both succeed, and one was lost.
#[test]
fn conditions_are_refused_unless_the_loser_is_kept() {
    let cluster = Cluster::new(2);
    for node in [Node::start(&cluster.data(1), &[]), cluster.start_with(0, &[])] {
        let mut client = select(&node, "entity");
        until("a write succeeds", || client.call(&["SET", "k", "first"]) == Reply::ok());

        let commands: [&[&str]; 3] = [
            &["SET", "new", "v", "IFVERSION", "0"],
            &["SETV", "new", "v", "IFVERSION", "0"],
            &["DELEX", "new", "IFVERSION", "0"],
        ];
        for command in commands {
            let reply = client.call(command);
            assert!(matches!(&reply, Reply::Error(text) if text.ends_with("conflicts keep")), "{reply:?}");
        }

        for method in ["PUT", "DELETE"] {
            for condition in ["If-Match: *", "If-Match: \"1\", \"2\"", "If-None-Match: *"] {
                let answer = http(node.http, &format!("{method} /v1/ns/entity/keys/k"), &[condition], b"");
                assert_eq!(answer.status, 400, "{method} with {condition}");
            }
        }
        assert_eq!(client.call(&["GET", "k"]), Reply::bulk("first"));

        kvorum(&node, "namespace set entity conflicts=keep").expect("a change");
        assert_eq!(client.call(commands[0]), Reply::ok());
    }
}

/// Regression test: `/v0/entity`, `/set`, `/del` and others ignored `If-Match`.
#[test]
fn no_route_ignores_the_condition_of_a_write() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start(folder.path(), &[]);

    let document = get(&node, "/v1/openapi.json");
    for (pattern, methods) in document["paths"].as_object().expect("paths") {
        let path = pattern.replace("{namespace}", "0").replace(['{', '}'], "");
        for method in ["put", "post", "delete"].into_iter().filter(|method| methods.get(method).is_some()) {
            let request = format!("{} {path}", method.to_uppercase());
            let answer =
                http(node.http, &request, &["If-Match: \"1\"", "Content-Type: application/json"], b"{}");

            let is_refused = answer.status == 400 && answer.text().contains("cannot honour if-match");
            assert!(is_refused || answer.status == 412, "{request}: {} {}", answer.status, answer.text());
        }
    }
}

/// Regression test: `WAIT` counted the reachable nodes.
#[test]
fn wait_counts_the_copies_that_exist() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    kvorum(&nodes[0], "namespace create single mode=available replication=1").expect("a namespace");
    kvorum(&nodes[0], "namespace create quick mode=available durability=written").expect("a namespace");
    let write = |node: &Node, namespace| {
        let mut client = select(node, namespace);
        until("a write succeeds", || client.call(&["SET", "k", "v"]) == Reply::ok());
        client
    };

    assert_eq!(write(&nodes[0], "single").call(&["WAIT", "2", "100"]), Reply::Integer(0));
    assert_eq!(write(&nodes[0], "entity").call(&["WAIT", "2", "0"]), Reply::Integer(2));
    assert!(matches!(write(&nodes[0], "quick").call(&["WAITAOF", "1", "1", "0"]), Reply::Error(_)));

    nodes.remove(2).kill();
    let mut client = write(&nodes[0], "entity");
    assert_eq!(client.call(&["WAIT", "2", "100"]), Reply::Integer(1));

    nodes.push(cluster.start(2));
    assert_eq!(client.call(&["WAIT", "2", "0"]), Reply::Integer(2), "the hint has been delivered");
}

/// Regression test: replicas with a weaker default counted for `WAITAOF`, and lost the writes when they were killed.
#[test]
fn a_synced_write_is_synced_at_replicas_with_a_weaker_default() {
    let cluster = Cluster::new(3);
    let start_weak =
        |number| cluster.start_with(number, &["--peers", &cluster.list(), "--durability", "buffered"]);
    let nodes = [cluster.start(0), start_weak(1), start_weak(2)];
    wait_formed(&nodes);

    let mut client = select(&nodes[0], "entity");
    let keys: Vec<_> = (0..20).map(|number| format!("k{number}")).collect();
    for key in &keys {
        until("a write succeeds", || client.call(&["SET", key, "v"]) == Reply::ok());
    }
    assert_eq!(
        client.call(&["WAITAOF", "1", "2", "0"]),
        Reply::Array(vec![Reply::Integer(1), Reply::Integer(2)])
    );
    nodes.into_iter().rev().for_each(Node::kill);

    let nodes = [start_weak(1), start_weak(2)];
    let mut client = select(&nodes[0], "entity");
    for key in &keys {
        until("a read succeeds", || !matches!(client.call(&["GET", key]), Reply::Error(_)));
        assert_eq!(client.call(&["GET", key]), Reply::bulk("v"), "{key}");
    }
}

//! How a strong namespace begins: above the versions of its predecessor, and on nodes that are running.

use crate::administration::{kvorum, wait_healthy};
use crate::cluster::{Cluster, call_with_retry, wait_formed};
use crate::process::{Client, Node, Reply};
use kvorum_testkit::{until, until_some};

/// Writes the key `k` of a namespace, and returns its version.
fn write(client: &mut Client, name: &str) -> u64 {
    assert_eq!(call_with_retry(client, &["SELECT", name]), Reply::ok());
    until_some("a write succeeds", || match client.call(&["SETV", "k", "v"]) {
        Reply::Bulk(version) => String::from_utf8(version).ok()?.parse().ok(),
        _ => None,
    })
}

/// Drops a namespace and creates it again. A numbered database is recreated by itself.
fn recreate(client: &mut Client, name: &str) {
    assert_eq!(call_with_retry(client, &["NAMESPACE", "DROP", name]), Reply::ok());
    if name != "1" {
        assert_eq!(call_with_retry(client, &["NAMESPACE", "CREATE", name]), Reply::ok());
    }
}

fn assert_versions_keep_rising(node: &Node) {
    let mut client = node.connect();
    kvorum(node, "namespace create orders").expect("a namespace");

    for name in ["orders", "1", "orders", "1"] {
        let old = write(&mut client, name);
        let mut watcher = node.connect();
        assert_eq!(watcher.call(&["SELECT", name]), Reply::ok());
        assert_eq!(call_with_retry(&mut watcher, &["WATCH", "k"]), Reply::ok());

        recreate(&mut client, name);
        let new = write(&mut client, name);
        assert!(new > old, "{name}: {new} after {old}");
        let stale = client.call(&["SET", "k", "stale", "IFVERSION", &old.to_string()]);
        assert_eq!(stale, Reply::Error(format!("CONFLICT {new}")));

        for command in [&["MULTI"][..], &["SET", "k", "stale"], &["EXEC"]] {
            watcher.call(command);
        }
        assert_eq!(call_with_retry(&mut client, &["GET", "k"]), Reply::bulk("v"), "{name}");
    }
}

/// Regression test: the epoch began again, so a stale `IFVERSION` overwrote another value.
#[test]
fn versions_keep_rising_when_a_standalone_node_recreates_a_namespace() {
    let folder = tempfile::tempdir().expect("a folder");
    assert_versions_keep_rising(&Node::start(folder.path(), &[]));
}

#[test]
fn versions_keep_rising_when_a_cluster_recreates_a_namespace() {
    let cluster = Cluster::new(3);
    assert_versions_keep_rising(&cluster.start_all()[0]);
}

#[test]
fn versions_keep_rising_when_a_second_node_joins_between_drop_and_creation() {
    let cluster = Cluster::new(2);
    let first = cluster.start_with(0, &[]);
    until("the node is ready", || first.http("GET /readyz", b"").status == 200);
    assert_versions_keep_rising(&first);

    let mut client = first.connect();
    let old = write(&mut client, "orders");
    assert_eq!(client.call(&["NAMESPACE", "DROP", "orders"]), Reply::ok());

    let nodes = [first, cluster.join(1, 0)];
    wait_formed(&nodes);
    kvorum(&nodes[1], "namespace create orders").expect("a namespace");
    assert!(write(&mut nodes[1].connect(), "orders") > old);
}

/// Regression test: a group that was placed on both of them had no leader until they returned.
#[test]
fn databases_that_are_first_used_just_after_two_nodes_have_died_get_leaders() {
    let cluster = Cluster::new(5);
    let mut nodes = cluster.start_all();
    wait_healthy(&nodes);
    nodes.drain(3..).for_each(Node::kill);

    std::thread::scope(|scope| {
        for database in 1..16 {
            let mut client = nodes[0].connect();
            scope.spawn(move || write(&mut client, &database.to_string()));
        }
    });
}

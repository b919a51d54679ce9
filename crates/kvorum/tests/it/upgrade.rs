//! The cluster version: what waits for it, and how an operator raises it. `scripts/ci/upgrade` does the same
//! with a real build of release 0.5.0.

use crate::administration::{get, kvorum};
use crate::backup::{backup, restore, succeeded};
use crate::cluster::{Cluster, call_with_retry, wait_formed};
use crate::process::{Node, Reply, command, run};
use kvorum_node::version::NEWEST;
use kvorum_testkit::until;

fn version(node: &Node) -> u64 {
    get(node, "/v1/cluster/upgrade")["version"].as_u64().expect("a version")
}

fn is_gated(node: &Node) -> bool {
    let command = ["NAMESPACE", "SET", "0", "eviction", "volatile-lru", "history", "1h"];
    let reply = call_with_retry(&mut node.connect(), &command);
    matches!(reply, Reply::Error(text) if text.contains("kvorum cluster upgrade --finalize"))
}

#[test]
fn a_standalone_node_keeps_its_version_until_the_upgrade_is_finalized() {
    let dir = tempfile::tempdir().expect("a directory");
    Node::start(dir.path(), &["--initial-version", "6"]).kill();
    let node = Node::start(dir.path(), &[]);
    assert_eq!((version(&node), is_gated(&node)), (6, true));

    let finalized = kvorum(&node, "cluster upgrade --finalize").expect("success");
    assert!(finalized.contains(&format!("cluster version {NEWEST}")), "{finalized}");
    node.kill();

    let node = Node::start(dir.path(), &["--initial-version", "3"]);
    assert!(version(&node) == u64::from(NEWEST) && !is_gated(&node));
}

#[test]
fn no_store_is_created_below_version_6() {
    let dir = tempfile::tempdir().expect("a directory");
    for _ in 0..2 {
        let output = run(&mut command(dir.path(), &["--initial-version", "5"]));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("a new store needs at least 6"), "{error}");
    }
    assert_eq!(version(&Node::start(dir.path(), &[])), u64::from(NEWEST));
}

/// The default of `--initial-version` is text, which does not follow the constant by itself.
#[test]
fn a_new_node_begins_at_the_newest_version() {
    let dir = tempfile::tempdir().expect("a directory");
    assert_eq!(version(&Node::start(dir.path(), &[])), u64::from(NEWEST));
}

/// Release 0.5.0 must be able to restore the backups that are taken before the upgrade is finalized.
#[test]
fn a_backup_keeps_version_6() {
    let dir = tempfile::tempdir().expect("a directory");
    let [data, target, restored] = ["data", "backup", "restored"].map(|name| dir.path().join(name));
    succeeded(&backup(&Node::start(&data, &["--initial-version", "6"]), &target, &[]));
    succeeded(&restore(&target, &restored));
    assert_eq!(version(&Node::start(&restored, &[])), 6);
}

#[test]
fn finalizing_needs_all_nodes() {
    let cluster = Cluster::new(3);
    let join = |number| cluster.join(number, 0);
    let mut nodes = vec![cluster.start_with(0, &["--initial-version", "6"]), join(1), join(2)];
    let mut client = nodes[0].connect();
    assert_eq!(call_with_retry(&mut client, &["SET", "a", "1"]), Reply::ok());
    wait_formed(&nodes);
    until("a node may stop", || kvorum(&nodes[0], "cluster may-stop n2").is_ok());
    assert!(is_gated(&nodes[1]), "a new store follows the version of its cluster");

    nodes.pop().expect("a node").kill();
    // Regression: the last heartbeat of a node that had just been killed was taken as proof that it runs.
    assert!(kvorum(&nodes[0], "cluster upgrade --finalize").expect_err("a refusal").contains("n2"));
    assert!(kvorum(&nodes[0], "cluster upgrade").expect("success").contains("n2 cannot"));
    nodes.push(join(2));
    until("the upgrade is finalized", || kvorum(&nodes[1], "cluster upgrade --finalize").is_ok());
    until("all nodes have the version", || nodes.iter().all(|node| version(node) == u64::from(NEWEST)));
    assert_eq!(call_with_retry(&mut client, &["MSET", "b", "2", "d", "3"]), Reply::ok());

    let (target, data) = (cluster.data(8), cluster.data(9));
    succeeded(&backup(&nodes[2], &target, &[]));
    succeeded(&restore(&target, &data));
    let restored = Node::start(&data, &[]);
    assert_eq!(version(&restored), u64::from(NEWEST));
    assert_eq!(restored.connect().call(&["EXISTS", "a", "b", "d"]), Reply::Integer(3));
}

//! The cluster version: what waits for it, and how an operator raises it. `scripts/ci/upgrade` does the same
//! with a real build of release 0.4.0.

use crate::administration::{get, kvorum};
use crate::backup::{backup, restore, succeeded};
use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Node, Reply};
use kvorum_node::version::NEWEST;
use kvorum_testkit::until;
use serde_json::Value;

fn version(node: &Node) -> u64 {
    get(node, "/v1/cluster/upgrade")["version"].as_u64().expect("a version")
}

fn is_gated(node: &Node) -> bool {
    let reply = node.connect().call(&["NAMESPACE", "SET", "0", "groups", "1"]);
    matches!(reply, Reply::Error(text) if text.contains("kvorum cluster upgrade --finalize"))
}

#[test]
fn a_standalone_node_keeps_its_version_until_the_upgrade_is_finalized() {
    for initial in [3, 4, 5] {
        let dir = tempfile::tempdir().expect("a directory");
        Node::start(dir.path(), &["--initial-version", &initial.to_string()]).kill();
        let node = Node::start(dir.path(), &[]);
        assert_eq!((version(&node), is_gated(&node)), (initial, initial == 3));
        let finalized = kvorum(&node, "cluster upgrade --finalize").expect("success");
        assert!(finalized.contains(&format!("cluster version {NEWEST}")), "{finalized}");
        node.kill();
        let node = Node::start(dir.path(), &["--initial-version", "3"]);
        assert!(version(&node) == u64::from(NEWEST) && !is_gated(&node));
    }
}

/// The default of `--initial-version` is text, which does not follow the constant by itself.
#[test]
fn a_new_node_begins_at_the_newest_version() {
    let dir = tempfile::tempdir().expect("a directory");
    assert_eq!(version(&Node::start(dir.path(), &[])), u64::from(NEWEST));
}

/// Release 0.4.0 must be able to restore the backups that are taken before the upgrade is finalized.
#[test]
fn a_backup_keeps_version_5() {
    let dir = tempfile::tempdir().expect("a directory");
    let [data, target, restored] = ["data", "backup", "restored"].map(|name| dir.path().join(name));
    succeeded(&backup(&Node::start(&data, &["--initial-version", "5"]), &target, &[]));
    succeeded(&restore(&target, &restored));
    assert_eq!(version(&Node::start(&restored, &[])), 5);
}

#[test]
fn finalizing_needs_all_nodes_and_then_merges_the_shards_into_one_group() {
    let cluster = Cluster::new(3);
    let join = |number| cluster.join(number, 0);
    let mut nodes = vec![cluster.start_with(0, &["--initial-version", "3"]), join(1), join(2)];
    let mut client = nodes[0].connect();
    assert_eq!(call_with_retry(&mut client, &["SET", "a", "1"]), Reply::ok());
    // As long as the first node has the only replicas, it executes commands across shards itself.
    until("each shard has three replicas", || {
        let status = get(&nodes[0], "/v1/cluster");
        let is_whole = |group: &&Value| group["members"].as_array().is_some_and(|all| all.len() == 3);
        status["groups"].as_array().is_some_and(|groups| groups.iter().filter(is_whole).count() == 16)
    });
    until("a node may stop", || kvorum(&nodes[0], "cluster may-stop n2").is_ok());
    let both = ["MSET", "b", "2", "d", "3"];
    assert!(matches!(client.call(&both), Reply::Error(text) if text.contains("--finalize")));
    assert!(is_gated(&nodes[1]), "a new store follows the version of its cluster");

    nodes.pop().expect("a node").kill();
    // Regression: the last heartbeat of a node that had just been killed was taken as proof that it runs.
    assert!(kvorum(&nodes[0], "cluster upgrade --finalize").expect_err("a refusal").contains("n2"));
    assert!(kvorum(&nodes[0], "cluster upgrade").expect("success").contains("n2 cannot"));
    nodes.push(join(2));
    until("the upgrade is finalized", || kvorum(&nodes[1], "cluster upgrade --finalize").is_ok());
    until("one group", || get(&nodes[0], "/v1/cluster")["groups"][0]["name"] == "0/0-15");
    assert_eq!(call_with_retry(&mut client, &both), Reply::ok());

    let (target, data) = (cluster.data(8), cluster.data(9));
    succeeded(&backup(&nodes[2], &target, &[]));
    succeeded(&restore(&target, &data));
    let restored = Node::start(&data, &[]);
    assert_eq!(version(&restored), u64::from(NEWEST));
    assert_eq!(restored.connect().call(&["EXISTS", "a", "b", "d"]), Reply::Integer(3));
}

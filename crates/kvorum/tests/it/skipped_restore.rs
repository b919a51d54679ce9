//! Restores, backups and migrations that would end well without having done their job.

mod migration;

use crate::administration::{kvorum, problem, stop};
use crate::backup::{self, refused, restore, succeeded};
use crate::cluster::{Cluster, call_with_retry, wait_formed};
use crate::process::{Node, Reply, run};
use kvorum_testkit::{until, until_some};

/// Creates a backup in the directory with this number, and returns the flag that restores it.
fn restore_flag(cluster: &Cluster, number: usize) -> String {
    let source = Node::start(&cluster.data(number + 100), &[]);
    assert_eq!(source.connect().call(&["SET", "key", "value"]), Reply::ok());

    let backup = cluster.data(number).display().to_string();
    kvorum(&source, &format!("backup {backup}")).expect("a backup");
    format!("--restore-from={backup}")
}

fn severity(node: &Node) -> Option<String> {
    Some(problem(node, "restore_skipped")?["severity"].as_str()?.to_owned())
}

/// Regression test: a node that had been started once ignored the setting, and was ready and empty.
#[test]
fn a_node_with_a_store_reports_that_it_has_not_restored_the_backup() {
    let cluster = Cluster::new(0);
    let flag = restore_flag(&cluster, 9);
    stop(Node::start(&cluster.data(0), &[]));

    let node = Node::start(&cluster.data(0), &[&flag]);
    until("the problem is reported", || severity(&node).is_some());
    stop(node);
    assert_eq!(severity(&Node::start(&cluster.data(0), &[])), None);
}

#[test]
fn a_restored_node_reports_only_a_request_for_another_restore() {
    let cluster = Cluster::new(0);
    let [first, second] = [8, 9].map(|number| restore_flag(&cluster, number));
    let start = |flags: &[&str]| Node::start(&cluster.data(0), flags);
    for _ in 0..2 {
        assert_eq!(severity(&start(&[&first])), None);
    }

    let node = start(&[&second]);
    until("the problem is reported", || severity(&node).is_some());
    assert_eq!(node.http("GET /readyz", b"").status, 503);
    stop(node);

    stop(start(&[]));
    let node = start(&[&first]);
    until("the repeated request is reported", || severity(&node).is_some());
}

/// Regression test: if the founder lacked the setting, the others joined its empty cluster without a word.
#[test]
fn nodes_are_not_ready_if_their_founder_has_not_restored_the_backup() {
    let cluster = Cluster::new(3);
    let flag = restore_flag(&cluster, 9);
    let start = |number| cluster.start_with(number, &["--peers", &cluster.list(), &flag]);

    // A restart does not make them ready.
    for _ in 0..2 {
        let nodes = [cluster.start(0), start(1), start(2)];
        call_with_retry(&mut nodes[0].connect(), &["DBSIZE"]);
        for node in &nodes[1..] {
            until("the problem is reported", || severity(node).as_deref() == Some("critical"));
            assert_eq!(node.http("GET /readyz", b"").status, 503);
        }
    }

    for number in 0..3 {
        std::fs::remove_dir_all(cluster.data(number)).unwrap();
    }
    let nodes = [0, 1, 2].map(start);
    wait_formed(&nodes);
    assert_eq!(call_with_retry(&mut nodes[2].connect(), &["GET", "key"]), Reply::bulk("value"));
    assert!(nodes.iter().all(|node| severity(node).is_none()));
}

/// Regression test: the checkpoint became a node that was ready, without the shards of the other nodes.
#[test]
fn the_checkpoint_of_one_node_of_a_cluster_is_restored_only_on_request() {
    let cluster = Cluster::new(2);
    let nodes = cluster.start_all();
    let mut client = nodes[0].connect();
    assert_eq!(call_with_retry(&mut client, &["SET", "key", "value"]), Reply::ok());
    assert_eq!(client.call(&["SAVE"]), Reply::ok());
    let mut checkpoints = std::fs::read_dir(cluster.data(0).join("checkpoints")).unwrap();
    let checkpoint = checkpoints.next().unwrap().unwrap().path();

    let data = cluster.data(9);
    let refusal = refused(&restore(&checkpoint, &data));
    assert!(refusal.contains("only one node of a cluster") && !data.exists(), "{refusal}");

    let mut accepting = backup::kvorum(&["restore", "--restore-damaged", "omit"]);
    succeeded(&run(accepting.arg(&checkpoint).arg("--data").arg(&data)));
    assert_eq!(Node::start(&data, &[]).connect().call(&["GET", "key"]), Reply::bulk("value"));
}

/// Regression test: `backup --partial` exited with status 0 although it had reached no shard.
#[test]
fn a_partial_backup_that_reaches_no_data_fails() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    assert_eq!(call_with_retry(&mut nodes[0].connect(), &["SET", "key", "value"]), Reply::ok());
    nodes.split_off(1).into_iter().for_each(Node::kill);
    until_some("the others count as unreachable", || problem(&nodes[0], "no_control_plane"));

    let target = cluster.data(9);
    let refusal =
        kvorum(&nodes[0], &format!("backup {} --partial", target.display())).expect_err("a refusal");
    assert!(refusal.contains("no data at all"), "{refusal}");
    assert!(!target.exists());

    let refusal = kvorum(&nodes[0], "cluster cancel backup").expect_err("a refusal");
    assert!(refusal.contains("nothing was cancelled"), "{refusal}");
}

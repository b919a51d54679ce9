//! Data that release 0.4.0 wrote gives the replies that it gave then: a standalone node, a cluster, its encrypted
//! backup, and two regions. `tests/fixtures/0.4.0/generate` describes the data.

use crate::backup::succeeded;
use crate::format_2::unpack_from;
use crate::process::{Client, Node, Reply, program};
use crate::recorded::{Release, Running, assert_replies, assert_writes_work, call, text};
use kvorum_testkit::until;
use std::fs::File;
use tempfile::TempDir;

pub(crate) const RELEASE: Release = Release { name: "0.4.0", network: "127.91.10" };

fn assert_recorded(running: &Running, list: &str) {
    assert_replies(&mut Client::connect(running.resp), &RELEASE.fixture(list));
}

/// These need cluster version 6, which the first start has recorded.
fn assert_new_types_work(running: &Running) {
    let mut client = Client::connect(running.resp);
    assert_eq!(call(&mut client, "JSON.SET document $ 1"), Reply::ok());
    assert_eq!(call(&mut client, "BF.ADD filter a"), Reply::Integer(1));
    assert_eq!(call(&mut client, "DEL document filter"), Reply::Integer(2));
}

fn assert_writes_reach_the_standby(running: &Running) {
    let standby = running.node.namespace(b"spare");
    let mut client = Client::connect(running.resp);
    assert_writes_work(&mut client);

    assert_eq!(call(&mut client, "SELECT spare"), Reply::ok());
    until("the standby follows", || call(&mut client, "GET price") == Reply::bulk("12"));
    assert!(text(&call(&mut client, "DEL price")).starts_with("READONLY"));
    assert_eq!(running.node.namespace(b"spare"), standby, "it needs no new copy");
}

#[test]
fn a_standalone_node_opens_before_and_after_finalizing() {
    let dir = TempDir::new().unwrap();
    let clock = RELEASE.clock();
    unpack_from(&RELEASE.fixture("node"), dir.path());

    let running = Running::start(dir.path(), &clock, None);
    assert_recorded(&running, "node.tsv");
    assert_new_types_work(&running);
    running.finalize();
    drop(running);

    let running = Running::start(dir.path(), &clock, None);
    assert_recorded(&running, "node.tsv");
    assert_writes_reach_the_standby(&running);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn a_cluster_opens_before_and_after_finalizing() {
    let _turn = RELEASE.take_turn("cluster");
    let dir = TempDir::new().unwrap();
    let nodes = RELEASE.start_cluster(dir.path());
    for node in &nodes {
        assert_recorded(node, "cluster.tsv");
        assert_new_types_work(node);
    }

    nodes[0].finalize();
    assert_recorded(&nodes[1], "cluster.tsv");
    assert_writes_reach_the_standby(&nodes[2]);
}

#[test]
fn an_encrypted_backup_of_the_cluster_is_restored() {
    let dir = TempDir::new().unwrap();
    let data = dir.path().join("data");
    let mut restore = program();
    restore.args(["restore", "-", "--data"]).arg(&data);
    restore.arg("--backup-identity-file").arg(RELEASE.fixture("backup.key"));
    restore.stdin(File::open(RELEASE.fixture("backup.age")).unwrap());
    succeeded(&restore.output().unwrap());

    let running = Running::start(&data, &RELEASE.clock(), None);
    assert_recorded(&running, "backup.tsv");
    running.finalize();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn a_standby_in_another_region_catches_up_and_takes_over() {
    let _turn = RELEASE.take_turn("regions");
    let dir = TempDir::new().unwrap();
    let clock = RELEASE.clock();
    let nodes = [("east", 5), ("west", 6)].map(|(name, host)| {
        let data = dir.path().join(name);
        unpack_from(&RELEASE.fixture(name), &data);
        Running::start_at(format!("{}.{host}:6379", RELEASE.network).parse().unwrap(), &data, &clock, None)
    });
    let [mut east, mut west] = nodes.each_ref().map(|node| Client::connect(node.resp));
    until("west catches up", || text(&call(&mut west, "LRANGE orders 0 -1")) == "[copied followed missed]");

    // The regions are finalized one after the other.
    nodes[1].finalize();
    until("the roles are switched", || call(&mut east, "STANDBY SWITCH") == Reply::ok());
    assert_eq!(call(&mut west, "RPUSH orders switched"), Reply::Integer(4));
    until("east follows", || call(&mut east, "LINDEX orders 3") == Reply::bulk("switched"));
}

/// The release did not record its settings. The file is applied, and deletes no user that it may never have had.
#[test]
fn the_users_file_is_applied_at_the_first_start() {
    for (line, password) in [("user app on >changed", "changed"), ("user other on", "secret")] {
        let dir = TempDir::new().unwrap();
        let data = dir.path().join("data");
        let file = dir.path().join("users");
        unpack_from(&RELEASE.fixture("node"), &data);

        std::fs::write(&file, line).unwrap();
        let node = Node::start(&data, &["--users-file", file.to_str().unwrap()]);
        assert_eq!(node.connect().call(&["AUTH", "app", password]), Reply::ok());
    }
}

#[test]
fn a_partial_backup_without_any_shard_fails_its_check_but_restores() {
    let dir = TempDir::new().unwrap();
    let run = |words: &[&str]| {
        let backup = File::open(RELEASE.fixture("empty.backup")).unwrap();
        program().current_dir(&dir).args(words).stdin(backup).output().unwrap()
    };
    assert!(String::from_utf8_lossy(&run(&["check", "-"]).stderr).contains("no data at all"));

    let restored = run(&["restore", "-", "--data", "data", "--restore-damaged", "omit"]);
    assert!(succeeded(&restored).contains("this backup is partial"));
    assert_eq!(Node::start(&dir.path().join("data"), &[]).connect().call(&["GET", "key"]), Reply::Nil);
}

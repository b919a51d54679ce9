//! Data that release 0.5.0 wrote gives the replies that it gave then, whether or not its upgrade was finalized.
//! `tests/fixtures/0.5.0/generate` describes the data.

use crate::backup::succeeded;
use crate::format_2::unpack_from;
use crate::process::{Client, Node, Reply, program};
use crate::recorded::{Release, Running, assert_replies, assert_writes_work, call, text};
use kvorum_testkit::until;
use std::fs::File;
use tempfile::TempDir;

const FINALIZED: Release = Release { name: "0.5.0", network: "127.91.11" };
pub(crate) const UNFINALIZED: Release = Release { name: "0.5.0-unfinalized", network: "127.91.12" };

fn assert_recorded(release: &Release, running: &Running, list: &str) {
    assert_replies(&mut Client::connect(running.resp), &release.fixture(list));
}

#[test]
fn a_standalone_node_opens_before_and_after_finalizing() {
    for release in [FINALIZED, UNFINALIZED] {
        let dir = TempDir::new().unwrap();
        let clock = release.clock();
        unpack_from(&release.fixture("node"), dir.path());

        let running = Running::start(dir.path(), &clock, None);
        assert_recorded(&release, &running, "node.tsv");
        running.finalize();
        drop(running);

        let running = Running::start(dir.path(), &clock, None);
        assert_recorded(&release, &running, "node.tsv");
        assert_writes_work(&mut Client::connect(running.resp));
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn a_cluster_opens_before_and_after_finalizing() {
    for release in [FINALIZED, UNFINALIZED] {
        let _turn = release.take_turn("cluster");
        let dir = TempDir::new().unwrap();
        let nodes = release.start_cluster(dir.path());
        for node in &nodes {
            assert_recorded(&release, node, "cluster.tsv");
        }

        nodes[0].finalize();
        assert_recorded(&release, &nodes[1], "cluster.tsv");
        assert_writes_work(&mut Client::connect(nodes[2].resp));
    }
}

#[test]
fn a_backup_of_the_cluster_is_restored() {
    for release in [FINALIZED, UNFINALIZED] {
        let dir = TempDir::new().unwrap();
        let data = dir.path().join("data");
        let mut restore = program();
        restore.args(["restore", "-", "--data"]).arg(&data);
        restore.stdin(File::open(release.fixture("cluster.backup")).unwrap());
        succeeded(&restore.output().unwrap());

        let running = Running::start(&data, &release.clock(), None);
        assert_recorded(&release, &running, "backup.tsv");
        running.finalize();
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn the_standby_of_a_cluster_catches_up_and_takes_over() {
    let _turn = FINALIZED.take_turn("regions");
    let dir = TempDir::new().unwrap();
    let clock = FINALIZED.clock();
    let [east, west] = [("east", 5), ("west", 6)].map(|(name, host)| {
        let data = dir.path().join(name);
        unpack_from(&FINALIZED.fixture(name), &data);
        Running::start_at(format!("{}.{host}:6379", FINALIZED.network).parse().unwrap(), &data, &clock, None)
    });
    // A node closes its connections when its role changes.
    let call_at = |node: &Running, command: &str| call(&mut Client::connect(node.resp), command);
    until("west catches up", || text(&call_at(&west, "LRANGE orders 0 -1")) == "[copied followed missed]");
    assert_recorded(&FINALIZED, &west, "west.tsv");

    // The regions are finalized one after the other.
    west.finalize();
    until("the roles are switched", || call_at(&east, "STANDBY CLUSTER SWITCH") == Reply::ok());
    let mut primary = Client::connect(west.resp);
    assert_eq!(call(&mut primary, "RPUSH orders switched"), Reply::Integer(4));
    until("east follows", || call(&mut primary, "STANDBY WAIT 100") == Reply::Integer(1));
    assert_eq!(call_at(&east, "LINDEX orders 3"), Reply::bulk("switched"));
}

#[test]
fn users_of_all_sources_can_log_in_with_unchanged_settings() {
    let dir = TempDir::new().unwrap();
    unpack_from(&FINALIZED.fixture("guarded"), dir.path());
    let users = FINALIZED.fixture("users");
    let node =
        Node::start(dir.path(), &["--requirepass", "from-flag", "--users-file", users.to_str().unwrap()]);

    assert!(text(&call(&mut node.connect(), "GET key")).starts_with("NOAUTH"));
    for login in ["default from-flag", "filed from-file", "stored from-command"] {
        let mut client = node.connect();
        assert_eq!(call(&mut client, &format!("AUTH {login}")), Reply::ok(), "{login}");
        assert_eq!(call(&mut client, "GET key"), Reply::bulk("value"));
    }
}

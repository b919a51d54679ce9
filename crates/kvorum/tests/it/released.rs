//! Data written by release 0.1.0 must open in every later one: the directory of a standalone node, a
//! backup of it, and the three directories of a cluster. They must contain exactly the original keys, with
//! their values and versions.
//!
//! The released program wrote the directories with `--memory 16MiB` and shut down cleanly. The log files were
//! then truncated after their last record. The lists next to them hold what that program itself read back,
//! with a namespace, key, version and value on each line.

use crate::backup::{restore, succeeded};
use crate::process::{Client, Node, Reply};
use crate::recorded::Release;
use kvorum_testkit::{copy_directory, until_some};
use tempfile::TempDir;

pub(crate) const RELEASE: Release = Release { name: "released", network: "127.91.7" };

/// Returns the value that is large enough to be stored separately from its key.
fn large() -> String {
    (0..6000).map(|number| format!("{number:05}")).collect()
}

/// Retries a command until a leader accepts it.
pub(crate) fn call_with_retry(client: &mut Client, words: &[&str]) -> Reply {
    let is_refusal = |text: &str| {
        ["CLUSTERDOWN", "TRYAGAIN", "NOREPLICAS", "LOADING"].iter().any(|code| text.starts_with(code))
    };
    until_some("the command is accepted", || match client.call(words) {
        Reply::Error(text) if is_refusal(&text) => None,
        reply => Some(reply),
    })
}

/// Asserts that a node has exactly the keys in `list`.
pub(crate) fn has_all(client: &mut Client, list: &str) {
    let list = std::fs::read_to_string(RELEASE.fixture(list)).expect("a list");
    let rows: Vec<Vec<&str>> = list.lines().map(|line| line.split('\t').collect()).collect();
    for namespace in ["0", "7", "15", "entity", "users", "carts"] {
        assert_eq!(client.call(&["SELECT", namespace]), Reply::ok());
        let rows: Vec<_> = rows.iter().filter(|row| row[0] == namespace).collect();
        assert_eq!(call_with_retry(client, &["DBSIZE"]), Reply::Integer(rows.len() as i64), "{namespace}");
        for row in rows {
            let [_, key, version, value] = row[..] else { panic!("{row:?}") };
            let value = if value == "LARGE" { large() } else { value.to_owned() };
            let Reply::Array(found) = call_with_retry(client, &["GETV", key]) else {
                panic!("{namespace}: {key}")
            };
            assert_eq!(found[..2], [Reply::bulk(&value), Reply::bulk(version)], "{namespace}: {key}");
        }
    }
    assert_eq!(client.call(&["SELECT", "0"]), Reply::ok());
    assert_eq!(call_with_retry(client, &["PEXPIRETIME", "far"]), Reply::Integer(4_102_444_800_000));
}

/// Asserts that writes still work, and that new versions are higher than the old ones.
fn assert_writes_work(client: &mut Client) {
    assert_eq!(call_with_retry(client, &["INCR", "counter"]), Reply::Integer(3));
    assert_eq!(call_with_retry(client, &["SET", "key:1", "newer"]), Reply::ok());
    assert_eq!(call_with_retry(client, &["GET", "key:1"]), Reply::bulk("newer"));
}

#[test]
fn the_directory_of_a_standalone_node_opens() {
    let dir = TempDir::new().expect("a folder");
    copy_directory(&RELEASE.fixture("node"), dir.path());
    let node = Node::start(dir.path(), &["--memory", "16MiB"]);
    has_all(&mut node.connect(), "node.tsv");
    assert_writes_work(&mut node.connect());
}

#[test]
fn a_backup_is_restored() {
    let dir = TempDir::new().expect("a folder");
    let data = dir.path().join("data");
    succeeded(&restore(&RELEASE.fixture("backup"), &data));
    let node = Node::start(&data, &["--memory", "16MiB"]);
    has_all(&mut node.connect(), "backup.tsv");
    assert_writes_work(&mut node.connect());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn the_directories_of_a_cluster_open() {
    let _turn = RELEASE.take_turn("cluster");
    let dir = TempDir::new().expect("a folder");
    let peers = [1, 2, 3].map(|number| format!("n{number}={}", RELEASE.peer_address(number))).join(",");
    let start = |number: usize| {
        let (name, data) = (format!("n{number}"), dir.path().join(number.to_string()));
        copy_directory(&RELEASE.fixture(&name), &data);
        Node::start(&data, &["--memory", "16MiB", "--name", &name, "--peers", &peers])
    };
    let nodes: Vec<Node> = std::thread::scope(|scope| {
        let starts = [1, 2, 3].map(|number| scope.spawn(move || start(number)));
        starts.into_iter().map(|start| start.join().expect("a started node")).collect()
    });
    for node in &nodes {
        has_all(&mut node.connect(), "cluster.tsv");
    }
    assert_writes_work(&mut nodes[2].connect());
}

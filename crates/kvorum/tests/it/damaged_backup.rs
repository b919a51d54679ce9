//! Backups that have a damaged file.

use crate::administration::kvorum;
use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Client, Node, Reply, program, run};
use kvorum_engine::{Clock as _, SystemClock};
use kvorum_testkit::until;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

const KEYS: i64 = 2000;

/// The value of the first key of `logs`, by which the test finds its file.
const MARK: &str = "Kq3vZ8xWm1pLr7TbYc5N";

fn in_namespace(node: &Node, name: &str) -> Client {
    let mut client = node.connect();
    assert_eq!(call_with_retry(&mut client, &["SELECT", name]), Reply::ok());
    client
}

fn key_count(node: &Node, namespace: &str) -> i64 {
    match call_with_retry(&mut in_namespace(node, namespace), &["DBSIZE"]) {
        Reply::Integer(count) => count,
        other => panic!("{other:?}"),
    }
}

fn fill(node: &Node) {
    for name in ["logs", "orders"] {
        assert_eq!(
            call_with_retry(&mut node.connect(), &["NAMESPACE", "CREATE", name, "shards", "1"]),
            Reply::ok()
        );

        let mut words = vec!["MSET".to_owned()];
        for number in 0..KEYS {
            let value = if number == 0 && name == "logs" {
                MARK.to_owned()
            } else {
                format!("{:x}", rand::random::<u128>())
            };
            words.extend([format!("key:{number}"), value]);
        }
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        assert_eq!(call_with_retry(&mut in_namespace(node, name), &words), Reply::ok());
    }
}

/// Flips a bit of the mark in the files at or below `path`, and returns those files.
fn damage(path: &Path) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flat_map(|entry| damage(&entry.expect("an entry").path())).collect();
    }

    let mut bytes = fs::read(path).expect("a file");
    let Some(at) = bytes.windows(MARK.len()).position(|part| part == MARK.as_bytes()) else {
        return Vec::new();
    };
    bytes[at] ^= 1;
    fs::write(path, bytes).expect("a writable file");
    vec![path.to_owned()]
}

fn outcome(command: &mut Command) -> Result<String, String> {
    let output = run(command);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// Regression test: one flipped bit made the whole backup unusable, even for another namespace.
fn check_damaged_backup(cluster: &Cluster, node: &Node) {
    fill(node);
    let backup = cluster.data(9);
    kvorum(node, &format!("backup {}", backup.display())).expect("a backup");
    let [damaged] = &damage(&backup)[..] else { panic!("the mark is not in exactly one file") };
    let name = damaged.file_name().and_then(|name| name.to_str()).expect("a name");

    let restore = |number, choice| {
        outcome(
            program()
                .arg("restore")
                .arg(&backup)
                .arg("--data")
                .arg(cluster.data(number))
                .args(["--restore-damaged", choice]),
        )
    };
    let refusal = restore(10, "refuse").expect_err("a refusal");
    assert!(refusal.contains(name) && refusal.contains("--restore-damaged"), "{refusal}");

    let report = restore(10, "omit").expect("a restore");
    assert!(
        report.contains(name) && report.contains("shard 0 of namespace logs") && !report.contains("orders"),
        "{report}"
    );
    let omitted = Node::start(&cluster.data(10), &[]);
    assert_eq!([key_count(&omitted, "logs"), key_count(&omitted, "orders")], [0, KEYS]);

    restore(11, "salvage").expect("a restore");
    let salvaged = Node::start(&cluster.data(11), &[]);
    assert!((KEYS / 2..KEYS).contains(&key_count(&salvaged, "logs")));
    assert_eq!(in_namespace(&salvaged, "logs").call(&["GET", "key:0"]), Reply::Nil);

    let copy = |namespace| {
        let flags =
            ["--namespace", namespace, "--into", "copy", "--resp", &omitted.resp.to_string(), "--work-dir"];
        outcome(program().arg("restore").arg(&backup).args(flags).arg(cluster.data(12)))
    };
    assert!(copy("logs").expect_err("a refusal").contains("namespace logs"));
    copy("orders").expect("a restore");
    assert_eq!(key_count(&omitted, "copy"), KEYS);

    // Regression: without `--verify`, every later backup shared the damaged file.
    let report = kvorum(node, &format!("backup {}", backup.display())).expect("a backup");
    assert!(report.contains("damaged files in the earlier backup: 1"), "{report}");
    restore(13, "refuse").expect("a restore");
}

#[test]
fn the_intact_shards_of_a_node_are_restored() {
    let cluster = Cluster::new(0);
    check_damaged_backup(&cluster, &Node::start(&cluster.data(0), &[]));
}

#[test]
fn the_intact_shards_of_a_cluster_are_restored() {
    let cluster = Cluster::new(3);
    check_damaged_backup(&cluster, &cluster.start_all()[0]);
}

#[test]
fn the_intact_shards_of_a_piped_backup_are_restored() {
    let cluster = Cluster::new(0);
    let node = Node::start(&cluster.data(0), &[]);
    fill(&node);
    let stream = run(program().args(["backup", "-", "--http", &node.http.to_string()])).stdout;
    fs::write(cluster.data(9), stream).unwrap();
    assert_eq!(damage(&cluster.data(9)).len(), 1);

    let mut restore = program();
    restore.args(["restore", "-", "--restore-damaged", "omit", "--data"]).arg(cluster.data(10));
    let output = restore.stdin(File::open(cluster.data(9)).unwrap()).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("namespace logs"), "{output:?}");
    assert_eq!(key_count(&Node::start(&cluster.data(10), &[]), "orders"), KEYS);
}

/// Regression test: the emptied shard had no history, so the intact ones were not turned back either.
#[test]
fn the_intact_shards_go_back_to_a_moment() {
    let cluster = Cluster::new(0);
    let node = Node::start(&cluster.data(0), &[]);
    let mut client = node.connect();
    assert_eq!(client.call(&["NAMESPACE", "SET", "0", "history", "1h"]), Reply::ok());
    until("the history has begun", || matches!(client.call(&["HISTORY", "a"]), Reply::Array(_)));
    assert_eq!(client.call(&["MSET", "a", MARK, "b", "early"]), Reply::ok());

    let moment = SystemClock::new().unix_ms() + 600;
    until("the moment has passed", || SystemClock::new().unix_ms() > moment);
    assert_eq!(client.call(&["SET", "b", "late"]), Reply::ok());
    kvorum(&node, &format!("backup {}", cluster.data(9).display())).expect("a backup");
    assert!(!damage(&cluster.data(9)).is_empty());

    let flags = [
        &format!("--restore-from={}", cluster.data(9).display()),
        &format!("--restore-to={moment}"),
        "--restore-damaged=omit",
    ];
    let restored = Node::start(&cluster.data(10), &flags);
    assert_eq!(
        restored.connect().call(&["MGET", "a", "b"]),
        Reply::Array(vec![Reply::Nil, Reply::bulk("early")])
    );
}

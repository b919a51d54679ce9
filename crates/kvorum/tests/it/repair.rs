//! Clusters of real processes that repair damaged stores, say when maintenance is safe, and recover from the loss of a majority.

use crate::cluster::{Cluster, check, patiently, write_all};
use crate::process::{Node, Reply, run};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

/// Checks a condition ten times a second. The limit only ends a hang.
pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let (_never, pause) = mpsc::channel::<()>();
    let mut checks = (0..1800).map(|_| condition() || pause.recv_timeout(Duration::from_millis(100)).is_ok());
    assert!(checks.any(|holds| holds), "not within three minutes: {what}");
}

/// Runs `kvorum WORDS` against a node. Returns what it printed, as an error if it failed.
fn kvorum(node: &Node, words: &str) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvorum"));
    let output = run(command.args(words.split(' ')).args(["--http", &node.http.to_string()]));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn get(node: &Node, path: &str) -> Value {
    serde_json::from_slice(&node.http(&format!("GET {path}"), b"").raw).expect("JSON")
}

fn problem(node: &Node, code: &str) -> Option<Value> {
    get(node, "/v1/status")["problems"].as_array()?.iter().find(|problem| problem["code"] == code).cloned()
}

fn wait_healthy(nodes: &[Node]) {
    until("no problems", || {
        nodes.iter().all(|node| get(node, "/v1/status")["problems"] == Value::Array(Vec::new()))
    });
    until("equal replicas", || kvorum(&nodes[0], "cluster verify").is_ok());
}

/// Three nodes that hold the keys of `write_all`.
fn filled() -> (Cluster, Vec<Node>, BTreeSet<usize>) {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    let acknowledged = write_all(nodes[0].resp);
    wait_healthy(&nodes);
    (cluster, nodes, acknowledged)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path()).collect()
}

fn flip_a_bit(path: &Path) {
    let mut bytes = std::fs::read(path).expect("a file");
    bytes[20] ^= 4;
    std::fs::write(path, bytes).expect("a writable file");
}

/// Copies the contents of a directory over those of another, which stays the same directory.
fn copy_contents(from: &Path, to: &Path) {
    let script = r#"mkdir -p "$1" && find "$1" -mindepth 1 -delete && cp -a "$0"/. "$1""#;
    assert!(run(Command::new("sh").args(["-c", script]).args([from, to])).status.success());
}

/// Copies the directory of a running node, as a snapshot of its virtual machine does.
fn snapshot(cluster: &Cluster, node: &Node, number: usize) -> PathBuf {
    let copy = cluster.data(99);
    node.signal("STOP");
    copy_contents(&cluster.data(number), &copy);
    node.signal("CONT");
    copy
}

fn stop(node: Node) {
    node.signal("TERM");
    assert_eq!(node.wait().0, Some(0));
}

/// Regression test: the node counted in a majority without its last writes, which were then overwritten
/// everywhere.
#[test]
fn a_node_with_a_truncated_log_waits_for_the_others_and_is_rebuilt() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    wait_healthy(&nodes);
    nodes.pop().expect("a node").kill();
    let acknowledged = write_all(nodes[0].resp);
    nodes.into_iter().for_each(Node::kill);
    for segment in files(&cluster.data(1).join("wal")) {
        std::fs::OpenOptions::new()
            .write(true)
            .open(segment)
            .and_then(|file| file.set_len(8192))
            .expect("a segment");
    }
    let nodes = std::thread::scope(|scope| {
        let damaged = scope.spawn(|| cluster.start(1));
        let stale = cluster.start(2);
        until("no majority", || problem(&stale, "node_unreachable").is_some());
        assert!(matches!(stale.connect().call(&["GET", "key:0"]), Reply::Error(_)));
        assert!(!cluster.data(1).join("damaged").exists(), "the others cannot do without it yet");
        [cluster.start(0), damaged.join().expect("a started node"), stale]
    });
    wait_healthy(&nodes);
    check(&mut nodes[1].connect(), &acknowledged);
    assert!(cluster.data(1).join("damaged/wal").exists());
}

#[test]
fn a_node_that_was_rolled_back_while_the_others_ran_is_rebuilt() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    wait_healthy(&nodes);
    let copy = snapshot(&cluster, &nodes[2], 2);
    let acknowledged = write_all(nodes[0].resp);
    wait_healthy(&nodes);
    stop(nodes.pop().expect("a node"));
    copy_contents(&copy, &cluster.data(2));
    nodes.push(cluster.start(2));
    assert!(cluster.data(2).join("damaged").exists());
    wait_healthy(&nodes);
    check(&mut nodes[2].connect(), &acknowledged);
}

/// Regression test: the node silently followed the new leaders, and ready nodes returned different results.
#[test]
fn a_node_keeps_writes_that_a_rolled_back_majority_has_forgotten() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    wait_healthy(&nodes);
    let copy = snapshot(&cluster, &nodes[2], 2);
    nodes.remove(1).kill();
    let acknowledged = write_all(nodes[0].resp);
    // Both remaining replicas have applied everything once they can be compared.
    until("the writes are applied", || {
        kvorum(&nodes[0], "cluster verify")
            .is_err_and(|text| text.matches("the others have the same").count() >= 16)
    });
    nodes.pop().expect("a node").kill();
    stop(nodes.pop().expect("a node"));
    copy_contents(&copy, &cluster.data(2));
    let forgetful = [cluster.start(1), cluster.start(2)];
    write_all_again(&forgetful[0]);

    let witness = cluster.start(0);
    until("it has diverged", || problem(&witness, "diverged").is_some());
    assert_eq!(witness.http("GET /readyz", b"").status, 503);
    assert!(kvorum(&forgetful[0], "cluster verify").is_err());
    forgetful.into_iter().for_each(Node::kill);
    until("it is recovered", || kvorum(&witness, "cluster recover n1 n2").is_ok());
    check(&mut witness.connect(), &acknowledged);
}

/// Writes other keys to all shards, so that the two histories differ.
fn write_all_again(node: &Node) {
    let mut client = node.connect();
    for number in 0..100 {
        patiently(&mut client, &["SET", &format!("other:{number}"), "1"]);
    }
}

/// Damages the tables of a stopped node that contain `text`. Returns their paths.
fn damage_tables(cluster: &Cluster, number: usize, text: &str) -> Vec<PathBuf> {
    let contains = |path: &PathBuf| {
        std::fs::read(path).is_ok_and(|bytes| bytes.windows(text.len()).any(|part| part == text.as_bytes()))
    };
    let tables: Vec<PathBuf> =
        files(&cluster.data(number).join("tables")).into_iter().filter(contains).collect();
    assert!(!tables.is_empty());
    tables.iter().for_each(|path| flip_a_bit(path));
    tables
}

/// Regression test: reads failed on every node although two good copies existed, and nothing reported or
/// repaired it.
#[test]
fn damaged_tables_fail_no_read_and_are_replaced() {
    let (cluster, mut nodes, acknowledged) = filled();
    assert_eq!(nodes[1].connect().call(&["SAVE"]), Reply::ok());
    // A kill leaves the node the leader of its shards.
    std::mem::take(&mut nodes).into_iter().for_each(Node::kill);
    let damaged = damage_tables(&cluster, 1, "key:");
    let nodes = cluster.start_all();
    check(&mut nodes[0].connect(), &acknowledged);
    until("the damaged tables are gone", || {
        let _ = kvorum(&nodes[0], "cluster verify");
        !damaged.iter().any(|path| path.exists())
    });
    wait_healthy(&nodes);
    assert!(!cluster.data(1).join("damaged").exists(), "only the replicas are replaced");
}

#[test]
fn a_node_with_a_damaged_available_namespace_restarts_with_a_new_store() {
    let cluster = Cluster::new(3);
    let start = |number| cluster.start_with(number, &["--peers", &cluster.list(), "--stress"]);
    let nodes = [0, 1, 2].map(start);
    wait_healthy(&nodes);
    assert_eq!(nodes[0].http("PUT /v0/entity?id=precious&ack=3&from=3", b"value").status, 201);
    assert_eq!(nodes[2].connect().call(&["SAVE"]), Reply::ok());
    damage_tables(&cluster, 2, "precious");
    until("the store is replaced", || cluster.data(2).join("damaged").exists());
    until("all replicas have the value", || {
        nodes[0].http("GET /v0/entity?id=precious&ack=3&from=3", b"").raw == b"value"
    });
    wait_healthy(&nodes[..2]);
}

#[test]
fn the_scrub_reports_damage_that_no_client_has_read() {
    let cluster = Cluster::new(1);
    let node = Node::start(&cluster.data(0), &["--stress"]);
    write_all(node.resp);
    assert_eq!(node.connect().call(&["SAVE"]), Reply::ok());
    damage_tables(&cluster, 0, "key:");
    until("it is reported", || {
        problem(&node, "file_damaged").is_some_and(|problem| problem["severity"] == "error")
    });
}

/// Regression test: a node was ready before it had any replica, so an orchestrator went on and destroyed the
/// majority.
#[test]
fn all_nodes_can_be_replaced_one_after_the_other_by_waiting_for_readiness() {
    let (cluster, mut nodes, acknowledged) = filled();
    for number in 0..3 {
        nodes.remove(0).kill();
        let next = (number + 1) % 3;
        until("the next may not stop", || {
            kvorum(&nodes[0], &format!("cluster may-stop n{next}"))
                .is_err_and(|why| why.contains("no majority"))
        });
        std::fs::remove_dir_all(cluster.data(number)).expect("its data");
        nodes.push(cluster.join(number, next));
        until("it is ready", || nodes[2].http("GET /readyz", b"").status == 200);
    }
    kvorum(&nodes[0], "cluster may-stop n1 --wait 120").expect("it may stop");
    check(&mut nodes[0].connect(), &acknowledged);
}

/// Runs the `kvorum cluster` commands of the manual's page, whose cluster has lost n2 and n3.
#[test]
fn the_commands_of_the_disaster_recovery_page_work() {
    let cluster = Cluster::new(4);
    let first = cluster.start_with(1, &[]);
    let mut nodes = vec![first, cluster.join(2, 1), cluster.join(3, 1)];
    let acknowledged = write_all(nodes[0].resp);
    until("three replicas", || {
        get(&nodes[0], "/v1/cluster")["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3)
    });
    wait_healthy(&nodes);
    until("three voters", || kvorum(&nodes[0], "cluster may-stop n1").is_ok());
    nodes.split_off(1).into_iter().for_each(Node::kill);
    until("both count as lost", || kvorum(&nodes[0], "cluster recover --dry-run n2 n3").is_ok());
    let status = kvorum(&nodes[0], "cluster status").expect("a status");
    assert!(status.contains("control plane has no leader") && !status.contains("remove --force"), "{status}");

    let page = include_str!("../../../../docs/disaster-recovery.md");
    let mut lines = page.lines().peekable();
    let mut commands = 0;
    while let Some(line) = lines.next() {
        let Some(words) = line.strip_prefix("$ kvorum ") else { continue };
        let printed = kvorum(&nodes[0], words).expect(line);
        while let Some(expected) = lines.next_if(|line| !line.starts_with(['$', '`'])) {
            assert!(expected == "…" || printed.contains(expected), "{line}: no `{expected}` in {printed}");
        }
        commands += 1;
    }
    assert!(commands >= 3);
    check(&mut nodes[0].connect(), &acknowledged);
    std::fs::remove_dir_all(cluster.data(2)).expect("its data");
    nodes.push(cluster.join(2, 1));
    wait_healthy(&nodes);
}

/// Regression test: the leader waited for a majority without itself, which a shard of two replicas never has.
#[test]
fn either_node_of_a_cluster_of_two_can_be_drained_and_removed() {
    let cluster = Cluster::new(2);
    let nodes = [cluster.start_with(0, &[]), cluster.join(1, 0)];
    let acknowledged = write_all(nodes[0].resp);
    wait_healthy(&nodes);
    for words in [
        "cluster drain n0",
        "cluster drain n0 --end",
        "cluster drain n1",
        "cluster drain n1 --end",
        "cluster remove n0",
    ] {
        kvorum(&nodes[1], words).expect(words);
    }
    check(&mut nodes[1].connect(), &acknowledged);
}

#[test]
fn zones_are_shown_and_too_few_are_a_problem() {
    let cluster = Cluster::new(3);
    let start = |(number, zone)| cluster.start_with(number, &["--peers", &cluster.list(), "--zone", zone]);
    let nodes = [(0, "east"), (1, "east"), (2, "west")].map(start);
    let text = "the loss of zone east would stop the control plane and 16 shards";
    until("it is reported", || {
        problem(&nodes[2], "zone_holds_majority").is_some_and(|problem| problem["text"] == text)
    });
    assert!(
        kvorum(&nodes[0], "cluster status")
            .is_ok_and(|status| status.contains("ZONE") && status.contains("west"))
    );
}

/// Regression test: an isolated node kept serving a user forever, although the others may have deleted that
/// user.
#[test]
fn a_node_without_a_majority_refuses_users_until_it_has_one_again() {
    let (cluster, mut nodes, _) = filled();
    let mut client = nodes[0].connect();
    assert_eq!(
        patiently(&mut client, &["ACL", "SETUSER", "u", "on", ">secret", "~*", "&*", "+@all"]),
        Reply::ok()
    );
    assert_eq!(client.call(&["AUTH", "u", "secret"]), Reply::ok());
    nodes.split_off(1).into_iter().for_each(Node::kill);
    let mut is_refused = || matches!(client.call(&["PUBLISH", "news", "1"]), Reply::Error(text) if text.starts_with("CLUSTERDOWN"));
    until("the user is refused", &mut is_refused);
    assert_eq!(nodes[0].connect().call(&["PUBLISH", "news", "1"]), Reply::Integer(0));
    // Regression test: the node replied from its own table, although the others may have created that user.
    assert!(matches!(nodes[0].connect().call(&["ACL", "DELUSER", "unknown"]), Reply::Error(_)));
    let _back = cluster.start(1);
    until("the user is served", || !is_refused());
}

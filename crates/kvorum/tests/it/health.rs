//! A node's reported state matches what it serves, in readiness, `cluster status` and the log. An unwritable
//! log does no harm.

use crate::cluster::Cluster;
use crate::process::{Node, Reply, command_that_logs};
use kvorum_testkit::until;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Runs `kvorum cluster …` against a node. Returns whether it succeeded, and its output.
fn cluster_command(node: &Node, words: &[&str]) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvorum"));
    let done = command.arg("cluster").args(words).args(["--http", &node.http.to_string()]).output();
    let done = done.expect("the program starts");
    let text = [done.stdout, done.stderr].concat();
    (done.status.success(), String::from_utf8(text).expect("text"))
}

fn status(node: &Node) -> String {
    let (good, text) = cluster_command(node, &["status"]);
    assert!(good, "{text}");
    text
}

/// Waits until the cluster status reported by a node contains `what`.
fn wait_for(node: &Node, what: &str) -> String {
    loop {
        let text = status(node);
        if text.contains(what) {
            return text;
        }
    }
}

fn readiness(node: &Node) -> (u16, String) {
    let answer = node.http("GET /readyz", b"");
    (answer.status, answer.text())
}

struct Nodes {
    cluster: Cluster,
    running: Vec<Node>,
}

impl Nodes {
    fn log(&self, number: usize) -> PathBuf {
        self.cluster.data(number).with_extension("log")
    }

    /// Starts the next node, which logs to a file.
    fn start(&mut self) -> &Node {
        let number = self.running.len();
        let (name, list) = (format!("n{number}"), self.cluster.list());
        let mut command =
            command_that_logs("info", &self.cluster.data(number), &["--name", &name, "--peers", &list]);
        let log = File::create(self.log(number)).expect("a log file");
        self.running.push(Node::spawn(command.stderr(log)));
        self.running.last().expect("it was started")
    }

    fn logged(&self, number: usize) -> String {
        std::fs::read_to_string(self.log(number)).expect("a log")
    }
}

/// Follows a cluster through all states: waiting for peers, healthy, one node dead, two dead. Regression
/// test: each of these was reported as `ready`, `up` and `led`.
#[test]
fn a_node_is_ready_only_while_it_serves() {
    let mut nodes = Nodes { cluster: Cluster::new(3), running: Vec::new() };
    let first = nodes.start();
    assert!(first.lines.iter().any(|line| line.contains("not ready yet: ")), "{:?}", first.lines);
    let (code, why) = readiness(first);
    assert!(code == 503 && why.contains("not part of a running cluster"), "{code} {why}");
    assert!(wait_for(first, "waiting for ").starts_with("node n0 is not ready\n"));
    nodes.start();
    nodes.start();
    for node in &nodes.running {
        until("the node is ready", || readiness(node) == (200, "ok\n".to_owned()));
    }
    let all = wait_for(&nodes.running[0], "REPLICAS  COMING");
    assert!(all.starts_with("node n0 serves reads and writes\n"), "{all}");
    wait_for(&nodes.running[0], "16   3 of 3    0");
    for number in 0..3 {
        let logged = nodes.logged(number);
        assert!(!logged.contains("WARN") && !logged.contains("ERROR"), "a healthy start: {logged}");
        assert!(!logged.contains('\u{1b}'), "colours are for terminals: {logged}");
        assert!(!logged.contains("openraft"), "{logged}");
    }

    let lines_before = nodes.logged(0).lines().count();
    nodes.running.pop().expect("three nodes").kill();
    let one_dead = wait_for(&nodes.running[0], "16   2 of 3    0");
    assert!(
        one_dead.contains("n2    down") && one_dead.contains("the node n2 cannot be reached"),
        "{one_dead}"
    );
    assert_eq!(readiness(&nodes.running[0]).0, 200, "two of three serve");
    let (good, compared) = cluster_command(&nodes.running[0], &["verify"]);
    assert!(!good && compared.contains("16 unknown"), "{compared}");
    let (good, drained) = cluster_command(&nodes.running[0], &["drain", "n2"]);
    assert!(good && drained.contains("n2 is down, and leads no shards"), "{drained}");

    // Regression test: the control plane's leader logged the dead node 27 times a second.
    let logged = nodes.logged(0);
    let lines: Vec<&str> = logged.lines().skip(lines_before).collect();
    assert!(lines.len() <= 10 && lines.iter().any(|line| line.contains("n2")), "{lines:#?}");

    nodes.running.pop().expect("two nodes").kill();
    let last = &nodes.running[0];
    wait_for(last, "0          16      0    1 of 3");
    let (code, why) = readiness(last);
    assert!(code == 503 && why.contains("no shard has a leader with a majority"), "{code} {why}");
    let (good, refused) = cluster_command(last, &["drain", "n1"]);
    assert!(!good && refused.contains("a majority of the voting nodes must be running"), "{refused}");
}

#[test]
fn a_standalone_node_has_a_status() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    assert_eq!(status(&node), "a standalone node, which serves reads and writes\n");
}

/// Regression test: two nodes that advertised the same address both became members of the cluster, and
/// messages for one reached the other.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn an_address_that_another_node_has_is_refused() {
    let cluster = Cluster::new(1);
    let address = cluster.peers[0];
    let _first = cluster.start(0);
    let own = format!("127.0.0.2:{}", address.port());
    let flags = ["--name", "n1", "--peer", &own, "--advertise", "127.0.0.1", "--join", &address.to_string()];
    let second = Node::start(&cluster.data(1), &flags);
    let text = wait_for(&second, &format!("the node `n0` already uses the address {address}"));
    assert!(text.starts_with("node n1 is not ready\n"), "{text}");
    assert_eq!(readiness(&second).0, 503);
}

/// Regression test: an unwritable standard error killed the thread that logged, which broke writes and
/// shutdown.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
fn a_log_without_a_reader_harms_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let full = || Stdio::from(File::options().write(true).open("/dev/full").expect("/dev/full"));
    let (reader, closed) = std::io::pipe().expect("a pipe");
    drop(reader);
    for (number, errors) in [full(), Stdio::from(closed)].into_iter().enumerate() {
        let data = folder.path().join(number.to_string());
        let node = Node::spawn(command_that_logs("trace", &data, &[]).stderr(errors));
        let mut client = node.connect();
        assert_eq!(client.call(&["SET", "k", "v"]), Reply::ok());
        node.signal("TERM");
        assert_eq!(node.wait().0, Some(0));
    }
}

//! The log: its two formats, and the page that explains its events.

use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Client, Node, Reply, command, command_that_logs, http, run};
use crate::tidy::{root, sources};
use kvorum_testkit::until;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, ChildStderr, Command, Stdio};

/// A node that logs in JSON, and a reader of its standard error.
struct Logging {
    child: Child,
    lines: BufReader<ChildStderr>,
}

impl Logging {
    fn start(command: &mut Command) -> Logging {
        command.args(["--log-format", "json"]).stdin(Stdio::null());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
        let lines = BufReader::new(child.stderr.take().expect("a piped error output"));
        Logging { child, lines }
    }

    /// The next line, which has to be JSON.
    fn next(&mut self) -> Value {
        let mut line = String::new();
        assert!(self.lines.read_line(&mut line).expect("a line") > 0, "the log has ended");
        let entry: Value = serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"));
        assert!(entry["ts"].is_string() && entry["level"].is_string() && entry["msg"].is_string(), "{line}");
        entry
    }

    /// Reads lines until the given event appears.
    fn until(&mut self, event: &str) -> Value {
        loop {
            let entry = self.next();
            if entry["event"] == event {
                return entry;
            }
        }
    }

    /// Connects to the address in the `ready` event.
    fn connect(&mut self) -> Client {
        let ready = self.until("ready");
        let facts = ready["msg"].as_str().expect("text");
        let address = facts.split("; ").find_map(|fact| fact.strip_prefix("resp ")).expect("an address");
        Client::connect(address.parse().expect("an address"))
    }
}

impl Drop for Logging {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn all_output_is_json_with_the_json_log_format() {
    let folder = tempfile::tempdir().unwrap();
    let program = || command_that_logs("info", folder.path(), &[]);
    let mut node = Logging::start(&mut program());
    let mut client = node.connect();
    // An audit line is JSON nested in JSON. This name tries to terminate the outer object.
    let name = r#"a"},{"event":"forged"#;
    assert_eq!(client.call(&["ACL", "SETUSER", name, "on", "nopass"]), Reply::ok());
    loop {
        let audited: Value = serde_json::from_str(node.until("audit")["msg"].as_str().unwrap()).unwrap();
        if audited["event"] == "user_changed" {
            break assert_eq!(audited["object"], name);
        }
    }
    assert_eq!(client.call(&["SET", "k", "v"]), Reply::ok());
    node.child.kill().unwrap();
    node.child.wait().unwrap();
    let mut said = String::new();
    std::io::Read::read_to_string(&mut node.child.stdout.take().unwrap(), &mut said).unwrap();
    assert_eq!(said, "", "a log file of both outputs needs no second parser");

    // Start on the same directory twice more: first after the crash, and then while that node is still using
    // it.
    let mut again = Logging::start(&mut program());
    let recovered = again.until("recovered");
    assert!(recovered["msg"].as_str().unwrap().starts_with("recovered "), "{recovered}");
    assert_eq!(again.connect().call(&["GET", "k"]), Reply::bulk("v"));
    let refused = Logging::start(&mut program()).until("failed");
    assert!(refused["msg"].as_str().unwrap().contains("in use by another process"), "{refused}");
}

#[test]
fn the_log_level_can_be_changed_at_run_time() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Logging::start(&mut command(folder.path(), &[]));
    let mut client = node.connect();
    for (name, level) in [("unseen", "error"), ("seen", "warning")] {
        assert_eq!(client.call(&["CONFIG", "SET", "loglevel", level]), Reply::ok());
        // A short password triggers a warning.
        assert_eq!(client.call(&["ACL", "SETUSER", name, "on", ">a"]), Reply::ok());
    }
    let warning = node.next();
    assert!(
        warning["level"] == "warn" && warning["msg"].as_str().unwrap().contains("the user seen"),
        "{warning}"
    );
}

#[test]
fn a_node_of_a_cluster_logs_its_name_and_those_of_others() {
    let cluster = Cluster::new(2);
    let list = cluster.list();
    let start = |number: usize| {
        let name = format!("n{number}");
        Logging::start(&mut command_that_logs(
            "info",
            &cluster.data(number),
            &["--name", &name, "--peers", &list],
        ))
    };
    let (mut first, mut second) = (start(0), start(1));
    let connected = first.until("peer_connected");
    assert_eq!((&connected["node"], &connected["peer"]), (&Value::from("n0"), &Value::from("n1")));
    // With two replica groups, both nodes come to lead one.
    let mut client = first.connect();
    assert_eq!(call_with_retry(&mut client, &["NAMESPACE", "SET", "0", "groups", "2"]), Reply::ok());
    assert!(second.until("leader_changed")["shard"].as_str().unwrap().starts_with("0/"));
    drop(second);
    assert_eq!(first.until("peer_lost")["peer"], "n1");
}

/// `GET /v1/log` of a node: events with their texts, the newest first.
fn last_events(node: &Node, query: &str) -> Vec<(String, String)> {
    let answer = node.http(&format!("GET /v1/log{query}"), b"");
    assert_eq!(answer.status, 200, "{}", answer.text());
    let told: Value = serde_json::from_slice(&answer.raw).expect("JSON");
    let text = |line: &Value, name: &str| line[name].as_str().expect("text").to_owned();
    told["lines"]
        .as_array()
        .expect("lines")
        .iter()
        .map(|line| (text(line, "event"), text(line, "text")))
        .collect()
}

#[test]
fn any_node_serves_the_logs_of_all_nodes_to_users_with_slowlog_access() {
    let cluster = Cluster::new(2);
    // The nodes write only errors, but still keep informational events for the console.
    let nodes = cluster.start_all();
    for (query, other) in [("", "n1"), ("?node=n0", "n1"), ("?node=n1&limit=1000", "n0")] {
        let is_it = |(event, text): &(String, String)| event == "peer_connected" && text.contains(other);
        // Poll, because an event reaches `/v1/log` only after the logging thread has handled it.
        until("the event is logged", || last_events(&nodes[0], query).iter().any(is_it));
    }
    assert_eq!(nodes[0].http("GET /v1/log?node=n7", b"").status, 404);
    let mut client = nodes[0].connect();
    assert_eq!(client.call(&["ACL", "SETUSER", "looks", "on", ">p", "+slowlog"]), Reply::ok());
    assert_eq!(client.call(&["ACL", "SETUSER", "other", "on", ">p", "+info", "+get", "~*"]), Reply::ok());
    // The logins are `looks:p` and `other:p` in base64.
    for (login, status) in [("bG9va3M6cA==", 200), ("b3RoZXI6cA==", 403)] {
        let header = format!("Authorization: Basic {login}");
        for path in ["GET /v1/log", "GET /v1/log?node=n1"] {
            assert_eq!(http(nodes[0].http, path, &[&header], b"").status, status, "{path}");
        }
    }
}

#[test]
fn another_format_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let output = run(&mut command(&folder.path().join("data"), &["--log-format", "xml"]));
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(error.trim_end(), "kvorum: --log-format: \"xml\" is not text or json");
}

/// The events that are not emitted through a tracing call.
const UNTRACED_EVENTS: [&str; 4] = ["started", "ready", "failed", "lines_missing"];

#[test]
fn the_page_about_the_log_explains_each_event_and_no_others() {
    let mut used: BTreeSet<String> = UNTRACED_EVENTS.map(str::to_owned).into();
    for file in sources(&root().join("crates")).iter().filter(|file| file.to_string_lossy().contains("/src/"))
    {
        let text = std::fs::read_to_string(file).expect("a source file");
        used.extend(
            text.split("event = \"").skip(1).filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())),
        );
        // Operators act on errors, so each needs an event name that filters can match.
        for call in text.split("tracing::error!(").skip(1) {
            assert!(call.trim_start().starts_with("event"), "{}: an error without an event", file.display());
        }
    }
    let page = std::fs::read_to_string(root().join("docs/reference/log.md")).expect("docs/reference/log.md");
    let (_, events) = page.split_once("## Events").expect("a section about events");
    let rows = events.lines().filter(|line| line.starts_with("| `"));
    let first = rows.filter_map(|line| line.split('|').nth(1));
    let explained: BTreeSet<String> =
        first.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect();
    assert_eq!(explained, used);
}

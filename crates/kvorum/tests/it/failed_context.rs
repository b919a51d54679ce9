//! Commands do not run in a context that their sender has failed to leave.
//!
//! Regression tests: each command was judged alone, so a `DEL` behind a failed `SELECT` deleted a key of database 0.

use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Client, Node, Reply, encode, http};
use crate::prompt::piped;

/// Commands that must not delete the key `k` of database 0.
const MISDIRECTED: &[&str] = &[
    "SELECT misspelt; DEL k",
    "SELECT; DEL k",
    "SELECT 99; MULTI; DEL k; EXEC",
    "SELECT 99; MOVE k 1",
    "SELECT 99; ASOF NOW; FLUSHDB",
    "ASOF -1h; DEL k",
    "AUTH plain wrong; DEL k",
    "HELLO 2 AUTH plain wrong; DEL k",
    "HELLO 4 AUTH plain secret; DEL k",
    "CONSISTENCY ACK nonsense; CONSISTENCY READ default; DEL k",
    "CLIENT REQUESTID; DEL k",
    "CLIENT TRACKING ON REDIRECT 999999; DEL k",
    "RESET now; DEL k",
    "MULTI now; DEL k; DISCARD",
    "AUTH plain secret; MULTI; DEL k; EXEC",
    "AUTH plain secret; SELECT 1; DEL k",
    "WATCH; MULTI; DEL k; EXEC",
    "MULTI; DEL k; WATCH k; EXEC",
    "MULTI; SELECT misspelt; DEL k; EXEC",
    "MULTI; SELECT misspelt; EXEC; DEL k",
    "MULTI; SELECT 1; NONSENSE; EXEC; DEL k",
    "MULTI; SELECT 1; EXEC now; DEL k; DISCARD",
    "WATCH w; SET w 1; MULTI; SELECT 1; GET w; EXEC; DEL k",
];

/// Pipelines with a failure that does not concern the commands behind them.
const HARMLESS: &[&str] = &[
    "HELLO 4; CLIENT SETINFO nonsense 1; CLIENT MAINT_NOTIFICATIONS ON; CLIENT CACHING YES",
    "AUTH needless",
    "HELLO 4 AUTH plain secret; AUTH plain secret",
    "AUTH plain secret; SELECT 0; READONLY; READWRITE; CLIENT SETNAME app",
    "AUTH plain secret; MULTI; EXEC",
    "SELECT 99; SELECT 0",
    "SELECT 99; RESET",
    "WATCH",
    "ASOF -1h; ASOF NOW",
    "MULTI; MULTI; EXEC",
    "MULTI; SELECT 1; NONSENSE; SELECT 0; EXEC",
];

fn on_one_node_and_on_three(check: impl Fn(&Node)) {
    let cluster = Cluster::new(3);
    for nodes in [vec![Node::start(&cluster.data(9), &[])], cluster.start_all()] {
        let user = ["ACL", "SETUSER", "plain", "on", ">secret", "~*", "+get", "+del"];
        assert_eq!(call_with_retry(&mut nodes[0].connect(), &user), Reply::ok());
        check(&nodes[0]);
    }
}

fn lines(commands: &str) -> String {
    commands.replace("; ", "\r\n") + "\r\n"
}

/// Sends commands in one write, and returns the last reply.
fn pipeline(client: &mut Client, commands: &str) -> Reply {
    client.send(lines(commands).as_bytes()).expect("a connection");
    let mut replies: Vec<_> = commands.split("; ").map(|_| client.read().expect("a reply")).collect();
    replies.pop().expect("a command")
}

fn assert_key_survives(node: &Node, cases: &[&str], send: impl Fn(&str)) {
    let mut client = node.connect();
    let mut destructive = Vec::new();
    for commands in cases {
        assert_eq!(call_with_retry(&mut client, &["SET", "k", "v"]), Reply::ok());
        send(commands);
        if call_with_retry(&mut client, &["GET", "k"]) != Reply::bulk("v") {
            destructive.push(commands);
        }
    }
    assert!(destructive.is_empty(), "{destructive:#?}");
}

#[test]
fn a_pipeline_is_refused_only_behind_a_failure_that_concerns_it() {
    on_one_node_and_on_three(|node| {
        assert_key_survives(node, MISDIRECTED, |commands| {
            let mut client = node.connect();
            pipeline(&mut client, commands);
            let next = call_with_retry(&mut client, &["GET", "other"]);
            assert_eq!(next, Reply::Nil, "a client that knows of the failure goes on: {commands}");
        });

        for commands in HARMLESS {
            let last = pipeline(&mut node.connect(), &format!("{commands}; GET k"));
            assert_eq!(last, Reply::bulk("v"), "{commands}");
        }

        let mut client = node.connect();
        client.send(b"SELECT 99\r\nDEL").unwrap();
        client.read().unwrap();
        let refusal = "ERR not executed, because the preceding SELECT failed";
        assert_eq!(pipeline(&mut client, " k"), Reply::Error(refusal.to_owned()));
    });
}

#[test]
fn an_http_request_is_refused_behind_a_failed_change() {
    on_one_node_and_on_three(|node| {
        assert_key_survives(node, MISDIRECTED, |commands| {
            let words: Vec<Vec<&str>> = commands.split("; ").map(|line| line.split(' ').collect()).collect();
            let body = serde_json::to_vec(&words).unwrap();
            let answer =
                http(node.http, "POST /v1/ns/0/commands", &["Content-Type: application/json"], &body);
            assert_eq!(answer.status, 200, "{commands}: {}", answer.text());
        });
    });
}

#[test]
fn the_prompt_stops_at_a_failed_change() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    assert_eq!(pipeline(&mut node.connect(), "ACL SETUSER plain on >secret ~* +del"), Reply::ok());

    // The padding puts the `DEL` into a later batch of `--pipe`.
    let long = format!("SELECT 99; {}DEL k", "PING\n".repeat(2000));
    let more =
        ["SELECT \"shop; DEL k", "MULTI; SET copy \"v; DEL k; EXEC", "SELECT 99; SELECT 0; DEL k", &long];
    for flags in [&[][..], &["--pipe"]] {
        assert_key_survives(&node, &[MISDIRECTED, &more].concat(), |commands| {
            piped(node.resp, folder.path(), flags, &lines(commands));
        });

        let (output, status) = piped(node.resp, folder.path(), flags, "SELECT 99\nDEL k\n");
        assert!(status == Some(1) && output.contains("wrong context"), "{output}");

        let harmless = "INCR k; CLIENT SETINFO a b; MULTI; SELECT 0; INCR k; EXEC; DEL k";
        piped(node.resp, folder.path(), flags, &lines(harmless));
        assert_eq!(node.connect().call(&["GET", "k"]), Reply::Nil);
    }
}

/// Regression test: `--pipe` went on after a refused `MULTI` if an earlier one had succeeded.
#[test]
fn pipe_mode_stops_at_a_multi_that_is_refused_after_an_earlier_one() {
    let folder = tempfile::tempdir().unwrap();
    // The padding puts the `DEL` into a later batch.
    let padding = format!("ECHO {}", "x".repeat(300_000));
    let commands = format!(
        "ACL SETUSER default +multi; MULTI; EXEC; ACL SETUSER default -multi; MULTI; {padding}; DEL k"
    );

    on_one_node_and_on_three(|node| {
        assert_key_survives(node, &[&commands], |commands| {
            let (output, _) = piped(node.resp, folder.path(), &["--pipe"], &lines(commands));
            assert!(output.contains("wrong context"), "{output}");
        });
    });
}

/// Regression test: an invalidation was taken for a reply, so each later command was judged by the reply before its own.
#[test]
fn the_prompt_stops_at_a_failed_change_behind_a_push_message() {
    let folder = tempfile::tempdir().unwrap();
    let commands = "HELLO 3; CLIENT TRACKING ON; GET other; INCR other; SELECT 99; DEL k";
    on_one_node_and_on_three(|node| {
        assert_key_survives(node, &[commands], |commands| {
            let (output, _) = piped(node.resp, folder.path(), &[], &lines(commands));
            assert!(output.contains("wrong context"), "{output}");
        });
    });
}

#[test]
fn the_commands_behind_a_temporary_failure_may_be_retried() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let mut first = node.connect();
    assert_eq!(
        pipeline(&mut first, "ACL SETUSER one on >secret max-connections=1; AUTH one secret"),
        Reply::ok()
    );

    for commands in ["DEL k", "MULTI; DEL k; EXEC"] {
        let last = pipeline(&mut node.connect(), &format!("AUTH one secret; {commands}"));
        assert!(matches!(&last, Reply::Error(text) if text.starts_with("UNAVAILABLE")), "{last:?}");
    }
}

/// Regression test: the whole input was parsed under the limits for clients that have not logged in.
#[test]
fn a_long_command_can_follow_the_login_in_one_pipeline() {
    on_one_node_and_on_three(|node| {
        let protect = ["CONFIG", "SET", "requirepass", "secret"];
        assert_eq!(call_with_retry(&mut node.connect(), &protect), Reply::ok());

        let text = "x".repeat(50_000);
        let mut client = node.connect();
        client.send(&[encode(&["AUTH", "secret"]), encode(&["ECHO", &text])].concat()).unwrap();
        assert_eq!(client.read().unwrap(), Reply::ok());
        assert_eq!(client.read().unwrap(), Reply::bulk(&text));
    });
}

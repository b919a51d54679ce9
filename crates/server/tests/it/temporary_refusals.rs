//! Every temporary refusal of a write ends its pipeline, and an error that a script has chosen is no refusal.

use crate::client::{Client, TestServer, start};
use crate::cluster::Cluster;
use crate::http::ask;
use kvorum_testkit::{encode_command, until};
use serde_json::{Value, json};

pub(crate) fn pipeline(client: &mut Client, lines: &[impl AsRef<str>]) -> Vec<String> {
    let encoded = lines.iter().flat_map(|line| encode_command(&Vec::from_iter(line.as_ref().split(' '))));
    client.send(&Vec::from_iter(encoded));
    lines.iter().map(|_| client.reply()).collect()
}

/// Creates the namespace `standby`, and waits until it follows `source`.
pub(crate) fn add_standby(server: &TestServer, source: &str, standby: &str) {
    let mut client = server.connect();
    for line in [
        format!("NAMESPACE CREATE {standby} shards 4"),
        format!("SELECT {source}"),
        format!("STANDBY ADD {standby}"),
        format!("SELECT {standby}"),
        format!("STANDBY FOLLOW {source}"),
    ] {
        assert_eq!(client.call(&line), "+OK|", "{line}");
    }
    await_standby(server, standby);
}

fn await_standby(server: &TestServer, name: &str) {
    until("the standby has its copy", || {
        let replies =
            pipeline(&mut server.connect(), &[&format!("SELECT {name}"), "STANDBY STATUS", "GET a"]);
        replies[1].contains("role|$7|standby|") && !replies[2].starts_with('-')
    });
}

fn check_read_only(server: &TestServer) {
    let mut client = server.connect();
    client.script(&[("SET a 1", "+OK|")]);
    add_standby(server, "0", "copy");

    for write in [&["SET b 1"][..], &["MULTI", "SET b 1", "EXEC"], &["EVAL redis.call('SET','b',1) 0"]] {
        let lines = [&["SELECT copy"], write, &["GET a", "INCR a", "GET a", "SELECT 0", "DEL a"]].concat();
        let replies = pipeline(&mut client, &lines);
        let [.., first, read, second, last_read, _, delete] = &replies[..] else { unreachable!() };
        assert!([first, second, delete].iter().all(|reply| reply.starts_with("-READONLY")), "{replies:?}");
        assert_eq!([read, last_read], ["$1|1|"; 2], "a standby serves the reads between refused writes");

        let body = Value::from_iter(lines.iter().map(|line| Value::from_iter(line.split(' ')))).to_string();
        let (_, _, body) =
            ask(server, "POST /v1/ns/0/commands", "Content-Type: application/json\r\n", body.as_bytes());
        let body: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(body["replies"][lines.len() - 3], json!("1"), "{body}");

        client.script(&[("SET a 1 XX", "+OK|")]);
    }
}

/// Regression: only the router's errors ended a pipeline, so writes ran after one that a role had refused.
#[test]
fn no_write_follows_one_that_a_standby_has_refused() {
    check_read_only(&start());
    check_read_only(Cluster::new().server(1));
}

fn check_switch(server: &TestServer) {
    add_standby(server, "0", "copy");
    let mut client = server.connect();
    // The script runs without latches, so the switch can overtake it.
    let slow_write = "EVAL while(os.clock()<0.5)do\nend\nreturn(redis.call('RPUSH','log',0)) 1 log";
    let mut lines = vec!["RPUSH log 0", slow_write];
    // These do not fit into one input buffer, so the last of them are routed after the switch.
    let push = format!("RPUSH log {}", "x".repeat(2_000));
    lines.extend([push.as_str(); 100]);

    let mut acknowledged = 0;
    std::thread::scope(|scope| {
        let switch = scope.spawn(|| {
            let mut admin = server.connect();
            until("the pipeline has begun", || admin.call("EXISTS log") == ":1|");
            admin.script(&[("STANDBY SWITCH copy", "+OK|")]);
        });
        while !switch.is_finished() {
            let replies = pipeline(&mut client, &lines);
            let executed = replies.iter().take_while(|reply| reply.starts_with(':')).count();
            let late = replies[executed..].iter().find(|reply| reply.starts_with(':'));
            assert_eq!(late, None, "a write ran after {}", replies[executed]);
            acknowledged += executed;
        }
    });
    client.script(&[("LLEN log", &format!(":{acknowledged}|"))]);
}

/// Regression: the rest of a pipeline ran in the new namespace after its beginning was refused in the old one.
#[test]
fn a_switch_leaves_a_prefix_of_a_pipeline_on_one_node() {
    check_switch(&start());
}

#[test]
fn a_switch_leaves_a_prefix_of_a_pipeline_on_three_nodes() {
    check_switch(Cluster::new().server(1));
}

fn check_rate_limit(server: &TestServer) {
    let mut client = server.connect();
    client.script(&[
        ("ACL SETUSER slow on >secret ~* +@all max-requests=5", "+OK|"),
        ("AUTH slow secret", "+OK|"),
    ]);

    // Logging in as another user stands for the time after which the limit allows requests again.
    let mut lines = vec!["INCR n"; 200];
    lines.extend(["AUTH default any", "DEL n"]);
    let replies = pipeline(&mut client, &lines);
    assert_eq!(replies[200], "+OK|");
    assert!(replies[201].starts_with("-LIMIT"), "{}", replies[201]);
    client.script(&[("DEL n", ":1|")]);
}

/// Regression: a refusal by the session, before a command was routed, did not end its pipeline.
#[test]
fn no_write_follows_one_that_a_rate_limit_has_refused() {
    check_rate_limit(&start());
    check_rate_limit(Cluster::new().server(1));
}

/// Sends writes for at least four seconds without waiting for replies, as the threads that share a connection do.
/// Returns the number of those that have succeeded.
fn stream_writes(server: &TestServer, setup: &str) -> usize {
    const WRITES: usize = 400;
    let mut client = server.connect();
    client.script(&[(setup, "+OK|")]);

    let write = encode_command(&["SET", "k", &"v".repeat(20_000)]);
    for _ in 0..WRITES {
        client.send(&write);
        #[expect(
            clippy::disallowed_methods,
            reason = "the pause shapes the traffic, and synchronizes nothing"
        )]
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    (0..WRITES).filter(|_| client.reply() == "+OK|").count()
}

fn check_busy_connection(server: &TestServer) {
    server.connect().script(&[("ACL SETUSER slow on >secret ~* +@all max-requests=20", "+OK|")]);
    let successes = stream_writes(server, "AUTH slow secret");
    assert!(successes > 40, "refused commands use up the rate: {successes} have succeeded");

    add_standby(server, "0", "copy");
    assert_eq!(stream_writes(server, "SELECT copy"), 0);
}

/// Regression: steady traffic was taken for one endless pipeline, so its connection was closed after two seconds.
#[test]
fn a_lasting_refusal_does_not_close_a_busy_connection() {
    check_busy_connection(&start());
    check_busy_connection(Cluster::new().server(1));
}

fn check_script_errors(server: &TestServer, texts: &[&str]) {
    let mut client = server.connect();
    for text in texts {
        let escaped = text.replace(' ', "\\32");
        for ending in [format!("return{{err='{escaped}'}}"), format!("error{{err='{escaped}'}}")] {
            let script = format!("EVAL redis.call('INCR','b'){ending} 1 b");
            let id = format!("CLIENT REQUESTID {}", fastrand::u64(..));
            // The last script is a retry, which gets the stored reply.
            let lines = ["SET b 0", &script, &id, &script, &id, &script, "INCR b"];

            let replies = pipeline(&mut client, &lines);
            assert!([1, 3, 5].iter().all(|at| replies[*at].starts_with(&format!("-{text}"))), "{replies:?}");
            assert_eq!(replies[6], ":3|");
        }
    }
}

const SCRIPT_ERRORS: [&str; 5] =
    ["BUSY seat is held", "TRYAGAIN later", "READONLY document", "UNKNOWN user", "LIMIT reached"];

/// Regression: errors were told apart by their text, so a script that had written was reported as not executed.
#[test]
fn the_error_of_a_script_is_passed_on_whatever_its_text() {
    let imitations = ["TRYAGAIN no leader: nothing was executed", "UNKNOWN the outcome of eval is not known"];
    let texts = [&SCRIPT_ERRORS[..], &imitations].concat();
    check_script_errors(&start(), &texts);

    let cluster = Cluster::new();
    for groups in [1, 4] {
        cluster.regroup(groups);
        (0..3).for_each(|at| check_script_errors(cluster.server(at), &texts));
    }
}

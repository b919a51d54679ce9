//! Requests and background tasks that make no progress, and scripts that keep being aborted, are listed problems.

use crate::client::{Client, TestServer, encode, start_on};
use crate::cluster::Cluster;
use crate::eviction::{number, pipeline};
use crate::http::ask;
use kvorum_node::{Node, NodeSettings};
use kvorum_testkit::{until, until_some};
use std::sync::Arc;

const ENDLESS: &str = "repeat(type)(1)until(false)";

fn on_one_node_and_on_three(change: fn(&mut NodeSettings), test: fn(&TestServer)) {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let mut settings = NodeSettings::new(folder.path().join("data"));
    settings.memory_bytes = 64 << 20;
    change(&mut settings);

    test(&start_on(Node::open(settings).unwrap(), folder, |_| {}));
    test(Cluster::with_settings(change).server(1));
}

fn allow_endless_scripts(settings: &mut NodeSettings) {
    settings.stalled_after_ms = 500;
    settings.max_script_time_ms = Some(120_000);
}

/// Returns the texts of the problems with this code.
fn listed(server: &TestServer, code: &str) -> String {
    let problems = server.node.problems().into_iter();
    problems.filter(|problem| problem.code == code).map(|problem| problem.text).collect()
}

fn sending(server: &TestServer, input: &str) -> Client {
    let mut client = server.connect();
    client.send(input.as_bytes());
    client
}

fn kill_scripts(server: &TestServer) {
    let mut client = server.connect();
    until("no request is stalled", || {
        client.call("SCRIPT KILL");
        listed(server, "request_stalled").is_empty()
    });
}

/// Regression: nothing watched a request while it ran.
#[test]
fn stalled_requests_are_listed_unless_they_wait_by_design() {
    on_one_node_and_on_three(allow_endless_scripts, |server| {
        server.connect().script(&[("SETRANGE large 1000000 x", ":1000001|")]);
        let _waiting =
            ["BLPOP queue 0\r\n", "SET w 1\r\nWAIT 9 0\r\n", "GET w\r\n*2\r\n", &"GET large\r\n".repeat(8)]
                .map(|input| sending(server, input));

        let plain =
            sending(server, &format!("CLIENT SETNAME worker\r\nGET a\r\nEVAL {ENDLESS} 1 a\r\nGET a\r\n"));
        let transaction = sending(server, &format!("MULTI\r\nEVAL {ENDLESS} 1 b\r\nEXEC\r\n"));
        let mut http = TestServer::connect_to(server.http);
        let body = format!(r#"[["EVAL","{ENDLESS}","1","c"]]"#);
        let head = "POST /v1/ns/0/commands HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json";
        http.send(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes());

        let text = until_some("exactly the three scripts are listed", || {
            let text = listed(server, "request_stalled");
            (text.matches("eval of the client id=").count() == 3 && !text.contains("more")).then_some(text)
        });
        for (client, name) in [(&plain, "worker"), (&transaction, ""), (&http, "")] {
            assert!(text.contains(&format!("addr={} name=\"{name}\"", client.address())), "{text}");
        }

        let metrics = String::from_utf8(ask(server, "GET /metrics", "", b"").2).unwrap();
        assert!(metrics.contains("kvorum_problem{code=\"request_stalled\""));
        kill_scripts(server);
    });
}

/// Starts a script that holds the key `held` until it is killed. Returns its client and that of a waiting writer, or
/// `None` if the script has ended.
fn try_to_hold(server: &TestServer) -> Option<[Client; 2]> {
    // The first run releases its keys after a second, and loses against the writer. The second run keeps them.
    const SCRIPT: &[u8] = b"local n = redis.call('INCR', KEYS[2]) while n > 1 do end \
        local begun = os.clock() while os.clock() - begun < 1.5 do end";

    let mut writer = server.connect();
    writer.call("DEL n");
    let mut holder = server.connect();
    holder.send(&encode(&[b"EVAL", SCRIPT, b"2", b"held", b"n"]));

    let has_ended = until_some("the first run has begun", || {
        let has_ended = writer.call("EXISTS n") == ":1|";
        (has_ended || listed(server, "request_stalled").contains("eval of")).then_some(has_ended)
    });
    if has_ended || writer.call("INCR n") != ":1|" {
        return None;
    }

    // Another name, because the problem may still list the write above.
    until("the second run holds the keys", || {
        writer.send(b"INCRBY n 1\r\n");
        listed(server, "request_stalled").contains("incrby of")
    });
    Some([holder, writer])
}

/// Regression: one command deleted all expired keys, and the loop waited for it.
#[test]
fn a_stalled_removal_is_listed_and_does_not_stop_the_events_of_other_keys() {
    on_one_node_and_on_three(allow_endless_scripts, |server| {
        let mut client = server.connect();
        client.script(&[("SET held 1 PX 1", "+OK|"), ("SET other 1 PX 1", "+OK|")]);
        let _clients = until_some("the key is held", || try_to_hold(server));

        let mut subscriber = server.connect();
        subscriber.call("SUBSCRIBE __keyevent@0__:expired");
        client.script(&[("CONFIG SET notify-keyspace-events Ex", "+OK|")]);
        assert!(subscriber.reply().ends_with("|other|"));
        until("the removal is listed", || listed(server, "task_stalled").contains("REAP"));

        client.script(&[("SET later 1 PX 1", "+OK|")]);
        assert!(subscriber.reply().ends_with("|later|"));

        kill_scripts(server);
        until("the removal has ended", || listed(server, "task_stalled").is_empty());
    });
}

/// Regression: only the client learnt of an abort.
#[test]
fn repeated_aborts_of_scripts_are_listed_for_a_while() {
    let change = |settings: &mut NodeSettings| {
        settings.stalled_after_ms = 300;
        settings.max_script_time_ms = Some(100);
    };
    on_one_node_and_on_three(change, |server| {
        let mut client = server.connect();
        let endless = format!("EVAL {ENDLESS} 1 a");
        let error = client.call(&endless);

        // The text of an abort is not an abort.
        for _ in 0..3 {
            let text = error.trim_matches(['-', '|']);
            client.send(&encode(&[
                b"EVAL",
                b"return redis.error_reply(ARGV[1])",
                b"1",
                b"a",
                text.as_bytes(),
            ]));
            client.reply();
        }
        assert_eq!(listed(server, "scripts_aborted"), "");

        let id = number(&mut client, "CLIENT ID");
        let transaction = vec!["MULTI".to_owned(), endless, "EXEC".to_owned()];
        let large = vec!["EVAL redis.call('SETRANGE',KEYS[1],100000000,1) 1 a".to_owned()];
        for (lines, setting) in [(transaction, "max_script_time"), (large, "a size limit")] {
            until(setting, || {
                pipeline(&mut client, &lines);
                let text = listed(server, "scripts_aborted");
                text.contains(setting) && text.contains(&format!("eval of the client id={id} "))
            });
        }

        until("the problem ends", || listed(server, "scripts_aborted").is_empty());
    });
}

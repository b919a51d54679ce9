//! Request ids and invalidations work the same over RESP and HTTP. The commands themselves are compared in `agreement`.

use crate::client::{TestServer, start};
use crate::cluster::Cluster;
use crate::http::ask;
use kvorum_testkit::until;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

/// Regression: in a cluster the automatic request id of a refused transaction stayed in the session, and
/// made the next write in an available namespace fail.
#[test]
fn a_refused_transaction_leaves_no_request_id_behind() {
    let (standalone, cluster) = (start(), Cluster::new());
    for mut client in [standalone.connect(), cluster.connect(0)] {
        client.script(&[("SELECT entity", "+OK|"), ("MULTI", "+OK|")]);
        client.call("SET key 1");
        assert!(client.call("EXEC").starts_with('-'));
        assert_eq!(client.call("SET key 2"), "+OK|");
    }
}

/// Regression: a flush inside a transaction invalidated client-side caches only if `EXEC` was sent over RESP,
/// not over HTTP.
#[test]
fn a_flush_in_a_transaction_over_http_invalidates_client_side_caches() {
    let server = start();
    let mut client = server.connect();
    client.call("HELLO 3");
    client.script(&[("SET key 1", "+OK|"), ("CLIENT TRACKING ON", "+OK|"), ("GET key", "$1|1|")]);
    assert_eq!(last_reply(&server, &json!([["MULTI"], ["FLUSHDB"], ["EXEC"]])), json!(["OK"]));
    assert!(client.reply().starts_with(">2|$10|invalidate|"));
}

fn post(server: &TestServer, headers: &str, commands: &Value) -> (u16, Value) {
    let headers = format!("Content-Type: application/json\r\n{headers}");
    let (status, _, body) = ask(server, "POST /v1/ns/0/commands", &headers, commands.to_string().as_bytes());
    (status, serde_json::from_slice(&body).unwrap())
}

/// The reply to the last of `commands`, which are sent in one HTTP request.
fn last_reply(server: &TestServer, commands: &Value) -> Value {
    let (status, body) = post(server, "", commands);
    assert_eq!(status, 200, "{body}");
    body["replies"].as_array().unwrap().last().unwrap().clone()
}

/// Regression: the HTTP route ran data commands in a new session, which did not have the request id.
#[test]
fn a_request_id_prevents_a_second_execution_over_http() {
    let (standalone, cluster) = (start(), Cluster::new());
    for (first, second) in [(&standalone, &standalone), (cluster.server(0), cluster.server(1))] {
        let script = "return redis.call('INCR', KEYS[1])";
        for (key, commands, expected) in [
            ("plain", json!([["GET", "other"], ["INCR", "plain"]]), json!(1)),
            ("queued", json!([["MULTI"], ["INCR", "queued"], ["EXEC"]]), json!([1])),
            ("scripted", json!([["EVAL", script, "1", "scripted"]]), json!(1)),
        ] {
            let mut all = vec![json!(["CLIENT", "REQUESTID", key])];
            all.extend(commands.as_array().unwrap().clone());
            let all = Value::Array(all);
            assert_eq!([last_reply(first, &all), last_reply(second, &all)], [expected.clone(), expected]);
            assert_eq!(first.connect().call(&format!("GET {key}")), "$1|1|");
        }
        let (status, _) = post(first, "Idempotency-Key: ignored\r\n", &json!([["INCR", "refused"]]));
        assert_eq!((status, first.connect().call("EXISTS refused")), (400, ":0|".to_owned()));
    }
}

/// Regression: only RESP connections assigned automatic idempotency keys, so over HTTP the outcome was
/// unknown and the element was lost.
#[test]
fn pops_and_scripts_over_http_get_their_reply_when_a_leader_stops() {
    let mut cluster = Cluster::new();
    let stopped = cluster.take(2);
    let (stop, done) = (AtomicBool::new(false), AtomicUsize::new(0));
    let work = |server: &TestServer, key: String| {
        let script = "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('LLEN', KEYS[1])";
        for round in (0..).map(|round: u64| round.to_string()).take_while(|_| !stop.load(Relaxed)) {
            assert_eq!(last_reply(server, &json!([["EVAL", script, "1", key, round]])), 1);
            assert_eq!(last_reply(server, &json!([["LPOP", key]])), round);
            done.fetch_add(1, Relaxed);
        }
    };
    std::thread::scope(|scope| {
        let (cluster, work) = (&cluster, &work);
        let spawn =
            |number: usize| scope.spawn(move || work(cluster.server(number % 2), format!("queue:{number}")));
        let workers: Vec<_> = (0..24).map(spawn).collect();
        let until = |count| {
            until("the workers go on", || {
                done.load(Relaxed) >= count || workers.iter().any(|worker| worker.is_finished())
            });
        };
        until(100);
        drop(stopped);
        until(done.load(Relaxed) + 100);
        stop.store(true, Relaxed);
    });
}

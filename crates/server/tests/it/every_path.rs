//! Commands behave the same over RESP, `MULTI`, scripts and HTTP, on one node and on three.

use crate::client::{Running, start};
use crate::http::ask;
use crate::pubsub_cluster::Cluster;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

fn post(server: &Running, headers: &str, commands: &Value) -> (u16, Value) {
    let headers = format!("Content-Type: application/json\r\n{headers}");
    let (status, _, body) = ask(server, "POST /v1/ns/0/commands", &headers, commands.to_string().as_bytes());
    (status, serde_json::from_slice(&body).unwrap())
}

/// The reply to the last of `commands`, which are sent in one HTTP request.
fn last_reply(server: &Running, commands: &Value) -> Value {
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
    let work = |server: &Running, key: String| {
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
            while done.load(Relaxed) < count && !workers.iter().any(|worker| worker.is_finished()) {
                std::thread::yield_now();
            }
        };
        until(100);
        drop(stopped);
        until(done.load(Relaxed) + 100);
        stop.store(true, Relaxed);
    });
}

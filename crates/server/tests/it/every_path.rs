//! Commands behave the same over RESP, `MULTI`, scripts and HTTP, on one node and on three.

use crate::client::{Client, TestServer, encode, start};
use crate::http::ask;
use crate::notifications::{EVENTS, received_events};
use crate::pubsub_cluster::Cluster;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

/// Test commands, each with its expected keyspace events. They run after those of [`EVENTS`] and cover the
/// kinds of reply that those lack: errors, nil, nested arrays, and pops, whose retry must not take a second
/// element.
const MORE_COMMANDS: &str = "
    RPUSH queue a b c d e =>  new=queue rpush=queue
    LPOP queue => lpop=queue
    RPOP queue => rpop=queue
    BLMPOP 0 1 queue LEFT COUNT 2 => lpop=queue
    LRANGE queue 0 -1 =>
    INCR queue =>
    LSET queue 7 x =>
    HSET hash a 1 => new=hash hset=hash
    HGETALL hash =>
    HMGET hash a none =>
    HGETDEL hash FIELDS 1 a => hdel=hash del=hash
    ZADD scores 1.5 a 2 b => new=scores zadd=scores
    ZRANGE scores 0 -1 WITHSCORES =>
    BZMPOP 0 1 scores MAX => zpopmax=scores
    BZPOPMIN scores 0 => zpopmin=scores del=scores
    RPUSH queue f g => rpush=queue
    BLPOP queue 0 => lpop=queue
    SET queue 1 NX =>
    KEYS queue =>";

/// The route by which a test sends a command: over RESP or HTTP, and directly, in a transaction or from a
/// script.
#[derive(Debug, Clone, Copy)]
enum Path {
    Resp,
    Multi,
    Script,
    Http,
    HttpMulti,
}

/// A test client that sends all commands in the same way (over RESP or HTTP, in a transaction or from a
/// script), in a namespace of its own.
struct Sender<'s> {
    server: &'s TestServer,
    client: Client,
    path: Path,
    namespace: String,
}

impl Sender<'_> {
    /// Sends a command under a request id, and returns the values in its reply.
    fn send(&mut self, words: &[&str], id: &str) -> Vec<String> {
        let script = [&["EVAL", "return redis.pcall(unpack(ARGV))", "0"], words].concat();
        let mut commands = vec![vec!["CLIENT", "REQUESTID", id]];
        match self.path {
            Path::Resp | Path::Http => commands.push(words.to_vec()),
            Path::Multi | Path::HttpMulti => commands.extend([vec!["MULTI"], words.to_vec(), vec!["EXEC"]]),
            Path::Script => commands.push(script),
        }
        if matches!(self.path, Path::Http | Path::HttpMulti) {
            commands.insert(0, vec!["SELECT", &self.namespace]);
            return json_values(&last_reply(self.server, &json!(commands)));
        }
        let replies = commands.iter().map(|words| {
            self.client.send(&encode(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()));
            self.client.reply()
        });
        resp_values(replies.collect::<Vec<_>>().last().unwrap())
    }
}

/// The values of a RESP2 reply, without its nesting, which differs between RESP and JSON.
fn resp_values(reply: &str) -> Vec<String> {
    let (mut lines, mut values) = (reply.split_terminator('|'), Vec::new());
    while let Some(line) = lines.next() {
        match line.split_at(1) {
            ("$" | "*", "-1") => values.push("nil".to_owned()),
            ("*", _) => {}
            ("$", _) => values.push(lines.next().unwrap().to_owned()),
            ("-", _) => values.push(line.to_owned()),
            (_, value) => values.push(value.to_owned()),
        }
    }
    values
}

fn json_values(reply: &Value) -> Vec<String> {
    match reply {
        Value::Array(items) => items.iter().flat_map(json_values).collect(),
        Value::Null => vec!["nil".to_owned()],
        Value::String(text) => vec![text.clone()],
        Value::Number(number) => vec![number.as_f64().unwrap().to_string()],
        other => vec![format!("-{}", other["error"].as_str().unwrap())],
    }
}

/// Sends every command twice under one request id, checks its events, and returns the replies.
fn replies_on(server: &TestServer, path: Path, namespace: String) -> Vec<(&'static str, Vec<String>)> {
    let (mut client, mut listener) = (server.connect(), server.connect());
    // With one shard, all keys can be used together in a cluster too.
    assert_eq!(client.call(&format!("NAMESPACE CREATE {namespace} shards 1 events KEAn")), "+OK|");
    client.script(&[(&format!("SELECT {namespace}"), "+OK|"), ("GET first", "$-1|")]);
    listener.call(&format!("PSUBSCRIBE __keyevent@{namespace}__:*"));
    listener.call("SUBSCRIBE end");
    let mut sender = Sender { server, client, path, namespace };
    let lines = EVENTS.trim().lines().chain(MORE_COMMANDS.trim().lines());
    let replies = lines.enumerate().map(|(number, line)| {
        let (command, events) = line.trim().split_once("=>").unwrap();
        let (words, id) = (command.split_whitespace().collect::<Vec<_>>(), format!("request-{number}"));
        let context = format!("{command} in {}", sender.namespace);
        let reply = sender.send(&words, &id);
        assert_eq!(
            received_events(&mut listener, &mut sender.client),
            events.trim(),
            "the events of {context}"
        );
        assert_eq!(sender.send(&words, &id), reply, "the retry of {context}");
        assert_eq!(
            received_events(&mut listener, &mut sender.client),
            "",
            "the events of the retry of {context}"
        );
        (command, reply)
    });
    let replies = replies.collect();
    listener.call("UNSUBSCRIBE end");
    replies
}

#[test]
fn replies_events_and_retries_are_the_same_on_every_path() {
    let (standalone, cluster) = (start(), Cluster::new());
    let servers = [&standalone, cluster.server(0), cluster.server(1), cluster.server(2)];
    let expected = replies_on(&standalone, Path::Resp, "reference".to_owned());
    assert!(
        expected.contains(&("BLMPOP 0 1 queue LEFT COUNT 2 ", ["queue", "b", "c"].map(String::from).into()))
    );
    for path in [Path::Resp, Path::Multi, Path::Script, Path::Http, Path::HttpMulti] {
        for (number, server) in servers.into_iter().enumerate() {
            let namespace = format!("{path:?}-{number}").to_lowercase();
            for (reply, expected) in replies_on(server, path, namespace.clone()).iter().zip(&expected) {
                assert_eq!(reply, expected, "in {namespace}");
            }
        }
    }
}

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

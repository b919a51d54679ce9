//! Available namespaces on three nodes.

use crate::client::{TestServer, encode};
use crate::cluster::Cluster;
use crate::http::ask;
use kvorum_testkit::until;
use std::time::Duration;
use tokio::time::Instant;

/// How long a coordinator waits for replicas.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

// Regression: a replica without a connection counted as failed at once, even if it returned in time.
#[test]
fn a_request_waits_for_a_replica_that_is_reconnecting() {
    let mut cluster = Cluster::new();
    until("all replicas accept a write", || {
        ask(cluster.server(0), "PUT /v0/entity?id=x&ack=3&from=3", "", b"v").0 == 201
    });
    cluster.stop(2);
    let address = cluster.server(0).http;
    let read = move || {
        let (mut client, begun) = (TestServer::connect_to(address), Instant::now());
        client.send(b"GET /v0/entity?id=x&ack=3&from=3 HTTP/1.1\r\nHost: localhost\r\n\r\n");
        let (head, _) = client.response();
        // On a slow machine the node may return too late, but the request must not fail before its timeout.
        assert!(head.starts_with("HTTP/1.1 200") || begun.elapsed() >= REQUEST_TIMEOUT, "{head}");
    };
    read();
    let reader = std::thread::spawn(read);
    cluster.start(2);
    reader.join().unwrap();
}

/// Regression test: `KEYS` collected the keys of all nodes without a limit.
#[test]
fn keys_is_refused_above_the_reply_limit() {
    let cluster = Cluster::with_settings(|settings| settings.memory_bytes = 32 << 20);
    let mut client = cluster.connect(0);
    assert_eq!(client.call("SELECT entity"), "+OK|");

    for number in 0..150 {
        let key = format!("{number:03}{}", "k".repeat(60_000));
        until("the replicas accept a write", || {
            client.send(&encode(&[b"SET", key.as_bytes(), b"v"]));
            client.reply() == "+OK|"
        });
    }

    let reply = client.call("KEYS *");
    assert!(reply.starts_with("-ERR") && reply.contains("SCAN"), "{reply:.200}");
    assert!(client.call("KEYS 00*").starts_with("*10|"));
}

/// Regression test: only the failed commit of a standalone node counted as an unknown outcome, so the alert missed
/// HTTP writes in a cluster.
#[test]
fn every_write_with_an_unknown_outcome_is_counted() {
    let mut cluster = Cluster::new();
    let put = "PUT /v0/entity?id=x&ack=3&from=3";
    until("all replicas accept a write", || ask(cluster.server(0), put, "", b"v").0 == 201);
    cluster.stop(2);

    let server = cluster.server(0);
    let mut client = server.connect();
    client.script(&[("SELECT entity", "+OK|"), ("CONFIG RESETSTAT", "+OK|")]);
    assert!(client.call("CONSISTENCY ACK 3 FROM 3").starts_with('*'));
    let has_counted =
        |count: u32| server.connect().call("INFO stats").contains(&format!("unknown_outcomes:{count}"));

    assert_eq!(ask(server, "GET /v0/entity?id=x&ack=3&from=3", "", b"").0, 504);
    assert!(has_counted(0), "a read has no outcome");

    assert_eq!(ask(server, put, "", b"v").0, 504);
    assert!(has_counted(1));

    assert!(client.call("SET x v").starts_with("-UNKNOWN"));
    assert!(has_counted(2));

    let json = "Content-Type: application/json\r\n";
    let (status, _, replies) =
        ask(server, "POST /v1/ns/entity/commands?ack=3&from=3", json, br#"[["SET", "x", "v"]]"#);
    assert!(status == 200 && String::from_utf8(replies).unwrap().contains("UNKNOWN"));
    assert!(has_counted(3));
}

/// Regression test: a listing took the error of a read for an absent key, and showed the key with version 0.
#[test]
fn a_listing_fails_if_the_details_of_a_key_cannot_be_read() {
    let mut cluster = Cluster::new();
    let put = "PUT /v0/entity?id=x&ack=3&from=3";
    until("all replicas accept a write", || ask(cluster.server(0), put, "", b"v").0 == 201);
    cluster.stop(2);

    let list = |ack: u32| {
        let line = format!("GET /v1/ns/entity/keys?details=true&ack={ack}&from=3");
        ask(cluster.server(0), &line, "", b"")
    };
    until("two replicas suffice for a listing", || list(2).0 == 200);

    let (status, _, body) = list(3);
    assert_eq!(status, 504, "{}", String::from_utf8_lossy(&body));
}

/// Regression test: a cluster refused all commands that were pipelined with the write.
#[test]
fn a_request_id_fails_only_its_own_write() {
    let cluster = Cluster::new();
    for server in [&crate::client::start(), cluster.server(0)] {
        let mut client = server.connect();
        client.script(&[("SELECT entity", "+OK|")]);
        until("the namespace accepts writes", || client.call("SET a 0") == "+OK|");

        let lines = ["CLIENT REQUESTID x", "GET a", "SET a 1", "SET b 1", "GET a"];
        let replies = crate::temporary_refusals::pipeline(&mut client, &lines);
        assert_eq!(replies, ["+OK|", "$1|0|", "-ERR request ids need a strong namespace|", "+OK|", "$1|0|"]);
    }
}

#[test]
fn a_listing_has_the_details_of_values_that_it_reads_in_several_steps() {
    let cluster = Cluster::new();
    for server in [&crate::client::start(), cluster.server(0)] {
        for number in 0..20 {
            let put = format!("PUT /v1/ns/entity/keys/key{number:02}");
            until("the value is written", || ask(server, &put, "", &vec![b'x'; 600_000 + number]).0 < 300);
        }

        let (_, _, body) = ask(server, "GET /v1/ns/entity/keys?details=true", "", b"");
        let listing: serde_json::Value = serde_json::from_slice(&body).unwrap();
        let sizes = listing["keys"].as_array().unwrap().iter().map(|key| key["bytes"].as_u64().unwrap());
        let sizes: Vec<u64> = sizes.collect();
        assert_eq!(sizes, Vec::from_iter(sizes[0]..sizes[0] + 20));
    }
}

/// Regression test: the values that a command had read counted towards the limit of its reply, even if that was a number.
#[test]
fn keys_are_counted_and_deleted_although_their_values_exceed_the_reply_limit() {
    const KEYS: usize = 24;
    let value = "v".repeat(1 << 20);
    let keys: Vec<String> = (0..KEYS).map(|key| key.to_string()).collect();
    let all = keys.join(" ");

    crate::long_scripts::on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        assert_eq!(client.call("SELECT entity"), "+OK|");
        for key in &keys {
            assert_eq!(client.call(&format!("SET {key} {value}")), "+OK|");
        }

        for (command, count) in [("EXISTS", KEYS), ("DEL", KEYS), ("EXISTS", 0)] {
            assert_eq!(client.call(&format!("{command} {all}")), format!(":{count}|"));
        }
    });
}

/// Regression test: a command with keys in several shards was taken for a transaction across groups, and timed out.
#[test]
fn a_command_may_have_keys_in_several_shards() {
    let cluster = Cluster::new();
    let mut client = cluster.connect(0);
    assert_eq!(client.call("SELECT entity"), "+OK|");
    until("a write succeeds", || client.call("SET a 1") == "+OK|");

    client.script(&[("MGET a b c", "*3|$1|1|$-1|$-1|"), ("DEL a b c", ":1|")]);
}

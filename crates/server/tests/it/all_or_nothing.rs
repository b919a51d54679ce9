//! A batch and `/set` write nothing if one of their writes is refused.

use crate::client::{TestServer, start};
use crate::cluster::Cluster;
use crate::http::ask;
use kvorum_testkit::sized;
use serde_json::{Map, Value, json};

fn post(server: &TestServer, path: &str, id: Option<&str>, body: &Value) -> (u16, String) {
    let id = id.map(|id| format!("Idempotency-Key: {id}\r\n")).unwrap_or_default();
    let headers = format!("Content-Type: application/json\r\n{id}");
    let (status, _, body) = ask(server, &format!("POST {path}"), &headers, body.to_string().as_bytes());
    (status, String::from_utf8_lossy(&body).into_owned())
}

fn check_refusals(server: &TestServer, place: &str) {
    let mut client = server.connect();
    client.script(&[("FLUSHDB", "+OK|"), ("NAMESPACE SET 0 max-size 1MiB", "+OK|"), ("SET kept 1", "+OK|")]);
    let put = |(key, value): &(String, String)| json!({ "op": "put", "key": key, "value": value });
    let too_much = ('a'..='p').map(|key| (key.to_string(), "v".repeat(400_000)));
    let too_much: Vec<_> = too_much.collect();
    let long_key = ["a".to_owned(), "b".to_owned(), "k".repeat(100_000)].map(|key| (key, "v".to_owned()));
    for (entries, refusal) in [(&too_much[..], 507), (&long_key[..], 413)] {
        let mut operations = vec![json!({ "op": "delete", "key": "kept" })];
        operations.extend(entries.iter().map(put));
        let (status, text) = post(server, "/v1/ns/0/batch", None, &json!({ "operations": operations }));
        assert_eq!(status, refusal, "{place}: {text:.200}");
        let object: Map<_, _> = entries.iter().map(|(key, value)| (key.clone(), json!(value))).collect();
        let (status, text) = post(server, "/set", Some(&format!("{place}{refusal}")), &object.into());
        assert_eq!(status, refusal, "{place}: {text:.200}");
        // The refused writes do not count towards `max-size` either.
        client.script(&[("KEYS *", "*1|$4|kept|"), ("SET kept 2", "+OK|")]);
    }
    // A read of another type fails by itself, and `MULTI` keeps the rules of Redis.
    client.script(&[("RPUSH list x", ":1|")]);
    let operations = json!([{ "op": "get", "key": "list" }, { "op": "put", "key": "a", "value": "1" }]);
    let (status, text) = post(server, "/v1/ns/0/batch", None, &json!({ "operations": operations }));
    assert!(status == 200 && text.contains("WRONGTYPE"), "{place}: {text}");
    client.script(&[("MULTI", "+OK|"), ("INCR list", "+QUEUED|"), ("INCR a", "+QUEUED|")]);
    assert!(client.call("EXEC").ends_with("|:2|"), "{place}");
}

/// Regression test: these routes ran as `MULTI` blocks, which go on after a refused command.
#[test]
fn a_refused_write_aborts_a_batch_on_one_node() {
    check_refusals(&start(), "standalone");
}

#[test]
fn a_refused_write_aborts_a_batch_in_one_group_and_across_groups() {
    let cluster = Cluster::new();
    (0..sized(1, 3)).for_each(|at| check_refusals(cluster.server(at), &format!("one-group-{at}-")));
    cluster.regroup(4);
    (0..sized(1, 3)).for_each(|at| check_refusals(cluster.server(at), &format!("four-groups-{at}-")));
}

fn check_transaction_is_charged_until_it_ends(server: &TestServer, place: &str) {
    let mut client = server.connect();
    client.script(&[("FLUSHDB", "+OK|"), ("NAMESPACE SET 0 max-size 1MiB", "+OK|")]);
    let value = "v".repeat(400_000);

    for round in 0..3 {
        client.script(&[("MULTI", "+OK|")]);
        for key in 0..5 {
            assert_eq!(client.call(&format!("SET {key} {value}")), "+QUEUED|");
        }

        // After this write, the fourth command of the transaction has the namespace measured again.
        server.connect().script(&[("SET changed 1", "+OK|")]);
        let reply = client.call("EXEC");
        assert!(reply.starts_with("-OOM"), "{place}, round {round}: {reply}");
    }
}

/// Regression test: a measurement replaced the charges of a running transaction, whose writes it cannot see. If the
/// transaction was refused later, it gave them back nevertheless, so that each attempt got further beyond the limit.
#[test]
fn a_measurement_keeps_the_charges_of_a_running_transaction() {
    check_transaction_is_charged_until_it_ends(&start(), "standalone");

    let cluster = Cluster::new();
    for at in 0..3 {
        check_transaction_is_charged_until_it_ends(cluster.server(at), &format!("node {at}"));
    }
}

/// The claim of an idempotency key is a transaction in database 0, whose write may be refused.
#[test]
fn a_delete_with_an_idempotency_key_works_in_a_full_namespace() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("NAMESPACE SET 0 max-size 1MiB", "+OK|")]);
    let value = "v".repeat(700_000);
    assert!((0..100).any(|key| client.call(&format!("SET {key} {value}")).starts_with("-OOM")));
    assert_eq!(ask(&server, "DELETE /del?key=0", "Idempotency-Key: once\r\n", b"").0, 200);
}

#[test]
fn a_transaction_does_not_delete_a_value_whose_copy_was_refused() {
    let server = start();
    let mut client = server.connect();
    client.script(&[("NAMESPACE SET 0 max-size 1MiB", "+OK|")]);
    let value = "v".repeat(700_000);
    assert!((0..100).any(|key| client.call(&format!("SET {key} {value}")).starts_with("-OOM")));
    client.script(&[("MULTI", "+OK|"), ("COPY 0 copy", "+QUEUED|"), ("DEL 0", "+QUEUED|")]);
    assert!(client.call("EXEC").starts_with("-OOM"));
    client.script(&[("EXISTS 0", ":1|")]);
}

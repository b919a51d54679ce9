//! The information that users can see besides their own keys, and the information that administrators get
//! about users.

use crate::client::{Client, TestServer, encode, start, start_on, start_with};
use crate::cluster::wait_for_leaders;
use crate::http::ask;
use kvorum_node::{Bootstrap, ClusterSettings, Node, NodeSettings, PeerListener};
use kvorum_server::AuditTarget;
use serde_json::Value;
use std::net::Ipv4Addr;
use std::sync::Arc;

fn log_in(server: &TestServer, user: &str) -> Client {
    let mut client = server.connect();
    assert!(client.call(&format!("HELLO 3 AUTH {user} p")).starts_with('%'));
    client
}

#[test]
fn hot_keys_are_reported_only_to_users_who_may_read_them() {
    let server = start();
    let mut admin = server.connect();
    admin.script(&[
        ("ACL SETUSER u on >p ~mine %W~written +hotkeys db=0", "+OK|"),
        ("SET mine 1", "+OK|"),
        ("SET written 1", "+OK|"),
        ("SET other 1", "+OK|"),
        ("SELECT 1", "+OK|"),
        ("SET mine 1", "+OK|"),
    ]);
    let told = log_in(&server, "u").call("HOTKEYS GET");
    assert!(told.starts_with("*1|%7|$3|key|$4|mine|$2|db|:0|"), "{told}");
    assert!(admin.call("HOTKEYS GET").starts_with("*4|"));
    for scope in ["node", "cluster"] {
        // The credentials below are `u:p` in base64.
        let line = format!("GET /v1/hotkeys?scope={scope}");
        let (status, _, text) = ask(&server, &line, "Authorization: Basic dTpw\r\n", b"");
        let told: Value = serde_json::from_slice(&text).unwrap();
        let keys: Vec<_> =
            told["keys"].as_array().unwrap().iter().map(|row| (&row["key"], &row["namespace"])).collect();
        assert_eq!((status, keys), (200, vec![(&"mine".into(), &"0".into())]));
    }
}

#[test]
fn broadcast_invalidations_cover_only_keys_that_the_user_may_read() {
    let server = start();
    let mut admin = server.connect();
    assert_eq!(admin.call("ACL SETUSER u on >p ~mine:* %W~written +client +ping db=0"), "+OK|");
    let mut user = log_in(&server, "u");
    assert_eq!(user.call("CLIENT TRACKING ON BCAST"), "+OK|");
    admin.script(&[
        ("SET other 1", "+OK|"),
        ("SET written 1", "+OK|"),
        ("SELECT 1", "+OK|"),
        ("SET mine:elsewhere 1", "+OK|"),
        ("SELECT 0", "+OK|"),
        ("SET mine:here 1", "+OK|"),
    ]);
    assert_eq!(user.reply(), ">2|$10|invalidate|*1|$9|mine:here|");
    // A change to a user's key patterns also applies to a connection that only receives invalidations.
    admin.script(&[
        ("ACL SETUSER u resetkeys ~other", "+OK|"),
        ("SET mine:2 1", "+OK|"),
        ("SET other 2", "+OK|"),
    ]);
    assert_eq!(user.reply(), ">2|$10|invalidate|*1|$5|other|");
}

/// Regression test: a probe shows more to a user who has logged in, so passwords could be guessed there unnoticed.
#[test]
fn a_wrong_password_is_counted_where_none_is_needed() {
    let server = start();
    let mut admin = server.connect();
    admin.script(&[("CONFIG SET requirepass secret", "+OK|"), ("AUTH secret", "+OK|")]);

    assert_eq!(ask(&server, "GET /healthz", "", b"").0, 200);
    assert_eq!(admin.call("ACL LOG"), "*0|");

    assert_eq!(ask(&server, "GET /healthz", "Authorization: Basic dTpx\r\n", b"").0, 200);
    assert!(admin.call("ACL LOG").contains("reason|$4|auth|"));
}

/// Regression test: only an `AUTH` outside a transaction was delayed.
#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "the delay is the behaviour under test, and has only a lower bound"
)]
fn each_wrong_password_in_a_transaction_is_delayed() {
    let server = start();
    let mut client = server.connect();
    let queued = ("AUTH unknown wrong", "+QUEUED|");
    client.script(&[("MULTI", "+OK|"), queued, queued, queued]);

    let begun = std::time::Instant::now();
    assert_eq!(client.call("EXEC").matches("WRONGPASS").count(), 3);
    assert!(begun.elapsed() >= std::time::Duration::from_millis(300));
}

#[test]
fn script_denials_logins_and_checkpoints_are_logged() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("audit");
    let server = start_with(|settings| settings.audit = AuditTarget::File(file.clone()));
    let mut admin = server.connect();
    assert_eq!(admin.call("ACL SETUSER u on >p ~mine +eval +get +info +bgsave"), "+OK|");
    let mut user = log_in(&server, "u");
    user.send(&encode(&[b"EVAL", b"return redis.acl_check_cmd('GET', 'asked')", b"0"]));
    assert_eq!(user.reply(), "_|");
    user.send(&encode(&[b"EVAL", b"redis.pcall('GET', 'secret') return 1", b"0"]));
    assert_eq!(user.reply(), ":1|", "the script itself has told no client");
    let log = admin.call("ACL LOG");
    let entry = "|$6|reason|$3|key|$7|context|$3|lua|$6|object|$6|secret|$8|username|$1|u|";
    assert!(log.contains(entry) && !log.contains("asked"), "{log}");
    assert!(user.call("BGSAVE").starts_with("+Background"));

    // Send all requests on one HTTP connection: the second reuses the cached login, and the third, with a
    // wrong password, is refused.
    let mut http = TestServer::connect_to(server.http);
    for (login, status) in [("dTpw", "200"), ("dTpw", "200"), ("dTpx", "401"), ("dTpw", "200")] {
        let head =
            format!("GET /v1/status HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic {login}\r\n\r\n");
        http.send(head.as_bytes());
        let (head, _) = http.response();
        assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{head}");
    }
    // The old password is rejected, although the connection has cached its login.
    assert_eq!(admin.call("ACL SETUSER u resetpass >other"), "+OK|");
    http.send(b"GET /v1/status HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic dTpw\r\n\r\n");
    assert!(http.response().0.starts_with("HTTP/1.1 401"));
    drop((http, server));
    let text = std::fs::read_to_string(&file).unwrap();
    let events: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let count = |wanted: &[(&str, &str)]| {
        events.iter().filter(|event| wanted.iter().all(|(name, value)| event[*name] == *value)).count()
    };
    assert_eq!(count(&[("event", "denied"), ("protocol", "script"), ("object", "secret"), ("user", "u")]), 1);
    assert_eq!(count(&[("event", "backup"), ("user", "u")]), 1);
    assert_eq!(count(&[("event", "login"), ("protocol", "http"), ("user", "u")]), 1, "{text}");
    assert_eq!(count(&[("event", "login_failed"), ("protocol", "http")]), 2, "{text}");
}

// Regression: the HTTP routes wrote the event before they tried the operation.
#[test]
fn refused_drains_removals_and_recoveries_are_not_audited() {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let listener = PeerListener::bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let peers = [("n1".to_owned(), listener.address().to_string())];
    let mut cluster = ClusterSettings::new("n1".to_owned(), listener);
    cluster.bootstrap = Bootstrap::Peers(peers.into_iter().collect());
    let mut settings = NodeSettings::new(folder.path().join("data"));
    (settings.memory_bytes, settings.cluster) = (64 << 20, Some(cluster));
    let (node, file) = (Node::open(settings).unwrap(), folder.path().join("audit"));
    wait_for_leaders(&node);
    let server =
        start_on(node, Arc::clone(&folder), |settings| settings.audit = AuditTarget::File(file.clone()));
    for (line, status) in [
        ("POST /v1/cluster/nodes/typo/drain", 404),
        ("DELETE /v1/cluster/nodes/n1", 409),
        ("DELETE /v1/cluster/nodes/n1/force", 409),
        ("POST /v1/cluster/recover?lost=n1", 409),
        ("DELETE /v1/cluster/nodes/n1/drain", 200),
    ] {
        assert_eq!(ask(&server, line, "", b"").0, status, "{line}");
    }
    assert!(server.connect().call("NODE REMOVE n1").starts_with('-'));
    assert!(server.connect().call("NODE DRAIN n1 END").starts_with('$'));
    drop(server);
    let text = std::fs::read_to_string(&file).unwrap();
    let counts =
        ["node_drained", "node_removed", "cluster_recovered"].map(|event| text.matches(event).count());
    assert_eq!(counts, [2, 0, 0], "{text}");
}

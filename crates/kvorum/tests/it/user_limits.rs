//! The limits of a user's connections and requests.

use crate::process::{Node, Reply, http};
use kvorum_testkit::until;

fn is_limit(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("LIMIT "))
}

/// The user `shop` with the password `x`.
const LOGIN: &str = "Authorization: Basic c2hvcDp4";

fn restarted_with_user(data: &std::path::Path, limit: &str) -> Node {
    let node = Node::start(data, &[]);
    assert_eq!(
        node.connect().call(&["ACL", "SETUSER", "shop", "on", ">x", "~*", "+@all", limit]),
        Reply::ok()
    );
    node.kill();
    Node::start(data, &[])
}

#[test]
fn a_user_gets_no_more_connections_than_its_limit_over_both_protocols() {
    let dir = tempfile::tempdir().unwrap();
    let node = restarted_with_user(dir.path(), "max-connections=1");
    let (mut first, mut second) = (node.connect(), node.connect());
    for _ in 0..2 {
        assert_eq!(first.call(&["AUTH", "shop", "x"]), Reply::ok());
    }
    assert!(is_limit(&second.call(&["AUTH", "shop", "x"])));
    assert_eq!(http(node.http, "GET /v1/ns/0/keys/a", &[LOGIN], b"").status, 429);
    let metrics = node.http("GET /metrics", b"").text();
    assert!(
        metrics
            .lines()
            .any(|line| line.starts_with("kvorum_user_limit_refusals_total{") && line.ends_with(" 2"))
    );
    assert_ne!(first.call(&["ACL", "SETUSER", "default", "max-connections=1"]), Reply::ok());
    drop(first);
    until("the connection is free", || second.call(&["AUTH", "shop", "x"]) == Reply::ok());
}

#[test]
fn requests_beyond_the_rate_are_refused_without_an_effect_on_the_data_or_on_other_users() {
    let dir = tempfile::tempdir().unwrap();
    let node = restarted_with_user(dir.path(), "max-requests=1");
    let (mut shop, mut other) = (node.connect(), node.connect());
    shop.call(&["AUTH", "shop", "x"]);
    let admitted = (0..1000).position(|_| is_limit(&shop.call(&["INCR", "count"]))).expect("a refusal");
    assert!((0..1000).any(|_| http(node.http, "GET /v1/ns/0/keys/a", &[LOGIN], b"").status == 429));
    assert_eq!(shop.call(&["MULTI"]), Reply::ok());
    assert!((0..1000).any(|_| is_limit(&shop.call(&["INCR", "count"]))));
    assert!(matches!(shop.call(&["EXEC"]), Reply::Error(text) if text.starts_with("EXECABORT")));
    assert_eq!(other.call(&["ACL", "SETUSER", "shop", "max-requests=0"]), Reply::ok());
    for _ in 0..10 {
        assert_eq!(shop.call(&["GET", "count"]), Reply::bulk(&admitted.to_string()));
    }
}

/// Regression test: the server executes these commands itself, and did not count them.
#[test]
fn moves_copies_and_commands_of_indexes_count_as_requests() {
    let dir = tempfile::tempdir().unwrap();
    let node = restarted_with_user(dir.path(), "max-requests=1");
    let mut shop = node.connect();
    shop.call(&["AUTH", "shop", "x"]);

    for command in ["MOVE a 1", "COPY a b DB 1", "FT.DROPINDEX index DD", "FT.INFO index"] {
        let words: Vec<&str> = command.split(' ').collect();
        assert!((0..1000).any(|_| is_limit(&shop.call(&words))), "{command}");
    }
}

//! Sends `SELECT`, `MULTI` and similar commands to a node that is not ready, and checks the writes that follow
//! once it has recovered.

use crate::cluster::{Cluster, call_with_retry, wait_formed};
use crate::process::{Client, Node, Reply, encode, http};
use kvorum_testkit::until;

const INCREMENT: &[&str] = &["INCR", "count"];

fn has_code(reply: &Reply, code: &str) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(code))
}

#[track_caller]
fn assert_closed(client: &mut Client) {
    let reply = client.send(&encode(INCREMENT)).and_then(|()| client.read());
    assert!(reply.is_err(), "{reply:?}");
}

/// Regression: a joining node refused `CLIENT REQUESTID`, became ready, and executed the next write without its id.
#[test]
fn a_write_keeps_its_namespace_transaction_and_request_id_on_a_joining_node() {
    let cluster = Cluster::new(2);
    let first = cluster.start_with(0, &[]);
    call_with_retry(&mut first.connect(), &["SET", "count", "0"]);
    first.signal("STOP");
    let second = cluster.join(1, 0);
    let id: &[&str] = &["CLIENT", "REQUESTID", "one"];
    let [mut select, mut watch, mut multi, mut identified] =
        [&["SELECT", "1"][..], &["WATCH", "other"], &["MULTI"], id].map(|command| {
            let mut client = second.connect();
            client.send(&encode(command)).expect("a connection");
            client
        });
    for client in [&mut select, &mut watch] {
        assert!(has_code(&client.read().expect("a reply"), "LOADING"));
    }
    for client in [&mut multi, &mut identified] {
        assert_eq!(client.read().expect("a reply"), Reply::ok());
    }
    first.signal("CONT");
    call_with_retry(&mut second.connect(), &["GET", "count"]);

    assert_closed(&mut select);
    let [.., executed] = [&["MULTI"][..], INCREMENT, &["EXEC"]].map(|command| watch.call(command));
    assert!(has_code(&executed, "LOADING"), "{executed:?}");
    multi.call(INCREMENT);
    assert_eq!(multi.call(&["DISCARD"]), Reply::ok());
    identified.call(INCREMENT);
    until("the retry is answered", || {
        identified.call(id);
        matches!(identified.call(INCREMENT), Reply::Integer(_))
    });
    assert_eq!(call_with_retry(&mut first.connect(), &["GET", "count"]), Reply::bulk("1"));
}

/// Regression: a refused `SELECT` left its connection in the previous namespace.
#[test]
fn a_connection_has_the_state_that_its_client_expects_after_an_isolation() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    wait_formed(&nodes);
    let mut client = nodes[0].connect();
    call_with_retry(&mut client, &["ACL", "SETUSER", "u", "on", ">secret", "~*", "&*", "+@all"]);
    assert_eq!(client.call(&["AUTH", "u", "secret"]), Reply::ok());
    nodes.split_off(1).into_iter().for_each(Node::kill);
    until("the user is refused", || has_code(&client.call(&["PUBLISH", "news", "1"]), "CLUSTERDOWN"));

    let mut other = nodes[0].connect();
    assert!(has_code(&other.call(&["SELECT", "unknown"]), "CLUSTERDOWN"));
    assert_closed(&mut other);
    for command in [&["SELECT", "1"][..], &["CLIENT", "REQUESTID", "one"], &["MULTI"]] {
        assert_eq!(client.call(command), Reply::ok());
    }
    for command in [INCREMENT, &["EXEC"]] {
        assert!(has_code(&client.call(command), "CLUSTERDOWN"));
    }

    let _back = cluster.start(1);
    assert_eq!(call_with_retry(&mut client, &["GET", "count"]), Reply::Nil);
    // This command would be refused if the connection still had the request id.
    assert!(!has_code(&client.call(&["FUNCTION", "FLUSH"]), "ERR"));
    call_with_retry(&mut client, &["SET", "count", "1"]);
    assert_eq!(call_with_retry(&mut nodes[0].connect(), &["GET", "count"]), Reply::Nil);
}

/// Regression: a login has no user yet, and so was refused like the users other than `default`.
#[test]
fn only_the_default_user_gets_a_session_token_from_an_isolated_node() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    wait_formed(&nodes);

    let mut client = nodes[0].connect();
    call_with_retry(&mut client, &["ACL", "SETUSER", "u", "on", ">secret", "~*", "&*", "+@all"]);
    call_with_retry(&mut client, &["ACL", "SETUSER", "default", "resetpass", ">secret"]);
    assert_eq!(client.call(&["AUTH", "u", "secret"]), Reply::ok());
    nodes.split_off(1).into_iter().for_each(Node::kill);
    until("the user is refused", || has_code(&client.call(&["PUBLISH", "news", "1"]), "CLUSTERDOWN"));

    for (user, status) in [("default", 201), ("u", 503)] {
        let body = format!(r#"{{"user": "{user}", "password": "secret"}}"#);
        let headers = ["Content-Type: application/json"];
        assert_eq!(http(nodes[0].http, "POST /v1/session", &headers, body.as_bytes()).status, status);
    }
}

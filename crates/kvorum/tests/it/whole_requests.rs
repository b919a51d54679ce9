//! Requests that take effect whole or not at all.

use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Node, Reply, http};
use kvorum_testkit::until_some;
use serde_json::{Map, Value};

fn assert_set_is_atomic(node: &Node) {
    let mut client = node.connect();
    assert_eq!(call_with_retry(&mut client, &["NAMESPACE", "SET", "0", "max-size", "1MiB"]), Reply::ok());

    let pair = |number| (format!("key:{number}"), Value::from("x".repeat(4000)));
    let body = Value::Object((0..600).map(pair).collect::<Map<_, _>>()).to_string();
    let set = || http(node.http, "POST /set", &["Content-Type: application/json"], body.as_bytes()).status;
    let status = until_some("the namespace has a leader", || Some(set()).filter(|status| *status != 503));

    let Reply::Integer(keys) = call_with_retry(&mut client, &["DBSIZE"]) else { panic!("no count") };
    assert!(matches!((status, keys), (507, 0) | (200, 600)), "status {status} with {keys} keys");
}

/// Regression test: a cluster answered with 200 after it had set some of the keys.
#[test]
fn a_set_of_many_keys_is_atomic_near_the_size_limit() {
    let directory = tempfile::tempdir().expect("a directory");
    assert_set_is_atomic(&Node::start(directory.path(), &[]));

    let cluster = Cluster::new(3);
    assert_set_is_atomic(&cluster.start_all()[0]);
}

//! Libraries of functions in a cluster: every node has them, whatever happens to it, and so has a backup.

use crate::backup::{backup, restore, succeeded};
use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Node, Reply};
use kvorum_testkit::until;

const LIBRARY: &str = "#!lua name=lib
redis.register_function('put', function(keys, args) return redis.call('SET', keys[1], args[1]) end)
redis.register_function{function_name='get', callback=function(keys) return redis.call('GET', keys[1]) end, flags={'no-writes'}}
";

/// Writes and reads `value` with `FCALL` on keys of many shards, so that the functions run on every node.
fn check(node: &Node, value: &str) {
    let mut client = node.connect();
    for number in 0..12 {
        let key = format!("key:{number}");
        assert_eq!(call_with_retry(&mut client, &["FCALL", "put", "1", &key, value]), Reply::ok(), "{key}");
        assert_eq!(
            call_with_retry(&mut client, &["FCALL_RO", "get", "1", &key]),
            Reply::bulk(value),
            "{key}"
        );
    }
}

#[test]
fn all_nodes_know_a_library_once_it_is_loaded_and_after_a_power_cut() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    let load = ["FUNCTION", "LOAD", LIBRARY];
    assert_eq!(call_with_retry(&mut nodes[1].connect(), &load), Reply::bulk("lib"));
    nodes.iter().enumerate().for_each(|(at, node)| check(node, &at.to_string()));
    let again = nodes[2].connect().call(&load);
    assert_eq!(again, Reply::Error("ERR Library 'lib' already exists".to_owned()));
    nodes.into_iter().for_each(Node::kill);
    let nodes = cluster.start_all();
    nodes.iter().enumerate().for_each(|(at, node)| check(node, &format!("again {at}")));

    let folder = tempfile::tempdir().expect("a folder");
    let (target, data) = (folder.path().join("backup"), folder.path().join("restored"));
    succeeded(&backup(&nodes[0], &target, &[]));
    succeeded(&restore(&target, &data));
    let restored = Node::start(&data, &[]);
    assert_eq!(restored.connect().call(&["FCALL", "get", "1", "key:7"]), Reply::bulk("again 2"));

    assert_eq!(call_with_retry(&mut nodes[0].connect(), &["FUNCTION", "FLUSH"]), Reply::ok());
    let gone = Reply::Error("ERR Function not found".to_owned());
    for node in &nodes {
        assert_eq!(call_with_retry(&mut node.connect(), &["FCALL", "get", "1", "key:7"]), gone);
    }
}

#[test]
fn a_standalone_node_keeps_its_libraries_when_it_forms_a_cluster() {
    let cluster = Cluster::new(2);
    let alone = Node::start(&cluster.data(0), &[]);
    assert_eq!(alone.connect().call(&["FUNCTION", "LOAD", LIBRARY]), Reply::bulk("lib"));
    alone.kill();
    let alone = Node::start(&cluster.data(0), &[]);
    check(&alone, "alone");
    alone.kill();
    let first = cluster.start_with(0, &[]);
    check(&first, "one");
    let second = cluster.join(1, 0);
    check(&second, "two");
    check(&first, "both");
}

#[test]
fn scripts_read_and_flush_a_namespace_of_one_group() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    let create = ["NAMESPACE", "CREATE", "two", "groups", "2"];
    assert_eq!(call_with_retry(&mut nodes[0].connect(), &create), Reply::ok());
    let create = ["NAMESPACE", "CREATE", "one"];
    assert_eq!(call_with_retry(&mut nodes[0].connect(), &create), Reply::ok());
    let keys = "local keys = redis.call('KEYS', 'k*') table.sort(keys) redis.call('DEL', keys[1])
        return {#keys, redis.call('DBSIZE')}";
    let flush = "redis.call('FLUSHDB') redis.call('SET', 'new', 1) return redis.call('DBSIZE')";
    for node in &nodes {
        let mut client = node.connect();
        assert_eq!(call_with_retry(&mut client, &["MOVE", "absent", "3"]), Reply::Integer(0));
        until("the namespaces are known", || client.call(&["SELECT", "one"]) == Reply::ok());
        assert_eq!(client.call(&["SELECT", "two"]), Reply::ok());
        let all = call_with_retry(&mut client, &["EVAL", "return redis.call('KEYS', '*')", "0"]);
        assert_eq!(all, Reply::Array(Vec::new()));
        assert_eq!(client.call(&["SELECT", "one"]), Reply::ok());
        assert_eq!(call_with_retry(&mut client, &["MSET", "k1", "1", "k2", "2", "other", "3"]), Reply::ok());
        let counts = |keys, all| Reply::Array(vec![Reply::Integer(keys), Reply::Integer(all)]);
        assert_eq!(call_with_retry(&mut client, &["EVAL", keys, "0"]), counts(2, 2));
        assert_eq!(call_with_retry(&mut client, &["EVAL", flush, "0"]), Reply::Integer(1));
        assert_eq!(client.call(&["KEYS", "*"]), Reply::Array(vec![Reply::bulk("new")]));
        assert_eq!(call_with_retry(&mut client, &["EVAL", "return redis.call('FLUSHDB')", "0"]), Reply::ok());
    }
}

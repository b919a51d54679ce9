//! Eviction in a cluster of processes whose leader is killed.

use crate::administration::{get, kvorum};
use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Client, Node, Reply};
use kvorum_testkit::{sized, until};
use std::ops::Range;

/// The number of values that reach the `max-size` of 2 MiB.
const CAPACITY: i64 = 128;
const VALUE_BYTES: usize = 16 << 10;

fn connect_to_cache(node: &Node) -> Client {
    let mut client = node.connect();
    until("the node knows the namespace", || client.call(&["SELECT", "cache"]) == Reply::ok());
    client
}

fn count_keys(client: &mut Client) -> i64 {
    match call_with_retry(client, &["DBSIZE"]) {
        Reply::Integer(keys) => keys,
        other => panic!("DBSIZE answers {other:?}"),
    }
}

/// Writes the numbered keys. None may be refused for lack of space, and a cache that was full must stay nearly so.
fn write(client: &mut Client, keys: Range<i64>) {
    let value = "v".repeat(VALUE_BYTES);
    for key in keys {
        match call_with_retry(client, &["SET", &format!("key:{key}"), &value]) {
            Reply::Error(text) if text.starts_with("UNKNOWN") => {}
            reply => assert_eq!(reply, Reply::ok()),
        }
        if key > CAPACITY && key % 16 == 0 {
            let keys = count_keys(client);
            assert!((CAPACITY * 7 / 10..=CAPACITY + 1).contains(&keys), "{keys} keys after {key} writes");
        }
    }
}

/// Returns the number of the node that leads the cache.
fn leader(node: &Node) -> Option<usize> {
    let status = get(node, "/v1/cluster");
    let group = status["groups"].as_array()?.iter().find(|group| group["namespace"] == "cache")?;
    group["leader"].as_str()?.strip_prefix('n')?.parse().ok()
}

#[test]
fn a_new_leader_continues_to_evict_and_the_replicas_stay_equal() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    assert_eq!(call_with_retry(&mut nodes[0].connect(), &["SET", "job", "1"]), Reply::ok());
    let settings = "max-size=2MiB eviction=allkeys-lru durability=written groups=1";
    kvorum(&nodes[0], &format!("namespace create cache {settings}")).expect("a namespace");
    assert!(kvorum(&nodes[0], "namespace list").expect("a list").contains("eviction=allkeys-lru"));
    let keys = sized(2, 5) * CAPACITY;
    write(&mut connect_to_cache(&nodes[0]), 0..keys);

    let killed = leader(&nodes[0]).expect("a leader");
    nodes.remove(killed).kill();
    let mut client = connect_to_cache(&nodes[0]);
    write(&mut client, keys..2 * keys);
    let newest = format!("key:{}", 2 * keys - 1);
    assert_eq!(call_with_retry(&mut client, &["EXISTS", "key:0", &newest]), Reply::Integer(1));

    nodes.push(cluster.start(killed));
    until("equal replicas", || kvorum(&nodes[0], "cluster verify").is_ok());
    assert_eq!(call_with_retry(&mut nodes[2].connect(), &["GET", "job"]), Reply::bulk("1"));
}

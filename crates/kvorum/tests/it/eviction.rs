//! Eviction in real processes: what fits into a cache, and a cluster whose leader is killed.

use crate::administration::{get, kvorum};
use crate::cluster::{Cluster, call_with_retry};
use crate::process::{Client, Node, Reply};
use crate::recorded::{call, text};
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
            assert!(
                (CAPACITY * 8 / 10..=CAPACITY * 11 / 10 + 1).contains(&keys),
                "{keys} keys after {key} writes"
            );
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

/// Makes the selected database a cache with this limit, and returns its size once that has been measured.
fn measure_as_cache(client: &mut Client, bytes_max: usize) -> usize {
    let limit = bytes_max.to_string();
    let reply = client.call(&["CONFIG", "SET", "maxmemory", &limit, "maxmemory-policy", "allkeys-lru"]);
    assert_eq!(reply, Reply::ok());

    let mut bytes = 0;
    until("the size is measured", || {
        let info = text(&client.call(&["INFO", "memory"]));
        let field = info.lines().find_map(|line| line.strip_prefix("maxmemory_used:"));
        bytes = field.expect("a field").parse().expect("a number");
        bytes > 0
    });
    bytes
}

/// Regression: elements counted with the overhead of their entries, so the first start on a file of Redis evicted
/// most of the sets that had taken a fifth of `maxmemory` there.
#[test]
fn a_collection_counts_with_nearly_its_size_in_redis_and_never_with_more() {
    // Each `#` takes the numbers of the range. The sizes are those of `MEMORY USAGE k SAMPLES 0` in Redis 8.8.
    let cases: [(&str, Range<i64>, usize); 10] = [
        ("SADD k #", 0..300, 632),
        ("SADD k #", 1_000_000..1_000_100, 432),
        ("SADD k #", 1_000_000_000_000..1_000_000_000_300, 2432),
        ("RPUSH k #", 0..300, 803),
        ("RPUSH k item:#", 0..300, 2921),
        ("ZADD k # #", 0..128, 543),
        ("ZADD k # member:#", 0..128, 1713),
        ("HSET k # #", 0..300, 1575),
        ("HSET k field:# value:#", 0..300, 6411),
        ("XADD k #-0 temperature # humidity #", 1..101, 1502),
    ];
    let folder = tempfile::tempdir().expect("a directory");
    let node = Node::start(folder.path(), &["--durability", "written"]);
    let mut client = node.connect();

    for (database, (command, numbers, in_redis)) in cases.into_iter().enumerate() {
        assert_eq!(call(&mut client, &format!("SELECT {database}")), Reply::ok());
        for number in numbers {
            call(&mut client, &command.replace('#', &number.to_string()));
        }

        let bytes = measure_as_cache(&mut client, 1 << 20);
        assert!((in_redis * 3 / 4..=in_redis).contains(&bytes), "{command}: {bytes}, in Redis {in_redis}");
    }
}

/// Regression: a cache was reduced to nine tenths of its limit, although all its keys fitted.
#[test]
fn nothing_is_evicted_while_the_keys_fit() {
    let folder = tempfile::tempdir().expect("a directory");
    let node = Node::start(folder.path(), &["--durability", "written"]);
    let mut client = node.connect();
    let keys = CAPACITY - 2;
    write(&mut client, 0..keys);
    let bytes = measure_as_cache(&mut client, 2 << 20);

    // The evictor measures again only after it has removed the excess that it has found.
    assert_eq!(call(&mut client, "SET small 1"), Reply::ok());
    until("the size is measured again", || measure_as_cache(&mut client, 2 << 20) != bytes);
    assert_eq!(count_keys(&mut client), keys + 1);
}

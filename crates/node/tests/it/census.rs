//! The number of keys in `INFO` and the metrics.

use crate::support::{Client, World};
use kvorum_node::{Census, NamespaceId, Node};

fn census(node: &Node) -> Census {
    node.count_keys().unwrap();
    let namespaces = node.stats().namespaces;
    namespaces
        .iter()
        .find(|of| of.namespace == NamespaceId::ZERO)
        .and_then(|of| of.census)
        .unwrap_or_default()
}

#[test]
fn few_keys_are_counted_exactly() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    assert_eq!(census(&node), Census::default());
    for _ in 0..50 {
        client.run("MSET a 1 b 2 c 3; DEL c; SET d v PX 1000; SET e v PX 3000; SET gone v PX 1");
        node.flush().unwrap();
    }
    world.clock.add(2);
    let Census { keys, expires, mean_ttl_ms, .. } = census(&node);
    assert_eq!((keys, expires, mean_ttl_ms), (4, 2, 1998));
    client.run("FLUSHDB");
    assert_eq!(census(&node).keys, 0);
}

#[test]
fn a_count_is_repeated_until_a_key_is_written_or_expires() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    client.run("SET a 1; SET b v PX 1000");
    assert!(!node.count_keys_quickly());
    assert_eq!(census(&node), Census { keys: 2, expires: 1, mean_ttl_ms: 1000 });

    world.clock.add(1000);
    assert!(node.count_keys_quickly());
    assert_eq!(census(&node), Census { keys: 2, expires: 1, mean_ttl_ms: 0 });

    world.clock.add(1);
    assert!(!node.count_keys_quickly());
    assert_eq!(census(&node).keys, 1);

    client.run("SET c 1");
    assert!(!node.count_keys_quickly());
    assert_eq!(census(&node).keys, 2);
}

/// Checks the key count estimate when some keys are written once, some are overwritten in other tables, and
/// others leave only a tombstone.
#[test]
fn the_estimate_for_many_keys_is_accurate_to_five_percent() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    let mut write = |keys: std::ops::Range<u32>, end: &str| {
        for first in keys.clone().step_by(500) {
            let part = first..keys.end.min(first + 500);
            client.run(&part.map(|key| format!("SET key:{key} v{end}")).collect::<Vec<_>>().join(";"));
        }
    };
    write(0..160_000, "");
    node.flush().unwrap();
    write(0..30_000, " EX 1000");
    write(150_000..160_000, " PX 1");
    world.clock.add(1000);
    let Census { keys, expires, mean_ttl_ms, .. } = census(&node);
    assert!(keys.abs_diff(150_000) <= 7_500, "{keys}");
    assert!(expires.abs_diff(30_000) <= 3_000, "{expires}");
    assert!((999_000..=1_000_001).contains(&mean_ttl_ms), "{mean_ttl_ms}");
}

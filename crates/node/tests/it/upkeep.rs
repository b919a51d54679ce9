//! Background maintenance: threads stop with the node, and old versions and expired entries are purged.

use crate::available::{ANY, wait};
use crate::support::{Client, World};
use kvorum_node::{Durability, Node, NodeParts};

pub(crate) fn entries(node: &Node) -> u64 {
    node.stats().namespaces.iter().map(|each| each.keys_estimate).sum()
}

/// Flushes the memtables and runs all pending compactions.
pub(crate) fn settle(node: &Node) {
    node.flush().unwrap();
    for _ in 0..1000 {
        if !node.run_background().unwrap() {
            return;
        }
    }
    panic!("the background work does not end");
}

#[test]
fn a_standalone_node_keeps_no_history() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    for round in 0..20 {
        let sets: Vec<_> = (0..50).map(|i| format!("SET k{i} {round}")).collect();
        client.run(&sets.join(";"));
    }
    assert!(entries(&node) >= 1000);
    // The GC watermark advances one round later, once the writes that it depends on are known to be durable.
    node.set_durability(Durability::Synced);
    client.run("SET k0 19");
    node.upkeep().unwrap();
    node.upkeep().unwrap();
    settle(&node);
    assert_eq!(entries(&node), 50, "one version of each key is left");
    assert_eq!(client.text("DBSIZE; GET k7"), "50 19");
    assert_eq!(client.text("SET k7 again; GET k7"), "OK again");
}

#[test]
fn upkeep_has_no_visible_effect() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    let mut expected = 0;
    for round in 0..200 {
        client.run(&format!("INCR n; SET k{round} v PX 5000; DEL gone; SET gone 1"));
        expected += 1;
        world.clock.add(100);
        if round % 3 == 0 {
            node.upkeep().unwrap();
        }
        if round % 20 == 0 {
            settle(&node);
        }
        // Expect the keys of the last five seconds, plus the counter and the key that every round rewrites.
        let alive = (round + 1).min(50);
        assert_eq!(client.text("GET n; DBSIZE"), format!("{expected} {}", alive + 2), "round {round}");
    }
}

#[test]
fn background_threads_stop_with_the_node() {
    let world = World::new();
    for round in 1..4 {
        let node = Node::open(world.settings.clone()).unwrap();
        assert_eq!(Client::new(&node).text("INCR n"), round.to_string());
        wait(node.entity().put(b"a", b"1", ANY)).unwrap();
        if round == 2 {
            node.shutdown().unwrap();
        }
        // The next start must find the data directory unlocked.
        drop(node);
    }
}

#[test]
fn a_data_directory_in_use_is_refused() {
    let world = World::new();
    let _node = world.open();
    let error = Node::open(world.settings).err().expect("opened twice");
    assert!(error.to_string().contains("in use"), "{error}");
}

/// Regression test: the first round of upkeep stored the history of the clock, which `INFO` then reported as
/// a change since a checkpoint that had just been made.
#[test]
fn the_first_upkeep_is_not_a_change_since_the_last_checkpoint() {
    let world = World::new();
    let parts = NodeParts { background_threads: false, ..NodeParts::real().unwrap() };
    let node = Node::open_with(world.settings, parts).unwrap();
    assert!(node.save().unwrap());
    node.upkeep().unwrap();
    assert_eq!(node.stats().saves.changes, 0);
}

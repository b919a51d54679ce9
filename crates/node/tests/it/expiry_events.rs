//! The search for expired keys that notifications and client-side caching need.

use crate::support::{Client, World};
use bytes::Bytes;
use kvorum_execute::pubsub::{Subscriber, Topic};
use kvorum_model::Publication;
use kvorum_node::{NamespaceChange, Node};
use std::sync::Arc;

/// A client that caches values.
struct Cache;

impl Subscriber for Cache {
    fn deliver(&self, _: &Arc<Publication>, _: Option<&Bytes>) {}
}

fn set_events(node: &Node, events: &str) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let changes = vec![NamespaceChange::parse("events", events).unwrap()];
    runtime.block_on(node.namespaces().set("0", changes)).unwrap();
}

fn expired(node: &Node) -> Vec<Bytes> {
    node.expired_keys().unwrap().into_iter().map(|(_, key)| key).collect()
}

/// Returns a node with a string that expires in 5 seconds, and that a scan for hashes has left out.
fn after_a_scan_for_hashes(world: &World, events: &str) -> Node {
    let node = world.open();
    set_events(&node, events);
    node.upkeep().unwrap();

    Client::new(&node).run("SET string 1 PX 5000");
    assert!(expired(&node).is_empty());
    node
}

/// Regression test: a scan that covered only hashes stayed valid when `expired` events were enabled.
#[test]
fn enabling_expired_events_finds_earlier_keys_of_all_types() {
    for events in ["Eg", "Eh"] {
        let world = World::new();
        let node = after_a_scan_for_hashes(&world, events);

        set_events(&node, &format!("{events}x"));
        world.clock.add(5_001);
        assert_eq!(expired(&node), ["string"], "{events}");
    }
}

/// Regression test: a scan that covered only hashes stayed valid when a client began to cache values.
#[test]
fn client_side_caching_finds_earlier_keys_of_all_types() {
    let world = World::new();
    let node = after_a_scan_for_hashes(&world, "Eg");

    node.pubsub().subscribe(Topic::Written, &Bytes::new(), 0, Arc::new(Cache));
    world.clock.add(5_001);
    assert_eq!(expired(&node), ["string"]);
}

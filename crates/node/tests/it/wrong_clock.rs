//! A clock that is ahead for a while frees no data.

use crate::support::{Client, NOW, World};
use kvorum_node::{NamespaceChange, Node};

const HOUR_MS: u64 = 3_600_000;

/// Returns a node with data that expires in an hour, and whose clock has just been set two hours ahead.
fn with_clock_ahead(world: &World) -> Node {
    world.clock.boot(1);
    let node = world.open();
    node.upkeep().unwrap();

    let mut client = Client::new(&node);
    client.run(&format!("RPUSH list{}; EXPIRE list 3600", " element".repeat(200)));
    client
        .run("XADD stream 1-1 f v; EXPIRE stream 3600; HSET hash stays 1; HSETEX hash EX 3600 FIELDS 1 f v");
    world.clock.set(NOW + 2 * HOUR_MS);
    node
}

/// Lets enough time pass for the clock to be trusted again.
fn pass_an_hour(world: &World) {
    world.clock.add(HOUR_MS);
    world.clock.boot(1 + HOUR_MS);
}

/// Regression: the orphan sweep purged the elements of collections that had expired by the plain clock.
#[test]
fn collections_keep_their_elements() {
    let world = World::new();
    let node = with_clock_ahead(&world);
    assert_eq!(node.sweep_orphans().unwrap(), 0);
    node.shutdown().unwrap();
    drop(node);

    let node = world.open();
    assert_eq!(node.sweep_orphans().unwrap(), 0, "nor after a start with the wrong clock");

    world.clock.set(NOW);
    node.upkeep().unwrap();
    node.flush().unwrap();
    assert_eq!(Client::new(&node).text("LINDEX list 199; XRANGE stream - +"), "element [[1-1 [f v]]]");
}

/// Regression: the sweep had the fields removed that had expired by the plain clock.
#[test]
fn fields_and_collections_are_freed_only_when_the_clock_has_been_steady() {
    let world = World::new();
    let node = with_clock_ahead(&world);
    node.sweep_orphans().unwrap();
    assert_eq!(node.hashes_with_due_fields(), []);

    pass_an_hour(&world);
    assert_eq!(node.sweep_orphans().unwrap(), 2);
    assert_eq!(node.hashes_with_due_fields().len(), 1);
}

/// Regression: with expiry events, every key that the clock had jumped over was deleted at once.
#[test]
fn expiry_events_spare_the_keys_that_the_clock_has_jumped_over() {
    let world = World::new();
    let node = with_clock_ahead(&world);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let events = vec![NamespaceChange::parse("events", "Ex").unwrap()];
    runtime.block_on(node.namespaces().set("0", events)).unwrap();
    let expired = || node.expired_keys().unwrap().into_iter().map(|(_, key)| key).collect::<Vec<_>>();

    node.upkeep().unwrap();
    Client::new(&node).run("SET new 1 PX 100");
    world.clock.add(101);
    assert_eq!(expired(), ["new"]);

    pass_an_hour(&world);
    assert!(expired().iter().any(|key| key == "list"));
}

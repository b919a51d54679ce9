//! Time and expiry.

use crate::support::{Client, NOW, World};

#[test]
fn expired_keys_are_invisible_at_once() {
    let world = World::new();
    let mut client = Client::new(&world.open());
    assert_eq!(client.text("SET a 1 PX 100; SET b 2; PTTL a"), "OK OK 100");
    world.clock.add(100);
    // The key must live for its full TTL, and may have been set at the very end of its first millisecond.
    assert_eq!(client.text("GET a; PTTL a"), "1 0");
    world.clock.add(1);
    assert_eq!(
        client.text("GET a; EXISTS a; TTL a; DBSIZE; KEYS *; GETV a; SCAN 0"),
        "nil 0 -2 1 [b] [nil 0 stable] [0 [b]]"
    );
    // Expired keys also count as absent in conditions.
    assert_eq!(client.text("SET a 3 NX; GET a"), "OK 3");
    assert_eq!(client.text("SET c 1 PX 5"), "OK");
    world.clock.add(6);
    assert_eq!(client.text("SET c 2 IFVERSION 0; INCR c"), "OK 3");
}

#[test]
fn each_expired_key_is_counted_once() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    node.upkeep().unwrap();
    let sets: Vec<_> = (0..10).map(|number| format!("SET k{number} 1 PX 100")).collect();
    client.run(&sets.join(";"));
    client.run("SET k9 2");
    world.clock.add(101);
    assert_eq!(node.stats().expired_keys, 0, "nothing happens at that moment");
    client.run("MGET k0 k1 k2; GET k0; EXISTS k1; SET k0 3");
    assert_eq!(node.stats().expired_keys, 3, "reads find them");
    // Flushes and compactions remove the expired keys that no read has found, once it is certain that their
    // expiry time has passed.
    world.clock.add(3_600_000);
    for _ in 0..2 {
        node.upkeep().unwrap();
        node.flush().unwrap();
        while node.run_background().unwrap() {}
    }
    let stats = node.stats();
    assert_eq!((stats.expired_keys, stats.namespaces[0].expired), (9, 9), "k9 was written anew in time");
    node.reset_stats();
    assert_eq!(node.stats().expired_keys, 0);
}

#[test]
fn time_follows_large_but_not_small_backward_steps_of_the_clock() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    client.run("SET a 1 PX 100");
    world.clock.add(101);
    assert_eq!(client.text("GET a"), "nil");
    // After a step back within the normal clock skew, a key that a client saw as expired stays expired, even
    // across a restart without a clean shutdown.
    world.clock.set(NOW - 500);
    assert_eq!(client.text("GET a"), "nil");
    drop((client, node));
    let node = world.open();
    let mut client = Client::new(&node);
    assert_eq!(client.text("GET a; SET b 1 PX 1; PTTL b"), "nil OK 1");
    // A larger step back means that the clock was wrong before, so the new time is used.
    world.clock.set(NOW - 1_000_000);
    assert_eq!(client.text("GET a; PTTL a"), "1 1000100");
}

/// Regression: a time from a clock that had been ahead was stored and trusted forever. New keys expired
/// immediately, and locks never expired.
#[test]
fn a_clock_that_was_once_ahead_does_not_affect_later_runs() {
    const DAY: u64 = 86_400_000;
    let world = World::new();
    world.clock.set(NOW + 30 * DAY);
    let node = world.open();
    let mut client = Client::new(&node);
    assert_eq!(client.text("SET a 1 PX 100"), "OK");
    world.clock.add(101);
    assert_eq!(client.text("GET a"), "nil");
    node.upkeep().unwrap();
    node.shutdown().unwrap();
    drop((client, node));
    world.clock.set(NOW);
    let node = world.open();
    let mut client = Client::new(&node);
    let tomorrow = NOW + DAY;
    assert_eq!(client.text(&format!("SET k v PXAT {tomorrow}; GET k; SET lock 1 NX PX 2000")), "OK v OK");
    node.upkeep().unwrap();
    node.flush().unwrap();
    while node.run_background().unwrap() {}
    world.clock.add(2000);
    assert_eq!(client.text("GET k; SET lock 2 NX PX 2000"), "v nil");
    world.clock.add(1);
    assert_eq!(client.text("SET lock 2 NX PX 2000"), "OK");
}

#[test]
fn keys_that_dbsize_saw_as_expired_stay_expired_after_a_restart() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    client.run("SET a 1 PX 100");
    world.clock.add(101);
    assert_eq!(client.text("DBSIZE"), "0");
    world.clock.set(NOW);
    drop((client, node));
    assert_eq!(Client::new(&world.open()).text("GET a; DBSIZE"), "nil 0");
}

#[test]
fn a_clean_shutdown_records_the_time() {
    let world = World::new();
    let node = world.open();
    Client::new(&node).run("SET a 1 PX 100");
    world.clock.add(101);
    assert_eq!(node.now_ms(), NOW + 101);
    node.shutdown().unwrap();
    drop(node);
    world.clock.set(NOW);
    assert_eq!(Client::new(&world.open()).text("GET a"), "nil");
}

//! A data directory written by release 0.1.0 opens with all its data: tables, blob files, the write-ahead
//! log, and both kinds of namespaces.
//!
//! To regenerate it after changing a format that is not yet released, run `cargo test -p kvorum-node --test
//! it fixture -- --ignored`.

use crate::available::{ANY, wait};
use crate::support::{Client, NOW, World, open};
use kvorum_node::NodeSettings;
use kvorum_testkit::copy_directory;
use std::path::{Path, PathBuf};

fn fixture_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/node-1")
}

/// Returns a value large enough to be stored in a blob file.
fn large() -> String {
    (0..1000).map(|number| format!("{number:05}")).collect()
}

#[test]
#[ignore = "writes the fixture"]
fn regenerate_the_fixture() {
    let mut world = World::new();
    let _ = std::fs::remove_dir_all(fixture_dir());
    world.settings.data_dir = fixture_dir();
    let node = world.open();
    let mut client = Client::new(&node);
    client.run("MSET a 1 b 2 c 3; INCR a; DEL b; SET short lived PX 1000; SET long lived PX 1000000000");
    client.run(&format!("SET large {}", large()));
    // The writes so far end up in tables, and the following ones only in the log.
    node.flush().unwrap();
    client.run("SET c 4; SET d 5; DEL a");
    let mut seven = Client::of(&node, "7");
    seven.run("SET gone 1; FLUSHDB; SET here 2");
    wait(async {
        node.entity().put(b"one", b"first", ANY).await.unwrap();
        node.entity().put(b"two", b"second", ANY).await.unwrap();
        node.entity().delete(b"one", ANY).await.unwrap();
    });
    node.shutdown().unwrap();
    drop(node);
    // Trim the preallocated, unwritten space to keep the fixture small.
    for entry in std::fs::read_dir(fixture_dir().join("wal")).unwrap() {
        let path = entry.unwrap().path();
        let bytes = std::fs::read(&path).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        std::fs::write(&path, &bytes[..end.next_multiple_of(4096).min(bytes.len())]).unwrap();
    }
}

#[test]
fn a_data_directory_of_the_first_release_opens() {
    let world = World::new();
    copy_directory(&fixture_dir(), &world.settings.data_dir);
    world.clock.add(1001);
    let node = world.open();
    assert_eq!(node.stats().epoch, 2);
    let mut client = Client::new(&node);
    assert_eq!(client.text("MGET a b c d short long; DBSIZE"), "[nil nil 4 5 nil lived] 4");
    assert_eq!(client.text("GET large"), large());
    assert!(client.version("c") > 1 << 40, "epoch 1 and a serial");
    assert_eq!(Client::of(&node, "7").text("GET gone; GET here; DBSIZE"), "nil 2 1");
    wait(async {
        assert_eq!(node.entity().get(b"one", ANY).await.unwrap(), None);
        let two = node.entity().get(b"two", ANY).await.unwrap().unwrap();
        assert_eq!(&two.value[..], b"second");
        assert!(node.entity().put(b"two", b"third", ANY).await.unwrap() > two.version);
    });
    assert_eq!(client.text("INCR d; SET e 1; DBSIZE"), "6 OK 5");
    node.shutdown().unwrap();
    drop((client, node));
    let mut settings = NodeSettings::new(&world.settings.data_dir);
    settings.memory_bytes = world.settings.memory_bytes;
    assert_eq!(Client::new(&open(&settings, &world.clock)).text("GET d"), "6");
}

/// Regression: release 0.1.0 trusted the highest time that a store had seen. Once a clock had been ahead,
/// expiry never worked correctly again in that data directory.
#[test]
fn a_future_time_stored_by_the_first_release_is_corrected_at_startup() {
    const DAY: u64 = 86_400_000;
    let world = World::new();
    copy_directory(&fixture_dir(), &world.settings.data_dir);
    // Set the clock back, so that the stored time is 30 days ahead.
    world.clock.set(NOW - 30 * DAY);
    let node = world.open();
    let mut client = Client::new(&node);
    assert_eq!(node.now_ms(), NOW - 30 * DAY);
    let tomorrow = NOW - 29 * DAY;
    assert_eq!(client.text(&format!("SET k v PXAT {tomorrow}; GET k; SET lock 1 NX PX 2000")), "OK v OK");
    node.upkeep().unwrap();
    node.flush().unwrap();
    while node.run_background().unwrap() {}
    world.clock.add(2001);
    assert_eq!(client.text("GET k; SET lock 2 NX PX 2000; GET long"), "v OK lived");
    let entity = node.entity();
    wait(async {
        let before = entity.get(b"two", ANY).await.unwrap().unwrap().version;
        assert!(entity.put(b"two", b"third", ANY).await.unwrap() > before);
        assert_eq!(&entity.get(b"two", ANY).await.unwrap().unwrap().value[..], b"third");
    });
}

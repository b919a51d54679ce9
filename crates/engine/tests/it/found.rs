//! Failures that a crash test found by chance, each reproduced directly.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::{Fault, FaultKind, Operation, SimFs};
use kvorum_engine::{Attributes, Batch, Durability, Error, Parts, Result, Store, TreeSettings, View};
use std::path::Path;
use std::sync::Arc;

/// The number of power failures that are tried for each case, because it is random which names and bytes
/// survive.
const LUCK: u64 = 12;

fn open(fs: &SimFs, path: &str) -> Result<Store> {
    let mut settings = server_settings();
    settings.memory_bytes = 1 << 20;
    settings.wal_segment_bytes = 16 << 10;
    settings.background_threads = false;
    Store::open(path, settings, Parts::new(Arc::new(fs.clone()), fs.clock()))
}

fn put(store: &Store, version: u64) -> Result<()> {
    let tree = store.tree("t", TreeSettings::default())?;
    let mut batch = Batch::new();
    batch.put(&tree, b"k", version, b"value", Attributes::default());
    store.write(&batch, Durability::Synced)?.wait()
}

fn try_version(store: &Store) -> Result<Option<u64>> {
    let Some(tree) = store.find_tree("t") else { return Ok(None) };
    Ok(tree.get(b"k", &View::newest())?.map(|found| found.version))
}

fn version(store: &Store) -> Option<u64> {
    try_version(store).expect("readable")
}

/// Kills the first process during each of its operations, and checks that the writes of the second survive a
/// power failure.
///
/// Regression test: a killed process had created the directories of the store and its log, but their entries
/// were not durable. The next process found them and did not sync their parents, so a power failure lost the
/// whole store.
#[test]
fn writes_are_durable_after_the_previous_process_was_killed_at_any_point() {
    let operations = {
        let fs = SimFs::new(0);
        put(&open(&fs, "/store").expect("a new store"), 1).expect("written");
        fs.operations()
    };
    assert!(operations > 15);
    for at in 1..=operations {
        for luck in 0..LUCK {
            let fs = SimFs::new(luck);
            fs.off_at(at);
            let _ = open(&fs, "/store").and_then(|store| put(&store, 1));
            let fs = fs.after_kill();
            let store = open(&fs, "/store").expect("a killed life is no obstacle");
            put(&store, 2).expect("written");
            let store = open(&fs.after_power_loss(), "/store").expect("the store survives");
            assert_eq!(version(&store), Some(2), "killed at operation {at}, luck {luck}");
        }
    }
}

/// Checks that new ancestors of the store's directory are durable before any write is acknowledged.
///
/// Regression test: only the entry of the store's own directory was synced. If its parent was new as well, a
/// power failure lost everything.
#[test]
fn new_parent_directories_are_durable() {
    for luck in 0..LUCK {
        let fs = SimFs::new(luck);
        put(&open(&fs, "/some/where/store").expect("a new store"), 1).expect("written");
        let store = open(&fs.after_power_loss(), "/some/where/store").expect("the store survives");
        assert_eq!(version(&store), Some(1), "luck {luck}");
    }
}

/// Fails a sync of the log and kills the process, so that its writes are in the page cache but not durable.
///
/// Regression test: the next process linked a new segment to one whose header was not durable, without
/// syncing that header, so a power failure broke the chain of log segments.
#[test]
fn data_left_by_a_failed_sync_is_made_durable_before_it_is_relied_on() {
    for skip in 0..12 {
        for luck in 0..LUCK {
            let fs = SimFs::new(luck);
            put(&open(&fs, "/store").expect("a new store"), 1).expect("written");
            let fs = fs.after_kill();
            fs.inject(Fault { skip, ..Fault::once(Operation::Sync, "wal") });
            let promised = match open(&fs, "/store").and_then(|store| put(&store, 2)) {
                Ok(()) => 2,
                Err(_) => 1,
            };
            let fs = fs.after_kill();
            let store = open(&fs, "/store").expect("the store opens");
            put(&store, 3).expect("written");
            let store = open(&fs.after_power_loss(), "/store").expect("the store survives");
            assert!(promised < 3 && version(&store) == Some(3), "sync {skip} failed, luck {luck}");
        }
    }
}

/// Misdirects each read during opening in turn. That must cause an error or be harmless, and must leave no
/// lasting damage.
///
/// Regression test: a misread manifest was taken for a torn one, and the tables of the later edits were
/// removed as orphans. Recovery also rewrote the unconfirmed end of the log as it had read it, which made the
/// misread permanent.
#[test]
fn a_single_misdirected_read_causes_no_permanent_damage() {
    let fs = SimFs::new(3);
    let store = open(&fs, "/store").expect("a new store");
    for at in 1..=6 {
        put(&store, at).expect("written");
        if at % 2 == 0 {
            store.flush().expect("flushed");
        }
    }
    drop(store);
    let fs = fs.after_kill();
    let mut noticed = 0;
    for skip in 0..80 {
        let copy = fs.copy();
        let misread = Fault::once(Operation::Read, "");
        copy.inject(Fault { skip, kind: FaultKind::Misdirected, ..misread });
        match open(&copy, "/store").and_then(|store| try_version(&store)) {
            Ok(version) => assert_eq!(version, Some(6), "read {skip} went astray"),
            Err(Error::Damaged { .. } | Error::UnknownFormat { .. }) => noticed += 1,
            Err(error) => panic!("read {skip} went astray: {error}"),
        }
        let store = open(&copy.after_kill(), "/store").expect("the device has what it had");
        assert_eq!(version(&store), Some(6), "after read {skip} went astray");
    }
    assert!(noticed > 3, "{noticed}");
}

/// Regression test: a failure to remove an old manifest made the edit count as failed, although it was
/// durable.
#[test]
fn a_failure_to_remove_an_old_manifest_is_not_an_error() {
    let fs = SimFs::new(4);
    put(&open(&fs, "/store").expect("a new store"), 1).expect("written");
    fs.inject(Fault { times: 100, ..Fault::once(Operation::Name, "/store/MANIFEST-") });
    let store = open(&fs, "/store").expect("the new manifest counts");
    put(&store, 2).expect("written");
    assert!(fs.bytes(Path::new("/store/MANIFEST-000001")).is_some(), "it could not be removed");
    drop(store);
    fs.heal();
    let store = open(&fs, "/store").expect("the store opens");
    assert_eq!(version(&store), Some(2));
    assert!(fs.bytes(Path::new("/store/MANIFEST-000001")).is_none());
}

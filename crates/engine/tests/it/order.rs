//! The order of level 0 after an ingest, and stores in which release 0.2.0 has broken it.

use crate::settings::{PURGE, server_settings};
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{
    Attributes, Batch, Direction, Durability, Parts, PurgeKeys, Settings, Store, SystemClock, Tree,
    TreeSettings, View, check,
};
use kvorum_testkit::copy_directory;
use std::path::Path;
use std::sync::Arc;

fn settings() -> Settings {
    let mut settings = server_settings();
    settings.background_threads = false;
    (settings.wal_segment_bytes, settings.disk_reserve_bytes) = (1 << 16, 1 << 12);
    settings
}

fn open(fs: &SimFs) -> Store {
    let parts = Parts::new(Arc::new(fs.clone()), Arc::new(SystemClock::new()));
    Store::open("/store", settings(), parts).expect("the store opens")
}

fn tree(store: &Store, name: &str) -> Tree {
    store.tree(name, TreeSettings::with_history()).expect("a tree")
}

/// Writes a batch and flushes it into its own table.
fn flush(store: &Store, fill: impl FnOnce(&mut Batch)) {
    let mut batch = Batch::new();
    fill(&mut batch);
    store.write(&batch, Durability::Synced).expect("accepted").wait().expect("synced");
    store.flush().expect("flushed");
}

/// Looks up the value of a key, and checks that a scan agrees.
fn read(tree: &Tree, key: &[u8]) -> Option<Vec<u8>> {
    let view = View::newest();
    let found = tree.get(key, &view).expect("readable").filter(|found| found.is_value());
    let scanned = tree.range(key..=key, &view, Direction::Forward).expect("a range").next();
    assert_eq!(found, scanned.map(|entry| entry.expect("readable").1), "a lookup and a scan differ");
    found.map(|found| found.value.to_vec())
}

/// Ingests two tables into the tree `copy`. The older one holds `key` at version 2, and an entry that a range
/// deletion (purge marker) in the newer one covers. That makes compaction rewrite the older table on its own.
fn ingest_and_purge(store: &Store, newer: impl FnOnce(&mut Batch, &Tree)) -> Tree {
    let (source, copy, plain) = (tree(store, "source"), tree(store, "copy"), Attributes::default());
    flush(store, |batch| {
        batch.put(&source, b"key", 2, b"old", plain);
        batch.put(&source, &[PURGE.covered, 1], 1, b"", plain);
    });
    flush(store, |batch| {
        newer(batch, &source);
        batch.put(&source, &[PURGE.marker, 1], 3, &PurgeKeys::value(1, None), plain);
    });
    let exported = source.export("/export").expect("exported");
    let files: Vec<_> = exported.files.into_iter().map(|(path, _)| path).collect();
    copy.ingest(&files, 3).expect("ingested");
    copy.set_floor(3).expect("raised");
    while store.run_background().expect("background work") {}
    assert!(store.stats().compaction.jobs > 0, "no table was rewritten");
    copy
}

/// Regression test: level 0 was sorted by sequence number, which ingested tables share. A table that was
/// rewritten to drop its purged entries moved in front of the others, so its old versions hid their newer
/// ones.
#[test]
fn a_rewritten_table_keeps_its_position_among_ingested_ones() {
    type Change = fn(&mut Batch, &Tree);
    let cases: [(Change, Option<&[u8]>); 3] = [
        (|batch, tree| batch.put(tree, b"key", 3, b"new", Attributes::default()), Some(b"new")),
        (|batch, tree| batch.delete(tree, b"key", 3, Attributes::default()), None),
        (|batch, tree| batch.retract(tree, b"key", 2), None),
    ];
    for (change, expected) in cases {
        let fs = SimFs::new(1);
        let store = open(&fs);
        assert_eq!(read(&ingest_and_purge(&store, change), b"key").as_deref(), expected);
        let store = open(&fs.after_kill());
        let copy = tree(&store, "copy");
        assert_eq!(read(&copy, b"key").as_deref(), expected, "after a restart");
        copy.set_tombstone_floor(3).expect("raised");
        store.compact().expect("compacted");
        assert_eq!(read(&copy, b"key").as_deref(), expected, "after a compaction");
    }
}

/// Regression test: ingested tables get the last published sequence number, but a power failure can lose the
/// log up to that number. A table that was flushed afterwards then had a lower number, and counted as older.
#[test]
fn a_table_flushed_after_a_power_failure_is_newer_than_ingested_ones() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let (source, copy, plain) = (tree(&store, "source"), tree(&store, "copy"), Attributes::default());
    flush(&store, |batch| batch.put(&source, b"key", 1, b"retracted", plain));
    let exported = source.export("/export").expect("exported");
    let files: Vec<_> = exported.files.into_iter().map(|(path, _)| path).collect();
    let mut unsynced = Batch::new();
    (2..20).for_each(|version| unsynced.put(&source, b"other", version, b"", plain));
    drop(store.write(&unsynced, Durability::Buffered).expect("accepted"));
    copy.ingest(&files, 1).expect("ingested");
    let fs = fs.after_power_loss();
    let store = open(&fs);
    let copy = tree(&store, "copy");
    flush(&store, |batch| batch.retract(&copy, b"key", 1));
    assert_eq!(read(&copy, b"key"), None);
    assert_eq!(read(&tree(&open(&fs.after_kill()), "copy"), b"key"), None, "after a restart");
}

/// The fixture is a checkpoint that release 0.2.0 wrote after the steps of [`ingest_and_purge`], once for each
/// of the trees `overwritten`, `deleted` and `retracted`. The tree `healthy` has two flushed tables.
#[test]
fn a_store_that_an_earlier_build_misordered_is_reported_and_repaired() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path();
    copy_directory(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/misordered"), path);
    let findings = || {
        let checked = check(path, &settings(), &Parts::real()).expect("checked");
        assert!(checked.is_clean(), "{:?}", checked.damages);
        let trees = checked.misordered.into_iter();
        trees.map(|found| (found.tree, found.hidden_entries, found.revived_entries)).collect::<Vec<_>>()
    };
    let expected = [("overwritten", 1, 0), ("deleted", 1, 0), ("retracted", 0, 1)];
    assert_eq!(findings(), expected.map(|(tree, hidden, revived)| (tree.to_owned(), hidden, revived)));
    for compacts in [false, false, true] {
        let store = Store::open(path, settings(), Parts::real()).expect("the store opens");
        let [overwritten, deleted, healthy] =
            ["overwritten", "deleted", "healthy"].map(|name| tree(&store, name));
        if compacts {
            deleted.set_tombstone_floor(3).expect("raised");
            while store.run_background().expect("background work") {}
            store.compact().expect("compacted");
        }
        assert_eq!(read(&overwritten, b"key").as_deref(), Some(&b"new"[..]));
        assert_eq!(read(&deleted, b"key"), None);
        assert_eq!(read(&healthy, b"key").as_deref(), Some(&b"new"[..]));
    }
    assert_eq!(findings(), []);
}

//! Tests of purge markers (range deletions that only compaction applies) through the public API: covered
//! entries are removed, whatever else happens to the store, and no others are.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{
    Attributes, Batch, Direction, Durability, Error, Parts, PurgeKeys, Settings, Store, SystemClock, Tree,
    TreeSettings, View, salvage,
};
use std::sync::Arc;

const PURGE: PurgeKeys = PurgeKeys { marker: 0x22, covered: 0x20, trees: "n" };
const ELEMENTS: u32 = 2000;

fn settings() -> Settings {
    let mut settings = server_settings();
    (settings.memory_bytes, settings.background_threads) = (8 << 20, false);
    (settings.write_buffer_bytes, settings.wal_segment_bytes) = (Some(1 << 20), 1 << 18);
    settings.purge = Some(PURGE);
    settings
}

fn parts(fs: &SimFs) -> Parts {
    Parts::new(Arc::new(fs.clone()), Arc::new(SystemClock::new()))
}

fn open(fs: &SimFs, path: &str) -> Store {
    Store::open(path, settings(), parts(fs)).expect("the store opens")
}

fn tree(store: &Store) -> Tree {
    store.tree("n0/s0", TreeSettings::with_history()).expect("a tree")
}

fn write(store: &Store, fill: impl FnOnce(&mut Batch)) {
    let mut batch = Batch::new();
    fill(&mut batch);
    store.write(&batch, Durability::Synced).expect("taken").wait().expect("synced");
}

/// Returns the key of an element of a collection.
fn element(collection: u8, at: u32) -> Vec<u8> {
    [&[PURGE.covered, collection][..], &at.to_be_bytes()].concat()
}

/// Writes a whole collection at one version.
fn fill(store: &Store, tree: &Tree, collection: u8, version: u64) {
    write(store, |batch| {
        for at in 0..ELEMENTS {
            let value = [&[collection][..], &at.to_le_bytes(), &[7; 40]].concat();
            batch.put(tree, &element(collection, at), version, &value, Attributes::default());
        }
    });
    store.flush().expect("flushed");
}

fn purge(store: &Store, tree: &Tree, collection: u8, version: u64) {
    write(store, |batch| {
        let value = PurgeKeys::value(u64::from(ELEMENTS), None);
        batch.put(tree, &[PURGE.marker, collection], version, &value, Attributes::default());
    });
    store.flush().expect("flushed");
}

/// Returns the number of keys with this prefix.
fn count(tree: &Tree, prefix: &[u8]) -> usize {
    tree.prefix(prefix, &View::newest(), Direction::Forward).expect("readable").count()
}

fn collection(tree: &Tree, collection: u8) -> usize {
    count(tree, &[PURGE.covered, collection])
}

/// Allows compaction to drop history and tombstones up to `version`, and compacts. This declares that no
/// reader is below it, and that no other replica needs deletions up to it.
fn forget(store: &Store, tree: &Tree, version: u64) {
    tree.set_floor(version).expect("raised");
    tree.set_tombstone_floor(version).expect("raised");
    store.compact().expect("compacted");
}

#[test]
fn compaction_drops_a_purged_collection_and_its_marker_but_no_others() {
    let fs = SimFs::new(1);
    let store = open(&fs, "/store");
    let tree = tree(&store);
    (1..=3).for_each(|collection| fill(&store, &tree, collection, u64::from(collection)));
    purge(&store, &tree, 2, 10);
    store.compact().expect("compacted");
    assert_eq!(collection(&tree, 2), ELEMENTS as usize, "the history is kept still");
    tree.set_floor(10).expect("raised");
    store.compact().expect("compacted");
    assert_eq!([1, 2, 3].map(|at| collection(&tree, at)), [2000, 0, 2000]);
    assert_eq!(count(&tree, &[PURGE.marker]), 1, "another copy of the tree may need it");
    // The purge marker (a range deletion) is itself dropped when its table is next rewritten.
    fill(&store, &tree, 3, 11);
    forget(&store, &tree, 11);
    assert_eq!(count(&tree, &[PURGE.marker]), 0);
    // A replica that lacks the dropped range deletion would keep the deleted elements, so it needs a full
    // copy instead of a delta.
    assert!(matches!(tree.delta(9, &View::newest()), Err(Error::HistoryGone { .. })));
    drop((store, tree));
    let store = open(&fs, "/store");
    let tree = store.find_tree("n0/s0").expect("it is there");
    assert_eq!([1, 2, 3].map(|at| collection(&tree, at)), [2000, 0, 2000]);
}

/// A `DEL` of a large collection frees its space without reading it.
#[test]
fn fully_purged_tables_are_dropped_unread() {
    let store = open(&SimFs::new(1), "/store");
    let tree = tree(&store);
    fill(&store, &tree, 1, 1);
    fill(&store, &tree, 2, 2);
    let before = store.stats();
    let dropped = before.compaction.dropped_entries;
    purge(&store, &tree, 1, 10);
    tree.set_floor(10).expect("raised");
    store.compact().expect("compacted");
    let after = store.stats();
    assert_eq!([1, 2].map(|at| collection(&tree, at)), [0, 2000]);
    assert_eq!(after.compaction.dropped_entries, dropped, "no entry was looked at to drop it");
    assert!(after.table_bytes < before.table_bytes * 6 / 10);
}

#[test]
fn entries_at_or_above_the_version_of_a_marker_are_kept() {
    let store = open(&SimFs::new(1), "/store");
    let tree = tree(&store);
    fill(&store, &tree, 1, 1);
    // Trim a list to nothing and append to it in the same batch, which reuses positions.
    write(&store, |batch| {
        batch.put(&tree, &[PURGE.marker, 1], 10, &PurgeKeys::value(2000, None), Attributes::default());
        (0..5).for_each(|at| batch.put(&tree, &element(1, at), 10, b"new", Attributes::default()));
    });
    write(&store, |batch| batch.put(&tree, &element(1, 5), 11, b"newer", Attributes::default()));
    store.flush().expect("flushed");
    forget(&store, &tree, 11);
    assert_eq!((collection(&tree, 1), tree.entries_with(PURGE.covered)), (6, 6));
}

#[test]
fn a_marker_covers_no_more_than_its_range() {
    let store = open(&SimFs::new(1), "/store");
    let tree = tree(&store);
    fill(&store, &tree, 1, 1);
    let (from, end) = (element(1, 500), element(1, 1500));
    write(&store, |batch| {
        let marker = [&[PURGE.marker], &from[1..]].concat();
        batch.put(&tree, &marker, 10, &PurgeKeys::value(1000, Some(&end[1..])), Attributes::default());
    });
    store.flush().expect("flushed");
    forget(&store, &tree, 10);
    assert_eq!((collection(&tree, 1), tree.stats().entries), (1000, 1000));
    let found = |at| tree.get(&element(1, at), &View::newest()).expect("readable").is_some();
    assert_eq!([499, 500, 1499, 1500].map(found), [true, false, false, true]);
}

#[test]
fn a_snapshot_delays_a_purge() {
    let store = open(&SimFs::new(1), "/store");
    let tree = tree(&store);
    fill(&store, &tree, 1, 1);
    let snapshot = store.snapshot();
    purge(&store, &tree, 1, 10);
    forget(&store, &tree, 10);
    let view = View::newest().of(&snapshot);
    let elements = || tree.prefix(&[PURGE.covered], &view, Direction::Forward).expect("readable").count();
    assert_eq!(elements(), ELEMENTS as usize);
    drop(snapshot);
    store.compact().expect("compacted");
    assert_eq!(tree.stats().entries, 0);
}

/// Checks that purge markers delete nothing if `Settings::purge` is unset, or if the tree's name lacks the
/// configured prefix. Such trees may use the markers' first byte for other purposes.
#[test]
fn markers_are_ordinary_entries_if_purging_is_not_configured_for_the_tree() {
    for (purge_keys, name) in [(None, "n0/s0"), (Some(PURGE), "hints")] {
        let mut settings = settings();
        settings.purge = purge_keys;
        let store = Store::open("/store", settings, parts(&SimFs::new(1))).expect("the store opens");
        let tree = store.tree(name, TreeSettings::with_history()).expect("a tree");
        fill(&store, &tree, 1, 1);
        purge(&store, &tree, 1, 10);
        forget(&store, &tree, 10);
        assert_eq!(tree.stats().entries, u64::from(ELEMENTS) + 1);
    }
}

#[test]
fn hot_objects_return_live_elements_but_no_dropped_markers() {
    let store = open(&SimFs::new(1), "/store");
    let tree = tree(&store);
    fill(&store, &tree, 1, 1);
    purge(&store, &tree, 1, 10);
    let ask = |key: &[u8]| {
        let ask = || tree.get(key, &View::newest()).expect("readable").map(|found| found.version);
        // Read the key repeatedly, so that the result becomes a hot object.
        assert_eq!((ask(), ask()), (ask(), ask()));
        ask()
    };
    write(&store, |batch| batch.put(&tree, &element(1, 7), 12, b"again", Attributes::default()));
    assert_eq!((ask(&[PURGE.marker, 1]), ask(&element(1, 7))), (Some(10), Some(12)));
    store.flush().expect("flushed");
    forget(&store, &tree, 12);
    assert_eq!((ask(&[PURGE.marker, 1]), ask(&element(1, 7)), ask(&element(1, 8))), (None, Some(12), None));
}

/// An ingested purge marker (range deletion) applies to the data that was ingested with it. Which markers the
/// source store had already applied is irrelevant here.
#[test]
fn purge_markers_in_ingested_files_take_effect() {
    let fs = SimFs::new(1);
    let (store, other) = (open(&fs, "/store"), open(&fs, "/other"));
    let (source, target) = (tree(&store), tree(&other));
    fill(&store, &source, 1, 1);
    fill(&store, &source, 2, 2);
    purge(&store, &source, 1, 10);
    let exported = source.export("/exported").expect("exported");
    let files: Vec<_> = exported.files.iter().map(|(path, _)| path.clone()).collect();
    target.ingest(&files, u64::MAX).expect("taken in");
    other.compact().expect("compacted");
    assert_eq!([1, 2].map(|at| collection(&target, at)), [2000, 2000]);
    forget(&other, &target, 10);
    assert_eq!([1, 2].map(|at| collection(&target, at)), [0, 2000]);
    assert_eq!(target.stats().entries, 2000);
}

#[test]
fn purge_markers_take_effect_in_a_salvaged_store() {
    let fs = SimFs::new(1);
    let store = open(&fs, "/store");
    let of = tree(&store);
    fill(&store, &of, 1, 1);
    fill(&store, &of, 2, 2);
    purge(&store, &of, 1, 10);
    of.set_floor(5).expect("raised");
    store.flush().expect("flushed");
    drop((store, of));
    salvage("/store", "/saved", &settings(), &parts(&fs)).expect("salvaged");
    let store = open(&fs, "/saved");
    assert_eq!(store.format(), 2, "an earlier program would not know what is in it");
    let tree = store.find_tree("n0/s0").expect("it is there");
    assert_eq!([1, 2].map(|at| collection(&tree, at)), [2000, 2000]);
    forget(&store, &tree, 10);
    assert_eq!([1, 2].map(|at| collection(&tree, at)), [0, 2000]);
}

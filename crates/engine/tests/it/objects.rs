//! Tests that a store never returns a stale result from its hot objects. Each rule is a function that returns
//! whether it holds, so that the mutation tests can show that it fails when its mechanism is disabled.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::{Fault, Operation, SimFs};
use kvorum_engine::{
    Attributes, Batch, Durability, Found, Parts, Store, SystemClock, Tree, TreeSettings, View,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

fn open(fs: &SimFs, path: &str) -> Store {
    let mut settings = server_settings();
    (settings.memory_bytes, settings.background_threads) = (8 << 20, false);
    Store::open(path, settings, Parts::new(Arc::new(fs.clone()), Arc::new(SystemClock::new())))
        .expect("the store opens")
}

fn store() -> (Store, Tree) {
    let store = open(&SimFs::new(1), "/store");
    let tree = store.tree("t", TreeSettings::default()).expect("a tree");
    (store, tree)
}

fn write(store: &Store, fill: impl FnOnce(&mut Batch)) {
    let mut batch = Batch::new();
    fill(&mut batch);
    store.write(&batch, Durability::Written).expect("taken").wait().expect("written");
}

fn put(store: &Store, tree: &Tree, version: u64) {
    write(store, |batch| add_superseding(batch, tree, version));
}

fn add_superseding(batch: &mut Batch, tree: &Tree, version: u64) {
    batch.put(tree, b"k", version, &version.to_le_bytes(), Attributes::default());
    batch.supersede(tree);
}

/// Returns the version of the key's value, reading it often enough that it is cached.
fn version(tree: &Tree, view: &View<'_>) -> Option<u64> {
    let ask = || tree.get(b"k", view).expect("readable").filter(Found::is_value);
    let first = ask();
    assert_eq!((ask(), ask()), (first.clone(), first.clone()), "nothing was written meanwhile");
    first.map(|found| {
        assert_eq!(*found.value, found.version.to_le_bytes());
        found.version
    })
}

fn newest(tree: &Tree) -> Option<u64> {
    version(tree, &View::newest())
}

pub(crate) fn a_write_is_seen() -> bool {
    let (store, tree) = store();
    put(&store, &tree, 1);
    assert_eq!(newest(&tree), Some(1));
    put(&store, &tree, 2);
    newest(&tree) == Some(2)
}

pub(crate) fn a_clear_is_seen() -> bool {
    let (store, tree) = store();
    put(&store, &tree, 1);
    assert_eq!(newest(&tree), Some(1));
    write(&store, |batch| batch.clear(&tree, 2));
    let cleared = newest(&tree).is_none();
    write(&store, |batch| batch.retract_clear(&tree, 2));
    cleared && newest(&tree) == Some(1)
}

/// Regression test: a clear copied all dirty entries to the memtable, while no other batch could be written.
#[test]
fn a_clear_hides_dirty_entries_without_storing_them() {
    let (store, tree) = store();
    put(&store, &tree, 1);
    assert_eq!(newest(&tree), Some(1));
    put(&store, &tree, 2);
    let snapshot = store.snapshot();
    // The entry that this replaces is counted only once it is stored.
    put(&store, &tree, 3);

    let entries = tree.stats().entries;
    write(&store, |batch| batch.clear(&tree, 5));
    assert_eq!(tree.stats().entries, entries + 1, "only the clear is stored");

    put(&store, &tree, 4);
    assert_eq!(newest(&tree), None, "the clear also hides a late write");
    assert_eq!(version(&tree, &View::newest().of(&snapshot)), Some(2));
}

pub(crate) fn ingested_files_are_seen() -> bool {
    let fs = SimFs::new(1);
    let (store, other) = (open(&fs, "/store"), open(&fs, "/other"));
    let [tree, source] =
        [&store, &other].map(|store| store.tree("t", TreeSettings::default()).expect("a tree"));
    put(&store, &tree, 1);
    assert_eq!(newest(&tree), Some(1));
    put(&other, &source, 2);
    let files: Vec<_> =
        source.export("/files").expect("exported").files.into_iter().map(|(path, _)| path).collect();
    tree.ingest(&files, u64::MAX).expect("taken in");
    newest(&tree) == Some(2)
}

pub(crate) fn a_dropped_tree_is_empty() -> bool {
    let (store, tree) = store();
    put(&store, &tree, 1);
    assert_eq!(newest(&tree), Some(1));
    assert!(store.drop_tree("t").expect("dropped"));
    newest(&tree).is_none()
}

type Fill = dyn Fn(&mut Batch, &Tree);

/// Returns the version that is read after the batches have become visible, and their sync has then failed.
fn version_after_failure(versions: &[u64], batches: &[&Fill]) -> Option<u64> {
    let fs = SimFs::new(1);
    let store = open(&fs, "/store");
    let tree = store.tree("t", TreeSettings::default()).expect("a tree");
    for version in versions {
        put(&store, &tree, *version);
        assert_eq!(newest(&tree), Some(*version));
    }

    fs.inject(Fault::once(Operation::Sync, "wal"));
    let mut last = None;
    for fill in batches {
        let mut batch = Batch::new();
        fill(&mut batch, &tree);
        last = Some(store.write(&batch, Durability::Synced).expect("taken"));
        assert_ne!(newest(&tree), versions.last().copied(), "seen at once");
    }
    last.expect("a batch").wait().expect_err("the sync failed");
    newest(&tree)
}

pub(crate) fn a_poisoned_log_hides_unacknowledged_writes() -> bool {
    let third = |batch: &mut Batch, tree: &Tree| add_superseding(batch, tree, 3);
    let fourth = |batch: &mut Batch, tree: &Tree| add_superseding(batch, tree, 4);
    version_after_failure(&[1, 2], &[&third, &fourth]) == Some(2)
}

pub(crate) fn a_poisoned_log_hides_an_unacknowledged_retract() -> bool {
    version_after_failure(&[1, 2], &[&|batch, tree| batch.retract(tree, b"k", 2)]) == Some(2)
}

pub(crate) fn a_dirty_entry_survives_the_flushes_of_other_trees() -> bool {
    let fs = SimFs::new(1);
    let store = open(&fs, "/store");
    let [tree, other] = ["t", "other"].map(|name| store.tree(name, TreeSettings::default()).expect("a tree"));
    put(&store, &tree, 1);
    store.flush().expect("flushed");
    assert_eq!(newest(&tree), Some(1));
    put(&store, &tree, 2);

    // An export flushes only its own tree. These writes fill several segments of the log.
    for version in 1..=30 {
        write(&store, |batch| batch.put(&other, b"large", version, &[7; 200_000], Attributes::default()));
        other.export(format!("/files/{version}")).expect("exported");
    }
    let store = open(&fs.after_power_loss(), "/store");
    newest(&store.find_tree("t").expect("the tree")) == Some(2)
}

pub(crate) fn older_views_are_unchanged() -> bool {
    let (store, tree) = store();
    put(&store, &tree, 1);
    let snapshot = store.snapshot();
    put(&store, &tree, 2);
    assert_eq!(newest(&tree), Some(2));
    let views = [View::at(1), View::newest().hiding(&[2]), View::newest().of(&snapshot)];
    views.iter().all(|view| version(&tree, view) == Some(1)) && newest(&tree) == Some(2)
}

/// Returns whether the writer always sees its own writes while another thread reads the same key.
fn an_unpublished_batch_is_not_cached() -> bool {
    let (store, tree) = store();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Relaxed) {
                drop(tree.get(b"k", &View::newest()).expect("readable"));
            }
        });
        let holds = (1..=2000_u64).all(|version| {
            // The tombstone removes the object, so that the reader adds it again.
            let mut batch = Batch::new();
            batch.delete(&tree, b"k", version, Attributes::default());
            batch.put(&tree, b"k", version, &version.to_le_bytes(), Attributes::default());
            for between in 0..50_u64 {
                batch.put(&tree, &between.to_le_bytes(), version, b"", Attributes::default());
            }
            while let Err(error) = store.write(&batch, Durability::Buffered).map(drop) {
                assert!(matches!(error, kvorum_engine::Error::Busy { .. }), "{error}");
                store.run_background().expect("the background works");
            }
            tree.get(b"k", &View::newest()).expect("readable").is_some_and(|found| found.version == version)
        });
        done.store(true, Relaxed);
        holds
    })
}

#[test]
fn hot_objects_follow_every_kind_of_change() {
    assert!(a_write_is_seen());
    assert!(a_clear_is_seen());
    assert!(ingested_files_are_seen());
    assert!(a_dropped_tree_is_empty());
    assert!(a_poisoned_log_hides_unacknowledged_writes());
    assert!(a_poisoned_log_hides_an_unacknowledged_retract());
    assert!(a_dirty_entry_survives_the_flushes_of_other_trees());
    assert!(older_views_are_unchanged());
    assert!(an_unpublished_batch_is_not_cached());
}

/// An out-of-order write of a key, or the retraction of a write, removes the key from the hot objects. The next
/// read caches the result from the memtables and tables.
#[test]
fn late_writes_and_retracts_remove_the_hot_object() {
    let (store, tree) = store();
    put(&store, &tree, 5);
    assert_eq!(newest(&tree), Some(5));
    store.flush().expect("flushed");
    put(&store, &tree, 3);
    assert_eq!(newest(&tree), Some(5), "the higher version stands");
    write(&store, |batch| batch.retract(&tree, b"k", 5));
    assert_eq!(newest(&tree), Some(3));
    write(&store, |batch| batch.retract(&tree, b"k", 3));
    assert_eq!(newest(&tree), None);
    put(&store, &tree, 2);
    assert_eq!(newest(&tree), Some(2), "that there was nothing is not kept either");
}

/// Regression test: tombstones were cached too, and were still returned after compaction had purged
/// them.
#[test]
fn a_purged_tombstone_is_not_served_from_the_cache() {
    let (store, tree) = store();
    put(&store, &tree, 1);
    write(&store, |batch| batch.delete(&tree, b"k", 2, Attributes::default()));
    let ask = || tree.get(b"k", &View::newest()).expect("readable").map(|found| found.version);
    assert_eq!([ask(), ask(), ask()], [Some(2); 3]);
    tree.set_floor(2).expect("set");
    tree.set_tombstone_floor(2).expect("set");
    store.flush().expect("flushed");
    store.compact().expect("compacted");
    assert_eq!(ask(), None);
}

/// A hot object must include the sequence of its write, because replies wait until that sequence is durable.
/// It must also include the expiry time, which the caller compares with its own clock.
#[test]
fn a_hot_object_includes_sequence_expiry_and_tag() {
    let (store, tree) = store();
    write(&store, |batch| {
        batch.put(&tree, b"before", 1, b"", Attributes::default());
        batch.put(&tree, b"k", 7, b"value", Attributes { expires_at: Some(99), tag: 3 });
    });
    let empty = store.stats().cache_bytes;
    let read = tree.get(b"k", &View::newest()).expect("readable").expect("it is there");
    assert!(store.stats().cache_bytes > empty, "it was kept");
    assert_eq!((read.sequence, read.expires_at, read.tag), (store.visible(), Some(99), 3));
    assert_eq!(tree.get(b"k", &View::newest()).expect("readable"), Some(read));
    let version = tree.version_of(b"k", &View::newest()).expect("readable").expect("it is there");
    assert_eq!((version.sequence, version.expires_at, version.tag), (store.visible(), Some(99), 3));
}

/// Values that are too large for an object, and those in blob files, are not cached.
#[test]
fn values_too_large_for_an_object_are_read_correctly() {
    let (store, tree) = store();
    for (version, length) in (1..).zip([0, 1, 500, 4095, 4096, 5 << 10, 100]) {
        let value = vec![7; length];
        write(&store, |batch| batch.put(&tree, b"k", version, &value, Attributes::default()));
        for _ in 0..2 {
            for _ in 0..3 {
                assert_eq!(
                    *tree.get(b"k", &View::newest()).expect("readable").expect("it is there").value,
                    value
                );
            }
            store.flush().expect("flushed");
        }
    }
}

#[test]
fn a_key_that_is_rewritten_reaches_the_memtable_once() {
    let (store, tree) = store();
    put(&store, &tree, 1);
    assert_eq!(newest(&tree), Some(1));
    put(&store, &tree, 2);
    put(&store, &tree, 3);
    let bytes = store.stats().memtable_bytes;

    (4..=5000).for_each(|version| put(&store, &tree, version));
    assert_eq!(store.stats().memtable_bytes, bytes);
    assert_eq!(newest(&tree), Some(5000));
    assert!(matches!(tree.get(b"k", &View::at(3000)), Err(kvorum_engine::Error::HistoryGone { .. })));
}

#[test]
fn objects_stay_within_the_cache_and_give_way_to_those_in_use() {
    let (store, tree) = store();
    let read = |keys: std::ops::Range<u32>| {
        let misses = store.stats().cache_hits + store.stats().cache_misses;
        keys.for_each(|key| {
            assert!(tree.get(&key.to_be_bytes(), &View::newest()).expect("readable").is_some());
        });
        store.stats().cache_hits + store.stats().cache_misses - misses
    };
    for first in (0..20_000_u32).step_by(500) {
        write(&store, |batch| {
            (first..first + 500)
                .for_each(|key| batch.put(&tree, &key.to_be_bytes(), 1, &[7; 500], Attributes::default()));
        });
        store.flush().expect("flushed");
        store.compact().expect("compacted");
    }

    read(0..20_000);
    assert!(store.stats().cache_bytes < 3 << 20, "{:?}", store.stats());
    assert!(read(19_000..20_000) >= 1000, "there is no room");
    for _ in 0..20 {
        store.run_background().expect("the background works");
        read(19_000..20_000);
    }
    assert_eq!(read(19_000..20_000), 0);

    store.lend_memory(2 << 20);
    store.run_background().expect("the background works");
    assert!(store.stats().cache_bytes < 1 << 20, "{:?}", store.stats());
}

/// Regression test: writes enlarged objects without regard to their limit.
#[test]
fn objects_that_grow_stay_within_the_cache() {
    let (store, tree) = store();
    let keys = || (0..2000_u32).map(u32::to_be_bytes);
    let put_all = |version: u64, value: &[u8]| {
        for key in keys() {
            write(&store, |batch| batch.put(&tree, &key, version, value, Attributes::default()));
            if key[3] == 0 {
                store.flush().expect("flushed");
            }
        }
    };
    put_all(1, b"small");
    keys().for_each(|key| assert!(tree.get(&key, &View::newest()).expect("readable").is_some()));

    put_all(2, &[0; 4000]);
    let cache_bytes = store.stats().cache_bytes;
    assert!(cache_bytes < 6 << 20, "{cache_bytes} bytes of a store with 8 MiB");
}

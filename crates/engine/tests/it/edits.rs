//! Changes the file set while each device operation fails in turn. Whatever the change returns, all files
//! that an edit may refer to must exist, and no acknowledged write may be lost.

use crate::damage::parts;
use crate::settings::server_settings;
use kvorum_engine::fs::Fs;
use kvorum_engine::fs::sim::{Fault, Operation, SimFs};
use kvorum_engine::{
    Attributes, Batch, Durability, Found, Result, Settings, Store, Tree, TreeSettings, View, WalRetention,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

const OPERATIONS: [Operation; 6] = [
    Operation::Create,
    Operation::Name,
    Operation::SyncDir,
    Operation::Write,
    Operation::Sync,
    Operation::Read,
];

fn settings(wal_retention: WalRetention) -> Settings {
    let mut settings = server_settings();
    settings.memory_bytes = 1 << 20;
    settings.wal_segment_bytes = 16 << 10;
    settings.blob_threshold_bytes = 64;
    settings.background_threads = false;
    settings.wal_dir = Some("/log".into());
    settings.wal_retention = wal_retention;
    settings
}

fn put(store: &Store, tree: &Tree, version: u64) -> Result<()> {
    let mut batch = Batch::new();
    let value = vec![version as u8; if version.is_multiple_of(2) { 90 } else { 10 }];
    batch.put(tree, format!("k{version}").as_bytes(), version, &value, Attributes::default());
    store.write(&batch, Durability::Synced)?.wait()
}

/// Reads the keys `k1` to `k{last}` of a tree, and returns the versions of the values that exist.
fn versions(store: &Store, name: &str, last: u64) -> Vec<u64> {
    let Some(tree) = store.find_tree(name) else { return Vec::new() };
    let read = |key: String| tree.get(key.as_bytes(), &View::newest()).expect("readable");
    (1..=last)
        .filter_map(|v| read(format!("k{v}")).filter(Found::is_value).map(|found| found.version))
        .collect()
}

/// Prepares a store with a tree that has two tables and a third table's worth of unflushed data, and the
/// exported files of another tree.
fn prepared(retention: WalRetention, seed: u64) -> (SimFs, Vec<PathBuf>) {
    let fs = SimFs::new(seed);
    let store = Store::open("/store", settings(retention), parts(&fs)).expect("a new store");
    let other = store.tree("other", TreeSettings::with_history()).expect("a tree");
    (1..=4).for_each(|version| put(&store, &other, version).expect("synced"));
    let exported = other.export("/shipped").expect("its files");
    let tree = store.tree("t", TreeSettings::with_history()).expect("a tree");
    for version in 1..=9 {
        put(&store, &tree, version).expect("synced");
        if version.is_multiple_of(3) && version < 9 {
            store.flush().expect("flushed");
        }
    }
    store.close().expect("closed");
    (fs, exported.files.into_iter().map(|(path, _)| path).collect())
}

/// Whether all operations that edit the file set succeeded, and whether the ingestion did.
#[derive(Debug)]
struct EditOutcome {
    all: bool,
    arrived: bool,
}

fn change(store: &Store, shipped: &[PathBuf]) -> EditOutcome {
    let tree = store.find_tree("t").expect("it was made durable");
    let early = [tree.set_floor(2).is_ok(), store.flush().is_ok(), store.compact().is_ok()];
    let new = store.tree("new", TreeSettings::with_history()).ok();
    let arrived = new.is_some_and(|new| new.ingest(shipped, 100).is_ok() && put(store, &new, 5).is_ok());
    let late = [store.swap_trees("t", "new").is_ok(), store.drop_tree("other").is_ok()];
    EditOutcome { all: early.iter().chain(&late).all(|&well| well) && arrived, arrived }
}

fn check(store: &Store, told: &EditOutcome, case: &str) {
    let (mut old, mut new) = ("t", "new");
    if versions(store, old, 9).len() < 9 {
        (old, new) = (new, old);
    }
    assert_eq!(versions(store, old, 9), (1..=9).collect::<Vec<_>>(), "{case}");
    if told.arrived {
        assert_eq!(versions(store, new, 9), (1..=5).collect::<Vec<_>>(), "{case}");
    }
    let damages = store.verify().expect("it can be looked at").damages;
    assert!(damages.is_empty(), "{case}: {damages:?}");
}

fn fails_once_at_each_operation(retention: WalRetention) {
    let (device, shipped) = prepared(retention, 5);
    for operation in OPERATIONS {
        for skip in 0.. {
            let case = format!("{operation:?} fails after {skip}");
            let fs = device.after_kill();
            let store = Store::open("/store", settings(retention), parts(&fs)).expect("it opens");
            fs.inject(Fault { skip, ..Fault::once(operation, "") });
            let told = change(&store, &shipped);
            let struck = !fs.heal();
            check(&store, &told, &case);
            let fs = fs.after_kill();
            drop(store);
            let store = Store::open("/store", settings(retention), parts(&fs));
            let store = store.unwrap_or_else(|error| panic!("{case}: {error}"));
            check(&store, &told, &case);
            put(&store, &store.find_tree("t").expect("a tree"), 20).expect("it takes writes again");
            if !struck {
                assert!(told.all, "{told:?}");
                assert!(skip > 1, "{operation:?} is among what is done");
                break;
            }
        }
    }
}

/// Regression test: ingested files were removed when the manifest edit failed. The edit could still be in the
/// manifest, and then the store did not open.
#[test]
fn the_files_of_a_failed_manifest_edit_are_kept() {
    fails_once_at_each_operation(WalRetention::Freed);
}

/// Regression test: some edits also rewrite the tree names next to the log. If that failed, the edit was
/// treated as failed too, and a flush or compaction removed tables that were already durable and visible.
#[test]
fn the_files_of_a_failed_manifest_edit_are_kept_with_log_retention() {
    fails_once_at_each_operation(WalRetention::All);
}

/// Regression test: opening the store deleted the files that the last manifest edit had removed. That edit's
/// sync had failed before the process was killed, so a power failure restored the previous state, which
/// refers to these files. The store could not be opened again.
#[test]
fn files_stay_until_the_edit_that_removes_them_is_durable() {
    let open = |fs: &SimFs| Store::open("/store", settings(WalRetention::Freed), parts(fs));
    for (skip, seed) in (0..).flat_map(|skip| (0..16).map(move |seed| (skip, seed))) {
        let (fs, _) = prepared(WalRetention::Freed, seed);
        let store = open(&fs).expect("a closed store");
        let tree = store.find_tree("t").expect("it was made durable");
        let mut batch = Batch::new();
        // Write keys at both ends of the key range, so that the flushed table overlaps all other tables.
        for key in ["k1", "k9"] {
            batch.put(&tree, key.as_bytes(), 10, b"newer", Attributes::default());
        }
        store.write(&batch, Durability::Synced).and_then(|commit| commit.wait()).expect("synced");
        store.flush().expect("flushed");
        fs.inject(Fault { skip, ..Fault::once(Operation::Sync, "MANIFEST") });
        if store.compact().is_ok() {
            assert!(skip > 0, "the edit of a compaction is synced");
            return;
        }
        drop((store, tree));
        let fs = fs.after_kill();
        fs.inject(Fault::once(Operation::Create, "MANIFEST"));
        assert!(open(&fs).is_err(), "it comes as far as the new manifest");
        // Make any removals of tables durable, as the operating system eventually would by itself.
        fs.sync_dir(Path::new("/store/tables")).expect("durable names");
        let store = open(&fs.after_power_loss()).expect("nothing is missing");
        assert_eq!(versions(&store, "t", 9), [10, 2, 3, 4, 5, 6, 7, 8, 10]);
    }
}

/// Regression: the writer lock was held during the sync of the manifest. If that sync hung, so did every
/// thread that wrote, together with the latches that it held.
#[test]
fn writes_continue_while_a_tree_is_created_swapped_or_dropped() {
    let fs = SimFs::new(1);
    let store = Store::open("/store", settings(WalRetention::Freed), parts(&fs)).unwrap();
    let tree = store.tree("busy", TreeSettings::newest_only()).unwrap();
    let changes: [&dyn Fn() -> Result<()>; 3] = [
        &|| store.trees(&["one", "other"], TreeSettings::newest_only()).map(drop),
        &|| store.swap_trees("one", "other"),
        &|| store.drop_tree("one").map(drop),
    ];
    for (version, change) in (1..).zip(changes) {
        let (store, tree) = (store.clone(), tree.clone());
        fs.slow_sync("MANIFEST", Duration::ZERO, move || {
            let (sender, written) = std::sync::mpsc::channel();
            std::thread::spawn(move || sender.send(put(&store, &tree, version).is_ok()));
            // The limit only ends a hang.
            assert_eq!(written.recv_timeout(Duration::from_secs(60)), Ok(true), "change {version}");
        });
        change().unwrap();
    }
    assert_eq!(versions(&store, "busy", 3), [1, 2, 3]);
}

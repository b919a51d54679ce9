//! Tests of exporting and ingesting several trees together.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::{Fault, Operation, SimFs};
use kvorum_engine::{Attributes, Batch, Durability, Error, Exported, Parts, Store, Tree, TreeSettings, View};
use std::iter::zip;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const TREES: [&str; 4] = ["a", "b", "c", "d"];

fn open(fs: &SimFs, dir: &str) -> (Store, Vec<Tree>) {
    let mut settings = server_settings();
    settings.memory_bytes = 16 << 20;
    settings.background_threads = false;
    let store =
        Store::open(dir, settings, Parts::new(Arc::new(fs.clone()), fs.clock())).expect("the store opens");
    let trees = store.trees(&TREES, TreeSettings::default()).expect("the trees");
    (store, trees)
}

/// Sets `key` in each tree to the name of the tree.
fn put_in_each(store: &Store, trees: &[Tree], key: &[u8], version: u64) {
    let mut batch = Batch::new();
    for tree in trees {
        batch.put(tree, key, version, tree.name().as_bytes(), Attributes::default());
    }
    let _commit = store.write(&batch, Durability::Buffered).expect("written");
}

fn export(store: &Store, trees: &[Tree]) -> Vec<Exported> {
    let dirs = TREES.map(|name| Path::new("/export").join(name));
    let targets: Vec<_> = zip(trees, dirs.iter().map(PathBuf::as_path)).collect();
    store.export_trees(&targets).expect("exported")
}

fn ingest(store: &Store, trees: &[Tree], exports: &[Exported]) -> Result<(), Error> {
    let paths = exports.iter().map(|export| export.files.iter().map(|(path, _)| path.as_path()).collect());
    let sources: Vec<_> = zip(trees, paths).collect();
    store.ingest_trees(&sources, u64::MAX)
}

/// Returns the value of `key` in each tree, joined.
fn values(trees: &[Tree], key: &[u8]) -> String {
    let found = trees.iter().filter_map(|tree| tree.get(key, &View::newest()).expect("readable"));
    found.map(|found| String::from_utf8(found.value.to_vec()).expect("text")).collect()
}

/// Regression: under a load of writes, each shard of a transfer waited for a flush of its own.
#[test]
fn trees_that_are_being_written_are_exported_with_one_flush() {
    let fs = SimFs::new(1);
    let (source, trees) = open(&fs, "/source");
    put_in_each(&source, &trees, b"key", 1);
    let write_meanwhile = {
        let source = source.clone();
        let trees = trees.clone();
        move || put_in_each(&source, &trees, b"later", 2)
    };
    fs.slow_sync(".sst", Duration::ZERO, write_meanwhile);

    let exports = export(&source, &trees);
    assert_eq!(values(&trees, b"later"), "abcd");
    assert_eq!(source.stats().flushes, 1);

    let (target, copies) = open(&fs, "/target");
    ingest(&target, &copies, &exports).unwrap();
    let (_target, copies) = open(&fs.after_power_loss(), "/target");
    assert_eq!(values(&copies, b"key"), "abcd");
}

#[test]
fn a_tree_keeps_its_ingested_files_if_a_later_tree_fails() {
    let fs = SimFs::new(1);
    let (source, trees) = open(&fs, "/source");
    put_in_each(&source, &trees, b"key", 1);
    let exports = export(&source, &trees);

    // The third tree must be flushed before it takes its files, and that flush fails.
    let (target, copies) = open(&fs, "/target");
    put_in_each(&target, &copies[2..3], b"own", 1);
    fs.inject(Fault::once(Operation::Write, ".sst"));
    ingest(&target, &copies, &exports).unwrap_err();

    let is_table =
        |path: &Path| path.starts_with("/target") && path.extension().is_some_and(|found| found == "sst");
    assert_eq!(fs.files().iter().filter(|(path, _)| is_table(path)).count(), 2);
    let (_target, copies) = open(&fs.after_power_loss(), "/target");
    assert_eq!(values(&copies, b"key"), "ab");
}

#[test]
fn the_trees_of_another_store_are_refused() {
    let fs = SimFs::new(1);
    let (store, _) = open(&fs, "/one");
    let (_other, foreign) = open(&fs, "/other");

    assert!(matches!(store.export_trees(&[(&foreign[0], Path::new("/export"))]), Err(Error::Invalid(_))));
    assert!(matches!(store.ingest_trees(&[(&foreign[0], Vec::new())], 1), Err(Error::Invalid(_))));
}

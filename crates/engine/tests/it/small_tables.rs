//! The number of tables of a tree whose keys are written in ascending order.

use crate::settings::server_settings;
use kvorum_engine::fs::Fs as _;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Attributes, Batch, Direction, Durability, Parts, Store, TreeSettings, View};
use std::sync::Arc;

/// Regression test: a table that overlapped no other was only moved, so each flush left a file for good, and
/// one more for its large values.
#[test]
fn the_small_tables_of_ascending_keys_are_joined() {
    const FLUSHES: u64 = 400;

    let open = |fs: &SimFs| {
        let mut settings = server_settings();
        settings.wal_segment_bytes = 1 << 20;
        settings.background_threads = false;
        Store::open("/store", settings, Parts::new(Arc::new(fs.clone()), fs.clock())).unwrap()
    };
    let fs = SimFs::new(1);
    let store = open(&fs);
    let tree = store.tree("t", TreeSettings::default()).unwrap();

    for key in 0..FLUSHES {
        let mut batch = Batch::new();
        batch.put(&tree, &key.to_be_bytes(), key + 1, &[key as u8; 5000], Attributes::default());
        store.write(batch, Durability::Synced).unwrap().wait().unwrap();
        store.flush().unwrap();
        store.compact().unwrap();
    }
    assert!(tree.stats().tables < FLUSHES / 2, "{} tables", tree.stats().tables);
    let blob_files = fs.list("/store/blobs".as_ref()).unwrap().len() as u64;
    assert!(blob_files < FLUSHES / 2, "{blob_files} blob files");

    let store = open(&fs.after_power_loss());
    let tree = store.find_tree("t").unwrap();
    let entries = tree.range(.., &View::newest(), Direction::Forward).unwrap();
    let keys: Vec<_> = entries.map(|entry| entry.unwrap().0.to_vec()).collect();
    assert_eq!(keys, (0..FLUSHES).map(u64::to_be_bytes).collect::<Vec<_>>());
    for key in 0..FLUSHES {
        assert_eq!(
            tree.get(&key.to_be_bytes(), &View::newest()).unwrap().unwrap().value[..],
            [key as u8; 5000]
        );
    }
}

/// Regression test: the header of an ingested blob file counted as dead values, so the file was never joined with others,
/// and a full disk rewrote it for nothing.
#[test]
fn an_ingested_blob_file_has_no_garbage() {
    let fs = SimFs::new(1);
    let mut settings = server_settings();
    settings.background_threads = false;
    let store = Store::open("/store", settings, Parts::new(Arc::new(fs.clone()), fs.clock())).unwrap();

    let source = store.tree("source", TreeSettings::default()).unwrap();
    let mut batch = Batch::new();
    batch.put(&source, b"key", 1, &[7; 5000], Attributes::default());
    store.write(batch, Durability::Synced).unwrap().wait().unwrap();
    store.flush().unwrap();

    let files: Vec<_> = source.export("/export").unwrap().files.into_iter().map(|(path, _)| path).collect();
    let target = store.tree("target", TreeSettings::default()).unwrap();
    target.ingest(&files, 1).unwrap();

    assert!(target.stats().blob_bytes > 0);
    assert_eq!(store.stats().dead_blob_bytes, 0);
}

//! Tests of a store whose indexes and filters exceed its memory.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::{Dice, SimFs};
use kvorum_engine::{
    Attributes, Batch, Cached, Direction, Durability, Parts, Store, Tree, TreeSettings, View,
};
use std::time::Duration;

const TREES: usize = 8;
const KEYS: u64 = 10_000;
/// The smallest cache that a store has.
const CACHE_BYTES: u64 = 64 << 10;

/// Returns a store in which each tree has the even keys below `2 * KEYS`.
fn filled_store(fs: &SimFs, block_bytes: u32) -> (Store, Vec<Tree>) {
    let mut settings = server_settings();
    settings.memory_bytes = 1 << 20;
    settings.write_buffer_bytes = Some(4 << 20);
    settings.block_bytes = block_bytes;
    settings.background_threads = false;
    let parts = Parts::new(std::sync::Arc::new(fs.clone()), fs.clock());
    let store = Store::open("/store", settings, parts).expect("the store opens");

    let mut trees = Vec::new();
    for name in 0..TREES {
        let tree = store.tree(&name.to_string(), TreeSettings::newest_only()).expect("a tree");
        let mut batch = Batch::new();
        for key in (0..KEYS).map(|index| (2 * index).to_be_bytes()) {
            batch.put(&tree, &key, 1, &key[4..], Attributes::default());
        }
        store.write(&batch, Durability::Written).expect("accepted").wait().expect("written");
        store.flush().expect("flushed");
        trees.push(tree);
    }
    store.compact().expect("compacted");
    (store, trees)
}

fn exists(tree: &Tree, key: u64) -> bool {
    tree.get(&key.to_be_bytes(), &View::newest()).expect("readable").is_some()
}

/// Regression test: the indexes and filters of all tables stayed in memory, whatever the budget.
#[test]
fn evicted_indexes_and_filters_change_no_result() {
    let fs = SimFs::new(1);
    let (store, trees) = filled_store(&fs, 256);
    let mut dice = Dice::new(1);
    let mut needed_an_index = 0;

    for _ in 0..2000 {
        let tree = &trees[dice.index(TREES)];
        let key = dice.below(2 * KEYS);
        match tree.get_cached(&key.to_be_bytes(), &View::newest()).expect("readable") {
            Cached::Ready(found) => assert_eq!(found.is_some(), key.is_multiple_of(2)),
            Cached::WouldRead => needed_an_index += 1,
        }
        assert_eq!(exists(tree, key), key.is_multiple_of(2));

        fs.pass(Duration::from_millis(10));
        store.run_background().expect("the background works");
        assert!(store.stats().pinned_bytes <= CACHE_BYTES, "{} bytes", store.stats().pinned_bytes);
    }
    assert!(needed_an_index > 100, "{needed_an_index}");

    // A scan keeps its index while other reads evict it.
    let mut count = 0;
    for entry in trees[0].range(.., &View::newest(), Direction::Forward).expect("a range") {
        assert_eq!(entry.expect("readable").0[..], u64::to_be_bytes(2 * count));
        count += 1;
        if count.is_multiple_of(500) {
            assert!(trees.iter().all(|tree| exists(tree, 2 * count - 2)));
        }
    }
    assert_eq!(count, KEYS);
}

#[test]
fn the_filters_that_lookups_need_return_to_memory() {
    let fs = SimFs::new(1);
    let (store, trees) = filled_store(&fs, 4096);
    let blocks_searched = |tree: &Tree| {
        let count = || store.stats().cache_hits + store.stats().cache_misses;
        let before = count();
        assert!((0..1000).all(|index| !exists(tree, 2 * index + 1)));
        count() - before
    };

    assert!(trees.iter().all(|tree| exists(tree, 0)), "this opens the tables");

    let mut reloaded = 0;
    for tree in &trees {
        reloaded += u32::from(blocks_searched(tree) > 900);
        for _ in 0..10 {
            fs.pass(Duration::from_secs(1));
            store.run_background().expect("the background works");
            blocks_searched(tree);
        }
        assert!(blocks_searched(tree) < 50);
        assert!(store.stats().pinned_bytes <= CACHE_BYTES);
    }
    assert!(reloaded >= 4, "only {reloaded} filters had been evicted");
}

//! Tests that background work obeys its rate limit by the store's clock, except when it is urgent.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Attributes, Batch, Durability, Parts, Store, Tree, TreeSettings};
use std::sync::Arc;
use std::time::Duration;

/// The size of a value. Each flush writes ten values.
const VALUE_BYTES: usize = 4000;

fn open(fs: &SimFs, background_bytes_per_second: u64) -> (Store, Tree) {
    open_with(fs, background_bytes_per_second, false)
}

fn open_with(fs: &SimFs, background_bytes_per_second: u64, background_threads: bool) -> (Store, Tree) {
    let mut settings = server_settings();
    settings.memory_bytes = 1 << 20;
    settings.write_buffer_bytes = Some(64 << 10);
    settings.blob_threshold_bytes = 1 << 20;
    settings.compression = false;
    settings.background_threads = background_threads;
    settings.background_bytes_per_second = background_bytes_per_second;
    let store = Store::open("/store", settings, Parts::new(Arc::new(fs.clone()), fs.clock()));
    let store = store.expect("a new store");
    let tree = store.tree("t", TreeSettings::newest_only()).expect("a tree");
    (store, tree)
}

/// Writes keys across the whole key range, and flushes them.
fn fill(store: &Store, tree: &Tree, round: u64) {
    for key in 0..10_u64 {
        let mut batch = Batch::new();
        let value = vec![round as u8; VALUE_BYTES];
        batch.put(tree, &key.to_be_bytes(), round * 10 + key + 1, &value, Attributes::default());
        store.write(&batch, Durability::Buffered).expect("taken").wait().expect("written");
    }
    store.flush().expect("flushed");
}

fn compactions(store: &Store) -> u64 {
    let stats = store.stats();
    stats.compaction.jobs + stats.compaction.moves
}

#[test]
fn a_compaction_waits_until_the_rate_limit_has_covered_earlier_flushes() {
    let fs = SimFs::new(1);
    let (store, tree) = open(&fs, 10_000);
    (0..4).for_each(|round| fill(&store, &tree, round));
    let begun = fs.clock().monotonic();
    while !store.run_background().expect("it works") {
        assert_eq!(compactions(&store), 0);
        fs.pass(Duration::from_millis(100));
    }
    let took = fs.clock().monotonic() - begun;
    assert!(compactions(&store) > 0);
    // Four flushes of 40 000 bytes, at 10 000 a second.
    assert!((Duration::from_secs(15)..Duration::from_secs(18)).contains(&took), "{took:?}");
}

#[test]
fn compaction_does_not_wait_without_a_rate_limit() {
    let fs = SimFs::new(1);
    let (store, tree) = open(&fs, 0);
    (0..4).for_each(|round| fill(&store, &tree, round));
    assert!(store.run_background().expect("it works") && compactions(&store) > 0);
}

#[test]
fn a_requested_compaction_ignores_the_rate_limit() {
    let fs = SimFs::new(1);
    let (store, tree) = open(&fs, 1);
    (0..4).for_each(|round| fill(&store, &tree, round));
    store.compact().expect("it works");
    assert!(compactions(&store) > 0);
}

#[test]
fn a_large_backlog_is_compacted_regardless_of_the_rate_limit() {
    let fs = SimFs::new(1);
    let (store, tree) = open(&fs, 1);
    let mut rounds = 0;
    while !store.run_background().expect("it works") {
        assert!(rounds < 7, "level 0 holds {} bytes", store.stats().levels[0].bytes);
        fill(&store, &tree, rounds);
        rounds += 1;
    }
    assert!(rounds > 4 && compactions(&store) > 0, "{rounds} rounds");
}

#[test]
fn closing_does_not_wait_for_the_rate_limit() {
    let fs = SimFs::new(1);
    let (store, tree) = open_with(&fs, 1, true);
    (0..4).for_each(|round| fill(&store, &tree, round));
    // The store's clock barely advances, so the background thread would wait almost forever.
    store.close().expect("closed");
}

//! Tests that warming, which loads the store into the row cache in the background, caches keys and never
//! caches a stale value.

use super::*;
use crate::batch::{Attributes, Batch};
use crate::checksum::key_hash;
use crate::options::{Parts, Settings, TreeSettings};
use crate::store::Store;
use crate::tree::Tree;
use crate::types::Durability;
use crate::view::View;
use std::sync::atomic::AtomicBool;
use tempfile::TempDir;

const KEYS: u32 = 3000;

fn store(memory_bytes: u64) -> (TempDir, Store, Tree) {
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings { memory_bytes, background_threads: false, ..Settings::of_server() };
    let store = Store::open(dir.path().join("store"), settings, Parts::real()).unwrap();
    let tree = store.tree("t", TreeSettings::default()).unwrap();
    (dir, store, tree)
}

fn put(store: &Store, tree: &Tree, keys: impl Iterator<Item = u32>, version: u64) {
    let mut batch = Batch::new();
    keys.for_each(|key| {
        batch.put(tree, &key.to_be_bytes(), version, &version.to_le_bytes(), Attributes::default());
    });
    store.write(&batch, Durability::Buffered).unwrap().wait().unwrap();
}

fn version(tree: &Tree, key: u32) -> Option<u64> {
    tree.get(&key.to_be_bytes(), &View::newest()).unwrap().map(|found| {
        assert_eq!(*found.value, found.version.to_le_bytes());
        found.version
    })
}

/// Returns the number of block cache lookups. A hit in the row cache needs none.
fn lookups(store: &Store) -> u64 {
    let stats = store.stats();
    stats.cache_hits + stats.cache_misses
}

fn work(store: &Store) {
    while store.run_background().unwrap() {}
}

/// Reads a part of a store, then returns the number of block lookups needed to read the rest.
fn lookups_of_the_rest(memory_bytes: u64) -> u64 {
    let (_dir, store, tree) = store(memory_bytes);
    put(&store, &tree, 0..KEYS, 1);
    store.flush().unwrap();
    put(&store, &tree, (0..KEYS).step_by(7), 2);
    work(&store);
    let read = (COST_MIN / TABLES_COST) as u32 * 7 / 6 + 10;
    (0..read).for_each(|key| assert!(version(&tree, key).is_some()));
    work(&store);
    let before = lookups(&store);
    (0..KEYS).for_each(|key| assert_eq!(version(&tree, key), Some(if key % 7 == 0 { 2 } else { 1 })));
    lookups(&store) - before
}

#[test]
fn a_store_is_warmed_only_if_it_fits_in_memory() {
    // Some block cache lookups remain after warming, because more keys may map to a bucket of the row cache's
    // index than the bucket has slots.
    let (warmed, too_large) = (lookups_of_the_rest(16 << 20), lookups_of_the_rest(1 << 20));
    assert!(warmed < u64::from(KEYS) / 50, "{warmed} lookups");
    assert!(too_large > u64::from(KEYS) / 2, "{too_large} lookups of what has no place");
}

/// Returns whether a write is visible if it occurs after background warming has read the key, but before
/// warming inserts the key into the row cache. `begin` runs before the insertion.
fn a_concurrent_write_is_seen(begin: impl FnOnce()) -> bool {
    let (_dir, store, tree) = store(16 << 20);
    put(&store, &tree, 0..10, 1);
    store.flush().unwrap();
    put(&store, &tree, 10..20, 1);
    let (shared, state) = (&*store.shared, &**tree.state());
    let rows = shared.rows.as_ref().unwrap();
    let mut walk = Walk::new(shared, state, state.era.now().unwrap(), rows, None).unwrap();
    let portion = walk.read().unwrap();
    assert_eq!(portion.len(), 20);
    put(&store, &tree, [3, 13].into_iter(), 2);
    begin();
    assert!(walk.keep(&portion));
    assert!(rows.stamp(key_hash(&4_u32.to_be_bytes())).is_some());
    let before = lookups(&store);
    assert_eq!(version(&tree, 4), Some(1));
    assert_eq!(lookups(&store), before, "what was not written is a row");
    // A flush replaces the memtables and tables that the warming scan read, so the scan must cache nothing
    // more.
    store.flush().unwrap();
    assert!(!walk.keep(&portion));
    [version(&tree, 3), version(&tree, 13)] == [Some(2); 2]
}

#[test]
fn warming_does_not_cache_a_key_that_was_overwritten_concurrently() {
    assert!(a_concurrent_write_is_seen(|| {}));
}

/// Races a writer against warming, in arbitrary interleavings.
#[test]
fn a_writer_sees_its_own_writes_during_warming() {
    let (_dir, store, tree) = store(16 << 20);
    put(&store, &tree, 0..21, 1);
    let done = AtomicBool::new(false);
    let holds = std::thread::scope(|scope| {
        scope.spawn(|| {
            let (shared, state) = (&*store.shared, &**tree.state());
            let rows = shared.rows.as_ref().unwrap();
            while !done.load(Relaxed) {
                let mut walk = Walk::new(shared, state, state.era.now().unwrap(), rows, None).unwrap();
                let portion = walk.read().unwrap();
                walk.keep(&portion);
            }
        });
        let holds = (2..2000).all(|written| {
            let keys = || (0..21).filter(|key| u64::from(*key) % 3 == written % 3);
            put(&store, &tree, keys(), written);
            keys().all(|key| version(&tree, key) == Some(written))
        });
        done.store(true, Relaxed);
        holds
    });
    assert!(holds);
}

#[cfg(feature = "mutations")]
#[test]
fn broken_rules_are_caught() {
    use crate::mutations::mutate;
    assert!(!a_concurrent_write_is_seen(|| mutate(Some(Mutation::WarmedOverWrite))));
    mutate(None);
}

/// Regression test: each pop from a queue looked up the version of its collection as a reader does, which
/// counted as a miss in the row cache. A store that served only pops was therefore loaded into that cache
/// repeatedly.
#[test]
fn version_lookups_by_writers_do_not_trigger_warming() {
    let (_dir, store, tree) = store(16 << 20);
    put(&store, &tree, 0..KEYS, 1);
    store.flush().unwrap();
    work(&store);
    for version in 2..2 + 2 * COST_MIN {
        put(&store, &tree, 0..1, version);
        let found = tree.version_to_write(&0_u32.to_be_bytes()).unwrap();
        assert!(matches!(found, crate::view::Cached::Ready(Some(found)) if found.version == version));
    }
    work(&store);
    let before = lookups(&store);
    (1..KEYS).for_each(|key| assert_eq!(version(&tree, key), Some(1)));
    assert!(lookups(&store) - before > u64::from(KEYS) / 2);
}

// Regression test: draining a queue repeatedly loaded the whole store into the row cache, because each pop
// counted as a miss in that cache.
#[test]
fn value_lookups_by_writers_do_not_trigger_warming() {
    let (_dir, store, tree) = store(16 << 20);
    put(&store, &tree, 0..KEYS, 1);
    store.flush().unwrap();
    // A scan loads the blocks into the cache, but caches no rows.
    let mut scan = tree.scan(.., &View::newest(), crate::Direction::Forward, ScanLimit::NONE).unwrap();
    scan.visit(u64::MAX, &mut |_, _| ControlFlow::Continue(())).unwrap();
    for key in 0..KEYS / 2 {
        assert!(matches!(tree.get_to_write(&key.to_be_bytes()), Ok(crate::Cached::Ready(Some(_)))));
    }
    work(&store);
    let before = lookups(&store);
    (KEYS / 2..KEYS).for_each(|key| assert_eq!(version(&tree, key), Some(1)));
    assert!(lookups(&store) - before >= u64::from(KEYS / 2));
}

#[test]
fn hot_rows_grow_with_the_data_and_start_at_that_size_after_a_restart() {
    let (dir, store, tree) = store(4 << 30);
    let room = |store: &Store| store.shared.rows.as_ref().unwrap().log_bytes();
    let small = room(&store);
    put(&store, &tree, 0..KEYS, 1);
    assert_eq!(version(&tree, 0), Some(1));
    let mut batch = Batch::new();
    (KEYS..KEYS + 20_000)
        .for_each(|key| batch.put(&tree, &key.to_be_bytes(), 2, &[0; 1000], Attributes::default()));
    store.write(&batch, Durability::Buffered).unwrap().wait().unwrap();
    store.run_background().unwrap();
    assert!(room(&store) > 2 * small && room(&store) < 128 << 20, "{} bytes", room(&store));
    put(&store, &tree, 0..1, 3);
    assert_eq!((version(&tree, 0), version(&tree, 1)), (Some(3), Some(1)));
    let settings = store.settings().clone();
    drop((store, tree));
    assert!(room(&Store::open(dir.path().join("store"), settings, Parts::real()).unwrap()) > 2 * small);
}

//! Tests of incremental scans, with limits and from memory only.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{
    Attributes, Batch, Direction, Durability, Parts, Scan, ScanLimit, Scanned, Store, SystemClock, Tree,
    TreeSettings, View, Visited,
};
use std::ops::ControlFlow;
use std::sync::Arc;

const ENTRIES: ScanLimit = ScanLimit { entries: 1000, bytes: 1 << 20 };

fn open(fs: &SimFs) -> Store {
    let mut settings = server_settings();
    settings.background_threads = false;
    let parts = Parts::new(Arc::new(fs.clone()), Arc::new(SystemClock::new()));
    Store::open("/store", settings, parts).expect("the store opens")
}

fn write(store: &Store, fill: impl FnOnce(&mut Batch)) {
    let mut batch = Batch::new();
    fill(&mut batch);
    store.write(&batch, Durability::Written).expect("taken").wait().expect("written");
}

fn key(i: u32) -> [u8; 4] {
    i.to_be_bytes()
}

/// Returns a tree with `keys` keys, each with its own version.
fn filled(store: &Store, keys: u32) -> Tree {
    let tree = store.tree("t", TreeSettings::newest_only()).expect("a tree");
    write(store, |batch| {
        (0..keys).for_each(|i| batch.put(&tree, &key(i), u64::from(i) + 1, b"value", Attributes::default()));
    });
    tree
}

fn cached(tree: &Tree, direction: Direction) -> Scan {
    tree.scan_cached(.., &View::newest(), direction, ENTRIES).expect("a scan")
}

/// Steps through a scan. Returns its keys and the result that ended it.
fn rest(scan: &mut Scan) -> (Vec<u32>, Scanned) {
    let mut keys = Vec::new();
    loop {
        match scan.step().expect("readable") {
            Scanned::Entry(key, _) => {
                keys.push(u32::from_be_bytes(key[..].try_into().expect("four bytes")));
            }
            end => return (keys, end),
        }
    }
}

/// Like `rest`, but uses `Scan::visit`.
fn visited(scan: &mut Scan) -> (Vec<u32>, Visited) {
    let mut keys = Vec::new();
    let end = scan.visit(u64::MAX, &mut |key, found| {
        assert_eq!(&found.value[..], b"value");
        keys.push(u32::from_be_bytes(key.try_into().expect("four bytes")));
        ControlFlow::Continue(())
    });
    (keys, end.expect("readable"))
}

/// Deleted elements at the head of a queue take as long to scan as live ones, so they count towards the
/// limit.
#[test]
fn deleted_entries_count_towards_the_scan_limit() {
    let store = open(&SimFs::new(1));
    let tree = filled(&store, 50);
    write(&store, |batch| {
        (0..49).for_each(|i| batch.delete(&tree, &key(i), 100, Attributes::default()));
    });
    for (direction, first) in [(Direction::Forward, vec![]), (Direction::Backward, vec![49])] {
        let limit = ScanLimit { entries: 20, ..ScanLimit::NONE };
        let mut scan = tree.scan(.., &View::newest(), direction, limit).expect("a scan");
        assert_eq!(rest(&mut scan), (first.clone(), Scanned::LimitReached));
        assert_eq!(rest(&mut scan), (vec![], Scanned::LimitReached), "it waits for more");
        scan.renew(ScanLimit::NONE);
        let last = if first.is_empty() { vec![49] } else { vec![] };
        assert_eq!(rest(&mut scan), (last, Scanned::End));
        assert_eq!(rest(&mut scan), (vec![], Scanned::End));
    }
}

#[test]
fn a_scan_pauses_at_its_byte_limit() {
    let store = open(&SimFs::new(1));
    let tree = filled(&store, 50);
    let limit = ScanLimit { bytes: 25, ..ScanLimit::NONE };
    let mut scan = tree.scan(&key(7)[..].., &View::newest(), Direction::Forward, limit).expect("a scan");
    assert_eq!(rest(&mut scan), (vec![7, 8, 9], Scanned::LimitReached), "of nine bytes each");
    scan.renew(limit);
    assert_eq!(visited(&mut scan), (vec![10, 11, 12], Visited::LimitReached), "it goes on by visits");
    scan.renew(limit);
    assert_eq!(rest(&mut scan), (vec![13, 14, 15], Scanned::LimitReached), "and by steps");
}

/// The limit bounds the deleted entries that a visit skips between two live keys. Beyond it, the visit
/// pauses.
#[test]
fn a_visit_limits_the_entries_skipped_between_two_keys() {
    let store = open(&SimFs::new(1));
    let tree = filled(&store, 50);
    write(&store, |batch| {
        (10..20).for_each(|i| batch.delete(&tree, &key(i), 100, Attributes::default()));
    });
    // The scan must skip 20 entries, a tombstone and a value for each of the ten deleted keys, so a limit of
    // 20 pauses it and a limit of 21 does not.
    for (entries, ends) in [(20, vec![Visited::LimitReached, Visited::End]), (21, vec![Visited::End])] {
        let limit = ScanLimit { entries, ..ScanLimit::NONE };
        let mut scan = tree.scan(.., &View::newest(), Direction::Forward, limit).expect("a scan");
        let (mut seen, mut found) = (Vec::new(), Vec::new());
        while found.last() != Some(&Visited::End) {
            let visited = scan.visit(entries, &mut |key, _| {
                seen.push(u32::from_be_bytes(key.try_into().expect("four bytes")));
                ControlFlow::Continue(())
            });
            found.push(visited.expect("readable"));
            scan.renew(limit);
        }
        assert_eq!((found, seen), (ends, (0..10).chain(20..50).collect()));
    }
}

#[test]
fn a_cached_scan_never_waits_for_the_disk() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let tree = filled(&store, 500);
    assert_eq!(rest(&mut cached(&tree, Direction::Forward)).1, Scanned::End, "all is in the memtable");
    store.flush().expect("flushed");
    let (tree, store) = {
        drop((tree, store));
        let store = open(&fs);
        (store.find_tree("t").expect("it is there"), store)
    };
    fs.set_cold_reads(1);
    assert_eq!(rest(&mut cached(&tree, Direction::Forward)), (vec![], Scanned::WouldRead), "no file is open");
    let forward: Vec<u32> = (0..500).collect();
    let backward: Vec<u32> = (0..500).rev().collect();
    let mut scan = tree.scan(..&key(9)[..], &View::newest(), Direction::Forward, ENTRIES).expect("a scan");
    assert_eq!(rest(&mut scan), (forward[..9].to_vec(), Scanned::End));
    // One block is in the cache now, the next is not.
    let mut scan = cached(&tree, Direction::Forward);
    let (keys, end) = rest(&mut scan);
    assert!(keys.len() >= 9 && forward.starts_with(&keys) && end == Scanned::WouldRead, "{keys:?}, {end:?}");
    assert_eq!(scan.step().expect("readable"), Scanned::WouldRead, "it does not go on behind a gap");
    let mut scan = cached(&tree, Direction::Forward);
    assert_eq!(visited(&mut scan), (keys, Visited::WouldRead));
    assert_eq!(visited(&mut scan), (vec![], Visited::WouldRead), "nor does a visitor");
    assert_eq!(rest(&mut cached(&tree, Direction::Backward)), (vec![], Scanned::WouldRead));
    for i in 0..500 {
        tree.get(&key(i), &View::at(u64::MAX - 1)).expect("readable");
    }
    assert_eq!(rest(&mut cached(&tree, Direction::Forward)), (forward.clone(), Scanned::End));
    assert_eq!(visited(&mut cached(&tree, Direction::Forward)), (forward, Visited::End));
    assert_eq!(rest(&mut cached(&tree, Direction::Backward)), (backward, Scanned::End));
    drop(store);
}

/// The first scan of a large memtable sorts all of it. On a network thread, that would stall its clients.
#[test]
fn a_cached_scan_does_not_sort_a_large_memtable() {
    let store = open(&SimFs::new(1));
    let tree = filled(&store, 20_000);
    assert_eq!(rest(&mut cached(&tree, Direction::Forward)), (vec![], Scanned::WouldRead));
    let mut scan = tree.scan(.., &View::newest(), Direction::Forward, ENTRIES).expect("a scan");
    assert_eq!(scan.step().map(|step| matches!(step, Scanned::Entry(..))).ok(), Some(true));
    // The blocking scan has sorted the memtable, so each memory-only scan now sorts only the new entries.
    for i in 0..200 {
        write(&store, |batch| batch.delete(&tree, &key(i), 1 << 20, Attributes::default()));
        let mut scan = cached(&tree, Direction::Forward);
        assert!(matches!(scan.step(), Ok(Scanned::Entry(found, _)) if found[..] == key(i + 1)), "{i}");
    }
}

// Regression test: a memtable was flushed only when it was full. Until then every scan had to skip its
// tombstones, and no compaction could drop them.
#[test]
fn a_memtable_is_flushed_when_scans_skip_too_many_deleted_entries() {
    for direction in [Direction::Forward, Direction::Backward] {
        let store = open(&SimFs::new(1));
        let tree = filled(&store, 1_000);
        let is_flushed_after = |scans: usize| {
            for _ in 0..scans {
                assert_eq!(tree.range(.., &View::newest(), direction).expect("a range").count(), 1_000);
            }
            while store.run_background().expect("no error") {}
            tree.stats().memtable_bytes == 0
        };
        assert!(!is_flushed_after(400), "all that they read is there");
        write(&store, |batch| {
            (2_000..22_000).for_each(|i| batch.delete(&tree, &key(i), i.into(), Attributes::default()));
        });
        assert!(!is_flushed_after(10), "a flush would take longer");
        assert!(is_flushed_after(20));
    }
}

#[test]
fn a_cached_scan_reads_a_large_memtable_once_it_is_sorted() {
    let store = open(&SimFs::new(1));
    let tree = filled(&store, 50_000);
    assert_eq!(rest(&mut cached(&tree, Direction::Forward)).1, Scanned::WouldRead);
    tree.bring_into_order(..);
    assert_eq!(rest(&mut cached(&tree, Direction::Forward)).1, Scanned::LimitReached);
}

// Regression test: each scan stepped through all remaining versions of a counter, in memtables and in tables.
#[test]
fn a_scan_skips_the_older_versions_of_a_key() {
    let store = open(&SimFs::new(1));
    let tree = store.tree("t", TreeSettings::with_history()).expect("a tree");
    let mut version = 0;
    for round in 0..4 {
        write(&store, |batch| {
            for i in (0..6).chain([1, 2, 5].into_iter().cycle().take(9_000)) {
                version += 1;
                batch.put(&tree, &key(i), version, b"value", Attributes::default());
            }
        });
        if round % 2 == 1 {
            store.flush().expect("flushed");
        }
        for (at, high) in [(version, 6), (version, 5), (version - 30, 6)] {
            let (view, end) = (View::at(at), key(high));
            let expected: Vec<_> = (0..high).map(|i| tree.get(&key(i), &view).expect("read")).collect();
            let scan = || tree.scan(..&end[..], &view, Direction::Forward, ENTRIES).expect("a scan");
            assert_eq!(rest(&mut scan()), ((0..high).collect(), Scanned::End), "within its limit");
            let last = key(high - 1);
            let to_last = tree.range(..=&last[..], &view, Direction::Forward).expect("a range");
            assert_eq!(to_last.count(), expected.len());
            let mut seen = Vec::new();
            let visited = scan().visit(100, &mut |_, found| {
                seen.push(Some(found));
                ControlFlow::Continue(())
            });
            assert_eq!((visited.expect("read"), seen), (Visited::End, expected));
        }
    }
}

/// Regression test: a scan that could not start without the disk looked empty to `visit_sizes`.
#[test]
fn sizes_of_a_scan_that_needs_the_disk_are_not_reported_as_complete() {
    let fs = SimFs::new(1);
    let store = open(&fs);
    let name = filled(&store, 100).name().to_string();
    store.flush().expect("flushed");

    let store = open(&fs.after_power_loss());
    let tree = store.find_tree(&name).expect("the tree");
    let visited = cached(&tree, Direction::Forward).visit_sizes(&mut |_, _, _| ControlFlow::Continue(()));
    assert_eq!(visited.expect("readable"), Visited::WouldRead);
}

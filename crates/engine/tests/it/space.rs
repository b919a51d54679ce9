//! Tests of disk space: a full disk accepts writes that free space, garbage is collected while the store is
//! idle, and the memory setting can be reduced.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{
    Attributes, Batch, Direction, Durability, Error, Found, Parts, Settings, Store, Tree, TreeSettings, View,
};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const LARGE_BYTES: usize = 50 << 10;
/// The time without writes within which garbage must be collected.
const COLLECTED_WITHIN: Duration = Duration::from_secs(60);

fn settings() -> Settings {
    let mut settings = server_settings();
    settings.memory_bytes = 4 << 20;
    settings.wal_segment_bytes = 1 << 20;
    settings.disk_reserve_bytes = 2 << 20;
    settings.background_threads = false;
    settings
}

fn open(fs: &SimFs, settings: Settings) -> Result<Store, Error> {
    Store::open("/store", settings, Parts::new(Arc::new(fs.clone()), fs.clock()))
}

/// Writes a batch, running background work and retrying while the store is busy.
fn write(store: &Store, batch: &Batch) -> Result<(), Error> {
    loop {
        match store.write(batch, Durability::Synced) {
            Err(Error::Busy { .. }) => drop(store.run_background()?),
            taken => return taken?.wait(),
        }
    }
}

fn put(store: &Store, tree: &Tree, number: u64, version: u64) -> Result<(), Error> {
    let mut batch = Batch::new();
    // Use incompressible values.
    let mut dice = kvorum_engine::fs::sim::Dice::new(number);
    let value: Vec<u8> = (0..LARGE_BYTES / 8).flat_map(|_| dice.next_u64().to_le_bytes()).collect();
    batch.put(tree, &number.to_be_bytes(), version, &value, Attributes::default());
    write(store, &batch)
}

fn delete(store: &Store, tree: &Tree, number: u64, version: u64) -> Result<(), Error> {
    let mut batch = Batch::new();
    batch.delete(tree, &number.to_be_bytes(), version, Attributes::default());
    write(store, &batch)
}

/// Raises the tree's garbage collection limits to `version`, and runs background work without writes until
/// `done` returns true. Returns the simulated time that this took.
fn rest(fs: &SimFs, store: &Store, tree: &Tree, version: u64, done: impl Fn() -> bool) -> Duration {
    tree.set_floor(version).expect("it rises");
    tree.set_tombstone_floor(version).expect("it rises");
    let mut rested = Duration::ZERO;
    while !done() && rested < COLLECTED_WITHIN {
        fs.pass(Duration::from_secs(1));
        rested += Duration::from_secs(1);
        for _ in 0..20 {
            match store.run_background() {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => assert!(matches!(error, Error::DiskFull { .. } | Error::Io { .. }), "{error}"),
            }
        }
    }
    rested
}

fn used(fs: &SimFs) -> u64 {
    fs.files().iter().map(|(_, bytes)| bytes).sum()
}

/// Regression test: the memtable with the deletions never grew large enough to be flushed, so no compaction
/// saw them.
#[test]
fn the_space_of_deleted_values_is_reclaimed_while_the_store_is_idle() {
    let fs = SimFs::new(1);
    let store = open(&fs, settings()).expect("a new store");
    let tree = store.tree("t", TreeSettings::default()).expect("a tree");
    (0..200).for_each(|number| put(&store, &tree, number, number + 1).expect("written"));
    let full = used(&fs);
    assert!(full > 200 * LARGE_BYTES as u64);
    (0..200).for_each(|number| delete(&store, &tree, number, number + 201).expect("deleted"));
    let rested = rest(&fs, &store, &tree, 400, || used(&fs) < full / 2);
    assert!(rested < COLLECTED_WITHIN, "{} of {full} bytes are left: {:?}", used(&fs), fs.files());
    assert_eq!(store.stats().blob_bytes, 0);
}

/// Regression test: versions jump when the leader changes. With the watermark just below the deletions, the estimate
/// took the values for garbage that a compaction had failed to drop, and never chose their table again.
#[test]
fn deleted_values_are_reclaimed_in_spite_of_a_gap_in_the_versions() {
    const GAP: u64 = 1 << 40;
    let fs = SimFs::new(1);
    let store = open(&fs, settings()).expect("a new store");
    let tree = store.tree("t", TreeSettings::with_history()).expect("a tree");
    (0..100).for_each(|number| put(&store, &tree, number, number + 1).expect("written"));
    (0..100).for_each(|number| delete(&store, &tree, number, GAP + number + 1).expect("deleted"));
    rest(&fs, &store, &tree, GAP, || false);
    assert!(store.stats().blob_bytes > 0);
    rest(&fs, &store, &tree, GAP + 100, || false);
    assert_eq!(store.stats().blob_bytes, 0);
}

/// Writes to a store on a small device until it reports that the disk is full.
fn full_store(fs: &SimFs, kept: TreeSettings) -> (Store, Tree, u64) {
    let store = open(fs, settings()).expect("a new store");
    let tree = store.tree("t", kept).expect("a tree");
    fs.set_capacity(24 << 20);
    let mut count = 0;
    loop {
        match put(&store, &tree, count, count + 1) {
            Ok(()) => count += 1,
            Err(Error::DiskFull { .. }) => break,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(count > 50, "{count} values of {LARGE_BYTES} bytes");
    assert!(store.out_of_space().is_some(), "the store tells that it is full");
    (store, tree, count)
}

/// Regression test: a full store rejected deletions, and could not be opened again.
#[test]
fn a_full_disk_accepts_deletes_and_clears_and_then_writes_again() {
    for (restarted, clears) in [(false, false), (false, true), (true, false), (true, true)] {
        let fs = SimFs::new(2);
        let (mut store, mut tree, count) = full_store(&fs, TreeSettings::default());
        if restarted {
            drop((tree, store));
            let left = fs.after_kill();
            left.set_capacity(used(&left));
            store = open(&left, settings()).expect("a full store opens");
            tree = store.find_tree("t").expect("the tree is there");
            let found = tree.range(.., &View::newest(), Direction::Forward).expect("readable").count();
            assert_eq!(found as u64, count);
            assert!(matches!(put(&store, &tree, 0, count + 1), Err(Error::DiskFull { .. })));
            free_by_deleting(&left, &store, &tree, count, clears);
        } else {
            fs.set_capacity(used(&fs));
            free_by_deleting(&fs, &store, &tree, count, clears);
        }
    }
}

/// Regression test: opening needs space before it may remove anything. The ballast file, which holds disk
/// space for this, was created only half a second after the first open, when other programs may already have
/// filled the disk. Once used, it was not restored until there was plenty of space, so the store could not be
/// opened again.
#[test]
fn a_store_reopens_repeatedly_on_a_completely_full_disk() {
    for killed in [false, true] {
        let mut fs = SimFs::new(4);
        let store = open(&fs, settings()).expect("a new store");
        let tree = store.tree("t", TreeSettings::default()).expect("a tree");
        (0..20).for_each(|number| put(&store, &tree, number, number + 1).expect("written"));
        drop((store, tree));
        for life in 0..20 {
            fs = fs.after_kill();
            // Other programs take all free space.
            fs.set_capacity(used(&fs));
            let store = open(&fs, settings())
                .unwrap_or_else(|error| panic!("life {life}, killed: {killed}: {error}"));
            let tree = store.find_tree("t").expect("the tree is there");
            let found = tree.range(.., &View::newest(), Direction::Forward).expect("readable").count();
            assert_eq!(found, 20);
            // Write a small record, as a node does when it starts.
            let mut note = Batch::new();
            note.put(&tree, &0_u64.to_be_bytes(), 100 + life, b"started", Attributes::default());
            store
                .write_reserved(&note, Durability::Synced)
                .and_then(|commit| commit.wait())
                .expect("the store can't do without it");
            // A process that is killed immediately has not restored the ballast file (its emergency disk
            // space) yet, so wait longer before a kill.
            for _ in 0..if killed { 70 } else { 4 } {
                fs.pass(Duration::from_secs(1));
                let _ = store.run_background();
            }
            if killed {
                let left = fs.after_kill();
                drop((store, tree));
                fs = left;
            } else {
                drop(tree);
                store.close().expect("closed");
            }
        }
    }
}

/// Regression test: the ballast file, which holds disk space for emergencies, took back the free space a
/// minute after the deletions. When the garbage collection limits rose later and allowed compaction to drop
/// the deleted data, it had no space and failed forever.
#[test]
fn deletions_free_a_full_device_also_when_floors_rise_late() {
    let fs = SimFs::new(5);
    let (store, tree, count) = full_store(&fs, TreeSettings::with_history());
    fs.set_capacity(used(&fs));
    (0..count).for_each(|number| delete(&store, &tree, number, count + number + 1).expect("deleted"));
    for second in 0..90 {
        if second == 5 {
            // Other programs take most of the space that the store freed by removing its emergency reserve
            // file.
            fs.set_capacity(used(&fs) + (100 << 10));
        }
        fs.pass(Duration::from_secs(1));
        let _ = store.run_background();
    }
    let last = count * 2 + 1;
    let rested = rest(&fs, &store, &tree, last, || put(&store, &tree, 1, last + 1).is_ok());
    assert!(rested < COLLECTED_WITHIN, "{:?}", fs.files());
}

fn free_by_deleting(fs: &SimFs, store: &Store, tree: &Tree, count: u64, clears: bool) {
    let last = count * 2 + 1;
    if clears {
        let mut batch = Batch::new();
        batch.clear(tree, last);
        write(store, &batch).expect("cleared");
    } else {
        (0..count).for_each(|number| delete(store, tree, number, count + number + 1).expect("deleted"));
    }
    let left = tree.range(.., &View::newest(), Direction::Forward).expect("readable");
    assert_eq!(left.filter(|entry| entry.as_ref().is_ok_and(|(_, found)| Found::is_value(found))).count(), 0);
    let rested = rest(fs, store, tree, last, || put(store, tree, 1, last + 1).is_ok());
    assert!(rested < COLLECTED_WITHIN, "clears: {clears}, {:?}", fs.files());
    store.close().expect("it closes");
}

/// Regression test: a log that was written with a large memory setting was replayed into memory as a whole,
/// which left no space for any write.
#[test]
fn a_store_opens_with_less_memory_than_it_was_written_with() {
    let fs = SimFs::new(3);
    let mut large = settings();
    large.memory_bytes = 256 << 20;
    large.wal_segment_bytes = 8 << 20;
    let store = open(&fs, large).expect("a new store");
    let tree = store.tree("t", TreeSettings::default()).expect("a tree");
    let mut batch = Batch::new();
    for number in 0..400_u64 {
        batch.put(&tree, &number.to_be_bytes(), number + 1, &[number as u8; 20_000], Attributes::default());
        if number % 100 == 99 {
            write(&store, &batch).expect("a batch of two megabytes");
            batch.reset();
        }
    }
    drop((tree, batch, store));
    let fs = fs.after_kill();
    let mut small = settings();
    small.memory_bytes = 1 << 20;
    let store = open(&fs, small.clone()).expect("it opens with less memory");
    let tree = store.find_tree("t").expect("the tree is there");
    assert!(store.stats().memtable_bytes <= small.memory_bytes / 4, "{:?}", store.stats());
    for number in 0..400_u64 {
        let found =
            tree.get(&number.to_be_bytes(), &View::newest()).expect("readable").expect("it was written");
        assert_eq!((found.version, &found.value[..]), (number + 1, &[number as u8; 20_000][..]));
    }
    let mut batch = Batch::new();
    batch.put(&tree, b"more", 1000, b"value", Attributes::default());
    store.write(&batch, Durability::Synced).expect("taken at once").wait().expect("synced");
}

/// Regression test: every local user could read the data.
#[test]
fn files_are_accessible_only_to_their_owner() {
    fn modes(dir: &Path, out: &mut Vec<(String, u32)>) {
        let mode = |path: &Path| path.metadata().expect("it is there").permissions().mode() & 0o777;
        out.push((dir.display().to_string(), mode(dir)));
        for entry in std::fs::read_dir(dir).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                modes(&path, out);
            } else {
                out.push((path.display().to_string(), mode(&path)));
            }
        }
    }
    let dir = tempfile::tempdir().expect("a folder");
    let (data, log) = (dir.path().join("above/store"), dir.path().join("log"));
    let mut settings = settings();
    settings.wal_dir = Some(log);
    let store = Store::open(&data, settings, Parts::real()).expect("a new store");
    let tree = store.tree("t", TreeSettings::default()).expect("a tree");
    put(&store, &tree, 1, 1).expect("written");
    store.checkpoint(dir.path().join("copy")).expect("a checkpoint");
    store.close().expect("it closes");
    let mut all = Vec::new();
    ["above", "log", "copy"].into_iter().for_each(|name| modes(&dir.path().join(name), &mut all));
    assert!(all.len() > 12);
    let open: Vec<_> = all.iter().filter(|(_, mode)| mode & 0o077 != 0).collect();
    assert!(open.is_empty(), "{open:?}");
}

#[test]
fn the_estimate_of_expired_bytes_covers_the_expired_entries_and_little_more() {
    const KEYS: u64 = 400;

    for value_bytes in [500, LARGE_BYTES] {
        let fs = SimFs::new(1);
        let store = open(&fs, settings()).unwrap();
        let tree = store.tree("t", TreeSettings::default()).unwrap();

        // Every other key expires, at the time that is its number.
        for number in 1..=KEYS {
            let mut dice = kvorum_engine::fs::sim::Dice::new(number);
            let value: Vec<u8> = (0..value_bytes / 8).flat_map(|_| dice.next_u64().to_le_bytes()).collect();
            let attributes = Attributes { expires_at: (number % 2 == 0).then_some(number), tag: 0 };

            let mut batch = Batch::new();
            batch.put(&tree, &number.to_be_bytes(), number, &value, attributes);
            write(&store, &batch).unwrap();
        }
        store.flush().unwrap();

        let stats = tree.stats();
        let stored_bytes = stats.table_bytes + stats.blob_bytes;
        assert_eq!(tree.expired_bytes(1), 0..=0);

        for (time, percent) in [(KEYS / 4, 12), (KEYS / 2, 25), (KEYS, 50)] {
            let (lowest, highest) = tree.expired_bytes(time).into_inner();
            let [lowest, highest] = [lowest, highest].map(|bytes| 100 * bytes / stored_bytes);
            assert!((percent - 6..=percent + 4).contains(&lowest), "at least {lowest} % at {time}");
            assert!((percent - 3..=percent + 7).contains(&highest), "at most {highest} % at {time}");
        }
    }
}

/// Regression test: the expired share of the uncompressed bytes was applied to the size of the file.
#[test]
fn expired_entries_that_compress_well_do_not_hide_the_others() {
    let fs = SimFs::new(1);
    let store = open(&fs, settings()).unwrap();
    let tree = store.tree("t", TreeSettings::default()).unwrap();

    let mut dice = kvorum_engine::fs::sim::Dice::new(1);
    for number in 1..=500_u64 {
        let mut batch = Batch::new();
        if number % 10 == 0 {
            let value: Vec<u8> = (0..125).flat_map(|_| dice.next_u64().to_le_bytes()).collect();
            batch.put(&tree, &number.to_be_bytes(), number, &value, Attributes::default());
        } else {
            batch.put(
                &tree,
                &number.to_be_bytes(),
                number,
                &[0; 1000],
                Attributes { expires_at: Some(1), tag: 0 },
            );
        }
        write(&store, &batch).unwrap();
    }
    store.flush().unwrap();

    let unexpired_bytes = tree.stats().table_bytes - tree.expired_bytes(1).end();
    assert!((45_000..55_000).contains(&unexpired_bytes), "{unexpired_bytes}");
}

//! Tests that the present is stored apart from the past, and that every copy of a tree includes its past.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{
    Attributes, Batch, Direction, Durability, Error, FoundKind, Parts, Store, Tree, TreeSettings, View,
};
use std::ops::ControlFlow;
use std::sync::Arc;

/// The number of keys that exist at any time.
const LIVE: u64 = 100;
/// Less garbage than this does not justify a compaction.
const ENTRIES_MAX: u64 = LIVE * 3 / 2;

struct Fixture {
    fs: SimFs,
    store: Store,
    tree: Tree,
    version: u64,
}

fn parts(fs: &SimFs) -> Parts {
    Parts::new(Arc::new(fs.clone()), fs.clock())
}

fn open(fs: &SimFs, path: &str) -> Store {
    let mut settings = server_settings();
    settings.background_threads = false;
    Store::open(path, settings, parts(fs)).expect("the store opens")
}

/// Returns the key of a member. Live and dead members are interleaved, as in a set.
fn key(number: u64) -> [u8; 9] {
    let mut key = [0x10; 9];
    key[1..].copy_from_slice(&number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    key
}

fn count(tree: &Tree, view: &View<'_>) -> u64 {
    tree.range(.., view, Direction::Forward)
        .expect("a range")
        .collect::<Result<Vec<_>, _>>()
        .expect("readable")
        .len() as u64
}

impl Fixture {
    fn new(format: u32) -> Fixture {
        let fs = SimFs::new(1);
        let store = open(&fs, "/store");
        store.raise_format(format).expect("raised");
        let tree = store.tree("t", TreeSettings::with_history()).expect("a tree");
        Fixture { fs, store, tree, version: 0 }
    }

    fn write(&mut self, fill: impl FnOnce(&mut Batch, &Tree, u64)) {
        self.version += 1;
        let mut batch = Batch::new();
        fill(&mut batch, &self.tree, self.version);
        self.store.write(&batch, Durability::Buffered).expect("accepted").wait().expect("written");
    }

    /// Adds members and removes as many. Each version adds the member of its number, and the present floor lags a little.
    fn churn(&mut self, flushes: u64, changes: u64) {
        for _ in 0..flushes {
            for _ in 0..changes {
                self.write(|batch, tree, version| {
                    batch.put(tree, &key(version), version, b"member", Attributes::default());
                    if version > LIVE {
                        batch.delete(tree, &key(version - LIVE), version, Attributes::default());
                    }
                });
            }
            self.tree.set_present_floor(self.version - 10).expect("raised");
            self.store.flush().expect("flushed");
            while self.store.run_background().expect("background work") {}
        }
        self.settle();
    }

    fn settle(&self) {
        self.tree.set_present_floor(self.version).expect("raised");
        self.store.flush().expect("flushed");
        self.store.compact().expect("compacted");
    }

    fn end_history(&self, version: u64) {
        self.tree.set_floor(version).expect("raised");
        self.tree.set_tombstone_floor(version).expect("raised");
        self.store.compact().expect("compacted");
    }
}

/// Checks the present and some earlier states of a tree that has had `last` changes.
fn check_states(tree: &Tree, last: u64) {
    assert_eq!(count(tree, &View::newest()), LIVE);
    for at in [LIVE, last / 3, last / 2, last - 1] {
        assert_eq!(count(tree, &View::at(at)), LIVE, "at {at}");
        let exists = |number| {
            tree.get(&key(number), &View::at(at)).expect("readable").is_some_and(|found| found.is_value())
        };
        assert!(exists(at) && exists(at - LIVE + 1) && !exists(at + 1) && !exists(at - LIVE), "at {at}");
    }
}

/// Regression test: a scan of the present crossed every entry that had passed through its range.
#[test]
fn the_present_holds_only_live_entries_and_the_past_ends_without_a_rewrite() {
    let mut fixture = Fixture::new(3);
    fixture.churn(200, 200);
    let (store, tree) = (&fixture.store, &fixture.tree);

    assert!(tree.entries_with(0x10) < ENTRIES_MAX);
    check_states(tree, fixture.version);
    assert_eq!(tree.stats().skipped_entries, 0);
    assert!(tree.stats().tables < 100, "small runs are merged: {:?}", tree.stats());

    let (past_bytes, jobs) = (tree.stats().past_bytes, store.stats().compaction.read_bytes);
    fixture.end_history(fixture.version / 2);
    assert!((past_bytes / 2..past_bytes / 4 * 3).contains(&tree.stats().past_bytes));
    assert_eq!(count(tree, &View::at(fixture.version / 2)), LIVE);
    assert!(store.stats().compaction.read_bytes - jobs < past_bytes / 2);

    fixture.end_history(fixture.version);
    assert_eq!(tree.stats().past_bytes, 0);
    assert!(tree.stats().entries < ENTRIES_MAX);
}

#[test]
fn a_store_of_an_earlier_format_moves_its_history_only_after_the_format_is_raised() {
    let mut fixture = Fixture::new(2);
    fixture.churn(5, 1000);
    assert_eq!(fixture.tree.stats().past_bytes, 0);

    fixture.store.raise_format(3).expect("raised");
    fixture.settle();
    assert!(fixture.tree.entries_with(0x10) < ENTRIES_MAX);
    check_states(&fixture.tree, fixture.version);
}

#[test]
fn tombstones_in_the_past_count_as_dropped_but_reach_readers_that_ask_for_them() {
    let mut fixture = Fixture::new(3);
    fixture.churn(2, 200);
    let restarted = open(&fixture.fs.copy(), "/store").find_tree("t").expect("the tree is there");

    for tree in [&fixture.tree, &restarted] {
        assert_eq!(tree.get(&key(1), &View::newest()).expect("readable"), None);
        assert!(tree.dropped_tombstones() > LIVE);

        let found = tree.with_past(0).get(&key(1), &View::newest()).expect("readable").expect("a tombstone");
        assert_eq!((found.kind, found.version), (FoundKind::Tombstone, LIVE + 1));
        assert_eq!(
            tree.delta(0, &View::newest()).expect("a delta").count() as u64,
            2 * fixture.version - LIVE
        );
    }

    let mut late = Batch::new();
    late.put(&fixture.tree, &key(1), 50, b"late", Attributes::default());
    assert!(matches!(fixture.store.write(&late, Durability::Buffered), Err(Error::BelowFloor { .. })));
}

#[test]
fn expired_and_cleared_entries_and_change_records_leave_the_present() {
    let mut fixture = Fixture::new(3);
    let until = |time| Attributes { expires_at: Some(time), tag: 0 };
    fixture.write(|batch, tree, version| {
        (0..LIVE).for_each(|n| batch.put(tree, &key(n), version, b"", until(1 << 40)));
    });
    fixture.settle();
    fixture.write(|batch, tree, version| {
        batch.clear(tree, version);
        batch.put(tree, &key(1), version, &[7; 10_000], until(50));
        batch.put(tree, &[0x60, 1], version, b"a record", until(900));
        batch.put(tree, &[0x60, 0], version, b"stays", Attributes::default());
    });
    let tree = &fixture.tree;
    tree.set_expiry_floor_keeping(100, 10).expect("set");
    fixture.settle();

    assert_eq!((tree.entries_with(0x10), tree.entries_with(0x60)), (0, 1));
    assert_eq!(count(tree, &View::at(1)), LIVE);
    assert_eq!(count(&tree.with_past(50), &View::newest()), 3);

    fixture.end_history(2);
    assert_eq!(count(&tree.with_past(50), &View::newest()), 3, "the horizon has not passed them");
    tree.set_expiry_floor(100).expect("set");
    fixture.end_history(2);
    assert_eq!((tree.stats().past_bytes, tree.stats().blob_bytes), (0, 0));
}

#[test]
#[should_panic(expected = "the horizon has not passed them")]
fn a_run_that_is_dropped_before_the_horizon_is_noticed() {
    kvorum_engine::mutate(Some(kvorum_engine::Mutation::RunDroppedBeforeHorizon));
    expired_and_cleared_entries_and_change_records_leave_the_present();
}

#[test]
fn checkpoints_exports_and_salvage_include_the_past() {
    let mut fixture = Fixture::new(3);
    fixture.churn(5, 500);
    let Fixture { fs, store, tree, version } = fixture;

    store.checkpoint("/copy").expect("a checkpoint");
    check_states(&open(&fs, "/copy").find_tree("t").expect("the tree is there"), version);

    let files: Vec<_> =
        tree.export("/export").expect("exported").files.into_iter().map(|(path, _)| path).collect();
    for format in [2, 3] {
        let receiver = open(&fs, &format!("/receiver-{format}"));
        receiver.raise_format(format).expect("raised");
        let received = receiver.tree("t", TreeSettings::with_history()).expect("a tree");
        received.ingest(&files, version).expect("ingested");
        check_states(&received, version);
        assert_eq!(received.stats().past_bytes, if format == 3 { tree.stats().past_bytes } else { 0 });
    }

    let salvaged =
        kvorum_engine::salvage("/copy", "/salvaged", store.settings(), &parts(&fs)).expect("salvaged");
    assert_eq!(salvaged.lost, 0);
    check_states(&open(&fs, "/salvaged").find_tree("t").expect("the tree is there"), version);
}

#[test]
fn damage_in_the_past_is_found() {
    let mut fixture = Fixture::new(3);
    fixture.churn(1, 2000);
    let tables = fixture.fs.files().into_iter().filter(|(path, _)| path.starts_with("/store/tables"));
    let (largest, bytes) = tables.max_by_key(|(_, bytes)| *bytes).expect("a table");
    fixture.fs.damage(&largest, bytes / 3, 1).expect("damaged");

    assert_eq!(count(&fixture.tree, &View::newest()), LIVE, "the present does not depend on it");
    assert!(!fixture.store.verify().expect("verified").is_clean());
    fixture.store.scrub(&mut |_| ControlFlow::Continue(()));
    assert!(fixture.tree.damage().is_some());
    let checked = kvorum_engine::check("/store", fixture.store.settings(), &parts(&fixture.fs.copy()));
    assert!(!checked.expect("checked").is_clean());
}

/// Regression test: only a memtable was cleaned for the sake of scans, and not for those that asked for tombstones.
#[test]
fn scans_stop_crossing_a_few_dead_entries_in_a_large_table() {
    let mut fixture = Fixture::new(2);
    fixture.write(|batch, tree, version| {
        (0..20_000_u64).for_each(|n| {
            batch.put(tree, &[&[0x11], &key(n)[..]].concat(), version, b"", Attributes::default());
        });
    });
    fixture.churn(1, 1000);
    fixture.end_history(fixture.version);
    let (store, tree) = (&fixture.store, &fixture.tree);

    let crossed = || {
        let before = tree.stats().skipped_entries;
        assert!(
            tree.prefix(&[0x10], &View::newest(), Direction::Forward)
                .expect("a range")
                .with_tombstones()
                .count()
                > 0
        );
        while store.run_background().expect("background work") {}
        tree.stats().skipped_entries - before
    };
    assert!(crossed() > 1000, "too little of the table is garbage to rewrite it for that alone");
    assert!((0..300).any(|_| crossed() == 0));
}

/// Regression test: the first scans after a burst of deletions crossed all of them, until they had paid for a flush.
#[test]
fn a_memtable_that_is_mostly_deleted_is_flushed_once_the_floor_has_passed_it() {
    let mut fixture = Fixture::new(3);
    fixture.write(|batch, tree, version| {
        (0..3000).for_each(|n| batch.put(tree, &key(n), version, b"", Attributes::default()));
    });
    fixture.write(|batch, tree, version| {
        (LIVE..3000).for_each(|n| batch.delete(tree, &key(n), version, Attributes::default()));
    });

    for (floor, is_flushed) in [(1, false), (2, true)] {
        fixture.tree.set_present_floor(floor).expect("raised");
        while fixture.store.run_background().expect("background work") {}
        assert_eq!(fixture.tree.stats().tables > 0, is_flushed);
    }
    assert_eq!(count(&fixture.tree, &View::newest()), LIVE);
    assert_eq!(fixture.tree.stats().skipped_entries, 0);
}

/// Keys that differ only in the last byte of their counter share a slot in the memtable's index and among the hot objects.
#[test]
fn neighbouring_counter_keys_are_told_apart_in_memory_and_after_a_replay() {
    let counter_key = |counter: u64| [&[0x60, 1], &counter.to_be_bytes()[..]].concat();
    let check = |tree: &Tree| {
        for counter in (1..700).chain(1..700) {
            let found = tree.get(&counter_key(counter), &View::newest()).expect("readable");
            let expected = (counter <= 600 && counter % 7 != 0).then(|| counter.to_string());
            assert_eq!(found.map(|found| found.value), expected.map(Into::into), "counter {counter}");
        }
    };

    let mut fixture = Fixture::new(3);
    for counter in 1..=600 {
        fixture.write(|batch, tree, version| {
            batch.put(
                tree,
                &counter_key(counter),
                version,
                counter.to_string().as_bytes(),
                Attributes::default(),
            );
        });
        assert!(fixture.tree.get(&counter_key(counter), &View::newest()).expect("readable").is_some());
    }
    fixture.write(|batch, tree, _| {
        (7..=600).step_by(7).for_each(|counter| batch.retract(tree, &counter_key(counter), counter));
    });
    check(&fixture.tree);

    fixture.store.commit_at(fixture.store.visible(), Durability::Synced).wait().expect("synced");
    let Fixture { fs, store, tree, .. } = fixture;
    drop((store, tree));
    let store = open(&fs, "/store");
    check(&store.tree("t", TreeSettings::with_history()).expect("a tree"));
}

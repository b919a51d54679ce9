//! Tests of flushes and compactions that run on several threads at once.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::{Dice, SimFs};
use kvorum_engine::{
    Attributes, Batch, Direction, Durability, Parts, Result, Store, SystemClock, Tree, TreeSettings, View,
};
use kvorum_testkit::seeds;
use std::collections::BTreeMap;
use std::sync::Arc;

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const KEYS: u64 = 300;

/// The value of each key of each tree.
type Contents = BTreeMap<(usize, Vec<u8>), Vec<u8>>;
/// A tree, a key, and its new value or `None` for a deletion.
type Write = (usize, Vec<u8>, Option<Vec<u8>>);

fn open(fs: &SimFs) -> Result<(Store, Vec<Tree>)> {
    let mut settings = server_settings();
    settings.memory_bytes = 1 << 20;
    settings.write_buffer_bytes = Some(128 << 10);
    settings.blob_threshold_bytes = 300;
    settings.wal_segment_bytes = 1 << 20;
    settings.disk_reserve_bytes = 1 << 20;
    settings.background_jobs = Some(6);

    let store =
        Store::open("/store", settings, Parts::new(Arc::new(fs.clone()), Arc::new(SystemClock::new())))?;
    let trees = store.trees(&NAMES, TreeSettings::with_history())?;
    Ok((store, trees))
}

fn random_writes(dice: &mut Dice) -> Vec<Write> {
    let mut writes = BTreeMap::new();
    for _ in 0..30 {
        let place = (dice.index(NAMES.len()), dice.below(KEYS).to_be_bytes().to_vec());
        let value = (0..dice.below(45)).flat_map(|_| dice.next_u64().to_le_bytes()).collect();
        writes.insert(place, (!dice.one_in(5)).then_some(value));
    }
    writes.into_iter().map(|((tree, key), value)| (tree, key, value)).collect()
}

fn batch_of(trees: &[Tree], writes: &[Write], version: u64) -> Batch {
    let mut batch = Batch::new();
    for (tree, key, value) in writes {
        match value {
            Some(value) => batch.put(&trees[*tree], key, version, value, Attributes::default()),
            None => batch.delete(&trees[*tree], key, version, Attributes::default()),
        }
    }
    batch
}

fn write(store: &Store, trees: &[Tree], writes: &[Write], version: u64) -> Result<()> {
    store.write_waiting(&batch_of(trees, writes, version), Durability::Synced)?.wait()
}

fn applied(mut contents: Contents, writes: &[Write]) -> Contents {
    for (tree, key, value) in writes.iter().cloned() {
        match value {
            Some(value) => contents.insert((tree, key), value),
            None => contents.remove(&(tree, key)),
        };
    }
    contents
}

fn contents(trees: &[Tree]) -> Result<Contents> {
    let mut contents = Contents::new();
    for (index, tree) in trees.iter().enumerate() {
        for entry in tree.range(.., &View::newest(), Direction::Forward)? {
            let (key, found) = entry?;
            contents.insert((index, key.to_vec()), found.value.to_vec());
        }
    }
    Ok(contents)
}

/// Writes and reads until the power fails, in whatever the threads are doing then, and checks what is left.
fn run(seed: u64) {
    let mut dice = Dice::new(seed);
    let mut fs = SimFs::new(seed);
    let mut acknowledged = Contents::new();
    let mut uncertain = Vec::new();
    let mut version = 0;

    for _ in 0..3 {
        let (store, trees) = open(&fs).expect("the store opens");
        let found = contents(&trees).expect("readable");
        assert!(found == acknowledged || found == applied(acknowledged, &uncertain), "SEED={seed}");
        acknowledged = found;

        for _ in 0..50 + dice.below(200) {
            version += 1;
            let writes = random_writes(&mut dice);
            write(&store, &trees, &writes, version).expect("written");
            acknowledged = applied(acknowledged, &writes);

            let tree = &trees[dice.index(trees.len())];
            tree.set_floor(version)
                .and_then(|()| tree.set_tombstone_floor(version))
                .expect("the floors rise");
            if dice.one_in(40) {
                assert!(contents(&trees).expect("readable") == acknowledged, "SEED={seed}");
            }
            if dice.one_in(100) {
                store.compact().expect("compacted");
            }
        }
        assert!(store.stats().flushes > 0, "SEED={seed}");

        version += 1;
        uncertain = random_writes(&mut dice);
        let batch = batch_of(&trees, &uncertain, version);
        store.write_waiting(&batch, Durability::Written).expect("accepted").wait().expect("written");

        fs.switch_off();
        drop((store, trees));
        fs = fs.after_power_loss();
    }
}

#[test]
fn concurrent_jobs_lose_no_acknowledged_write() {
    seeds(10).for_each(run);
}

/// Regression test: one long compaction kept all other trees from being compacted.
#[test]
fn another_tree_is_compacted_while_one_waits_for_the_device() {
    let fs = SimFs::new(1);
    let mut settings = server_settings();
    settings.background_threads = false;
    let store =
        Store::open("/store", settings, Parts::new(Arc::new(fs.clone()), fs.clock())).expect("it opens");
    let trees = store.trees(&NAMES, TreeSettings::with_history()).expect("trees");

    let mut dice = Dice::new(1);
    let mut expected = Contents::new();
    for version in 1..=20 {
        let writes = random_writes(&mut dice);
        write(&store, &trees, &writes, version).expect("written");
        store.flush().expect("flushed");
        expected = applied(expected, &writes);
    }

    let other_store = store.clone();
    let other_fs = fs.clone();
    fs.slow_sync("tables", std::time::Duration::ZERO, move || {
        while other_store.run_background().expect("the background works") {}
        assert!(other_store.stats().compaction.jobs >= NAMES.len() as u64 - 1);
        other_fs.switch_off();
    });
    store.compact().expect_err("the power fails before the first compaction has ended");

    drop((store, trees));
    let (_store, trees) = open(&fs.after_power_loss()).expect("the store opens");
    assert!(contents(&trees).expect("readable") == expected);
}

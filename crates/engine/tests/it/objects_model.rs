//! Compares trees whose keys are read and rewritten with a list of all writes. Most entries of such trees never reach a
//! memtable, so every kind of reader must either find them or be told that their version is gone.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::{Dice, SimFs};
use kvorum_engine::{
    Attributes, Baseline, Batch, Direction, Durability, Error, Found, Parts, Sequence, Store, Tree,
    TreeSettings, View,
};
use kvorum_testkit::seeds;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

const STEPS: usize = 600;
const TREES: usize = 2;
/// Their first bytes differ, because a scan writes back by first byte.
const KEYS: [&[u8]; 6] = [b"", b"a1", b"a2", b"b1", b"b2", b"c"];

/// A write of one key. A clear is listed as a deletion of each.
#[derive(Debug)]
struct Write {
    tree: usize,
    key: &'static [u8],
    version: u64,
    sequence: Sequence,
    is_value: bool,
}

struct Run {
    dice: Dice,
    fs: SimFs,
    store: Store,
    trees: Vec<Tree>,
    writes: Vec<Write>,
    version: u64,
    /// The highest version that a superseding batch has written.
    superseded: u64,
    baselines: Vec<[Baseline; TREES]>,
}

fn open(fs: &SimFs) -> (Store, Vec<Tree>) {
    let mut settings = server_settings();
    settings.background_threads = false;
    settings.wal_segment_bytes = 16 << 10;
    settings.memtable_bytes = Some(24 << 10);

    let store = Store::open("/store", settings, Parts::new(Arc::new(fs.clone()), fs.clock()))
        .expect("the store opens");
    let tree = |index: usize| store.tree(&index.to_string(), TreeSettings::with_history()).expect("a tree");
    let trees = (0..TREES).map(tree).collect();
    (store, trees)
}

/// A few values are too large for an object.
fn value(version: u64) -> Vec<u8> {
    version.to_le_bytes().repeat(if version.is_multiple_of(41) { 600 } else { 1 + (version % 30) as usize })
}

fn version_of(found: Option<Found>) -> Option<u64> {
    let found = found.filter(Found::is_value)?;
    assert_eq!(found.value, value(found.version));
    Some(found.version)
}

impl Run {
    fn step(&mut self) {
        let tree = self.dice.index(TREES);
        match self.dice.below(100) {
            0..60 => self.write(),
            60..80 => self.look_up(tree, false),
            80..85 => self.look_up(tree, true),
            85..89 => self.scan(tree),
            89..91 => self.compare_snapshots(tree),
            91..93 => {
                let snapshot = self.store.snapshot();
                self.baselines.push(std::array::from_fn(|tree| self.trees[tree].baseline(&snapshot)));
            }
            93..95 => self.baselines.truncate(self.dice.index(2)),
            95..98 => {
                self.store.lend_memory(if self.dice.one_in(4) { u64::MAX / 2 } else { 0 });
                self.store.run_background().expect("the background works");
                self.store.lend_memory(0);
            }
            98 => self.store.flush().expect("flushed"),
            _ => self.restart(),
        }
    }

    fn write(&mut self) {
        let mut batch = Batch::new();
        for _ in 0..=self.dice.below(3) {
            self.version += 1;
            let version = self.version;
            let tree = self.dice.index(TREES);
            let key = KEYS[self.dice.index(KEYS.len())];
            let sequence = self.store.visible() + batch.len() as u64 + 1;

            let is_value = !self.dice.one_in(15);
            if is_value {
                batch.put(&self.trees[tree], key, version, &value(version), Attributes::default());
            } else if self.dice.one_in(10) {
                batch.clear(&self.trees[tree], version);
                self.writes.extend(KEYS.map(|key| Write { tree, key, version, sequence, is_value }));
            } else {
                batch.delete(&self.trees[tree], key, version, Attributes::default());
            }
            self.writes.push(Write { tree, key, version, sequence, is_value });
        }

        if !self.dice.one_in(10) {
            self.trees.iter().for_each(|tree| batch.supersede(tree));
            self.superseded = self.version;
        }
        let commit = self.store.write(&batch, Durability::Written).expect("accepted");
        if !self.dice.one_in(4) {
            commit.wait().expect("written");
        }
    }

    fn restart(&mut self) {
        self.store.commit_at(self.store.visible(), Durability::Synced).wait().expect("synced");
        self.baselines.clear();
        self.fs = self.fs.after_power_loss();
        (self.store, self.trees) = open(&self.fs);
    }

    fn expected(&self, tree: usize, key: &[u8], view: &View<'_>) -> Option<u64> {
        let upto = view.snapshot.map_or(Sequence::MAX, kvorum_engine::Snapshot::sequence);
        let is_seen = |write: &&Write| {
            write.tree == tree && write.key == key && write.version <= view.at && write.sequence <= upto
        };
        self.writes.iter().rfind(is_seen).filter(|write| write.is_value).map(|write| write.version)
    }

    /// Returns the view of a snapshot or of a recent version.
    fn earlier_view<'b>(&mut self, baselines: &'b [[Baseline; TREES]]) -> View<'b> {
        match baselines.get(self.dice.index(baselines.len() + 1)) {
            Some([baseline, ..]) => View::newest().of(baseline.snapshot()),
            None => View::at(self.version.saturating_sub(self.dice.below(40))),
        }
    }

    /// Returns the result of a read, or `None` if it may and does find its version gone.
    fn unless_gone<T>(&self, result: Result<T, Error>, view: &View<'_>) -> Option<T> {
        match result {
            Err(Error::HistoryGone { .. }) if view.at < self.superseded => None,
            result => Some(result.expect("readable")),
        }
    }

    fn look_up(&mut self, tree: usize, is_earlier: bool) {
        let baselines = self.baselines.clone();
        let view = if is_earlier { self.earlier_view(&baselines) } else { View::newest() };
        for key in KEYS {
            if self.dice.coin()
                && let Some(found) = self.unless_gone(self.trees[tree].get(key, &view), &view)
            {
                assert_eq!(version_of(found), self.expected(tree, key, &view), "{key:?} in {view:?}");
            }
        }
    }

    fn scan(&mut self, tree: usize) {
        let baselines = self.baselines.clone();
        let view = if self.dice.coin() { self.earlier_view(&baselines) } else { View::newest() };
        let prefix = [&b""[..], b"a", b"b2"][self.dice.index(3)];
        let Some(range) = self.unless_gone(self.trees[tree].prefix(prefix, &view, Direction::Forward), &view)
        else {
            return;
        };

        let found: Vec<_> = range.filter_map(|entry| version_of(Some(entry.expect("readable").1))).collect();
        let keys = KEYS.into_iter().filter(|key| key.starts_with(prefix));
        let expected: Vec<_> = keys.filter_map(|key| self.expected(tree, key, &view)).collect();
        assert_eq!(found, expected, "{prefix:?} in {view:?}");
    }

    fn compare_snapshots(&self, tree: usize) {
        let Some(baseline) = self.baselines.first().map(|baselines| &baselines[tree]) else { return };
        let snapshot = self.store.snapshot();
        let Some(changed) = self.trees[tree].changed_keys(b"", baseline, &snapshot, 100).expect("readable")
        else {
            return;
        };

        let later = self
            .writes
            .iter()
            .filter(|write| write.tree == tree && write.sequence > baseline.snapshot().sequence());
        let expected: BTreeSet<_> = later.map(|write| write.key).collect();
        assert_eq!(changed, Vec::from_iter(expected));
    }
}

fn run(seed: u64) {
    let fs = SimFs::new(seed);
    let (store, trees) = open(&fs);
    let dice = Dice::new(seed);
    let mut run =
        Run { dice, fs, store, trees, writes: Vec::new(), version: 0, superseded: 0, baselines: Vec::new() };
    (0..STEPS).for_each(|_| run.step());
}

pub(crate) fn holds(seed: u64) -> bool {
    catch_unwind(AssertUnwindSafe(|| run(seed))).is_ok()
}

#[test]
fn every_reader_finds_the_entries_that_are_not_in_a_memtable() {
    for seed in seeds(60) {
        assert!(holds(seed), "replay with SEED={seed}");
    }
}

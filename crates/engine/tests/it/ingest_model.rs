//! Compares a replica's tree with the list of all its writes. Ingests, purge markers (range deletions),
//! retractions of single writes, raised garbage collection limits and restarts are mixed with single turns of
//! background work, some of them on a nearly full disk, and lookups and scans are compared after each step. `SEED=n` replays one seed, `SEEDS=n`
//! runs more.

use crate::settings::{PURGE, server_settings};
use kvorum_engine::fs::sim::{Dice, SimFs};
use kvorum_engine::{
    Attributes, Batch, Direction, Durability, Error, Found, Parts, PurgeKeys, Store, Tree, TreeSettings, View,
};
use kvorum_testkit::seeds;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

const SEEDS: u64 = 100;
const STEPS: usize = 100;
const USER_KEY: u8 = 0x10;
const USER_KEYS: u8 = 4;
const COLLECTIONS: u8 = 2;
const ELEMENTS: u8 = 3;

/// The entries that were not retracted, by key and version. `None` is a tombstone.
type Entries = BTreeMap<Vec<u8>, BTreeMap<u64, Option<Vec<u8>>>>;

struct Run {
    dice: Dice,
    fs: SimFs,
    store: Store,
    /// The number of the current tree. Each ingest continues in a new one, as a replica does.
    generation: u64,
    entries: Entries,
    last_version: u64,
    floor: u64,
    /// The version above which writes are accepted. It is the present floor, if the store has format 3.
    settled: u64,
    tombstone_floor: u64,
}

fn open(fs: &SimFs) -> Store {
    let mut settings = server_settings();
    (settings.background_threads, settings.memory_bytes) = (false, 8 << 20);
    (settings.wal_segment_bytes, settings.disk_reserve_bytes) = (1 << 16, 1 << 12);
    // Choose the write buffer size so that level 0 accumulates a few tables before its size triggers a
    // compaction.
    settings.write_buffer_bytes = Some(16 << 10);
    settings.blob_threshold_bytes = 500;
    Store::open("/store", settings, Parts::new(Arc::new(fs.clone()), fs.clock())).expect("the store opens")
}

impl Run {
    fn new(seed: u64) -> Run {
        let fs = SimFs::new(seed);
        if seed.is_multiple_of(3) {
            // A device that reports so small a size gets a table for each key.
            fs.set_total_bytes(16);
            fs.set_capacity(u64::MAX);
        }
        let (store, entries) = (open(&fs), Entries::new());
        store.raise_format(if seed.is_multiple_of(4) { 2 } else { 3 }).expect("raised");
        let dice = Dice::new(seed);
        Run {
            dice,
            fs,
            store,
            generation: 0,
            entries,
            last_version: 0,
            floor: 0,
            settled: 0,
            tombstone_floor: 0,
        }
    }

    fn tree(&self) -> Tree {
        self.store.tree(&format!("n{}", self.generation), TreeSettings::with_history()).expect("a tree")
    }

    /// Returns a random version from `low` up to the last one.
    fn version_from(&mut self, low: u64) -> u64 {
        low + self.dice.below(self.last_version - low + 1)
    }

    fn step(&mut self) {
        match self.dice.below(20) {
            0..7 => self.write(),
            7..11 => self.store.flush().expect("flushed"),
            11 => self.squeeze(),
            12..15 => drop(self.store.run_background().expect("background work")),
            15 | 16 => {
                self.settled = self.version_from(self.settled);
                self.floor += self.dice.below(self.settled - self.floor + 1);
                self.tombstone_floor = self.tombstone_floor.max(self.dice.below(self.floor + 1));
                self.set_floors();
            }
            17 => self.ingest(),
            18 => {
                self.fs = if self.dice.coin() { self.fs.after_kill() } else { self.fs.after_power_loss() };
                self.store = open(&self.fs);
                self.set_floors();
            }
            _ if self.dice.one_in(4) => self.store.compact().expect("compacted"),
            _ => self.retract(),
        }
    }

    /// Runs background work with so little space that compactions must take small steps, or fail.
    fn squeeze(&mut self) {
        let used: u64 = self.fs.files().iter().map(|(_, bytes)| bytes).sum();
        self.fs.set_capacity(used + self.dice.below(8 << 10));
        for _ in 0..self.dice.below(12) {
            if let Err(error) = self.store.run_background() {
                assert!(error.is_full(), "{error}");
            }
        }
        self.fs.set_capacity(u64::MAX);
        self.store.run_background().expect("background work");
    }

    fn set_floors(&self) {
        let tree = self.tree();
        tree.set_floor(self.floor).expect("raised");
        tree.set_present_floor(self.settled).expect("raised");
        tree.set_tombstone_floor(self.tombstone_floor).expect("raised");
    }

    fn commit(&self, batch: &Batch) {
        let mut written = self.store.write(batch, Durability::Synced);
        while let Err(Error::Busy { .. }) = written {
            self.store.flush().expect("flushed");
            written = self.store.write(batch, Durability::Synced);
        }
        written.expect("accepted").wait().expect("synced");
    }

    fn write(&mut self) {
        self.last_version += 1;
        let is_late = self.dice.one_in(10);
        let version = if is_late { self.version_from(self.settled + 1) } else { self.last_version };
        let (tree, mut batch) = (self.tree(), Batch::new());
        for _ in 0..=self.dice.below(4) {
            let (key, value) = self.draw_entry();
            match &value {
                Some(value) => batch.put(&tree, &key, version, value, Attributes::default()),
                None => batch.delete(&tree, &key, version, Attributes::default()),
            }
            self.entries.entry(key).or_default().insert(version, value);
        }
        self.commit(&batch);
    }

    fn draw_entry(&mut self) -> (Vec<u8>, Option<Vec<u8>>) {
        let mut below = |end: u8| self.dice.below(u64::from(end)) as u8;
        let collection = below(COLLECTIONS);
        let key = match below(7) {
            0 => return (vec![PURGE.marker, collection], Some(PurgeKeys::value(ELEMENTS.into(), None))),
            1..4 => vec![PURGE.covered, collection, below(ELEMENTS)],
            _ => vec![USER_KEY, below(USER_KEYS)],
        };
        let length = if below(20) == 0 { 600 } else { 8 };
        (key, (below(5) > 0).then(|| (0..length).map(|_| below(u8::MAX)).collect()))
    }

    /// Retracts all entries of one version, as a replica does with a cancelled write.
    fn retract(&mut self) {
        if self.settled == self.last_version {
            return;
        }
        let version = self.version_from(self.settled + 1);
        let (tree, mut batch) = (self.tree(), Batch::new());
        for (key, versions) in &mut self.entries {
            if versions.remove(&version).is_some() {
                batch.retract(&tree, key, version);
            }
        }
        self.commit(&batch);
    }

    fn ingest(&mut self) {
        let source = self.tree();
        self.generation += 1;
        let exported = source.export(format!("/export-{}", self.generation)).expect("exported");
        let files: Vec<_> = exported.files.into_iter().map(|(path, _)| path).collect();
        let ceiling = if self.dice.coin() { self.last_version } else { self.version_from(self.floor) };
        self.settled = self.settled.min(ceiling);
        self.tree().ingest(&files, ceiling).expect("ingested");
        self.store.drop_tree(&source.name()).expect("dropped");
        self.entries.values_mut().for_each(|versions| versions.retain(|version, _| *version <= ceiling));
        self.set_floors();
    }

    /// Returns the version below which a purge marker (a range deletion) may have removed entries of the key.
    /// If the key is that of a marker, the marker itself may be gone too.
    fn purged_below(&self, key: &[u8]) -> u64 {
        let markers = self.entries.get(&[PURGE.marker, key[1]][..]);
        let acting = markers.and_then(|versions| versions.range(..=self.floor).next_back());
        match (key[0], acting) {
            (kind, Some((version, _))) if kind == PURGE.covered => *version,
            (kind, Some((version, _))) if kind == PURGE.marker => version + 1,
            _ => 0,
        }
    }

    fn check(&self, at: u64) {
        let (tree, view) = (self.tree(), View::at(at));
        let scan = |direction| -> BTreeMap<Vec<u8>, Found> {
            let range = tree.range(.., &view, direction).expect("a range");
            range.map(|entry| entry.map(|(key, found)| (key.to_vec(), found)).expect("readable")).collect()
        };
        let (forward, backward) = (scan(Direction::Forward), scan(Direction::Backward));
        assert_eq!(forward, backward, "scans at {at} differ by their direction");
        assert!(forward.keys().all(|key| self.entries.contains_key(key)));
        for (key, versions) in &self.entries {
            let purged_below = self.purged_below(key);
            let is_live = |(version, _): &(u64, Vec<u8>)| *version >= purged_below;
            let newest = versions.range(..=at).next_back();
            let expected =
                newest.and_then(|(version, value)| Some((*version, value.clone()?))).filter(is_live);
            let looked_up = tree.get(key, &view).expect("readable").filter(Found::is_value);
            for (how, found) in [("lookup", looked_up.as_ref()), ("scan", forward.get(key))] {
                let found = found.map(|found| (found.version, found.value.to_vec())).filter(is_live);
                assert_eq!(found, expected, "{how} of {key:?} at {at}");
            }
        }
    }
}

/// Returns whether every read of a seed agrees with the model.
pub(crate) fn holds(seed: u64) -> bool {
    catch_unwind(AssertUnwindSafe(|| {
        let mut run = Run::new(seed);
        for _ in 0..STEPS {
            run.step();
            run.check(u64::MAX);
            let earlier = run.version_from(run.floor);
            run.check(earlier);
        }
    }))
    .is_ok()
}

#[test]
fn lookups_and_scans_agree_with_the_model_after_every_step() {
    let failed: Vec<u64> = seeds(SEEDS).filter(|&seed| !holds(seed)).collect();
    assert!(failed.is_empty(), "{} seeds failed; replay one with SEED=n: {failed:?}", failed.len());
}

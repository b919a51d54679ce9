//! Tests of a small volume with the default settings and tables of full size. Without `SLOW_TESTS`, all sizes are a
//! sixteenth of that.

use crate::settings::server_settings;
use kvorum_engine::fs::sim::{Dice, SimFs, Volume};
use kvorum_engine::{
    Attributes, Batch, Durability, Error, Parts, PurgeKeys, Store, Tree, TreeSettings, View,
};
use kvorum_testkit::sized;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// The time by which the floors lag behind the writes, as on a replica.
const FLOOR_LAG: Duration = Duration::from_secs(5);
/// The time that one step of background work takes, and the bytes that a client writes in that time.
const STEP: Duration = Duration::from_millis(50);
const BYTES_PER_STEP: u64 = 10 << 20;

/// Returns the size that stands for this many MiB.
fn mib(count: u64) -> u64 {
    (count << 20) / sized(16, 1)
}

struct Machine {
    dir: TempDir,
    volume: Volume,
    /// Only its clock is used.
    time: SimFs,
    store: Store,
    trees: Vec<Tree>,
    /// The version and the length of the value of each key, or 0 if it has none.
    values: Vec<(u64, usize)>,
    version: u64,
    versions: VecDeque<(Duration, u64)>,
    keeps_history: bool,
    written_bytes: u64,
}

fn open(dir: &TempDir, volume: &Volume, time: &SimFs) -> Store {
    let mut settings = server_settings();
    // The default of a node on a machine with 24 GiB.
    settings.memory_bytes = mib(6 << 10);
    settings.disk_reserve_bytes = mib(64);
    settings.wal_segment_bytes = mib(64);
    settings.background_threads = false;
    let store = Store::open(dir.path(), settings, Parts::new(Arc::new(volume.clone()), time.clock()));
    store.expect("the store opens")
}

fn value_of(version: u64, bytes: usize) -> Vec<u8> {
    let mut dice = Dice::new(version);
    let mut value = vec![0; bytes];
    value.as_chunks_mut::<8>().0.iter_mut().for_each(|word| *word = dice.next_u64().to_le_bytes());
    value
}

fn key_of(number: usize) -> [u8; 8] {
    ((number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 8).to_be_bytes()
}

impl Machine {
    fn new(volume_bytes: u64, trees: usize) -> Machine {
        Machine::on(tempfile::tempdir().expect("a directory"), Volume::new(volume_bytes), trees)
    }

    fn on(dir: TempDir, volume: Volume, trees: usize) -> Machine {
        let time = SimFs::new(1);
        let store = open(&dir, &volume, &time);
        store.raise_format(3).expect("raised");
        let tree = |index| store.tree(&format!("n{index}"), TreeSettings::with_history()).expect("a tree");
        let trees = (0..trees).map(tree).collect();
        let (values, versions) = (Vec::new(), VecDeque::new());
        Machine {
            dir,
            volume,
            time,
            store,
            trees,
            values,
            version: 0,
            versions,
            keeps_history: false,
            written_bytes: 0,
        }
    }

    fn restart(&mut self) {
        self.store.close().expect("closed");
        let names = self.store.tree_names();
        // The log stays locked while any handle exists.
        self.trees.clear();
        self.store = open(&tempfile::tempdir().expect("a directory"), &Volume::new(u64::MAX), &self.time);
        self.store = open(&self.dir, &self.volume, &self.time);
        self.trees =
            (0..names.len()).filter_map(|index| self.store.find_tree(&format!("n{index}"))).collect();
    }

    /// Lets the time of one step pass, raises the floors, and runs one step of background work.
    fn step(&mut self) {
        self.time.pass(STEP);
        let now = self.time.clock().monotonic();
        self.versions.push_back((now, self.version));
        while let Some((_, version)) = self.versions.pop_front_if(|(at, _)| *at + FLOOR_LAG <= now) {
            for tree in &self.trees {
                tree.set_present_floor(version).expect("raised");
                if !self.keeps_history {
                    tree.set_floor(version).expect("raised");
                    tree.set_tombstone_floor(version).expect("raised");
                }
            }
        }
        if let Err(error) = self.store.run_background() {
            assert!(error.is_full(), "{error}");
        }
    }

    /// Writes a value of `bytes`, or deletes the key if that is 0.
    fn set(&mut self, number: usize, bytes: usize, expires_at: Option<u64>) -> Result<(), Error> {
        let (mut batch, version) = (Batch::new(), self.version + 1);
        let tree = &self.trees[number % self.trees.len()];
        match bytes {
            0 => batch.delete(tree, &key_of(number), version, Attributes::default()),
            _ => batch.put(
                tree,
                &key_of(number),
                version,
                &value_of(version, bytes),
                Attributes { expires_at, tag: 0 },
            ),
        }
        let mut written = self.store.write(&batch, Durability::Written);
        while let Err(Error::Busy { .. }) = written {
            self.step();
            written = self.store.write(&batch, Durability::Written);
        }
        written?.wait()?;

        self.version = version;
        self.values.resize(self.values.len().max(number + 1), (0, 0));
        self.values[number] = (version, bytes);
        self.written_bytes += bytes as u64 + 100;
        if self.written_bytes >= BYTES_PER_STEP / sized(16, 1) {
            self.written_bytes = 0;
            self.step();
        }
        Ok(())
    }

    /// Adds keys until the disk is full, and stays so.
    fn fill(&mut self, bytes: usize, expires_at: impl Fn(usize) -> Option<u64>) {
        loop {
            let number = self.values.len();
            match self.set(number, bytes, expires_at(number)) {
                Ok(()) => {}
                Err(Error::DiskFull { .. }) if !self.recovers_within(200) => return,
                Err(error) => assert!(error.is_full(), "{error}"),
            }
        }
    }

    fn recovers_within(&mut self, steps: u64) -> bool {
        (0..steps).any(|_| {
            self.step();
            self.store.admission().is_ok()
        })
    }

    /// Checks that the disk recovers by itself, and then takes a third of its size in new keys.
    fn check_recovery(&mut self, volume_bytes: u64) {
        assert!(self.recovers_within(2000), "{:?}", self.store.stats());
        for _ in 0..volume_bytes / 3 / 3000 {
            self.set(self.values.len(), 3000, None).expect("there is space again");
        }
        self.check_values();
    }

    fn check_values(&self) {
        for (number, &(version, bytes)) in self.values.iter().enumerate() {
            let tree = &self.trees[number % self.trees.len()];
            let found = tree
                .get(&key_of(number), &View::newest())
                .expect("readable")
                .filter(|found| found.is_value());
            let expected = (bytes > 0).then(|| value_of(version, bytes));
            assert!(found.map(|found| found.value.to_vec()) == expected, "key {number}");
        }
    }
}

/// Regression test: the log took the space that its flush needed, and the disk stayed full with 30 % of live data.
#[test]
fn a_volume_holds_three_fifths_of_its_size_under_constant_rewriting() {
    for (value_bytes, trees) in [(100_000, 16), (3000, 1)] {
        let mut machine = Machine::new(mib(1024), trees);
        let keys = mib(1024) as usize * 3 / 5 / value_bytes;
        (0..keys).for_each(|number| machine.set(number, value_bytes, None).expect("there is space"));

        let mut dice = Dice::new(1);
        for _ in 0..2 * keys {
            machine.set(dice.index(keys), value_bytes, None).expect("compaction keeps up");
        }
        machine.check_values();
    }
}

/// Regression test: no compaction of a table of full size was allowed to use the reserve.
#[test]
fn a_full_volume_recovers_after_deletions() {
    for (trees, is_restarted) in [(1, false), (16, true)] {
        let mut machine = Machine::new(mib(700), trees);
        machine.fill(3000, |_| None);
        assert!(machine.values.len() as u64 * 3000 > mib(560), "{} keys", machine.values.len());
        if is_restarted {
            machine.restart();
        }

        for number in (0..machine.values.len()).filter(|number| number / 16 % 2 == 0) {
            machine.set(number, 0, None).expect("a deletion is accepted");
        }
        machine.check_recovery(mib(700));
    }
}

#[test]
fn a_full_volume_recovers_after_expiry() {
    let mut machine = Machine::new(mib(700), 4);
    let is_lasting = |number: usize| number % 10 == 3;
    machine.fill(3000, |number| Some(if is_lasting(number) { 1 << 40 } else { 20 }));

    machine.trees.iter().for_each(|tree| tree.set_expiry_floor(20).expect("set"));
    assert!(machine.recovers_within(2000), "{:?}", machine.store.stats());
    (0..400).for_each(|_| machine.step());
    assert!(machine.volume.used_bytes() < mib(200), "{:?}", machine.store.stats());
}

#[test]
fn a_full_volume_recovers_when_its_history_ends() {
    let mut machine = Machine::new(mib(700), 4);
    machine.keeps_history = true;
    let keys = mib(100) as usize / 3000;
    let full = (0..).find_map(|round| machine.set(round % keys, 3000, None).err());
    assert!(full.is_some_and(|error| error.is_full()));

    machine.keeps_history = false;
    machine.check_recovery(mib(700));
}

/// Regression test: half of the reserve had no space to merge into one table.
#[test]
fn a_volume_recovers_after_overwrites_have_taken_half_of_its_reserve() {
    let mut machine = Machine::new(mib(700), 1);
    machine.keeps_history = true;
    machine.fill(3000, |_| None);

    let mut dice = Dice::new(1);
    while machine.volume.used_bytes() < mib(700 - 32) {
        let number = dice.index(machine.values.len());
        machine.version += 1;
        let mut batch = Batch::new();
        let value = value_of(machine.version, 3000);
        batch.put(&machine.trees[0], &key_of(number), machine.version, &value, Attributes::default());
        machine.store.write_reserved(&batch, Durability::Written).expect("accepted").wait().expect("written");
        machine.values[number] = (machine.version, 3000);
        if machine.version.is_multiple_of(sized(320, 20)) {
            machine.step();
        }
    }

    machine.keeps_history = false;
    (0..machine.values.len() / 8)
        .for_each(|number| machine.set(number, 0, None).expect("a deletion is accepted"));
    assert!(machine.recovers_within(4000), "{:?}", machine.store.stats());
    machine.check_values();
}

/// Regression test: an idle memtable was flushed only for its tombstones, so what it hid in other ways stayed on disk.
#[test]
fn an_idle_tree_frees_what_was_purged_or_overwritten() {
    let marker_keys = server_settings().purge.expect("the server has purge markers");
    for is_purged in [true, false] {
        let mut machine = Machine::new(u64::MAX, 1);
        let write = |machine: &mut Machine, key: &[u8], value: &[u8]| {
            let mut batch = Batch::new();
            machine.version += 1;
            batch.put(&machine.trees[0], key, machine.version, value, Attributes::default());
            machine.store.write(&batch, Durability::Written).expect("accepted").wait().expect("written");
        };

        let keys = Vec::from_iter(
            (0..500_u16).map(|number| [&[marker_keys.covered, 1][..], &number.to_be_bytes()].concat()),
        );
        keys.iter().zip(0..).for_each(|(key, seed)| write(&mut machine, key, &value_of(seed, 3000)));
        machine.restart();
        machine.store.flush().expect("flushed");
        (0..400).for_each(|_| machine.step());

        if is_purged {
            write(&mut machine, &[marker_keys.marker, 1], &PurgeKeys::value(500, None));
        } else {
            keys.iter().for_each(|key| write(&mut machine, key, b"small"));
        }
        (0..1000).for_each(|_| machine.step());
        assert!(machine.store.stats().table_bytes < 100_000, "{is_purged}: {:?}", machine.store.stats());
    }
}

/// Release 0.4.0 left this state: one log segment takes most of the volume, and no flush has space.
#[test]
fn a_log_that_has_filled_the_volume_is_turned_into_tables_piece_by_piece() {
    let mut machine = Machine::new(u64::MAX, 16);
    let keys = mib(300) as usize / 100_000;
    // Without background work, all of these writes stay in the log.
    for number in (0..keys).cycle().take(mib(340) as usize / 100_000) {
        machine.version += 1;
        let (mut batch, version) = (Batch::new(), machine.version);
        batch.put(
            &machine.trees[number % 16],
            &key_of(number),
            version,
            &value_of(version, 100_000),
            Attributes::default(),
        );
        drop(machine.store.write(&batch, Durability::Written).expect("accepted"));
        machine.values.resize(keys, (0, 0));
        machine.values[number] = (version, 100_000);
        if number % 8 == 0 {
            machine.store.lead();
        }
    }
    machine.store.close().expect("closed");
    machine.volume.resize(machine.volume.used_bytes() + mib(40));

    machine.restart();
    machine.check_values();
    machine.restart();
    machine.check_values();
    (0..keys / 2).for_each(|number| machine.set(number, 0, None).expect("a deletion is accepted"));
    assert!(machine.recovers_within(2000), "{:?}", machine.store.stats());
    machine.check_values();
}

/// Regression test: a store with one key took a quarter of the memory setting on disk, and its restart read as much.
#[test]
fn one_key_takes_little_space_and_little_is_read_by_a_restart() {
    let mut machine = Machine::new(u64::MAX, 16);
    for _ in 0..5 {
        machine.set(0, 10, None).expect("written");
        machine.step();
        assert!(
            machine.volume.used_bytes() < (16 << 20) + mib(16),
            "the ballast file is part of the reserve"
        );

        let read_before = machine.volume.read_bytes();
        machine.restart();
        assert!(machine.volume.read_bytes() - read_before < 16 << 20);
    }
}

/// Regression test: writes failed with `DiskFull` although a flush was about to free the device of the log.
#[test]
fn writes_wait_for_a_flush_if_the_log_fills_a_device_of_its_own() {
    let dir = tempfile::tempdir().expect("a directory");
    let volume = Volume::new(u64::MAX).with_mount(&dir.path().join("wal"), mib(128));
    let mut machine = Machine::on(dir, volume, 16);

    let value_bytes = 30_000;
    for number in 0..mib(400) / value_bytes {
        // No flush runs unless a write has to wait.
        machine.written_bytes = 0;
        machine.set(number as usize % 100, value_bytes as usize, None).expect("accepted");
    }
    machine.check_values();
}

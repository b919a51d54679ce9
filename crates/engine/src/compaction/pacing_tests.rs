//! Overloads a store whose device is slow by a simulated clock, and checks that writes settle at a steady rate.
//!
//! Everything runs on one thread. Whenever a job writes to a table, time passes, and the writers take their turns. Flushes
//! interrupt compactions at the same points.

use crate::fs::sim::{Dice, SimFs};
use crate::fs::{DirEntry, File, Fs};
use crate::{Attributes, Batch, Durability, Error, Parts, Settings, Store, Tree, TreeSettings};
use kvorum_testkit::sized;
use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

const VALUE_BYTES: usize = 1000;
const BULK_WRITERS: usize = 8;
const BULK_KEYS: u64 = 5;
const WINDOW: Duration = Duration::from_secs(10);
/// The time that a writer needs for a write that does not wait.
const WRITE_TIME: Duration = Duration::from_millis(10);
const LIGHT_INTERVAL: Duration = Duration::from_millis(200);

/// The proportions are those of a server with 5 GB of data, whose writers could write ten times as much as it sustains.
struct Scenario {
    trees: u64,
    write_buffer_bytes: u64,
    keys: u64,
    device_bytes_per_second: f64,
    seconds: u64,
}

struct World {
    scenario: Scenario,
    fs: SimFs,
    store: Store,
    trees: Vec<Tree>,
    is_flushing: AtomicBool,
    load: Mutex<Load>,
}

struct Load {
    dice: Dice,
    version: u64,
    /// For each writer, the time of its next attempt and of the first one for this write. The last is the light writer.
    writers: Vec<(Duration, Duration)>,
    bytes_by_window: Vec<u64>,
    longest_light_wait: Duration,
    /// Whether the write buffers have been full, or a flush had to wait for compaction.
    has_stopped: bool,
}

impl World {
    fn now(&self) -> Duration {
        self.fs.clock().monotonic()
    }

    /// Lets time pass in a job, or between jobs.
    fn pass(&self, time: Duration) {
        let end = self.now() + time;
        let mut load = self.load.lock();
        while let Some(writer) = load.next_writer(end) {
            self.fs.pass(load.writers[writer].0.saturating_sub(self.now()));
            self.attempt_write(&mut load, writer);
        }
        self.fs.pass(end.saturating_sub(self.now()));
        load.has_stopped |= self.store.shared.stall.used() >= self.scenario.write_buffer_bytes;
        drop(load);

        self.store.lead();
        if self.store.shared.stall.excess() > 0 && !self.is_flushing.swap(true, Relaxed) {
            self.store.shared.log.maintain();
            self.store.shared.flush_some().unwrap();
            let is_behind =
                self.trees.iter().any(|tree| self.store.shared.compaction_is_behind(tree.state()));
            self.load.lock().has_stopped |= is_behind;
            self.is_flushing.store(false, Relaxed);
        }
    }

    fn attempt_write(&self, load: &mut Load, writer: usize) {
        let is_light = writer == BULK_WRITERS;
        let batch = if is_light { self.batch(load, 1, 10) } else { self.batch(load, BULK_KEYS, VALUE_BYTES) };
        let bytes = batch.bytes() as u64;
        let now = self.now();

        match self.store.write(&batch, Durability::Buffered) {
            Ok(_) => self.store.lead(),
            Err(Error::Busy { retry_after }) => return load.writers[writer].0 = now + retry_after,
            Err(error) => panic!("{error}"),
        };
        let window = (now.as_secs() / WINDOW.as_secs()) as usize;
        load.bytes_by_window.resize(window + 1, 0);
        load.bytes_by_window[window] += bytes;

        let done = now + self.store.pause_after(bytes);
        if is_light {
            load.longest_light_wait = load.longest_light_wait.max(done - load.writers[writer].1);
        }
        let next = done + if is_light { LIGHT_INTERVAL } else { WRITE_TIME };
        load.writers[writer] = (next, next);
    }

    fn batch(&self, load: &mut Load, keys: u64, value_bytes: usize) -> Batch {
        let mut batch = Batch::new();
        for _ in 0..keys {
            let key = load.dice.below(self.scenario.keys);
            load.version += 1;
            put(&mut batch, &self.trees, key, load.version, value_bytes);
        }
        batch
    }
}

impl Load {
    fn next_writer(&self, until: Duration) -> Option<usize> {
        let due = (0..self.writers.len()).filter(|writer| self.writers[*writer].0 < until);
        due.min_by_key(|writer| self.writers[*writer].0)
    }
}

fn put(batch: &mut Batch, trees: &[Tree], key: u64, version: u64, value_bytes: usize) {
    let tree = &trees[key as usize % trees.len()];
    batch.put(tree, &key.to_be_bytes(), version, &[7; VALUE_BYTES][..value_bytes], Attributes::default());
}

/// A device on which writing to a table takes time, once the world has been set.
#[derive(Clone)]
struct SlowFs {
    fs: SimFs,
    world: Arc<OnceLock<Weak<World>>>,
}

struct SlowFile {
    file: Arc<dyn File>,
    world: Arc<World>,
}

impl Fs for SlowFs {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = self.fs.create(path)?;
        Ok(match self.world.get().and_then(Weak::upgrade) {
            Some(world) if path.starts_with("/store/tables") => Arc::new(SlowFile { file, world }),
            _ => file,
        })
    }

    fn open(&self, path: &Path, writable: bool) -> io::Result<Arc<dyn File>> {
        self.fs.open(path, writable)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.fs.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.fs.hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.fs.remove(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.fs.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.fs.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.fs.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.fs.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.fs.lock(path)
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(1 << 40)
    }

    fn total_bytes(&self, path: &Path) -> io::Result<u64> {
        self.fs.total_bytes(path)
    }

    fn random(&self) -> u64 {
        self.fs.random()
    }
}

impl File for SlowFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        // In pieces, because a real flush need not wait for a write of a compaction.
        for piece in bytes.chunks(16 << 10) {
            self.world.pass(Duration::from_secs_f64(
                piece.len() as f64 / self.world.scenario.device_bytes_per_second,
            ));
        }
        self.file.write_at(bytes, offset)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        self.file.read_cached_at(buffer, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }
}

/// Returns a world whose store has all keys, and no backlog.
fn filled_world(scenario: Scenario) -> Arc<World> {
    let fs = SlowFs { fs: SimFs::new(1), world: Arc::default() };
    // This makes a table a quarter of the write buffers, as with the default settings.
    fs.fs.set_total_bytes(8 * scenario.write_buffer_bytes);
    fs.fs.set_capacity(u64::MAX);
    let settings = Settings {
        write_buffer_bytes: Some(scenario.write_buffer_bytes),
        wal_segment_bytes: 2 << 20,
        disk_reserve_bytes: 1 << 20,
        compression: false,
        background_threads: false,
        ..Settings::of_server()
    };
    let store = Store::open("/store", settings, Parts::new(Arc::new(fs.clone()), fs.fs.clock())).unwrap();
    let names: Vec<_> = (0..scenario.trees).map(|tree| tree.to_string()).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let trees = store.trees(&names, TreeSettings::newest_only()).unwrap();

    for key in 0..scenario.keys {
        let mut batch = Batch::new();
        put(&mut batch, &trees, key, 1, VALUE_BYTES);
        store.write_admitted(&batch, Durability::Written).unwrap().wait().unwrap();
    }
    store.flush().unwrap();
    store.compact().unwrap();

    // The lead that filling has built up must not count against the writers.
    fs.fs.pass(Duration::from_secs(1));
    let now = fs.fs.clock().monotonic();
    let load = Mutex::new(Load {
        dice: Dice::new(1),
        version: 1,
        writers: vec![(now, now); BULK_WRITERS + 1],
        bytes_by_window: Vec::new(),
        longest_light_wait: Duration::ZERO,
        has_stopped: false,
    });
    let is_flushing = AtomicBool::new(false);
    let world = Arc::new(World { scenario, fs: fs.fs, store, trees, is_flushing, load });
    fs.world.set(Arc::downgrade(&world)).unwrap();
    world
}

/// Regression test: writes ran at full speed until a level 0 was full, and then all of them waited for seconds.
fn check_steady_rate(scenario: Scenario) {
    let world = filled_world(scenario);
    let mut idle = Duration::ZERO;
    while world.now().as_secs() < world.scenario.seconds {
        if !world.store.shared.compact_some().unwrap() {
            idle += WRITE_TIME;
            world.pass(WRITE_TIME);
        }
        world.store.shared.files.graveyard.sweep(&world.fs);
    }

    let load = world.load.lock();
    let mut rates: Vec<_> = load.bytes_by_window.iter().map(|bytes| bytes / WINDOW.as_secs()).collect();
    rates.pop();
    let course = format!("bytes per second: {rates:?}");
    rates.sort_unstable();

    assert!(!load.has_stopped, "{course}");
    assert!(rates[0] >= rates[rates.len() / 2] / 2, "{course}");
    assert!(load.longest_light_wait < Duration::from_millis(250), "{:?}", load.longest_light_wait);
    assert!(idle < world.now() / 10, "writes were slowed down although compaction was idle for {idle:?}");
}

#[test]
fn writes_to_one_tree_settle_at_a_steady_rate() {
    check_steady_rate(Scenario {
        trees: 1,
        write_buffer_bytes: 256 << 10,
        keys: 20_000,
        device_bytes_per_second: 500e3,
        seconds: sized(200, 600),
    });
}

#[test]
fn writes_to_16_trees_settle_at_a_steady_rate() {
    check_steady_rate(Scenario {
        trees: 16,
        write_buffer_bytes: 512 << 10,
        keys: 40_000,
        device_bytes_per_second: 1000e3,
        seconds: sized(150, 400),
    });
}

#[test]
fn writes_to_1000_trees_settle_at_a_steady_rate() {
    check_steady_rate(Scenario {
        trees: 1000,
        write_buffer_bytes: 4 << 20,
        keys: 50_000,
        device_bytes_per_second: 3000e3,
        seconds: sized(50, 120),
    });
}

/// Regression test: under a large backlog, a tree whose compaction had failed was never merged again, until its level 0
/// stopped all writes.
#[test]
fn a_failed_compaction_is_retried_under_a_large_backlog() {
    let world = filled_world(Scenario {
        trees: 16,
        write_buffer_bytes: 512 << 10,
        keys: 20_000,
        device_bytes_per_second: 600e3,
        seconds: 100,
    });
    let shared = &world.store.shared;
    let compact = || {
        if !shared.compact_some().unwrap() {
            world.pass(WRITE_TIME);
        }
        shared.files.graveyard.sweep(&world.fs);
        assert!(world.now().as_secs() < world.scenario.seconds && !world.load.lock().has_stopped);
    };
    while world.now().as_secs() < 30 {
        compact();
    }

    let tree = world.trees[0].state();
    shared.note_outcome(tree, true);
    assert!(shared.compactions.backlog.is_large());
    while shared.compactions.backlog.has_failed(tree.id) {
        compact();
        assert!(tree.sources.load().levels.level(0).len() < 20);
    }
}

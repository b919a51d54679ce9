//! Seeded tests that repeatedly crash and reopen the log on a simulated device. `SEED=n` replays one seed,
//! and `SEEDS=n` runs more.

use super::*;
use crate::error::{Error, Result};
use crate::fs::sim::{Dice, Fault, Operation, SimFs};
use crate::options::WalRetention;
use crate::types::{Durability, Sequence};
use kvorum_testkit::seeds;
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const LIVES: usize = 6;

struct PushedRecord {
    first: Sequence,
    last: Sequence,
    record: Vec<u8>,
}

/// The records that were pushed, and the durability that the log promised.
#[derive(Default)]
struct World {
    given: Vec<PushedRecord>,
    /// The sequences that are promised to survive a kill and a power failure, respectively.
    written: Sequence,
    synced: Sequence,
    /// All records below this sequence are durably in tables.
    needed_from: Sequence,
    serial: u64,
}

impl World {
    /// Opens the log and checks that it replays all promised records, in order, and no foreign ones.
    fn open(&mut self, fs: &SimFs, retention: WalRetention, promised: Sequence) -> Result<Arc<Log>> {
        let settings = LogSettings {
            segment_bytes: 16 * 1024,
            buffer_bytes_max: 4096,
            retention,
            needed_from: self.needed_from.max(1),
            reaches: 0,
            begins_at: 1,
            reserve_bytes: 0,
        };
        let mut replayed: Vec<(Sequence, Vec<u8>)> = Vec::new();
        let (log, recovered) =
            Log::open_replaying(Arc::new(fs.clone()), Path::new("/wal"), &settings, &mut |first, bytes| {
                replayed.push((first, bytes.to_vec()));
                Ok(())
            })?;
        let last = recovered.next_sequence - 1;
        assert!(last >= promised, "promised up to {promised}, found up to {last}");
        let from = replayed.first().map_or(last + 1, |&(first, _)| first);
        assert!(from <= self.needed_from.max(1) || replayed.is_empty(), "begins at {from}");
        if retention == WalRetention::All {
            assert!(self.needed_from > 1 || from == 1);
        }
        self.given.retain(|given| given.last <= last);
        let expected = self.given.iter().filter(|given| given.first >= from);
        let found = replayed.iter().map(|(first, bytes)| (*first, bytes.as_slice()));
        assert!(expected.map(|given| (given.first, given.record.as_slice())).eq(found), "other records");
        // Recovered records are made durable before the log is used.
        (self.written, self.synced) = (last, last);
        Ok(log)
    }

    fn step(&mut self, fs: &SimFs, log: &Arc<Log>, dice: &mut Dice) {
        match dice.below(20) {
            0 => log.maintain(),
            1 => log.rotate(),
            2 => {
                let watermark = dice.below(self.synced + 1);
                self.needed_from = self.needed_from.max(watermark);
                // A removal that fails is tried again at the next call.
                let _ = log.release_below(watermark);
            }
            3 => {
                log.lead(Durability::Synced);
            }
            4 | 5 => self.sync_slowly(fs, log, dice),
            _ => self.push(log, dice),
        }
        self.written = self.written.max(log.written());
        self.synced = self.synced.max(log.synced());
        assert!(log.synced() <= log.written());
    }

    /// Syncs in the background, while other callers push records and try to lead. The sync may fail.
    fn sync_slowly(&mut self, fs: &SimFs, log: &Arc<Log>, dice: &mut Dice) {
        let world = Arc::new(Mutex::new(std::mem::take(self)));
        let (shared, same_log, mut dice) = (Arc::clone(&world), Arc::clone(log), Dice::new(dice.next_u64()));
        if dice.one_in(8) {
            fs.inject(Fault::once(Operation::Sync, ".wal"));
        }
        fs.slow_sync(".wal", Duration::ZERO, move || {
            for _ in 0..dice.below(8) {
                if dice.one_in(4) {
                    same_log.rotate();
                }
                let durability = [Durability::Written, Durability::Synced][dice.index(2)];
                let _ = shared.lock().push_record(&same_log, durability, &mut dice);
                same_log.lead(durability);
            }
        });
        log.catch_up();
        fs.withdraw_slow_sync();
        *self = std::mem::take(&mut world.lock());
    }

    /// Pushes a record and returns its last sequence.
    fn push_record(&mut self, log: &Log, durability: Durability, dice: &mut Dice) -> Result<Sequence> {
        self.serial += 1;
        let mut record = self.serial.to_le_bytes().to_vec();
        let length = if dice.one_in(10) { 3000 } else { 200 };
        record.resize(8 + dice.index(length), self.serial as u8);
        let operations = 1 + dice.below(5);
        let first = log.push(&record, operations, durability)?;
        let last = first + operations - 1;
        assert_eq!(first, self.given.last().map_or(self.synced.max(self.written), |given| given.last) + 1);
        self.given.push(PushedRecord { first, last, record });
        Ok(last)
    }

    fn push(&mut self, log: &Arc<Log>, dice: &mut Dice) {
        let durability = [Durability::Buffered, Durability::Written, Durability::Synced][dice.index(3)];
        match self.push_record(log, durability, dice) {
            Ok(last) => {
                if dice.coin() && log.commit(last, durability).wait().is_ok() {
                    match durability {
                        Durability::Buffered => {}
                        Durability::Written => assert!(log.written() >= last),
                        Durability::Synced => assert!(log.synced() >= last),
                    }
                    assert!(log.acknowledged() >= last);
                }
            }
            Err(Error::Busy { .. }) => {
                log.lead(Durability::Synced);
                log.maintain();
            }
            Err(Error::Poisoned { .. } | Error::DiskFull { .. } | Error::Io { .. }) => log.maintain(),
            Err(error) => panic!("{error}"),
        }
    }
}

fn run(seed: u64) {
    let mut dice = Dice::new(seed);
    let mut fs = SimFs::new(dice.next_u64());
    let mut world = World::default();
    let retention = if dice.one_in(4) { WalRetention::All } else { WalRetention::Freed };
    let mut promised = 0;
    for _ in 0..LIVES {
        if dice.coin() {
            fs.off_at(1 + dice.below(90));
        }
        if dice.one_in(3) {
            let operation =
                [Operation::Write, Operation::Sync, Operation::Create, Operation::SyncDir][dice.index(4)];
            fs.inject(Fault { skip: dice.below(20), ..Fault::once(operation, "wal") });
        }
        if dice.one_in(4) {
            fs.set_capacity(dice.below(100_000));
        }
        match world.open(&fs, retention, promised) {
            Ok(log) => {
                for _ in 0..dice.below(80) {
                    world.step(&fs, &log, &mut dice);
                }
                if dice.one_in(3) {
                    let _ = log.close();
                    world.synced = world.synced.max(log.synced());
                }
            }
            Err(Error::Io { .. }) => {}
            Err(error) => panic!("{error}"),
        }
        fs.set_capacity(u64::MAX);
        let power_lost = dice.coin();
        fs = if power_lost { fs.after_power_loss() } else { fs.after_kill() };
        if power_lost {
            world.written = world.synced;
        }
        promised = world.written;
    }
    fs.heal();
    let log = world.open(&fs, retention, promised).expect("the log opens");
    let last = log.push(b"the last", 1, Durability::Synced).expect("the log takes records");
    log.commit(last, Durability::Synced).wait().expect("and keeps them");
}

/// Checks that injected bugs of the log are caught. The store's crash test finds them less often, because its
/// segments are larger.
#[cfg(feature = "mutations")]
#[test]
fn mutations_are_caught() {
    use crate::mutations::{Mutation, mutate};
    let bugs = [
        Mutation::AcknowledgedBeforeSync,
        Mutation::SegmentFreedTooEarly,
        Mutation::SegmentLeftUnsynced,
        Mutation::DurabilityOverstated,
        Mutation::ReplayedNotMadeDurable,
        Mutation::SegmentFolderNotSynced,
        Mutation::SyncsOverlap,
        Mutation::SwitchDuringSync,
        Mutation::SyncCoversLaterWrites,
    ];
    let caught = bugs.map(|bug| {
        mutate(Some(bug));
        (bug, (0..2000).find(|&seed| std::panic::catch_unwind(|| run(seed)).is_err()))
    });
    mutate(None);
    println!("{caught:?}");
    assert!(caught.iter().all(|(_, seed)| seed.is_some()), "not caught: {caught:?}");
}

#[test]
fn durability_guarantees_hold_across_crashes() {
    for seed in seeds(1000) {
        let result = std::panic::catch_unwind(|| run(seed));
        assert!(result.is_ok(), "failed at SEED={seed}");
    }
}

// Regression test: the background thread led a group commit in order to sync, so all writes waited for that sync.
#[test]
fn a_written_commit_does_not_wait_for_a_sync() {
    let fs = SimFs::new(1);
    let log = World::default().open(&fs, WalRetention::Freed, 0).unwrap();
    let write = |log: &Arc<Log>| {
        let last = log.push(b"record", 1, Durability::Written).unwrap();
        assert!(log.lead(Durability::Written) && log.written() == last && log.synced() < last);
    };
    write(&log);
    let same_log = Arc::clone(&log);
    fs.slow_sync(".wal", Duration::ZERO, move || write(&same_log));
    log.commit(1, Durability::Synced).wait().unwrap();
    assert_eq!((log.written(), log.synced()), (2, 1));
}

//! Tests that group commit loses no wakeup under any interleaving.
//!
//! All shared state is protected by the core's single lock, so only the order of its calls needs to be
//! explored. A seeded generator chooses which thread pushes, polls, leads, yields or is dropped, and when a
//! leader's write ends.

use super::core::{Core, PollOutcome, Pushed, Work};
use super::format::HEADER_BYTES;
use super::segment_tests::segment;
use super::waiters::Ticket;
use super::*;
use crate::error::Error;
use crate::fs::sim::{Dice, Fault, Operation, SimFs};
use crate::options::WalRetention;
use crate::types::{Durability, Sequence};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

/// Set when the caller is to be polled.
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// A caller that writes, waits, and writes again.
struct Actor {
    woken: Arc<Flag>,
    waits_for: Option<(Sequence, Durability)>,
    ticket: Option<Ticket>,
    /// Whether the caller yields once before it leads a group commit, as an async task does.
    gives_way: bool,
    gave_way: bool,
    left: u32,
}

struct World {
    core: Core,
    segment_bytes: u64,
    actors: Vec<Actor>,
    /// The I/O that leaders have not finished yet.
    work: Vec<Work>,
    fails_at: u64,
    steps: u64,
}

impl World {
    fn new(dice: &mut Dice) -> World {
        // With the smaller segments, every few groups need a switch.
        let segment_bytes = if dice.coin() { 1 << 20 } else { HEADER_BYTES as u64 + 200 };
        let mut core = Core::new(1 << 20, 1);
        core.offer(segment(1, segment_bytes));
        let actor = |dice: &mut Dice| Actor {
            woken: Arc::new(Flag(AtomicBool::new(true))),
            waits_for: None,
            ticket: None,
            gives_way: dice.coin(),
            gave_way: false,
            left: 1 + dice.below(6) as u32,
        };
        let actors = (0..2 + dice.index(4)).map(|_| actor(dice)).collect();
        World {
            core,
            segment_bytes,
            actors,
            work: Vec::new(),
            fails_at: if dice.one_in(4) { dice.below(60) } else { u64::MAX },
            steps: 0,
        }
    }

    /// Lets one woken caller act, or completes a write or sync that is in flight. Returns `false` when
    /// nothing more can happen.
    fn step(&mut self, dice: &mut Dice) -> bool {
        self.steps += 1;
        let woken: Vec<usize> = (0..self.actors.len())
            .filter(|&index| self.actors[index].left > 0 && self.actors[index].woken.0.load(Ordering::SeqCst))
            .collect();
        if !self.work.is_empty() && (woken.is_empty() || dice.one_in(3)) {
            self.finish(dice.index(self.work.len()));
            return true;
        }
        if woken.is_empty() {
            return false;
        }
        self.act(woken[dice.index(woken.len())], dice);
        true
    }

    fn finish(&mut self, index: usize) {
        let failed = self.steps >= self.fails_at;
        let result = if failed { Err(Error::Invalid("a device error".to_owned())) } else { Ok(()) };
        let (work, mut wakers) = (&mut self.work[index], Vec::new());
        match work.write.take() {
            Some(write) => self.core.finish_write(write, result, &mut wakers),
            None => self.core.finish_sync(&work.sync.take().unwrap(), result, &mut wakers),
        }
        self.work.retain(|work| work.write.is_some() || work.sync.is_some());
        if self.core.begin_preparing(true) {
            self.core.offer(segment(self.steps + 1, self.segment_bytes));
            self.core.finish_preparing(None);
        }
        wakers.into_iter().for_each(Waker::wake);
    }

    fn act(&mut self, index: usize, dice: &mut Dice) {
        let actor = &mut self.actors[index];
        let Some((sequence, durability)) = actor.waits_for else {
            let durability = [Durability::Written, Durability::Synced][dice.index(2)];
            match self.core.push(b"record", 1, Durability::Buffered, false) {
                Ok(Pushed::At(sequence)) => actor.waits_for = Some((sequence, durability)),
                Ok(Pushed::NeedsSegment(_)) | Err(Error::Busy { .. }) => {}
                Err(_) => actor.left = 0,
            }
            return;
        };
        if dice.one_in(12) {
            // The caller stops waiting for its write, perhaps just after it was woken to lead the next group
            // commit.
            actor.waits_for = None;
            actor.left -= 1;
            if let Some(ticket) = actor.ticket.take() {
                let mut wakers = Vec::new();
                self.core.forget(ticket, &mut wakers);
                wakers.into_iter().for_each(Waker::wake);
            }
            return;
        }
        actor.woken.0.store(false, Ordering::SeqCst);
        let waker = || Waker::from(actor.woken.clone());
        match self.core.look(sequence, durability, &mut actor.ticket, waker) {
            PollOutcome::Done(result) => {
                let marks = self.core.watermarks();
                let safe = if durability == Durability::Synced { marks.synced } else { marks.written };
                assert!(result.is_err() || (sequence <= safe && sequence <= marks.acknowledged));
                (actor.waits_for, actor.gave_way) = (None, false);
                actor.left -= 1;
                actor.woken.0.store(true, Ordering::SeqCst);
            }
            PollOutcome::Wait => actor.gave_way = false,
            PollOutcome::Lead if actor.gives_way && !actor.gave_way => {
                actor.gave_way = true;
                actor.woken.0.store(true, Ordering::SeqCst);
            }
            PollOutcome::Lead => {
                actor.gave_way = false;
                let work = self.core.begin(durability).expect("told to lead, with nothing to do");
                assert!(
                    work.sync.is_none() || durability == Durability::Synced,
                    "a needless wait for a sync"
                );
                self.work.push(work);
                let syncs = |work: &&Work| {
                    work.sync.is_some() || work.write.as_ref().is_some_and(|write| write.switch)
                };
                assert!(self.work.iter().filter(syncs).count() <= 1, "two syncs");
                assert!(self.work.iter().filter(|work| work.write.is_some()).count() <= 1, "two writes");
                actor.woken.0.store(true, Ordering::SeqCst);
            }
        }
    }
}

/// Returns the number of callers that wait forever with this seed.
fn forgotten(seed: u64) -> usize {
    let mut dice = Dice::new(seed);
    let mut world = World::new(&mut dice);
    while world.step(&mut dice) {}
    world.actors.iter().filter(|actor| actor.left > 0).count()
}

#[test]
fn no_wakeup_is_lost() {
    for seed in 0..3000 {
        assert_eq!(forgotten(seed), 0, "wait for ever with seed {seed}");
    }
}

#[cfg(feature = "mutations")]
#[test]
fn a_failure_to_wake_the_next_commit_leader_is_caught() {
    crate::mutations::mutate(Some(crate::mutations::Mutation::NoLeaderNominated));
    assert!((0..300).any(|seed| forgotten(seed) > 0));
}

#[test]
fn concurrent_writers_all_finish_and_acknowledged_records_survive() {
    for seed in 0..20 {
        let fs = SimFs::new(seed);
        let settings = LogSettings {
            segment_bytes: 32 * 1024,
            buffer_bytes_max: 8 * 1024,
            retention: WalRetention::Freed,
            needed_from: 1,
            reaches: 0,
            begins_at: 1,
            reserve_bytes: 0,
        };
        let open = |fs: &SimFs, replay: &mut dyn FnMut(Sequence, &[u8])| {
            let replay = &mut |sequence, record: &[u8]| {
                replay(sequence, record);
                Ok(())
            };
            Log::open_replaying(Arc::new(fs.clone()), Path::new("/wal"), &settings, replay)
                .expect("the log opens")
                .0
        };
        let log = open(&fs, &mut |_, _| {});
        if seed % 2 == 1 {
            fs.inject(Fault { skip: 100, ..Fault::once(Operation::Sync, "wal") });
        }
        let safe: Sequence = std::thread::scope(|scope| {
            let writer = |thread: u64| {
                let log = log.clone();
                move || write_until_refused(&log, &mut Dice::new(seed * 100 + thread))
            };
            let threads: Vec<_> = (0..4).map(|thread| scope.spawn(writer(thread))).collect();
            threads.into_iter().map(|thread| thread.join().expect("no panic")).max().unwrap_or(0)
        });
        assert!(safe <= log.synced());
        drop(log);
        let mut last = 0;
        open(&fs.after_power_loss(), &mut |sequence, _| last = sequence);
        assert!(last >= safe, "seed {seed}: {safe} was acknowledged, {last} is there");
    }
}

/// Writes and waits repeatedly. Returns the last sequence that was acknowledged as synced.
fn write_until_refused(log: &Arc<Log>, dice: &mut Dice) -> Sequence {
    let mut safe = 0;
    for _ in 0..300 {
        let durability = [Durability::Buffered, Durability::Written, Durability::Synced][dice.index(3)];
        match log.push(&[1; 40], 1, durability) {
            Ok(sequence) => {
                if log.commit(sequence, durability).wait().is_err() {
                    break;
                }
                if durability == Durability::Synced {
                    safe = sequence;
                }
            }
            Err(Error::Busy { .. }) => log.maintain(),
            Err(_) => break,
        }
    }
    safe
}

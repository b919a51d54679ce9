//! Seeded crash tests of the real engine on a simulated device that loses power.
//!
//! Each run (a "life") opens the store, writes, flushes, compacts, raises floors, and creates and drops
//! trees. The device may fail, misdirect reads or be slow, and the run ends with a power failure during some
//! operation or with a kill. The next run must find every write that was acknowledged at a sufficient
//! durability, and a prefix of the remaining batches, over all trees. Between runs, bits are flipped on
//! copies of the device; they must be detected or be harmless.
//!
//! `SEED=n` replays one seed, and `SEEDS=n` runs more.

mod check;
mod model;
mod rot;
mod slow;
mod world;

use kvorum_engine::fs::sim::Dice;
use kvorum_testkit::seeds;
use std::panic::{AssertUnwindSafe, catch_unwind};
use world::World;

/// The default number of seeds.
const SEEDS: u64 = 100;
/// The number of runs per seed. The last has no faults.
const LIVES: usize = 5;

/// Performs all runs of a seed. Panics if a guarantee is violated.
pub(crate) fn run(seed: u64) {
    let mut world = World::new(Dice::new(seed));
    for _ in 1..LIVES {
        world.live();
    }
    world.live_in_peace();
}

/// Like [`run`], but returns whether all guarantees held.
pub(crate) fn holds(seed: u64) -> bool {
    catch_unwind(AssertUnwindSafe(|| run(seed))).is_ok()
}

/// Checks that every acknowledged write survives the crashes and faults of each seed.
///
/// Regression test: a tree whose GC watermark had risen could not be dropped, because the manifest edit
/// listed the watermark after the drop.
///
/// Regression test: opening the store deleted files that the last manifest edit had removed. That edit's sync
/// had failed before the process was killed, so a power failure lost it, and the store could not be opened
/// again.
#[test]
fn every_acknowledged_write_survives() {
    for seed in seeds(SEEDS) {
        assert!(holds(seed), "a promise was broken: replay with SEED={seed}");
    }
}

//! Runs the [scenario](crate::objects_scenario) of hot objects on real threads, and in the orders that `shuttle` chooses.

use crate::objects_scenario::{Scenario, Step};
use kvorum_engine::fs::sim::Dice;
use kvorum_engine::schedule_with;
use kvorum_testkit::sized;
use parking_lot::Mutex;
use shuttle::scheduler::RandomScheduler;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

const READERS: usize = 2;

#[test]
fn concurrent_readers_see_states_in_order() {
    for seed in 0..16 {
        let mut dice = Dice::new(seed);
        let scenario = &Scenario::new(&mut dice, 400, seed % 2 == 0);
        std::thread::scope(|scope| {
            for _ in 0..READERS {
                let dice = Dice::new(dice.next_u64());
                scope.spawn(move || scenario.read(dice, 100).unwrap());
            }

            for index in 0..scenario.steps.len() {
                scenario.take_step(index);
                if dice.one_in(10) {
                    scenario.evict(&mut dice);
                }
            }
        });
    }
}

/// Runs a short scenario under `shuttle`. If its batches supersede older versions, another thread flushes and evicts.
fn run_scheduled(seed: u64) -> Result<(), String> {
    let mut dice = Dice::new(seed);
    let supersedes = dice.coin();
    let scenario = Arc::new(Scenario::new(&mut dice, 12, supersedes));
    let spawn_reader = |_| {
        let scenario = Arc::clone(&scenario);
        let dice = Dice::new(dice.next_u64());
        shuttle::thread::spawn(move || scenario.read(dice, 5))
    };
    let readers: Vec<_> = (0..READERS).map(spawn_reader).collect();

    let mut flusher = supersedes.then(|| {
        let scenario = Arc::clone(&scenario);
        shuttle::thread::spawn(move || {
            for _ in 0..3 {
                scenario.store.flush().expect("flushed");
                scenario.evict(&mut dice);
            }
        })
    });
    for (index, step) in scenario.steps.iter().enumerate() {
        // The other steps need locks that a suspended flush holds.
        if let Some(flusher) = flusher.take_if(|_| !matches!(step, Step::Supersede(..))) {
            flusher.join().expect("the flushes succeed");
        }
        scenario.take_step(index);
    }

    let results: Vec<_> = readers.into_iter().map(|reader| reader.join().expect("no panic")).collect();
    results.into_iter().collect()
}

/// Returns the first wrong result in this many scenarios, each with its own order of the threads' steps.
pub(crate) fn explore_schedules(count: usize) -> Result<(), String> {
    let outcome = Arc::new(Mutex::new(Ok(())));
    let shared_outcome = Arc::clone(&outcome);
    let seeds = AtomicU64::new(0);

    let mut config = shuttle::Config::new();
    config.stack_size = 1 << 20;
    shuttle::Runner::new(RandomScheduler::new_from_seed(1, count), config).run(move || {
        let seed = seeds.fetch_add(1, Relaxed);
        if shared_outcome.lock().is_ok() {
            schedule_with(Some(shuttle::thread::yield_now));
            let result = run_scheduled(seed);
            schedule_with(None);
            *shared_outcome.lock() = result.map_err(|wrong| format!("seed {seed}: {wrong}"));
        }
    });
    outcome.lock().clone()
}

#[test]
fn readers_see_states_in_order_however_the_threads_are_scheduled() {
    explore_schedules(sized(300, 3000)).unwrap();
}

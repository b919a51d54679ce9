//! Replicas over the real engine, on machines that crash and lose power, with a network that loses,
//! repeats and reorders. When the faults end, all replicas must converge, and nothing acknowledged
//! may be lost. The group has one shard if the seed is even, and three if it is odd.
//!
//! `SEED=7 cargo test -p kvorum-replica --test it` repeats one run, `SEEDS=1000` runs more of them.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod client;
mod directed;
mod group;
mod history;
mod node;
mod regroup;

use group::{Coverage, Group};
use kvorum_testkit::{seeds, sized};
use node::Shown;

/// The default number of seeds, which is enough to exercise every kind of transfer.
const SEEDS: u64 = 24;

/// The number of simulation steps with faults. The group must then converge within `TURNS_TO_HEAL_MAX` steps.
const TURNS: usize = 2500;
const TURNS_TO_HEAL_MAX: usize = 60_000;

/// The fault rates of a run.
#[derive(Clone, Copy)]
struct Faults {
    /// The average number of simulation steps between crashes. The next two fields are the intervals between
    /// leader changes and between wiped disks.
    crash: u32,
    unsettle: u32,
    wipe: u32,
    /// The maximum downtime after a crash, in microseconds.
    down_max: u64,
}

fn run(seed: u64, faults: Faults) -> Coverage {
    let mut group = Group::new(seed);
    for _ in 0..TURNS {
        turn_with_faults(&mut group, faults);
    }
    heal(&mut group, seed);
    check(&group);
    group.met
}

fn turn_with_faults(group: &mut Group, faults: Faults) {
    group.turn();
    if group.dice.u8(..6) == 0 {
        group.write();
    }
    let at = group.dice.usize(..group.nodes.len());
    let up = group.nodes.iter().filter(|node| node.process.is_some()).count();
    if group.dice.u32(..faults.crash) == 0 && up > 1 && group.nodes[at].process.is_some() {
        let (power, micros) = (group.dice.bool(), group.dice.u64(5_000..faults.down_max));
        group.crash(at, power, micros);
    }
    if group.dice.u32(..faults.unsettle) == 0 {
        group.unsettle();
    }
    // Wipe only one member at a time, because a group of three cannot survive more.
    if faults.wipe > 0 && group.dice.u32(..faults.wipe) == 0 && !group.is_changing() && up == 3 {
        group.wipe(at);
    }
}

fn heal(group: &mut Group, seed: u64) {
    group.healed = true;
    group.nodes.iter_mut().for_each(|node| node.down_until = 0);
    for turn in 0..TURNS_TO_HEAL_MAX {
        group.turn();
        if turn % 512 == 0 && turn < 2048 {
            group.write();
        }
        if turn > 2048 && group.is_settled() {
            return;
        }
    }
    panic!("seed {seed} does not settle: {}", group.describe());
}

fn check(group: &Group) {
    let shown: Vec<Shown> = group.nodes.iter().map(|node| node.process.as_ref().unwrap().shown()).collect();
    let digests: Vec<_> = group.nodes.iter().map(|node| node.member().unwrap().applied()).collect();
    for (at, node) in group.nodes.iter().enumerate() {
        for (key, version, _) in shown[at].iter().chain(&shown[0]) {
            let has = |shown: &Shown| shown.iter().any(|(of, v, _)| of == key && v == version);
            let one = (has(&shown[at]), has(&shown[0]));
            let writers = || group.client.writers(key);
            assert_eq!(one, (true, true), "{} and {}, {version}: {}", node.id, group.nodes[0].id, writers());
        }
        assert_eq!(shown[at], shown[0], "{} holds something else than {}", node.id, group.nodes[0].id);
        assert_eq!(digests[at], digests[0], "{} and {} differ", node.id, group.nodes[0].id);
    }
    group.client.check(&shown[0]);
}

/// Runs all seeds. Returns the coverage of the groups of one shard, and that of the groups of three.
fn run_all(name: &str, seeds: &[u64], faults: Faults) -> [Coverage; 2] {
    let mut met = [Coverage::default(); 2];
    for seed in seeds {
        let met = &mut met[usize::from(node::group_of(*seed).shards.count > 1)];
        let of_run = std::panic::catch_unwind(|| run(*seed, faults));
        let of_run =
            of_run.unwrap_or_else(|_| panic!("`SEED={seed} cargo test -p kvorum-replica --test it {name}`"));
        met.items += of_run.items;
        met.delta += of_run.delta;
        met.files += of_run.files;
        met.installed += of_run.installed;
        met.committed += of_run.committed;
        met.cancelled += of_run.cancelled;
        met.replaced += of_run.replaced;
        met.quarantined += of_run.quarantined;
        met.restarts_while_receiving += of_run.restarts_while_receiving;
    }
    eprintln!("{name}: {} seeds, {met:?}", seeds.len());
    met
}

/// Regression: a transfer that resumed at a second source resent the tombstones that clear the whole tree.
/// They deleted the entries that the first source had already sent at the same version as such a tombstone.
#[test]
fn leaders_change_and_machines_crash() {
    let mut seeds = Vec::from_iter(seeds(sized(6, SEEDS)));
    if seeds.len() as u64 == SEEDS {
        // Few runs cancel a write. This one does so in a group of three shards.
        seeds.push(49);
    }
    let faults = Faults { crash: 200, unsettle: 400, wipe: 0, down_max: 60_000 };
    let met = run_all("leaders_change_and_machines_crash", &seeds, faults);
    assert!(met.iter().any(|met| met.committed > 0));
    if seeds.len() as u64 >= SEEDS {
        assert!(met.iter().all(|met| met.cancelled > 0 && met.items > 0), "{met:?}");
    }
}

#[test]
fn a_replica_that_was_away_for_long_is_caught_up() {
    let seeds = Vec::from_iter(seeds(sized(6, SEEDS)));
    let faults = Faults { crash: 500, unsettle: 900, wipe: 0, down_max: 400_000 };
    let met = run_all("a_replica_that_was_away_for_long_is_caught_up", &seeds, faults);
    if seeds.len() as u64 >= SEEDS {
        assert!(met.iter().all(|met| met.delta > 0 && met.files > 0 && met.installed > 0), "{met:?}");
        assert!(met.iter().all(|met| met.restarts_while_receiving > 0), "{met:?}");
    }
}

#[test]
fn a_wiped_machine_comes_back_as_a_learner() {
    let seeds = Vec::from_iter(seeds(sized(6, SEEDS)));
    let faults = Faults { crash: 900, unsettle: 1500, wipe: 900, down_max: 60_000 };
    let met = run_all("a_wiped_machine_comes_back_as_a_learner", &seeds, faults);
    if seeds.len() as u64 >= SEEDS {
        assert!(met.iter().all(|met| met.replaced > 0 && met.installed > 0), "{met:?}");
    }
}

//! A simulation of whole clusters on simulated disks, with partitions, skewed clocks, power loss and wiped
//! disks. After the faults end, the replicas must be equal, and every acknowledged write must survive unless
//! a later one overwrote it. `SEED=n` runs one seed, and `SEEDS=n` runs `n` seeds.

mod background;
mod change;
mod check;
mod client;
mod matrix;
mod stories;
mod traffic;
mod world;

use super::anti_entropy::{RepairStep, ShardRepair};
use super::coordinator::{Coordinator, CoordinatorAction, CoordinatorEvent};
use super::hints::{Hint, Hints};
use super::liveness_lease::LivenessLease;
use super::mutations::{Mutation, has_test_mutation, mutate};
use super::rebuild_state::{LeaseTime, RebuildState};
use super::replica::{LeaderlessReplica, Refusal, Sources};
use super::tombstone_gc::{PeerHeartbeat, PeerHeartbeats, unresponsive};
use super::wire::{RequestHeader, decode_request, decode_response, encode_request, encode_response};
use super::*;
use bytes::Bytes;
use change::Change;
use kvorum_catalog::clock::HybridClock;
use kvorum_catalog::system::System;
use kvorum_catalog::testing::TestClock;
use kvorum_catalog::{Mode, NamespaceId};
use kvorum_engine::fs::sim::{Dice, SimFs};
use kvorum_engine::{Durability, Parts, Store, TreeSettings};
use kvorum_sync::StoreId;
use kvorum_testkit::{sampled, seeds};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use world::World;

/// The default number of seeds.
const SEEDS: u64 = 6;

/// The maximum number of seeds tried to detect a deliberately injected bug.
const MUTATION_SEEDS: u64 = 60;

/// The number of simulation steps before fault injection ends.
const STEPS: u64 = 2500;

#[test]
fn acknowledged_writes_survive_and_replicas_become_equal() {
    let mut moved = 0;
    let mut delivered = 0;
    for seed in seeds(SEEDS) {
        println!("seed {seed}");
        let mut world = World::new(seed, 3 + (seed % 3) as usize, seed % 4 == 3);
        for _ in 0..STEPS {
            world.step();
        }
        world.heal();
        world.check();
        moved += world.moved;
        delivered += world.delivered;
        assert!(world.acknowledged > 30, "seed {seed}: the cluster hardly ever answered");
    }
    if seeds(SEEDS).count() > 1 {
        assert!(moved > 0 && delivered > 0, "the faults left nothing to repair: {moved} {delivered}");
    }
}

/// This test guards against three bugs. A tombstone newer than the purged ones was rejected although an older
/// value was present, so the value came back. One entry from a clock far ahead aborted every comparison of
/// its shard. A sibling written with a smaller `from` than the winner was stored on different replicas than
/// the winner.
#[test]
fn acknowledged_writes_survive_while_nodes_join_lose_their_disks_leave_and_are_suspended() {
    let mut grown = 0;
    for seed in seeds(SEEDS) {
        println!("seed {seed}");
        let mut world = World::changing(seed);
        (0..STEPS).for_each(|_| world.step());
        world.heal();
        world.check();
        assert!(world.acknowledged > 10, "seed {seed}: the cluster hardly ever answered");
        grown += world.nodes.len() - 3;
    }
    if seeds(SEEDS).count() > 1 {
        assert!(grown > 0, "no node came");
    }
}

#[test]
fn acknowledged_writes_survive_while_nodes_change_their_zones() {
    let mut zoned = 0;
    for seed in seeds(SEEDS) {
        println!("seed {seed}");
        let mut world = World::zoned(seed);
        (0..STEPS).for_each(|_| world.step());
        world.heal();
        world.check();
        zoned += world.maps.iter().filter(|map| map.placement.roster().has_zones()).count();
    }
    assert!(zoned > 0 || seeds(SEEDS).count() == 1, "no two nodes shared a zone");
}

/// Regression test: a node that had never held the liveness lease since its first start counted as new at
/// each restart, however long it had been isolated.
#[test]
fn acknowledged_writes_survive_partitions_longer_than_the_grace_period() {
    let (mut cut, mut expired_leases) = (0, 0);
    for seed in seeds(SEEDS) {
        println!("seed {seed}");
        let mut world = World::parting(seed);
        (0..STEPS).for_each(|_| world.step());
        cut += u64::from(world.changes.is_empty());
        world.heal();
        world.check();
        expired_leases += world.expired_leases;
    }
    if seeds(SEEDS).count() > 1 {
        assert!(cut > 0 && expired_leases > 0, "no partition was that long: {cut} {expired_leases}");
    }
}

/// Cuts the power to all nodes as soon as a write is acknowledged.
fn cut_power(seed: u64) {
    let mut world = World::new(seed, 3, false);
    // Each restart can put a node's hybrid clock 10 s ahead. Restart only a few times, so that the other
    // nodes still accept its timestamps.
    for number in 0..4 {
        let (key, value) = (Bytes::from(format!("key{number}")), Some(Bytes::from_static(b"kept")));
        assert!(world.put(0, &key, value.clone(), 1, 1).is_some());
        (0..3).for_each(|at| world.down(at));
        (0..3).for_each(|at| world.up(at));
        assert_eq!(world.get(1, &key, 1, 1), Some(value), "seed {seed}: {key:?}");
    }
}

/// The simulated power failure must happen before the store is closed. Closing writes everything out, and
/// this test could then never fail.
#[test]
fn an_acknowledged_write_survives_a_power_cut() {
    (0..4).for_each(cut_power);
}

/// Runs a power cut and three simulations with this seed: random faults, membership changes and long
/// partitions. Seed 0 also runs the scripted scenarios.
fn live(seed: u64) {
    if seed == 0 {
        stories::all_scripted_scenarios_pass();
    }
    cut_power(seed);
    let common = World::new(seed, 3 + (seed % 3) as usize, seed % 2 == 1);
    let mut worlds = [common, World::changing(seed), World::parting(seed)];
    for world in &mut worlds {
        (0..STEPS).for_each(|_| world.step());
        world.heal();
        world.check();
    }
}

#[test]
fn each_mutation_is_caught() {
    let is_caught = |fault| {
        (0..MUTATION_SEEDS).any(|seed| {
            let life = std::panic::catch_unwind(|| {
                mutate(Some(fault));
                live(seed);
            });
            mutate(None);
            life.is_err()
        })
    };
    // The environment variable `FAULT=name` restricts the test to the injected bug of that name.
    let only = std::env::var("FAULT").ok();
    let is_tried = |fault: &Mutation| only.as_ref().is_none_or(|only| *only == format!("{fault:?}"));
    let missed: Vec<Mutation> =
        sampled(4, Mutation::ALL.into_iter().filter(is_tried)).filter(|fault| !is_caught(*fault)).collect();
    assert!(missed.is_empty(), "nothing shows {missed:?}");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let lives = [0, 0].map(|seed| {
        let mut world = World::new(seed, 3, false);
        for _ in 0..300 {
            world.step();
        }
        (world.acknowledged, world.trace)
    });
    assert_eq!(lives[0], lives[1]);
}
